//! The cluster that the library offers for its users' tests.

use paxos::service::{TestCluster, connect};

use crate::support::counters::Counter;

#[tokio::test]
async fn cluster_starts_without_an_election_timeout_and_keeps_its_data() {
    let mut cluster = TestCluster::new(3).unwrap();
    // Longer than the cluster waits for its nodes.
    cluster.settings_mut().config.election_timeout *= 200;
    cluster.settings_mut().node.request_timeout *= 200;
    let nodes = cluster.start(Counter::default).await.unwrap();
    assert_eq!(nodes[1].execute(1).await, Ok(1));

    let client = connect::<Counter>(cluster.settings(0)).await.unwrap();
    assert_eq!(client.execute(1).await, Ok(2));

    cluster.stop(2).await;
    assert!(!nodes[2].health().is_live());
    let restarted = cluster.restart(2, Counter::default()).await.unwrap();
    assert_eq!(restarted.read(|sum| sum.0).await, Ok(2));

    let dir = cluster.dir(0);
    assert!(dir.exists());
    drop(cluster);
    assert!(!dir.exists());
}

#[tokio::test]
async fn cluster_of_one_restarts_and_an_empty_one_is_refused() {
    let cluster = TestCluster::new(1).unwrap();
    for expected in [1, 2] {
        let nodes = cluster.start(Counter::default).await.unwrap();
        assert_eq!(nodes[0].execute(1).await, Ok(expected));
    }

    assert!(TestCluster::new(0).unwrap().start(Counter::default).await.is_err());
}
