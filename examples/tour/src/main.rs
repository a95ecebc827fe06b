//! A tour of the library: `cargo run -p tour`.
//!
//! Three processes keep every write through a crash, a lost disk and a change of transport. This
//! file has the steps. `node.rs` is the service, which is the part to copy. `cluster.rs`
//! starts and kills the processes.
//!
//! With `-- --stay`, the cluster keeps running afterwards, so that you can look at its console.
#![allow(clippy::print_stdout, reason = "an example prints")]

mod cluster;
mod node;

use std::time::Duration;

use crate::cluster::{Cluster, NODES};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const WRITES_PER_STEP: usize = 30;
const TIME_LIMIT: Duration = Duration::from_secs(120);

#[tokio::main]
async fn main() -> Result {
    if cluster::is_node() {
        let outcome = node::serve().await;
        cluster::remove_abandoned_files();
        return outcome;
    }

    let stays = match std::env::args().nth(1).as_deref() {
        None => false,
        Some("--stay") => true,
        Some(_) => return Err("the only option is --stay".into()),
    };

    let mut cluster = Cluster::new()?;
    let running = async {
        let ended = tokio::time::timeout(TIME_LIMIT, tour(&mut cluster)).await;
        ended.map_err(|_| "the tour did not end in two minutes")??;
        if stays { stay(&mut cluster).await } else { Ok(()) }
    };
    let outcome = tokio::select! {
        biased;
        interrupted = tokio::signal::ctrl_c() => interrupted.map_err(Into::into),
        outcome = running => outcome,
    };

    cluster.remove().await?;
    println!("Stopped the nodes and deleted their files.");
    outcome
}

async fn tour(cluster: &mut Cluster) -> Result {
    let mut acknowledged = Vec::new();

    for node in NODES {
        cluster.start(node, "quic")?;
    }
    cluster.wait_until_ready().await?;
    println!("Started three processes, which formed a cluster over QUIC: {}.", cluster.peers());

    write(cluster, &mut acknowledged).await?;
    println!("Wrote through all three nodes. {} writes are acknowledged.", acknowledged.len());

    let leader = cluster.leader().await?;
    cluster.kill(leader).await?;
    write(cluster, &mut acknowledged).await?;
    let successor = cluster.leader().await?;
    println!("Killed the leader, node {leader}. Node {successor} took over, and writes went on.");

    cluster.start(leader, "quic")?;
    cluster.wait_until_ready().await?;
    println!("Restarted node {leader}. It caught up with the writes that it had missed.");

    cluster.kill(successor).await?;
    std::fs::remove_dir_all(cluster.directory(successor))?;
    cluster.start(successor, "quic")?;
    cluster.wait_until_ready().await?;
    write(cluster, &mut acknowledged).await?;
    println!("Wiped the disk of node {successor}. It rejoined and got the data from the others.");

    for node in NODES {
        cluster.ask(node, "stop").await?;
        cluster.kill(node).await?;
        cluster.start(node, "tcp")?;
        cluster.wait_until_ready().await?;
        write(cluster, &mut acknowledged).await?;
    }
    println!("Switched from QUIC to TCP, one node at a time, with writes in between.");

    for node in NODES {
        let found = cluster.ask(node, "read").await?;
        if found != acknowledged.join(" ") {
            return Err(format!("node {node} has other writes than expected: {found}").into());
        }
    }
    println!("Found all {} acknowledged writes on every node, in order.", acknowledged.len());
    Ok(())
}

/// Keeps writing for an hour, so that the console has something to show.
async fn stay(cluster: &mut Cluster) -> Result {
    println!("The console is at http://{}/ for an hour. Ctrl-C stops it.", cluster.consoles[0]);

    let mut acknowledged = Vec::new();
    for _ in 0..3600 {
        write(cluster, &mut acknowledged).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Sends new entries to the running nodes in turn.
async fn write(cluster: &mut Cluster, acknowledged: &mut Vec<String>) -> Result {
    for node in cluster.running().into_iter().cycle().take(WRITES_PER_STEP) {
        let entry = format!("entry-{}", acknowledged.len());
        cluster.ask(node, &format!("write {entry}")).await?;
        acknowledged.push(entry);
    }
    Ok(())
}
