//! A database that kills its hosts.

use super::{BOOT, DISKS, cluster};
use crate::tests::world::{WALL, ms, uid};

#[test]
fn successor_of_a_forced_pod_is_not_forced_if_its_host_dies_at_once() {
    for is_never_suspect in [false, true] {
        let mut harness = cluster(DISKS);
        let mut successor = harness.db().clone();
        harness.kill_for(ms(15_000));
        assert!(!harness.has_pod("db"));

        let now_ms = WALL.ms_of(harness.now);
        (successor.id.uid, successor.node) = (uid("successor"), "n1".into());
        (successor.created_ms, successor.bound_ms) = (now_ms, now_ms);
        successor.is_never_suspect = is_never_suspect;
        harness.api.pods.insert(uid("successor"), successor);
        let attachments = harness.api.attachments.remove("n0").unwrap();
        harness.api.attachments.insert("n1".into(), attachments);
        harness.api.heartbeats.insert("n1".into(), now_ms);
        harness.api.update_node("n1", |node| node.boot = Some(BOOT));
        harness.show_changes();
        harness.run(ms(2_000));
        harness.kill_node("n1");
        // With one host lost, the quorum for the next is smaller, and Kubernetes must miss it too.
        harness.lose_node("n1");
        harness.run(ms(60_000));

        let node = &harness.api.nodes["n1"];
        assert_eq!(
            harness.api.pods.contains_key(&uid("successor")),
            !is_never_suspect
        );
        assert_eq!((node.is_fenced(), node.fence_wanted), (is_never_suspect, None));
    }
}
