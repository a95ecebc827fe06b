//! Runs openraft in process with its default settings, on links that can be cut in each direction.

use std::collections::BTreeSet;
use std::error::Error;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{Config, OptionalSend, Raft, RaftNetworkFactory, RaftNetworkV2};
use paxos_chaos::preset::Edge;
use tokio::runtime::Builder;

use super::{Cluster, presets};
use crate::hosts::openraft_nodes::{Empty, Log, Machine, Types};

type Node = Raft<Types, Machine>;
type Failed = RPCError<Types>;

#[derive(Debug)]
struct Network {
    size: usize,
    /// Whether each directed link is cut.
    cut: Vec<AtomicBool>,
}

impl Network {
    fn edge(&self, (from, to): Edge) -> &AtomicBool {
        &self.cut[from * self.size + to]
    }

    fn is_cut(&self, edge: Edge) -> bool {
        self.edge(edge).load(Ordering::Relaxed)
    }
}

/// The links of one node.
#[derive(Clone)]
struct Links {
    network: Arc<Network>,
    nodes: Arc<OnceLock<Vec<Node>>>,
    own: usize,
}

impl RaftNetworkFactory<Types> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _node: &()) -> Link {
        Link { links: self.clone(), target: target as usize }
    }
}

struct Link {
    links: Links,
    target: usize,
}

impl Link {
    fn node(&self) -> Result<Node, Failed> {
        let node = self.links.nodes.get().map(|nodes| nodes[self.target].clone());
        node.ok_or_else(|| Unreachable::from_string("not started").into())
    }

    /// Performs an RPC. If the request or the reply is lost, fails only after the timeout.
    async fn ask<T, E: Error + 'static>(
        &self,
        patience: Duration,
        answer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failed> {
        let (network, own) = (&self.links.network, self.links.own);
        if !network.is_cut((own, self.target)) {
            let answer = answer.await;
            if !network.is_cut((self.target, own)) {
                return answer.map_err(|error| Unreachable::new(&error).into());
            }
        }
        tokio::time::sleep(patience).await;
        Err(NetworkError::from_string("timed out").into())
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, Failed> {
        let node = self.node()?;
        self.ask(option.hard_ttl(), node.append_entries(request)).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, Failed> {
        let node = self.node()?;
        self.ask(option.hard_ttl(), node.vote(request)).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let node = self.node()?;
        let answer = self.ask(option.hard_ttl(), node.install_full_snapshot(vote, snapshot)).await;
        Ok(answer?)
    }
}

/// Prints a row for each partition, using fresh nodes on a separate runtime.
pub(crate) fn measure() -> Result<(), String> {
    for size in [3, 5] {
        for preset in presets(size) {
            let threads = |count| {
                let runtime =
                    Builder::new_multi_thread().worker_threads(count).enable_all().build();
                runtime.map_err(|error| format!("cannot start a runtime: {error}"))
            };
            let (servers, asker) = (threads(2)?, threads(1)?);
            let nodes = servers.block_on(Nodes::start(size));
            asker.block_on(super::measure("openraft", &nodes, preset))?;
            servers.shutdown_background();
        }
    }
    Ok(())
}

/// An in-process openraft cluster.
#[derive(Clone)]
struct Nodes {
    all: Vec<Node>,
    network: Arc<Network>,
    election_timeout: Duration,
}

impl Nodes {
    async fn start(size: usize) -> Self {
        let config = Arc::new(Config::default().validate().expect("the defaults are valid"));
        let cut = (0..size * size).map(|_| AtomicBool::new(false)).collect();
        let network = Arc::new(Network { size, cut });
        let reached = Arc::new(OnceLock::new());
        let mut nodes = Vec::new();
        for own in 0..size {
            let links = Links { network: Arc::clone(&network), nodes: Arc::clone(&reached), own };
            let config = Arc::clone(&config);
            let node = Node::new(own as u64, config, links, Log::default(), Machine::default());
            nodes.push(node.await.expect("a new node starts"));
        }
        assert!(reached.set(nodes.clone()).is_ok(), "set once");
        let members: BTreeSet<u64> = (0..size as u64).collect();
        nodes[0].initialize(members).await.expect("a new cluster initializes");
        let election_timeout = Duration::from_millis(config.election_timeout_max);
        Self { all: nodes, network, election_timeout }
    }
}

impl Cluster for Nodes {
    fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    fn size(&self) -> usize {
        self.all.len()
    }

    async fn leader(&self) -> Option<usize> {
        self.all.iter().position(Node::is_leader)
    }

    fn cut(&self, edges: &[Edge], is_cut: bool) -> Result<(), String> {
        for edge in edges {
            self.network.edge(*edge).store(is_cut, Ordering::Relaxed);
        }
        Ok(())
    }

    /// A follower only names the leader, so the client must follow the redirect.
    async fn ask(&self, place: usize) -> bool {
        let Err(error) = self.all[place].client_write(Empty).await else {
            return true;
        };
        let leader = error.forward_to_leader().and_then(|forward| forward.leader_id);
        match leader {
            Some(leader) => self.all[leader as usize].client_write(Empty).await.is_ok(),
            None => false,
        }
    }
}
