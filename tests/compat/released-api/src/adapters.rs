//! A storage, a transport, a codec and a trace sink of the program's own. Each implements only the
//! required methods, and the storage keeps only what the release asked a storage to keep.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use paxos::core::codec::{decode_value, encode_value, value_kind};
use paxos::core::durable::{Durable, Write, WriteBatch};
use paxos::core::ids::Time;
use paxos::core::membership::Former;
use paxos::core::port::{
    Blocking, ClientConnector, ClientLink, ClientListener, Connecting, Frame, LoadRange, Loaded,
    Recovered, RecoveredVote, Sent, SnapshotReader, SnapshotStore, SnapshotWriter, Start, Storage,
    Transport, TransportCounters, TransportEvent,
};
use paxos::core::snapshot::{Governs, SnapshotMeta};
use paxos::core::trace::Event;
use paxos::core::value::Value;
use paxos::{
    Bytes, CodecError, CommandCodec, Encoded, Format, GroupId, ImageDigest, Incarnation, KeyPin,
    Member, MemoryNetwork, MemoryTransport, Node, NodeOptions, ReplicaId, Room, Slot, StorageError,
    TraceSink,
};

use crate::machine::{Counter, IDS, Op, PATIENCE, format, retry};

/// Keeps every write in a list, and replays the list to recover.
#[derive(Clone)]
pub struct ListStorage {
    format: Format,
    state: Arc<Mutex<(Option<Incarnation>, Vec<Write>)>>,
}

/// The value as a storage on disk would read it back.
fn reread(value: &Value) -> Value {
    decode_value(value_kind(value), encode_value(value)).unwrap()
}

impl ListStorage {
    pub fn new(format: Format) -> Self {
        Self { format, state: Arc::default() }
    }

    /// The state with every vote and chosen value, committed or not.
    fn replay(&self, incarnation: Incarnation) -> Recovered {
        let mut state = Recovered::formatted(self.format.clone(), incarnation);
        let (mut votes, mut chosen, mut peers) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for write in self.state.lock().unwrap().1.clone() {
            if let Write::Accepted { value: Value::Batch(batch), .. }
            | Write::Chosen { value: Value::Batch(batch), .. } = &write
            {
                state.clock = state.clock.max(batch.clock());
            }
            match write {
                Write::Promised(ballot) => state.promised = state.promised.max(Some(ballot)),
                Write::Accepted { slot, ballot, value } => {
                    state.promised = state.promised.max(Some(ballot));
                    votes.insert(slot, RecoveredVote { slot, ballot, value: reread(&value) });
                }
                Write::Chosen { slot, value } => drop(chosen.insert(slot, reread(&value))),
                Write::Committed(slot) => state.committed = state.committed.max(slot),
                Write::Trimmed(slot) => state.trimmed = state.trimmed.max(slot),
                Write::Governs { from, membership } => {
                    state.governs.push(Governs { from, membership: (*membership).clone() });
                }
                Write::Peer { peer, incarnation } => peers.extend([(peer, incarnation)]),
                Write::Refused { by, remembered } => panic!("{by} remembers {remembered}"),
            }
        }
        state.votes = votes.into_values().collect();
        state.chosen = chosen.into_iter().collect();
        state.peers = peers.into_iter().collect();
        state
    }
}

impl Storage for ListStorage {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let last = self.state.lock().unwrap().0;
        let incarnation = last.map_or(Incarnation::first(nonce), |last| last.following(nonce));
        self.state.lock().unwrap().0 = Some(incarnation);
        let mut state = self.replay(incarnation);
        state.start = if last.is_none() { Start::First } else { Start::Again };
        state.votes.retain(|vote| vote.slot > state.committed);
        state.chosen.retain(|(slot, _)| *slot > state.committed);
        Ok(vec![state])
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.state.lock().unwrap().1.extend(batches.iter().flat_map(WriteBatch::writes).cloned());
        Ok(batches.into_iter().map(WriteBatch::into_durable).collect())
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let state = self.replay(Incarnation::first(0));
        let votes = state.votes.into_iter().map(|vote| (vote.slot, vote.value));
        let mut values: BTreeMap<_, _> = votes.chain(state.chosen).collect();
        // One value is always within `bytes_max`.
        let values = values.remove(&range.from).into_iter().collect();
        Ok(Loaded { values, trimmed: state.trimmed })
    }

    fn room(&self) -> Room {
        Room::Ample
    }

    fn blocking(&self) -> Blocking {
        Blocking::Never
    }
}

/// Counts the frames that it passes on.
struct Counting(MemoryTransport, Arc<AtomicU64>);

impl Transport for Counting {
    fn replica(&self) -> ReplicaId {
        self.0.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.0.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        self.1.fetch_add(1, Ordering::Relaxed);
        let Frame { lane, key, channel, chunks } = frame;
        self.0.send(to, Frame { lane, key, channel, chunks: vec![chunks.concat().into()] })
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        self.0.poll_event(cx)
    }

