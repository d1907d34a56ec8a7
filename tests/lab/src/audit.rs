//! Compares the rights of our service accounts with the rights that they used. The roles show the first, and
//! the API server's audit log shows the second.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Context, Result};
use k8s_openapi::api::rbac::v1::{
    ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject,
};
use kube::Api;
use kube::api::ListParams;
use serde_json::Value;

use crate::api::Cluster;
use crate::detector::NAMESPACE;

/// One verb on one resource, as a rule grants it or as a request used it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Right {
    /// `agent` or `steward`.
    pub account: String,
    /// API group and resource with its subresource: `/nodes/status`, `events.k8s.io/events`.
    pub resource: String,
    /// `get`, `list`, `watch`, `create`, `patch`, …
    pub verb: String,
    /// The namespace. None means all namespaces, or a resource without a namespace.
    pub namespace: Option<String>,
    /// In a grant, the object names that the rule allows; empty means all. In a use, the name of the object.
    pub names: BTreeSet<String>,
}

impl fmt::Display for Right {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {} {}", self.account, self.verb, self.resource)?;
        if let Some(namespace) = &self.namespace {
            write!(formatter, " in {namespace}")?;
        }
        if !self.names.is_empty() {
            let names: Vec<_> = self.names.iter().map(String::as_str).collect();
            write!(formatter, " ({})", names.join(", "))?;
        }
        Ok(())
    }
}

impl Right {
    /// Whether this grant allows that use.
    fn covers(&self, used: &Self) -> bool {
        self.account == used.account
            && self.resource == used.resource
            && self.verb == used.verb
            && (self.namespace.is_none() || self.namespace == used.namespace)
            && (self.names.is_empty() || used.names.is_subset(&self.names) && !used.names.is_empty())
    }
}

/// Rights from the roles, beside the uses from the audit log.
#[derive(Debug, Default)]
pub struct Comparison {
    /// Rights that the roles grant.
    pub granted: BTreeSet<Right>,
    /// Rights that allowed requests used.
    pub used: BTreeSet<Right>,
    /// Rights that allowed dry runs needed. A dry run does not show that a right is of use.
    pub rehearsed: BTreeSet<Right>,
    /// Rights that refused requests needed. The roles lack them.
    pub refused: BTreeSet<Right>,
}

impl Comparison {
    /// Reads the roles from the cluster and the uses from audit logs.
    pub fn of(cluster: &Cluster, logs: &[String]) -> Result<Self> {
        let mut comparison = Self {
            granted: granted(cluster)?,
            ..Self::default()
        };
        for line in logs.iter().flat_map(|log| log.lines()) {
            let event = serde_json::from_str(line).context("a line of the audit log")?;
            comparison.add(&event);
        }
        Ok(comparison)
    }

    fn add(&mut self, event: &Value) {
        match use_of(event) {
            Some((right, true)) if is_dry_run(event) => self.rehearsed.insert(right),
            Some((right, true)) => self.used.insert(right),
            Some((right, false)) => self.refused.insert(right),
            None => false,
        };
    }

    /// Rights that are granted but were never used.
    #[must_use]
    pub fn unused(&self) -> Vec<&Right> {
        self.granted
            .iter()
            .filter(|grant| !self.used.iter().any(|used| grant.covers(used)))
            .collect()
    }

    /// Rights that were used but that our roles do not grant. Something else grants too much.
    #[must_use]
    pub fn not_ours(&self) -> Vec<&Right> {
        self.used
            .union(&self.rehearsed)
            .filter(|used| !self.granted.iter().any(|grant| grant.covers(used)))
            .collect()
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, rights) in [
            ("granted", &self.granted),
            ("used", &self.used),
            ("rehearsed", &self.rehearsed),
            ("refused", &self.refused),
        ] {
            writeln!(formatter, "{title}:")?;
            for right in rights {
                writeln!(formatter, "  {right}")?;
            }
        }
        Ok(())
    }
}

