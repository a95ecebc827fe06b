//! `open`, `connect` and their settings.

use std::time::Duration;

use paxos::settings::{AdminSocket, Codec};
use paxos::{Consistency, Health, Settings};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::bank::{Bank, Total, deposit};
use crate::site::{PATIENCE, SECRET, Site, retry, wait_until};

#[tokio::test]
async fn nodes_found_a_cluster_and_serve_local_and_remote_clients() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), 3);
    let nodes = site.nodes().await;

    let first = nodes[0].execute_at(deposit("a", 1)).await.unwrap();
    assert_eq!(nodes[1].execute_all(vec![deposit("a", 2), deposit("b", 4)]).await, Ok(vec![3, 4]));
    assert_eq!(nodes[2].read(Bank::total).await, Ok(7));
    assert_eq!(nodes[2].read_with(Consistency::Quorum, Bank::total).await, Ok(7));
    let mut commands = nodes[2].commands_from(first.slot).await.unwrap();
    assert_eq!(commands.next().await.unwrap().command, deposit("a", 1));

    nodes.iter().for_each(|node| node.serve_queries::<Total>());
    let client = retry(async || paxos::connect::<Bank>(site.settings(0)).await).await;
    assert_eq!(client.execute(deposit("b", 1)).await, Ok(5));
    assert_eq!(client.query(Total).await, Ok(8));
    assert_eq!(client.query_with(Consistency::Quorum, Total).await, Ok(8));

    for node in &nodes {
        node.shutdown().await.unwrap();
        assert!(!node.health().is_ready());
    }
}

#[tokio::test]
async fn a_leader_runs_its_task_and_admits_a_second_voter() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), 2);
    let open = |index| {
        let mut settings = site.settings(index);
        settings.peers.truncate(1);
        paxos::open(settings, Bank::default())
    };
    let founder = open(0).await.unwrap();
    assert_eq!(founder.execute(deposit("a", 1)).await, Ok(1));

    let (ballot_tx, mut ballot_rx) = mpsc::unbounded_channel();
    let task = founder.while_leading(move |leading| {
        ballot_tx.send(leading.ballot()).unwrap();
        std::future::pending()
    });
    assert!(timeout(PATIENCE, ballot_rx.recv()).await.unwrap().is_some());
    task.cancel();

    let (address_tx, mut address_rx) = mpsc::unbounded_channel();
    founder.screen_joins(move |_client, address| {
        std::future::ready(address_tx.send(address).map_err(|error| error.to_string()))
    });
    let joiner = open(1).await.unwrap();
    wait_until("two voters", || founder.membership().unwrap().voters().len() == 2).await;
    wait_until("readiness", || joiner.health() == Health::Ready).await;

    assert_eq!(address_rx.try_recv().unwrap(), site.peers[1]);
    assert_eq!(joiner.cluster(), founder.cluster());
    assert_eq!(joiner.read(Bank::total).await, Ok(1));
}

#[test]
fn settings_come_from_toml_and_variables() {
    let settings = Settings::from_toml(include_str!("settings.toml")).unwrap();
    let variables = [("PAXOS_SECRET", SECRET), ("PAXOS_CODEC", "postcard"), ("PAXOS_ADMIN", "off")];
    let settings = settings.with_vars(variables).unwrap();

    settings.check().unwrap();
    assert_eq!(settings.peers, ["127.0.0.1:7101", "127.0.0.1:7102"]);
    assert_eq!(settings.config.election_timeout, Duration::from_millis(500));
    assert_eq!(settings.codec, Codec::Postcard);
    assert_eq!(settings.admin, AdminSocket::Off);
    assert!(Settings::from_toml("no_such_key = 1").is_err());
}
