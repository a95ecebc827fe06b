//! Clusters that use a transport other than QUIC.

use testkit::wait_for;

use crate::faults::Writer;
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

/// Each step reaches all replicas before the next begins, so every replica can always be dialled.
#[test]
#[ignore = "long: repeats the switch of transports in the other direction"]
fn a_cluster_goes_from_tcp_to_quic_replica_by_replica_and_loses_no_write() {
    let mut cluster = over("tcp");
    cluster.leader();
    let writer = Writer::start("w", cluster.ids().map(|id| cluster.port(id)).collect());
    writer.wait_for_more(30);
    for transport in ["tcp,quic", "quic,tcp", "quic"] {
        for id in cluster.ids() {
            cluster.servers[id].stop();
            cluster.start_with(id, &["--transport", transport]);
            wait_for("both peers", || (cluster.info(id, "connected_peers")? == "2").then_some(()));
            writer.wait_for_more(10);
        }
    }
    let acknowledged = writer.stop();
    assert!(acknowledged.len() > 100, "{}", acknowledged.len());
    cluster.wait_until_equal();
    for id in cluster.ids() {
        let mut client = cluster.client(id);
        for (key, value) in &acknowledged {
            assert_eq!(client.call(&["GET", key]).unwrap(), Answer::bulk(value), "{key}");
        }
    }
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
