//! Three replicas on one thread, with messages passed by function call and logs in memory.
//!
//! Every replica applies each command individually.

#![allow(clippy::unwrap_used, reason = "a benchmark that fails should stop")]

use std::hint::black_box;

use bytes::Bytes;
use paxos::core::codec;
use paxos::core::config::Config;
use paxos::core::durable::{Write, WriteBatch};
use paxos::core::ids::{
    ClientId, ClusterId, GroupId, Incarnation, LogClock, ReplicaId, RequestNumber, Slot, Time,
};
use paxos::core::membership::Membership;
use paxos::core::message::Message;
use paxos::core::output::{Output, Recipients, Role};
use paxos::core::port::{Format, Recovered};
use paxos::core::replica::Replica;
use paxos::core::snapshot::{EffectiveMembership, ImageDigest, SnapshotMeta};
use paxos::core::value::{Command, Value};

/// Each replica trims its log after this many commands.
pub const TRIM_EACH: u64 = 100_000;

/// A replica, its log and its state machine, which sums the first byte of each payload.
#[derive(Debug)]
struct Node {
    id: ReplicaId,
    replica: Replica,
    log: Vec<Value>,
    applied: u64,
    /// The value of `applied` at the last trim.
    trimmed: u64,
    sum: u64,
    /// Whether the replica has had an input since it was last idle.
    is_due: bool,
}

impl Node {
    fn persist(&mut self, batch: WriteBatch, now: Time) {
        for write in batch.writes() {
            if let Write::Accepted { value, .. } | Write::Chosen { value, .. } = write {
                self.log.push(value.clone());
            }
        }
        self.replica.handle_durable(batch.into_durable(), now);
    }

    fn apply(&mut self, value: &Value) {
        if let Value::Batch(batch) = value {
            for command in batch.commands() {
                self.sum += u64::from(black_box(&command.payload)[0]);
                self.applied += 1;
            }
        }
    }

    /// Reports the applied slot to the replica, and trims the log if that is due.
    fn report(&mut self, applied: Slot, now: Time) {
        self.replica.handle_applied(applied, now);
        if self.applied - self.trimmed >= TRIM_EACH {
            self.trimmed = self.applied;
            self.log.clear();
            // A real host also takes a snapshot before it trims.
            self.replica.handle_snapshot(&snapshot(&self.replica, applied));
            self.replica.trim(applied).unwrap();
        }
    }
}

/// Returns the metadata of an empty snapshot at `slot`.
fn snapshot(replica: &Replica, slot: Slot) -> SnapshotMeta {
    SnapshotMeta {
        group: GroupId::default(),
        slot,
        clock: LogClock::default(),
        governs: vec![EffectiveMembership {
            from: Slot::FIRST,
            membership: replica.membership().clone(),
        }],
        bytes: 0,
        digest: ImageDigest::default(),
    }
}

/// Three replicas with an elected leader.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    leader: usize,
    now: Time,
    request: u64,
    /// The commands of the next batch.
    entered: Vec<Command>,
    /// Whether each message is encoded, and each receiver decodes its own copy of the bytes.
    /// Otherwise the replicas share the leader's batch.
    pub uses_codec: bool,
}

impl Cluster {
    /// Creates a cluster and elects a leader.
    pub fn elected() -> Self {
        let ids = [1, 2, 3].map(ReplicaId::new);
        let membership = Membership::voters_only(ids).unwrap();
        let node = |id: ReplicaId| {
            let format = Format {
                cluster: ClusterId::new(1),
                group: GroupId::default(),
                replica: id,
                membership: membership.clone(),
            };
            let recovered = Recovered::formatted(format, Incarnation::first(0));
            let seed = u64::from(id.number());
            // Let 1,024 commands of 1 KiB fit in one batch.
            let config = Config { batch_bytes_max: 2 << 20, ..Config::default() };
            let replica =
                Replica::recover(config, recovered, Slot::ZERO, seed, Time::ZERO).unwrap();
            Node { id, replica, log: Vec::new(), applied: 0, trimmed: 0, sum: 0, is_due: false }
        };
        let (nodes, entered) = (ids.map(node).into(), Vec::new());
        let mut cluster =
            Self { nodes, leader: 0, now: Time::ZERO, request: 0, entered, uses_codec: false };
        loop {
            let leads = |node: &Node| node.replica.status().role == Role::Leader;
            if let Some(leader) = cluster.nodes.iter().position(leads) {
                cluster.leader = leader;
                return cluster;
            }
            cluster.now = cluster.now.after(Config::default().heartbeat_interval);
            for node in &mut cluster.nodes {
                node.replica.handle_timeout(cluster.now);
                node.is_due = true;
            }
            cluster.settle();
        }
    }

    /// Queues one command.
    #[inline]
    pub fn enter(&mut self, payload: Bytes) {
        self.request += 1;
        let request = RequestNumber::new(self.request);
        self.entered.push(Command::apply(ClientId::new(1), request, payload));
    }

    /// Commits the queued commands and applies them on all replicas.
    pub fn drain(&mut self) {
        let room = Vec::with_capacity(self.entered.len());
        let batch = std::mem::replace(&mut self.entered, room);
        let leader = &mut self.nodes[self.leader];
        leader.replica.propose(batch, LogClock::default(), self.now).unwrap();
        leader.is_due = true;
        self.settle();
    }

    /// Returns how many commands each replica has applied.
    pub fn applied(&self) -> [u64; 3] {
        [0, 1, 2].map(|at| self.nodes[at].applied)
    }

    /// Processes outputs until every replica is idle.
    fn settle(&mut self) {
        while self.nodes.iter().any(|node| node.is_due) {
            for index in 0..self.nodes.len() {
                if self.nodes[index].is_due {
                    self.process_outputs(index);
                }
            }
        }
    }

    fn process_outputs(&mut self, index: usize) {
        let mut applied = Slot::ZERO;
        loop {
            let node = &mut self.nodes[index];
            match node.replica.poll_output() {
                Output::Send { to, ref message } => self.send(to, message),
                Output::Persist(batch) => node.persist(batch, self.now),
                Output::Apply { slot, ref value } => {
                    applied = slot;
                    node.apply(value);
                }
                Output::Load { .. }
                | Output::ReadsReady { .. }
                | Output::ReadsLost { .. }
                | Output::QuorumReadsReady { .. }
                | Output::QuorumReadsLost { .. }
                | Output::SnapshotWanted { .. }
                | Output::Halt(_) => {
                    unreachable!("the benchmark has no lagging replicas, reads or faults")
                }
                Output::Idle { .. } => break,
            }
        }
        let node = &mut self.nodes[index];
        node.is_due = false;
        if applied > Slot::ZERO {
            node.report(applied, self.now);
        }
    }

    fn send(&mut self, to: Recipients, message: &Message) {
        let from = message.origin.replica;
        let chunks = self.uses_codec.then(|| codec::encode(message));
        for node in &mut self.nodes {
            if node.id == from || ![Recipients::AllPeers, Recipients::One(node.id)].contains(&to) {
                continue;
            }
            node.is_due = true;
            match &chunks {
                None => node.replica.handle_message(from, message, self.now),
                Some(chunks) => {
                    let copy = codec::decode(&chunks.concat().into()).unwrap();
                    node.replica.handle_message(from, copy, self.now);
                }
            }
        }
    }
}
