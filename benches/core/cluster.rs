//! Three replicas on one thread, with messages passed by function call and logs in memory.
//!
//! Every replica applies each command individually. `benches/peers` and `tools/instructions.rs`
//! also include this file.

use std::collections::VecDeque;
use std::hint::black_box;

use bytes::Bytes;
use paxos::core::config::Config;
use paxos::core::durable::Write;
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
pub(crate) const TRIM_EACH: u64 = 100_000;

/// A replica, its log and its state machine, which sums the first byte of each payload.
struct Node {
    id: ReplicaId,
    replica: Replica,
    log: Vec<Value>,
    applied: u64,
    /// The value of `applied` at the last trim.
    trimmed: u64,
    sum: u64,
    inbox: VecDeque<(ReplicaId, Message)>,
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
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    leader: usize,
    now: Time,
    request: u64,
    /// The commands of the next batch.
    entered: Vec<Command>,
}

impl Cluster {
    /// Creates a cluster and elects a leader.
    pub(crate) fn elected() -> Self {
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
            let (log, inbox) = (Vec::new(), VecDeque::new());
            Node { id, replica, log, applied: 0, trimmed: 0, sum: 0, inbox }
        };
        let (nodes, entered) = (ids.map(node).into(), Vec::new());
        let mut cluster = Self { nodes, leader: 0, now: Time::ZERO, request: 0, entered };
        loop {
            let leads = |node: &Node| node.replica.status().role == Role::Leader;
            if let Some(leader) = cluster.nodes.iter().position(leads) {
                cluster.leader = leader;
                return cluster;
            }
            cluster.now = cluster.now.after(Config::default().heartbeat_interval);
            for node in &mut cluster.nodes {
                node.replica.handle_timeout(cluster.now);
            }
            cluster.settle();
        }
    }

    /// Queues one command.
    pub(crate) fn enter(&mut self, payload: Bytes) {
        self.request += 1;
        let request = RequestNumber::new(self.request);
        self.entered.push(Command::apply(ClientId::new(1), request, payload));
    }

    /// Commits the queued commands and applies them on all replicas.
    pub(crate) fn drain(&mut self) {
        let room = Vec::with_capacity(self.entered.len());
        let batch = std::mem::replace(&mut self.entered, room);
        let leader = &mut self.nodes[self.leader].replica;
        leader.propose(batch, LogClock::default(), self.now).unwrap();
        self.settle();
    }

    /// Returns how many commands each replica has applied.
    pub(crate) fn applied(&self) -> [u64; 3] {
        [0, 1, 2].map(|at| self.nodes[at].applied)
    }

    /// Processes outputs until every replica is idle.
    fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for index in 0..self.nodes.len() {
                quiet &= !self.process_outputs(index);
            }
            if quiet {
                return;
            }
        }
    }

    fn process_outputs(&mut self, index: usize) -> bool {
        let mut busy = false;
        let now = self.now;
        while let Some((from, message)) = self.nodes[index].inbox.pop_front() {
            self.nodes[index].replica.handle_message(from, message, now);
            busy = true;
        }
        let from = self.nodes[index].id;
        let mut applied = Slot::ZERO;
        loop {
            match self.nodes[index].replica.poll_output() {
                Output::Send { to, message } => {
                    for (other, node) in self.nodes.iter_mut().enumerate() {
                        if other != index
                            && [Recipients::AllPeers, Recipients::One(node.id)].contains(&to)
                        {
                            node.inbox.push_back((from, message.clone()));
                        }
                    }
                }
                Output::Persist(batch) => {
                    let node = &mut self.nodes[index];
                    for write in batch.writes() {
                        if let Write::Accepted { value, .. } | Write::Chosen { value, .. } = write {
                            node.log.push(value.clone());
                        }
                    }
                    node.replica.handle_durable(batch.into_durable(), now);
                }
                Output::Apply { slot, value } => {
                    applied = slot;
                    let node = &mut self.nodes[index];
                    if let Value::Batch(batch) = &value {
                        for command in batch.commands() {
                            node.sum += u64::from(black_box(&command.payload)[0]);
                            node.applied += 1;
                        }
                    }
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
            busy = true;
        }
        if applied > Slot::ZERO {
            let node = &mut self.nodes[index];
            node.replica.handle_applied(applied, now);
            if node.applied - node.trimmed >= TRIM_EACH {
                node.trimmed = node.applied;
                node.log.clear();
                // A real host also takes a snapshot before it trims.
                node.replica.handle_snapshot(&snapshot(&node.replica, applied));
                node.replica.trim(applied).unwrap();
            }
        }
        busy
    }
}
