//! Each field of a decoder exists in Kubernetes, and has the same type there.

use anyhow::Result;
use detector_k8s::view;
use detector_test_support::shape::{Shape, decoder_faults, shape};
use k8s_openapi::List;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration,
};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Service,
    Volume,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use regex::Regex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

#[track_caller]
fn check<Ours: DeserializeOwned, Theirs: DeserializeOwned>(differences: &[&str]) {
    assert_eq!(decoder_faults::<Ours, Theirs>(), differences);
}

#[test]
fn decoders_read_only_fields_of_kubernetes() {
    check::<view::AttachmentView, VolumeAttachment>(&[]);
    check::<view::ClaimView, PersistentVolumeClaim>(&[]);
    check::<view::ConfigMapView, ConfigMap>(&[]);
    check::<view::JobView, Job>(&[]);
    check::<view::LeaseView, Lease>(&[]);
    check::<view::NamespaceView, Namespace>(&[]);
    check::<view::NodeView, Node>(&[]);
    check::<view::Page<view::NodeView>, List<Node>>(&[]);
    check::<view::PriorityClassView, PriorityClass>(&[]);
    check::<view::ResourceClaimView, ResourceClaim>(&[]);
    check::<view::ServiceView, Service>(&[]);
    check::<view::ShareView, PersistentVolume>(&[]);
    check::<view::SliceView, EndpointSlice>(&[]);
    check::<view::WebhooksView, MutatingWebhookConfiguration>(&[]);
    check::<view::WebhooksView, ValidatingWebhookConfiguration>(&[]);

    // These fields are for OpenShift's DeploymentConfig and for an Argo Rollout, which is modelled on a Deployment.
    let of_others = ["/spec/strategy/rollingParams", "/spec/strategy/canary"];
    check::<view::DeploymentView, Deployment>(&of_others);
    check::<view::RolloutView, Deployment>(&of_others);
    let of_deployments = ["/spec/paused", "/spec/strategy", "/status/updatedReplicas"];
    check::<view::ReplicaSetView, ReplicaSet>(&of_deployments);
    check::<view::ReplicaSetView, ReplicationController>(&of_deployments);

    check::<view::PodView, Pod>(&[
        // Devices share the decoder of mounts.
        "/spec/containers/*/volumeDevices/*/mountPath",
        "/spec/containers/*/volumeDevices/*/readOnly",
        "/spec/initContainers/*/volumeDevices/*/mountPath",
        "/spec/initContainers/*/volumeDevices/*/readOnly",
        // The decoder of `nodeAffinity` is checked in the template of a ReplicaSet.
        "/spec/affinity flattens all but podAffinity, podAntiAffinity",
        "/spec/volumes/* flattens all but csi, hostPath, name, persistentVolumeClaim",
    ]);

    // The reference shares the decoder of metadata. Only its name and namespace are used.
    check::<view::VolumeView, PersistentVolume>(&[
        "/spec/claimRef/generation",
        "/spec/claimRef/creationTimestamp",
        "/spec/claimRef/deletionTimestamp",
        "/spec/claimRef/deletionGracePeriodSeconds",
        "/spec/claimRef/finalizers",
        "/spec/claimRef/labels",
        "/spec/claimRef/annotations",
        "/spec/claimRef/ownerReferences",
    ]);
}

#[test]
fn each_view_is_checked() -> Result<()> {
    let views = Regex::new(r"\b\w+View\b")?;
    for found in views.find_iter(include_str!("../../../k8s/src/view/mod.rs")) {
        let name = found.as_str();
        // The first is a part of other views, and the second wraps one.
        let is_covered = matches!(name, "ConditionView" | "ManagedNodeView")
            || include_str!("decoders.rs").contains(&format!("check::<view::{name},"));
        assert!(
            is_covered,
            "add {name} to decoders_read_only_fields_of_kubernetes"
        );
    }
    Ok(())
}

/// The decoder has most of these names in tables, which serde does not see.
#[test]
fn volume_sources_have_the_names_of_kubernetes() -> Result<()> {
    let Shape::Struct(fields) = shape::<Volume>("") else {
        panic!("a volume is a struct");
    };
    let mut unshared = Vec::new();
    for source in fields.iter().copied().filter(|field| *field != "name") {
        let pod = json!({"spec": {"volumes": [{source: {"readOnly": true}}]}});
        if !serde_json::from_value::<view::PodView>(pod)?.pod().shared_volume {
            unshared.push(source);
        }
    }
    let expected = "azureFile cephfs configMap csi downwardAPI emptyDir ephemeral gitRepo glusterfs hostPath \
        image nfs persistentVolumeClaim projected quobyte secret";
    assert_eq!(unshared.join(" "), expected);
    Ok(())
}

#[test]
fn misspelt_field_and_wrong_type_are_found() {
    #[derive(Serialize, Deserialize)]
    struct BadNode {
        spec: Option<BadSpec>,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct BadSpec {
        provider_id: String,
        unschedulable: String,
    }
    check::<view::Page<BadNode>, List<Node>>(&[
        "/items/*/spec/providerId",
        "/items/*/spec/unschedulable is Bool, not Text",
    ]);
}