/// Whether an event of the audit log is a request with `dryRun=All`.
#[must_use]
pub fn is_dry_run(event: &Value) -> bool {
    let uri = event.get("requestURI").and_then(Value::as_str);
    uri.and_then(|uri| uri.split_once('?'))
        .is_some_and(|(_, query)| query.split('&').any(|pair| pair == "dryRun=All"))
}

/// Returns all rights that bindings give to our service accounts.
fn granted(cluster: &Cluster) -> Result<BTreeSet<Right>> {
    let all = ListParams::default();
    let client = cluster.client();
    let (cluster_roles, cluster_bindings, roles, bindings) = cluster.run(async {
        let cluster_roles: Api<ClusterRole> = Api::all(client.clone());
        let cluster_bindings: Api<ClusterRoleBinding> = Api::all(client.clone());
        let roles: Api<Role> = Api::all(client.clone());
        let bindings: Api<RoleBinding> = Api::all(client);
        anyhow::Ok((
            cluster_roles.list(&all).await?.items,
            cluster_bindings.list(&all).await?.items,
            roles.list(&all).await?.items,
            bindings.list(&all).await?.items,
        ))
    })?;
    let cluster_rules = |reference: &RoleRef| {
        let role = cluster_roles
            .iter()
            .find(|role| role.metadata.name.as_ref() == Some(&reference.name));
        role.and_then(|role| role.rules.clone()).unwrap_or_default()
    };
    let mut granted = BTreeSet::new();
    for binding in &cluster_bindings {
        for account in accounts(binding.subjects.as_deref()) {
            granted.extend(flatten(&account, None, &cluster_rules(&binding.role_ref)));
        }
    }
    for binding in &bindings {
        let namespace = binding.metadata.namespace.as_deref();
        let own = |role: &&Role| {
            role.metadata.namespace.as_deref() == namespace
                && role.metadata.name.as_ref() == Some(&binding.role_ref.name)
        };
        let rules = match binding.role_ref.kind.as_str() {
            "Role" => roles
                .iter()
                .find(own)
                .and_then(|role| role.rules.clone())
                .unwrap_or_default(),
            _ => cluster_rules(&binding.role_ref),
        };
        for account in accounts(binding.subjects.as_deref()) {
            granted.extend(flatten(&account, namespace, &rules));
        }
    }
    Ok(granted)
}

/// Returns the names of our service accounts among a binding's subjects.
fn accounts(subjects: Option<&[Subject]>) -> Vec<String> {
    let ours = |subject: &&Subject| {
        subject.kind == "ServiceAccount" && subject.namespace.as_deref() == Some(NAMESPACE)
    };
    subjects
        .unwrap_or_default()
        .iter()
        .filter(ours)
        .map(|subject| subject.name.clone())
        .collect()
}

/// Returns a right for each verb on each resource of each rule.
fn flatten(account: &str, namespace: Option<&str>, rules: &[PolicyRule]) -> Vec<Right> {
    let mut rights = Vec::new();
    for rule in rules {
        for group in rule.api_groups.iter().flatten() {
            for resource in rule.resources.iter().flatten() {
                rights.extend(rule.verbs.iter().map(|verb| Right {
                    account: account.to_owned(),
                    resource: format!("{group}/{resource}"),
                    verb: verb.clone(),
                    namespace: namespace.map(str::to_owned),
                    names: rule.resource_names.iter().flatten().cloned().collect(),
                }));
            }
        }
    }
    rights
}

