//! Starts clusters in which the release took a key of 5,000 bytes for damage, on all three nodes.

use crate::cluster::{Cluster, Node};
use crate::released_data::{text, unpack};

fn check(name: &str) {
    let root = unpack("long-key.tar.gz");
    let cluster = Cluster::new(3);
    let dir = |index: usize| root.path().join(format!("{name}/{}", index + 1));
    let long_key = text("long", 5000);

    // The first stop flushes the key, and the second start reads it from the file.
    for count in 1..=2 {
        let nodes = [0, 1, 2].map(|index| cluster.start(index, &dir(index)));
        let mut connections = nodes.each_ref().map(Node::connect);
        assert_eq!(connections[0].ask("INCR starts"), format!(":{count}"));

        for connection in &mut connections {
            assert_eq!(connection.ask("DBSIZE"), ":4");
            assert_eq!(connection.ask(&format!("GET {long_key}")), "long");
            assert!(connection.ask("GET before") == text("before", 9000));
            assert!(connection.ask("GET after") == text("after", 50_000));
        }
        nodes.into_iter().for_each(Node::stop);
    }
}

#[test]
fn a_cluster_built_with_overflow_checks_starts_with_its_rows() {
    check("checked");
}

#[test]
fn a_cluster_built_without_them_and_restarted_in_vain_starts_with_its_rows() {
    check("wrapping");
}
