//! Runs openraft with a minimal log and state machine, and function calls as the network.
//!
//! The settings are those of its authors' published benchmark. Entries are sent as a stream, as its
//! documentation advises for throughput.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::fmt::{self, Debug};
use std::future::Future;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures::{Stream, TryStreamExt};
use openraft::alias::{
    DefaultEntryOf, EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::{
    BoxedErrorSource, ChangeMembers, InlineBatch, Membership, OneshotResponder, leader_id_adv,
};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse, WriteOption,
};
use openraft::storage::{
    EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine,
};
use openraft::{
    Config, EntryPayload, OptionalSend, Raft, RaftLogReader, RaftNetworkFactory, RaftNetworkV2,
    RaftTypeConfig, Vote,
};

use super::Nodes;

#[derive(Clone, Debug)]
pub(crate) struct Empty;

impl fmt::Display for Empty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("empty")
    }
}

#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Types;

impl RaftTypeConfig for Types {
    type D = Empty;
    type R = ();
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = leader_id_adv::LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = Membership<u64, ()>;
    type MembershipEdit = ChangeMembers<u64, ()>;
    type Payload = EntryPayload<Empty, Self::Membership>;
    type Entry = DefaultEntryOf<Self>;
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

#[derive(Default)]
struct Kept {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: VecDeque<EntryOf<Types>>,
}

impl Kept {
    /// Returns the position of log index `index` in `entries`, clamped to the ends.
    fn place(&self, index: u64) -> usize {
        let first = self.purged.map_or(0, |purged| purged.index + 1);
        (index.saturating_sub(first) as usize).min(self.entries.len())
    }
}

#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Kept>>);

impl Log {
    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let kept = self.kept();
        let begin = match range.start_bound() {
            Bound::Included(index) => kept.place(*index),
            Bound::Excluded(index) => kept.place(index + 1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => kept.place(index + 1),
            Bound::Excluded(index) => kept.place(*index),
            Bound::Unbounded => kept.entries.len(),
        };
        Ok(kept.entries.range(begin..end.max(begin)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.kept().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let kept = self.kept();
        let last_log_id = kept.entries.back().map(|entry| entry.log_id).or(kept.purged);
        Ok(LogState { last_purged_log_id: kept.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.kept().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.kept().entries.extend(entries);
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut kept = self.kept();
        let end = last.map_or(0, |last| kept.place(last.index + 1));
        kept.entries.truncate(end);
        Ok(())
    }

    async fn purge(&mut self, through: LogIdOf<Types>) -> io::Result<()> {
        let mut kept = self.kept();
        let end = kept.place(through.index + 1);
        kept.entries.drain(..end);
        kept.purged = Some(through);
        Ok(())
    }
}

type Image = Arc<Mutex<Option<SnapshotMetaOf<Types>>>>;

/// A state machine with only the state that openraft requires.
#[derive(Clone, Default)]
pub(crate) struct Machine {
    applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
    image: Image,
}

impl Machine {
    fn set_image(&self, meta: SnapshotMetaOf<Types>) {
        *self.image.lock().unwrap_or_else(PoisonError::into_inner) = Some(meta);
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        let last_membership = self.membership.clone();
        let meta = SnapshotMetaOf::<Types> { last_log_id: self.applied, last_membership };
        self.set_image(meta.clone());
        Ok(SnapshotOf::<Types, ()> { meta, snapshot: () })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                self.membership = StoredMembershipOf::<Types>::new(self.applied, membership);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.set_image(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        let image = self.image.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Ok(image.map(|meta| SnapshotOf::<Types, ()> { meta, snapshot: () }))
    }
}

type Node = Raft<Types, Machine>;

/// All nodes, set once they are created.
#[derive(Clone, Default)]
struct Links(Arc<OnceLock<Vec<Node>>>);

impl RaftNetworkFactory<Types> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _node: &()) -> Link {
        Link { links: self.clone(), target }
    }
}

struct Link {
    links: Links,
    target: u64,
}

impl Link {
    fn node(&self) -> Result<&Node, Unreachable<Types>> {
        let node = self.links.0.get().and_then(|nodes| nodes.get(self.target as usize));
        node.ok_or_else(|| Unreachable::from_string("not started"))
    }
}

fn unreachable<E: Error + 'static>(error: &E) -> Unreachable<Types> {
    Unreachable::new(error)
}

type Failed = RPCError<Types>;

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, Failed> {
        let answer = self.node()?.append_entries(request).await;
        answer.map_err(|error| unreachable(&error).into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, Failed>>, Failed>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let answers = self.node()?.stream_append(requests);
            let answers = answers.map_err(|fatal| Failed::from(unreachable(&fatal)));
            Ok(Box::pin(answers) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, Failed> {
        let answer = self.node()?.vote(request).await;
        answer.map_err(|error| unreachable(&error).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let answer = self.node()?.install_full_snapshot(vote, snapshot).await;
        answer.map_err(|fatal| unreachable(&fatal).into())
    }
}

pub(super) struct Three(Vec<Node>);

impl Nodes for Three {
    type Client = Node;

    async fn start() -> Self {
        let config = Config {
            election_timeout_min: 200,
            election_timeout_max: 2000,
            purge_batch_size: 1024,
            max_payload_entries: 1024,
            ..Config::default()
        };
        let config = Arc::new(config.validate().expect("the config is valid"));
        let links = Links::default();
        let mut nodes = Vec::new();
        for id in 0..3 {
            let (config, links) = (Arc::clone(&config), links.clone());
            let node = Node::new(id, config, links, Log::default(), Machine::default()).await;
            nodes.push(node.expect("a new node starts"));
        }
        assert!(links.0.set(nodes.clone()).is_ok(), "set once");
        let members = BTreeSet::from([0, 1, 2]);
        nodes[0].initialize(members).await.expect("a new cluster initializes");
        for node in &nodes {
            let wait = node.wait(Some(Duration::from_secs(5)));
            wait.applied_index_at_least(Some(1), "a leader").await.expect("a leader is elected");
        }
        Self(nodes)
    }

    fn client(&self) -> Node {
        self.0[0].clone()
    }

    async fn ask(node: &Node, commands: usize) {
        if commands == 1 {
            node.client_write(Empty).await.expect("the benchmark has no faults");
            return;
        }
        let requests = std::iter::repeat_n(Empty, commands);
        let mut replies = node
            .client_write_many(requests, WriteOption::default())
            .await
            .expect("the benchmark has no faults");
        while let Some(reply) = replies.try_next().await.expect("the benchmark has no faults") {
            reply.expect("the benchmark has no faults");
        }
    }

    async fn stop(self) {
        for node in self.0 {
            node.shutdown().await.expect("no task panics");
        }
    }
}
