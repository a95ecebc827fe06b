//! Clusters that use a transport other than QUIC.

use crate::support::client::Answer;
use crate::support::cluster::Cluster;

/// Starts all replicas with this transport.
fn over(transport: &str) -> Cluster {
    let mut cluster = Cluster::laid_out(3);
    for id in cluster.ids() {
        cluster.start_with(id, &["--transport", transport]);
    }
    cluster
}

#[test]
fn plain_tcp_works_and_logs_a_warning() {
    let cluster = over("tcp-plain");
    let leader = cluster.leader();
    assert_eq!(cluster.client(leader).say("SET a b").unwrap(), Answer::ok());
    cluster.wait_until_equal();
    for id in cluster.ids() {
        assert_eq!(cluster.client(id).say("GET a").unwrap(), Answer::bulk("b"));
        let output = cluster.servers[id].output();
        assert!(output.contains("links without TLS"), "{output}");
    }
}
