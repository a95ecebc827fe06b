//! Starts a cluster of release 0.1.8 whose third node is behind the others' trimmed logs.
//! `../fixtures/fa81cb45/make` has the writes.

use std::fs;

use crate::cluster::{Cluster, Node};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/fa81cb45/lagging.tar.gz");

/// No comparison can verify the source while its only peer is behind. So the copy depends on the
/// confirmations that the release has stored.
#[test]
fn a_lagging_node_copies_its_only_peer_on_the_released_data_as_evidence() {
    let root = testkit::unpack(ARCHIVE);
    let digest = fs::read_to_string(root.path().join("digest")).unwrap();
    let cluster = Cluster::new(3);
    let start = |index: usize| cluster.start(index, &root.path().join((index + 1).to_string()));

    let [source, lagging] = [0, 2].map(start);
    assert_eq!(lagging.connect().digest(), digest.trim_end());
    let metrics = lagging.page("/metrics");
    let received = metrics.lines().find(|line| line.starts_with("paxos_snapshots_received_total"));
    assert!(!received.unwrap().ends_with(" 0"), "{metrics}");

    let nodes = [source, start(1), lagging];
    let mut connections = nodes.each_ref().map(Node::connect);
    for connection in &mut connections {
        assert_eq!(connection.digest(), digest.trim_end());
        assert_eq!(connection.ask("GET undone"), "$-1");
    }
    assert_eq!(connections[2].ask("INCR count"), ":62");
    nodes.into_iter().for_each(Node::stop);
}