    fn counters(&self) -> TransportCounters {
        TransportCounters::default()
    }
}

/// Commands as decimal text.
pub struct Decimal;

impl CommandCodec<Op> for Decimal {
    fn encode(&self, command: &Op) -> Result<Bytes, CodecError> {
        match command {
            Op::Add(amount) => Ok(amount.to_string().into()),
            Op::Double => Err(CodecError("only additions have a text".to_owned())),
        }
    }

    fn decode(&self, bytes: Encoded<'_>) -> Result<Op, CodecError> {
        let amount = String::from_utf8_lossy(&bytes).parse::<u64>();
        amount.map(Op::Add).map_err(|error| CodecError(error.to_string()))
    }
}

#[derive(Debug, Default)]
struct Starts(AtomicU64);

impl TraceSink for Starts {
    fn event(&self, _at: Time, _replica: ReplicaId, event: &Event) {
        self.0.fetch_add(matches!(event, Event::Started { .. }).into(), Ordering::Relaxed);
    }
}

#[tokio::test]
async fn a_cluster_on_its_own_adapters_survives_a_restart() {
    let storages = IDS.map(|replica| ListStorage::new(format(replica, &IDS)));
    let (frames, starts) = (Arc::new(AtomicU64::new(0)), Arc::new(Starts::default()));
    for before in [0, 30] {
        let network = MemoryNetwork::new();
        let mut nodes = Vec::new();
        for (replica, storage) in IDS.into_iter().zip(&storages) {
            let node = Node::builder()
                .storage(storage.clone())
                .transport(Counting(network.transport(replica), frames.clone()))
                .codec(Decimal)
                .options(NodeOptions { trace: Some(starts.clone()), ..NodeOptions::default() });
            nodes.push(node.start(Counter::default()).await.unwrap());
        }
        for (node, count) in nodes.iter().zip([before, before + 10, before + 20]) {
            let client = node.client().with_timeout(PATIENCE);
            assert_eq!(retry(async || client.query(()).await).await, count);
            assert_eq!(client.execute(Op::Add(10)).await, Ok(count + 10));
        }
        futures::future::join_all(nodes.into_iter().map(Node::shutdown)).await;
    }
    assert!(frames.load(Ordering::Relaxed) > 0);
    assert_eq!(starts.0.load(Ordering::Relaxed), 6);
}

/// The provided methods keep their signatures.
const _: fn(&mut dyn Storage, &mut dyn Transport, &[Member], &[Former], &Frame) =
    |storage, transport, members, former, frame| {
        let _: Vec<(Slot, u64)> = storage.log_bytes(GroupId::default(), 1_u64);
        let _: Option<Box<dyn SnapshotStore>> = storage.snapshots();
        transport.set_members(members);
        transport.set_former(former, frame);
        let _: (Result<(), String>, usize) =
            (transport.admits(members), transport.frame_bytes_max());
    };

/// Implements the remaining ports, so that a new required method does not compile.
#[allow(dead_code, reason = "compiling is the test")]
enum Never {}

impl SnapshotStore for Never {
    fn list(&mut self, _: GroupId) -> Result<Vec<SnapshotMeta>, StorageError> {
        match *self {}
    }

    fn create(&mut self, _: GroupId) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        match *self {}
    }

    fn receive(&mut self, _: &SnapshotMeta) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        match *self {}
    }

    fn open(&mut self, _: &SnapshotMeta) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        match *self {}
    }

    fn remove_below(&mut self, _: GroupId, _: Slot) -> Result<(), StorageError> {
        match *self {}
    }
}

impl SnapshotWriter for Never {
    fn held(&self) -> u64 {
        match *self {}
    }

    fn write(&mut self, _: &[u8]) -> Result<(), StorageError> {
        match *self {}
    }

    fn finish(self: Box<Self>, _: &SnapshotMeta) -> Result<(), StorageError> {
        match *self {}
    }

    fn image(&self) -> (u64, ImageDigest) {
        match *self {}
    }
}

impl SnapshotReader for Never {
    fn read_at(&mut self, _: u64, _: usize) -> Result<Bytes, StorageError> {
        match *self {}
    }
}

impl ClientLink for Never {
    fn poll_read(&mut self, _: &mut Context<'_>, _: &mut [u8]) -> Poll<io::Result<usize>> {
        match *self {}
    }

    fn poll_write(&mut self, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        match *self {}
    }

    fn close(&mut self, _: &str) {}

    fn key(&self) -> Option<KeyPin> {
        match *self {}
    }

    fn remote(&self) -> String {
        match *self {}
    }
}

impl ClientListener for Never {
    fn poll_accept(&mut self, _: &mut Context<'_>) -> Poll<Option<Box<dyn ClientLink>>> {
        match *self {}
    }
}

impl ClientConnector for Never {
    fn replicas(&self) -> Vec<ReplicaId> {
        match *self {}
    }

    fn connect(&self, _: ReplicaId) -> Connecting {
        match *self {}
    }
}
