//! Tests of the forced move, and the cluster that they share.

mod coverage;
mod dry_run;
mod finish;
mod gate;
mod jobs;
mod nudges;
mod off;
mod races;
mod shutdown;
mod storage;
mod suspects;
mod unfence;
mod volumes;

use std::time::Duration;

use super::judge::{BOOT, changed};
use super::world::{RemediationHarness, WALL, id, kind, ms, uid};
use crate::Force;
use crate::double::key;
use crate::model::incident::Step;
use detector_core::identity::BootId;
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::verdict::{Causes, Verdict};
use detector_k8s::objects::lease::{Lease, LeaseName};
use detector_k8s::objects::{Attachment, Node, Pod, Taint, Volume, VolumeSource};

const NEXT_BOOT: BootId = BootId(0xb008);

/// The driver that revokes.
const DISKS: &str = "disks.example.org";

/// The driver that does not.
const SHARES: &str = "shares.example.org";

fn options() -> Force {
    Force {
        after: ms(3_500),
        drivers: vec![DISKS.into()],
        lease_namespaces: vec!["shop".into()],
        off_taints: Vec::new(),
    }
}

/// Nine nodes without stewards. `n0` also runs the pod `n0-db` of a StatefulSet, with a volume of this driver.
fn objects(driver: &str, mode: Mode) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, mode);
    harness.force = Some(options());
    harness.set_deployment();
    harness.api.drivers = [DISKS.into(), SHARES.into()].into();
    harness.api.nodes.get_mut("n0").unwrap().boot = Some(BOOT);
    harness.beat();
    harness.add_writer("db", "StatefulSet", driver);
    harness
}

/// The same with three stewards.
fn cluster(driver: &str) -> RemediationHarness {
    objects(driver, Mode::Enforce).start()
}

fn out_of_service(effect: &str) -> Taint {
    Taint {
        key: names::OUT_OF_SERVICE.into(),
        value: Some("nodeshutdown".into()),
        effect: effect.into(),
        time_added: None,
    }
}

impl RemediationHarness {
    fn start(mut self) -> Self {
        for _ in 0..3 {
            self.add_steward();
        }
        self.run(ms(100));
        self
    }

    /// Adds the pod `n0-NAME` with the claim `NAME`, whose volume is attached.
    fn add_writer(&mut self, name: &str, kind: &str, driver: &str) -> &mut Pod {
        let volume = Volume {
            source: VolumeSource::Csi(driver.into()),
            is_for_one_node: true,
            ..Volume::default()
        };
        self.api.claims.insert(key("shop", name), false);
        self.api.volumes.insert(key("shop", name), volume);
        self.api
            .attachments
            .entry("n0".into())
            .or_default()
            .push(Attachment {
                volume: key("shop", name),
                is_ending: false,
            });
        let pod = self.add_pod("n0", name, kind);
        pod.claims = vec![name.into()];
        pod
    }

    fn renew(&mut self, namespace: &str, name: &str, holder: &str) {
        let id = LeaseName {
            namespace: namespace.into(),
            name: name.into(),
        };
        let lease = Lease {
            id: id.clone(),
            resource_version: self.api.next_version(),
            holder: holder.into(),
            is_coordinated: false,
        };
        self.api.leases.insert(id, lease);
    }

    /// The kubelet of `n0` renews its Lease.
    fn beat(&mut self) {
        self.api.heartbeats.insert("n0".into(), WALL.ms_of(self.now));
    }

    fn n0(&self) -> &Node {
        &self.api.nodes["n0"]
    }

    fn change_n0(&mut self, change: impl FnOnce(&mut Node)) {
        self.api.update_node("n0", change).unwrap();
        self.show_changes();
    }

    fn db(&mut self) -> &mut Pod {
        self.api.pods.get_mut(&uid("n0-db")).unwrap()
    }

    /// Replaces all stewards by one that has seen nothing of the death.
    fn replace_stewards(&mut self) {
        for steward in &mut self.stewards {
            steward.alive = false;
        }
        self.add_steward();
        self.run(ms(100));
        self.verdict("n0", Verdict::Dead, None);
    }

    fn has_pod(&self, name: &str) -> bool {
        self.api.pods.contains_key(&uid(&format!("n0-{name}")))
    }

    fn is_out_of_service(&self) -> bool {
        self.n0()
            .taints
            .iter()
            .any(|taint| taint.key == names::OUT_OF_SERVICE)
    }

    fn kill_for(&mut self, time: Duration) {
        self.kill_node("n0");
        self.run(time);
    }

    /// The same boot is heard again, and its kubelet is back.
    fn hear(&mut self) {
        self.verdict("n0", Verdict::Alive, None);
        self.beat();
        self.change_n0(|node| node.is_lost = false);
    }

    /// The kubelet of the next boot reports. Its agent does not run yet.
    fn boot(&mut self) {
        self.beat();
        self.change_n0(|node| (node.boot, node.is_lost) = (Some(NEXT_BOOT), false));
    }

    /// The agent of the next boot is heard.
    fn hear_next_boot(&mut self) {
        self.silent.remove(&id("n0"));
        self.judge(&changed(
            "n0",
            NEXT_BOOT,
            Verdict::Alive,
            Causes::NONE,
            None,
            self.now,
        ));
    }

    /// Lets the healthy rounds of a recovery pass, and some time.
    fn recover(&mut self) {
        self.run(ms(1_000));
        self.good("n0", 10_000);
        self.run(ms(30_000));
    }

    /// The writes that only a forced move has, in their order. [`Self::endings_of`] also has those of the phase.
    fn forcing(&self) -> Vec<&'static str> {
        let own = [
            "ask",
            "commit",
            "lose",
            "force",
            "in service",
            "withdraw",
            "unfence",
        ];
        self.kinds()
            .into_iter()
            .filter(|kind| own.contains(kind))
            .collect()
    }

    /// When each write of this kind arrived.
    fn times_of(&self, wanted: &str) -> Vec<Duration> {
        let writes = self.writes.iter().filter(|(.., call)| kind(call) == Some(wanted));
        writes.map(|(at, ..)| *at).collect()
    }

    /// The reasons that the first steward has recorded last.
    fn missing(&self) -> String {
        let mut records = self.stewards[0].records.iter().rev();
        let missing = records.find_map(|record| match &record.step {
            Step::Proof { missing, .. } => Some(missing.join("\n")),
            _ => None,
        });
        missing.unwrap_or_default()
    }
}
