//! Three hiqlite nodes on loopback, with default settings except for the log's sync.

use std::time::Duration;

use hiqlite::{Client, LogSync, Node, NodeConfig};
use tokio::time::{sleep, timeout};

use crate::{Error, Options};

const IDS: [u64; 3] = [1, 2, 3];
const HOST: &str = "127.0.0.1";
const SECRET: &str = "only for a benchmark on loopback";

pub(crate) async fn start(options: &Options) -> Result<Vec<Client>, Error> {
    // Each start waits for the other nodes.
    let starts = IDS.map(|id| tokio::spawn(hiqlite::start_node(config(id, options))));

    let mut nodes = Vec::new();
    for start in starts {
        let started = timeout(Duration::from_mins(1), start).await;
        nodes.push(started.map_err(|_| "a node did not join within a minute")???);
    }
    Ok(nodes)
}

/// Returns the leader, once all nodes vote. They join one at a time.
pub(crate) async fn leader(nodes: &[Client]) -> Result<Client, Error> {
    for _ in 0..300 {
        for node in nodes {
            let metrics = node.metrics_db().await?;
            let voters = metrics.membership_config.voter_ids().count();
            if metrics.state.is_leader() && voters == IDS.len() {
                return Ok(node.clone());
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err("no node leads three voters".into())
}

fn config(node_id: u64, options: &Options) -> NodeConfig {
    let node = |id| Node {
        id,
        addr_raft: format!("{HOST}:{}", 24_720 + id),
        addr_api: format!("{HOST}:{}", 24_730 + id),
    };

    let defaults = NodeConfig::default();
    NodeConfig {
        node_id,
        nodes: IDS.map(node).into(),
        listen_addr_api: HOST.into(),
        listen_addr_raft: HOST.into(),
        data_dir: format!("{}/{node_id}", options.dir.display()).into(),
        secret_raft: SECRET.to_owned(),
        secret_api: SECRET.to_owned(),
        wal_sync: if options.default_sync { defaults.wal_sync } else { LogSync::Immediate },
        ..defaults
    }
}