/// Returns the right that one of our accounts used in an audit event, and whether it was allowed. Returns
/// `None` for other users, and for requests without a resource (such as the API's own description).
#[must_use]
pub fn use_of(event: &Value) -> Option<(Right, bool)> {
    let text = |pointer: &str| event.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let account = text("/user/username")
        .strip_prefix("system:serviceaccount:")?
        .strip_prefix(NAMESPACE)?
        .strip_prefix(':')?;
    let resource = text("/objectRef/resource");
    if resource.is_empty() {
        return None;
    }
    let subresource = match text("/objectRef/subresource") {
        "" => String::new(),
        name => format!("/{name}"),
    };
    let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    // An apply that creates an object needs the right to create it, too.
    let has_created = event.pointer("/responseStatus/code").and_then(Value::as_u64) == Some(201);
    let verb = match text("/verb") {
        "patch" if has_created => "create",
        verb => verb,
    };
    let right = Right {
        account: account.to_owned(),
        resource: format!("{}/{resource}{subresource}", text("/objectRef/apiGroup")),
        verb: verb.to_owned(),
        namespace: some(text("/objectRef/namespace")),
        names: some(text("/objectRef/name")).into_iter().collect(),
    };
    Some((
        right,
        text("/annotations/authorization.k8s.io~1decision") == "allow",
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn event(verb: &str, resource: &str, name: &str, decision: &str) -> Value {
        json!({"verb": verb, "user": {"username": "system:serviceaccount:node-failure-detector:steward"},
            "objectRef": {"resource": resource, "name": name, "namespace": "a", "apiVersion": "v1"},
            "annotations": {"authorization.k8s.io/decision": decision}})
    }

    fn rule(resource: &str, verbs: &[&str], names: &[&str]) -> PolicyRule {
        let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        PolicyRule {
            api_groups: Some(vec![String::new()]),
            resources: Some(vec![resource.to_owned()]),
            resource_names: Some(owned(names)),
            verbs: owned(verbs),
            ..PolicyRule::default()
        }
    }

    #[test]
    fn comparison_finds_unused_and_foreign_rights() {
        let rules = [
            rule("pods", &["list", "delete"], &[]),
            rule("configmaps", &["patch"], &["mine"]),
        ];
        let mut comparison = Comparison {
            granted: flatten("steward", None, &rules).into_iter().collect(),
            ..Comparison::default()
        };
        let events = [
            event("list", "pods", "", "allow"),
            event("patch", "configmaps", "other", "allow"),
            event("get", "secrets", "s", "forbid"),
        ];
        for event in &events {
            comparison.add(event);
        }
        let shown = |rights: Vec<&Right>| rights.into_iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(
            shown(comparison.unused()),
            ["steward patch /configmaps (mine)", "steward delete /pods"]
        );
        assert_eq!(
            shown(comparison.not_ours()),
            ["steward patch /configmaps in a (other)"]
        );
        assert_eq!(comparison.refused.len(), 1);
    }

    #[test]
    fn dry_run_needs_a_right_but_does_not_use_it() -> Result<()> {
        let mut comparison = Comparison {
            granted: flatten("steward", None, &[rule("pods", &["patch"], &[])])
                .into_iter()
                .collect(),
            ..Comparison::default()
        };
        for resource in ["pods", "nodes"] {
            let mut event = event("patch", resource, "x", "allow");
            let uri = json!(format!("/api/v1/{resource}/x?fieldManager=steward&dryRun=All"));
            event
                .as_object_mut()
                .context("no object")?
                .insert("requestURI".to_owned(), uri);
            comparison.add(&event);
        }
        assert_eq!((comparison.unused().len(), comparison.not_ours().len()), (1, 1));
        Ok(())
    }

    #[test]
    fn audit_ignores_other_users_and_requests_without_resource() -> Result<()> {
        let mut other = event("get", "pods", "a", "allow");
        *other.pointer_mut("/user/username").context("no user")? =
            json!("system:serviceaccount:kube-system:steward");
        assert_eq!(use_of(&other), None);
        let version = json!({"verb": "get", "requestURI": "/version",
            "user": {"username": "system:serviceaccount:node-failure-detector:agent"}});
        assert_eq!(use_of(&version), None);
        Ok(())
    }
}
