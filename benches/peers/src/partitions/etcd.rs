//! Controls etcd nodes in the network namespaces that `benches/partitions` creates.
//!
//! A link is cut in one direction by pointing the sender's neighbour entry at an unused MAC
//! address.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use etcd_api::client::Client;
use paxos_chaos::preset::Edge;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;

use super::{Cluster, presets};

/// A MAC address that no interface has.
const NOBODY: &str = "02:00:00:00:00:01";

#[derive(Clone, Debug)]
struct Node {
    /// The network namespace.
    space: String,
    address: String,
    client: Arc<OnceCell<Client>>,
}

/// Running etcd nodes.
#[derive(Clone, Debug)]
struct Nodes {
    nodes: Vec<Node>,
    election_timeout: Duration,
}

impl Nodes {
    /// Parses `SPACE=ADDRESS` nodes, which serve clients on port 2379. etcd randomizes its election
    /// timeout between `timeout` and twice that.
    fn parse(nodes: &[String], timeout: Duration) -> Result<Self, String> {
        let node = |text: &String| {
            let (space, address) =
                text.split_once('=').ok_or("expected a node as SPACE=ADDRESS")?;
            let client = Arc::new(OnceCell::new());
            Ok(Node { space: space.to_owned(), address: address.to_owned(), client })
        };
        let nodes = nodes.iter().map(node).collect::<Result<_, String>>()?;
        Ok(Self { nodes, election_timeout: 2 * timeout })
    }
}

/// Prints a row for each partition. `timeout` is the nodes' configured election timeout.
pub(crate) async fn measure(nodes: &[String], timeout: Duration) -> Result<(), String> {
    let nodes = Nodes::parse(nodes, timeout)?;
    for preset in presets(nodes.size()) {
        super::measure("etcd", &nodes, preset).await?;
    }
    Ok(())
}

/// Returns whether the node reports itself as leader.
async fn leads(address: &str) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect((address, 2379)).await?;
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer.lines().any(|line| line == "etcd_server_is_leader 1"))
}

impl Cluster for Nodes {
    fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    fn size(&self) -> usize {
        self.nodes.len()
    }

    async fn leader(&self) -> Option<usize> {
        for (place, node) in self.nodes.iter().enumerate() {
            if leads(&node.address).await.unwrap_or(false) {
                return Some(place);
            }
        }
        None
    }

    fn cut(&self, edges: &[Edge], is_cut: bool) -> Result<(), String> {
        for (from, to) in edges {
            let (space, address) = (&self.nodes[*from].space, &self.nodes[*to].address);
            let link = ["-n", space, "neighbour"];
            let change: &[&str] = if is_cut {
                &["replace", address, "lladdr", NOBODY, "nud", "permanent", "dev", "peers"]
            } else {
                &["delete", address, "dev", "peers"]
            };
            let done = Command::new("ip").args(link).args(change).status();
            if !done.map_err(|error| format!("ip: {error}"))?.success() {
                return Err(format!(
                    "ip cannot change the neighbour entry for {address} in {space}"
                ));
            }
        }
        Ok(())
    }

    async fn ask(&self, place: usize) -> bool {
        let node = &self.nodes[place];
        let address = format!("{}:2379", node.address);
        let Ok(client) = node.client.get_or_try_init(|| Client::connect(&address)).await else {
            return false;
        };
        client.put("partitions", "").await.is_ok()
    }
}
