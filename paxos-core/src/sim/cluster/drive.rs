//! Dispatches due events and executes the outputs of replicas.

use super::host::{HostInput, Process};
use super::node::{Job, Node};
use crate::codec;
use crate::durable::{WriteBatch, WriteSequence};
use crate::ids::{ReplicaId, Slot, Time};
use crate::message::{Body, Message};
use crate::output::{Halt, LoadTicket, Output, Recipients, Role, StatusSummary};
use crate::port::LoadRange;
use crate::replica::Replica;
use crate::sim::check::Invariant;
use crate::sim::cluster::{Cluster, Due};
use crate::sim::env::kind::Kind;
use crate::sim::env::network::Fate;
use crate::sim::fault::{Trigger, WriteKind};
use crate::sim::report::marks::Mark;
use crate::trace::{Delivery, Event, Packet};
use crate::value::Value;
use bytes::Bytes;
use core::time::Duration;
use std::sync::Arc;

/// Number of outputs for one input beyond which the replica is assumed to be looping.
const OUTPUTS_MAX: usize = 100_000;

impl Cluster {
    pub(crate) fn dispatch(&mut self, due: Due) {
        let (id, generation) = match &due {
            Due::Client(client) => return self.client_acts(*client),
            Due::Links => return self.tend_links(),
            Due::Restart(id, generation) => {
                if self.node(*id).generation == *generation {
                    self.restart(*id);
                }
                return;
            }
            Due::Deliver { to, .. } | Due::SnapshotMessage { to, .. } => (*to, None),
            Due::Disk(id, generation)
            | Due::Timer(id, generation)
            | Due::Applied(id, generation)
            | Due::Snapshot(id, generation, _)
            | Due::Asked(id, generation)
            | Due::Part(id, generation, _)
            | Due::Link(id, generation, ..) => (*id, Some(*generation)),
        };

        let node = self.node(id);
        if !node.is_up() || generation.is_some_and(|generation| generation != node.generation) {
            return;
        }
        if node.paused_until > self.now {
            return self.queue(node.paused_until, due);
        }

        match due {
            Due::Deliver { from, packet, .. } => self.arrives(id, from, packet),
            Due::SnapshotMessage { from, message, .. } => self.snapshot_message(id, from, *message),
            Due::Snapshot(_, _, task) => self.snapshot_step(id, task),
            Due::Disk(..) => self.disk_is_done(id),
            Due::Timer(..) => {
                if self.node(id).armed.is_some_and(|at| at <= self.now) {
                    self.node_mut(id).armed = None;
                    self.log_with(id, || Event::Timeout);
                    if self.fleet.is_some() {
                        return self.turn(id, HostInput::Timer);
                    }
                    self.input(id, Replica::handle_timeout);
                    if self.options.newcomers > 0 {
                        self.check_removal_notice(id);
                    }
                }
            }
            Due::Applied(..) => {
                let node = self.node_mut(id);
                node.applying = false;
                node.applied_said = node.applied;
                let through = node.applied;
                self.log_with(id, || Event::Applied { through });
                self.input(id, |replica, now| replica.handle_applied(through, now));
            }
            Due::Asked(..) => self.turn(id, HostInput::Asked),
            Due::Part(_, _, part) => self.turn(id, HostInput::Part(part)),
            Due::Link(_, _, peer) => self.tell_link(id, peer),
            Due::Client(_) | Due::Restart(..) | Due::Links => {}
        }
    }

    /// Delivers a packet to a running process, unless a triggered fault crashes it first.
    fn arrives(&mut self, id: ReplicaId, from: ReplicaId, packet: Packet) {
        if self.fault_state.has_triggers()
            && let Some(message) = packet.message()
        {
            self.trigger(id, Trigger::Hearing(Kind::of(&message.body)));
            if !self.node(id).is_up() {
                return;
            }
        }

        self.totals.delivered += 1;
        self.log_with(id, || Event::Received { from, packet: packet.clone() });
        self.deliver(id, from, &packet);

        if let Packet::Shared(envelope) = packet
            && Arc::strong_count(&envelope) == 1
        {
            self.envelopes.push(envelope);
        }
    }

    /// Calls a running bare replica and executes its outputs.
    pub(crate) fn input(&mut self, id: ReplicaId, call: impl FnOnce(&mut Replica, Time)) {
        let now = self.now;
        let node = self.node_mut(id);
        let local = node.clock.local(now);
        if let Some(replica) = node.process.as_mut().and_then(Process::replica) {
            call(replica, local);
        }
        self.drain(id);
    }

    pub(crate) fn drain(&mut self, id: ReplicaId) {
        self.notice_leadership(id);
        for _ in 0..OUTPUTS_MAX {
            let process = self.node_mut(id).process.as_mut();
            let Some(replica) = process.and_then(Process::replica) else {
                return;
            };

            match replica.poll_output() {
                Output::Send { to, message } => self.send(id, to, message),
                Output::Persist(batch) => self.persists(id, batch),
                Output::Load { ticket, range } => {
                    self.totals.loads += 1;
                    let LoadRange { from, through, .. } = range;
                    self.log(id, &Event::Load { from, through });
                    self.node_mut(id).jobs.push_back(Job::Load(ticket, range));
                }
                Output::Apply { slot, value } => self.apply(id, slot, &value),
                Output::ReadsReady { through, point } => self.reads_ready(id, through, point),
                Output::ReadsLost { through } => self.reads_lost(id, through),
                Output::QuorumReadsReady { through, point } => {
                    self.quorum_reads_ready(id, through, point);
                }
                Output::QuorumReadsLost { through, reason } => {
                    self.quorum_reads_lost(id, through, reason);
                }
                Output::SnapshotWanted { from, above } => self.snapshot_wanted(id, from, above),
                Output::Halt(halt) => return self.halt(id, halt),
                Output::Idle { wake_at } => {
                    self.arm(id, wake_at);
                    return self.settle(id);
                }
            }
        }
        self.check.fail(Invariant::Progress, || format!("the outputs of {id} never end"));
    }

    /// Checks a write batch and queues it for the disk.
    pub(crate) fn persists(&mut self, id: ReplicaId, batch: WriteBatch) {
        self.check.handed_out(id, &batch);
        self.observe(|observer| observer.handed_out(id, &batch));
        self.coverage.handed_out(id, &batch);
        self.log_with(id, || Event::Persist {
            sequence: batch.sequence(),
            writes: batch.writes().to_vec(),
        });
        self.node_mut(id).jobs.push_back(Job::Persist(batch));
    }

    /// Reports a bare replica's leadership and prefix to the monitor, ahead of the resulting
    /// outputs.
    fn notice_leadership(&mut self, id: ReplicaId) {
        let process = self.node_mut(id).process.as_mut();
        if let Some(replica) = process.and_then(Process::replica) {
            let reign = replica.leader_ballot();
            let committed = replica.committed();
            self.observe(|observer| observer.became(id, reign, committed));
        }
    }

    /// Reports a replica's status change to the coverage marks and the trace.
    fn notice(&mut self, id: ReplicaId, glance: &StatusSummary) {
        let node = self.node_mut(id);
        let before = node.seen.replace(*glance);
        let apply_max = node.config.apply_slots_max;
        self.coverage.observed(id, glance, self.options.window, apply_max);

        let StatusSummary { role, leader, committed, .. } = *glance;
        if before.is_none_or(|before| (before.role, before.leader) != (role, leader)) {
            self.log_with(id, || Event::Role { role, leader });
        }
        if before.map_or(Slot::ZERO, |before| before.committed) != committed {
            self.log_with(id, || Event::Committed { through: committed });
        }
    }

    /// Checks a replica's status after its outputs were executed, and schedules its pending work.
    pub(crate) fn settle(&mut self, id: ReplicaId) {
        let Node { process: Some(process), seen, .. } = self.node(id) else {
            return;
        };

        let glance = process.glance();
        let has_changed = seen.as_ref() != Some(&glance);
        self.check.observed(id, &glance);

        if glance.role == Role::Leader
            && let Some(until) = self.lease_of(id)
        {
            self.check.lease_is_granted(id, glance.committed, until);
        }

        if has_changed {
            self.notice(id, &glance);
        }
        self.go_on(id);
    }

    /// Schedules a replica's pending disk and state machine work, unless a triggered fault crashes
    /// it first.
    fn go_on(&mut self, id: ReplicaId) {
        if self.fault_state.has_triggers()
            && let Some(process) = &self.node(id).process
        {
            self.trigger_settled(id, process.reign().is_some());
        }

        let node = self.node_mut(id);
        if !node.is_up() {
            return;
        }

        let generation = node.generation;
        if node.busy == 0 && !node.jobs.is_empty() && !node.disk_held {
            node.busy = node.jobs.len();
            let slow =
                if node.is_writing(WriteKind::Any) { node.storage.delay() } else { Duration::ZERO };
            let delay_max = self.options.disk_delay_max;
            let delay = self.rng.duration(Duration::from_micros(10), delay_max) + slow;
            self.queue(self.now.after(delay), Due::Disk(id, generation));
        }

        let node = self.node(id);
        // A host runs its own state machine.
        let is_bare = matches!(node.process, Some(Process::Replica(_)));
        if is_bare && !node.applying && node.applied > node.applied_said {
            let delay_max = self.options.apply_delay_max;
            let delay = self.rng.duration(Duration::ZERO, delay_max);
            self.queue(self.now.after(delay), Due::Applied(id, generation));
            self.node_mut(id).applying = true;
        }
    }

    pub(crate) fn arm(&mut self, id: ReplicaId, wake_at: Option<Time>) {
        let now = self.now;
        let node = self.node_mut(id);
        if node.wake_at == wake_at && node.armed.is_some_and(|at| at > now) {
            return;
        }

        node.wake_at = wake_at;
        let Some(local) = wake_at else {
            node.armed = None;
            return;
        };

        let at = node.clock.global(local).max(now);
        let generation = node.generation;
        if node.armed != Some(at) {
            node.armed = Some(at);
            self.queue(at, Due::Timer(id, generation));
        }
    }

    pub(crate) fn halt(&mut self, id: ReplicaId, halt: Halt) {
        self.log(id, &Event::Halted { reason: halt.clone() });
        if let Halt::Removed { epoch, .. } = halt {
            self.check.removed(id, epoch);
            self.is_removed(id);
        } else if !matches!(halt, Halt::Refused { .. }) || !self.is_lost(id) {
            self.check.fail(Invariant::NoHalt, || format!("{id}: {halt}"));
        }

        self.totals.refusals += u64::from(matches!(halt, Halt::Refused { .. }));
        self.crash(id);
        self.node_mut(id).halted = Some(halt);
        self.provision_newcomers();
    }

    fn send(&mut self, from: ReplicaId, to: Recipients, message: Message) {
        let kind = Kind::of(&message.body);
        let single = match to {
            Recipients::One(peer) => Some(peer),
            Recipients::AllPeers => None,
        };
        self.check_sent(from, single, &message);

        if kind == Kind::Confirm && single.is_some() {
            self.coverage.hit(Mark::ConfirmRetried);
        }

        let packet = self.pack(message);
        match to {
            Recipients::One(peer) => self.post(from, peer, kind, packet),
            // The peers change with the membership, so look them up each time.
            Recipients::AllPeers => {
                for index in 0.. {
                    let Some(peer) = self.node(from).peer(index) else { break };
                    self.post(from, peer, kind, packet.clone());
                }
            }
        }

        if self.fault_state.has_triggers() {
            self.trigger(from, Trigger::Sending(kind));
        }
    }

    /// Wraps a message for the network, checking its encoding if the options ask for it. The
    /// original travels instead of the decoded copy, so replicas share each value and the checkers
    /// can compare addresses.
    fn pack(&mut self, message: Message) -> Packet {
        if self.options.codec {
            let decoded = codec::round_trip(&message, &mut self.buffer);
            let decoded = decoded.as_ref().expect("an encoded message must decode");
            assert_eq!(*decoded, message, "a message must survive the round trip");

            // A batch keeps the bytes it was decoded from, and equality ignores them.
            debug_assert_eq!(
                codec::encode(decoded).concat(),
                self.buffer,
                "re-encoding must give the same bytes"
            );

            if self.trace.is_kept() {
                return Packet::from_parts(Bytes::copy_from_slice(&self.buffer), message);
            }
        }

        let Some(mut envelope) = self.envelopes.pop() else {
            return Packet::Shared(Arc::new(message));
        };
        *Arc::get_mut(&mut envelope).expect("a recycled envelope is not shared") = message;
        Packet::Shared(envelope)
    }

    pub(crate) fn check_sent(&mut self, from: ReplicaId, to: Option<ReplicaId>, message: &Message) {
        let proposer = self.node(from).process.as_ref();
        let proposer =
            proposer.filter(|_| matches!(message.body, Body::Accept(_) | Body::Confirm(_)));
        let committed = proposer.map_or(Slot::ZERO, Process::committed);
        self.check.sent(from, message, committed);

        if let Body::Confirm(confirm) = &message.body {
            let at = self.node(from).clock.local(self.now);
            self.check.sent_confirm(from, confirm.round, committed, at);
        } else if let (Body::Surveyed(surveyed), Some(to)) = (&message.body, to) {
            self.check.answers(from, to, surveyed.asker);
        }

        if self.options.lease.is_some() {
            let at = self.node(from).clock.local(self.now);
            self.check.keeps_grant(from, message, at);
        }

        self.observe(|observer| observer.left(from, to, message));
        self.coverage.sent(from, message);
    }

    pub(crate) fn post(&mut self, from: ReplicaId, to: ReplicaId, kind: Kind, packet: Packet) {
        if self.keeps(from, to, kind, &packet) {
            return;
        }

        let values = || match packet.message() {
            Some(Message { body: Body::Accept(accept), .. }) => accept.values.len(),
            Some(Message { body: Body::Fetched(fetched), .. }) => fetched.values.len(),
            _ => 1,
        };
        let fate = self.network.fate_of(from, to, kind, values, self.now);
        self.totals.lost[kind.index()] += u64::from(fate == Fate::Lost);

        if kind == Kind::Promise && matches!(fate, Fate::Lost | Fate::Cut) {
            packet.message().into_iter().for_each(|message| self.coverage.lost(from, message));
        }

        self.totals.repeated[kind.index()] += u64::from(matches!(fate, Fate::Twice(..)));
        self.transmit(from, to, packet, fate);
    }

    /// Queues zero, one or two deliveries of a packet, as `fate` dictates.
    pub(crate) fn transmit(&mut self, from: ReplicaId, to: ReplicaId, packet: Packet, fate: Fate) {
        let (delivery, delay, again) = match fate {
            Fate::Cut => (Delivery::Cut, None, None),
            Fate::Lost => (Delivery::Lost, None, None),
            Fate::Once(delay) => (Delivery::Sent, Some(delay), None),
            Fate::Twice(delay, again) => (Delivery::Twice, Some(delay), Some(again)),
        };
        self.log_with(from, || Event::Sent { to, delivery, packet: packet.clone() });

        let mut arrive = |delay, packet| {
            self.queue(self.now.after(delay), Due::Deliver { from, to, packet });
        };
        if let Some(again) = again {
            arrive(again, packet.clone());
        }
        if let Some(delay) = delay {
            arrive(delay, packet);
        }
    }

    pub(crate) fn apply(&mut self, id: ReplicaId, slot: Slot, value: &Value) {
        self.log_with(id, || Event::Apply { slot, value: value.clone() });
        self.check.applied(id, slot, value);
        self.observe(|observer| observer.applied(id, slot, value));
        self.node_mut(id).applied = slot;
        self.resolve_attempts(id, slot, value);
    }

    fn disk_is_done(&mut self, id: ReplicaId) {
        // Unfinished jobs stay in the queue so that a crash in between finds them.
        let mut left = self.node(id).busy;
        while left > 0 && self.node(id).is_up() {
            let node = self.node_mut(id);
            let mut batches = Vec::with_capacity(left);

            // Like the host, persist all writes up to the next read in one call.
            while left > 0 {
                match node.jobs.pop_front() {
                    Some(Job::Persist(batch)) => batches.push(batch),
                    Some(Job::Load(ticket, range)) if batches.is_empty() => {
                        left -= 1;
                        self.load(id, ticket, range);
                        break;
                    }
                    Some(Job::Look) if batches.is_empty() => {
                        left -= 1;
                        self.persist(id, Vec::new());
                        break;
                    }
                    Some(other @ (Job::Load(..) | Job::Look)) => {
                        node.jobs.push_front(other);
                        break;
                    }
                    None => break,
                }
                left -= 1;
            }

            if !batches.is_empty() {
                self.persist(id, batches);
            }
        }

        self.node_mut(id).busy = 0;
        self.go_on(id);
    }

    fn persist(&mut self, id: ReplicaId, batches: Vec<WriteBatch>) {
        let facts = if self.fault_state.has_triggers() { facts_of(&batches) } else { Vec::new() };
        let storage = &mut self.node_mut(id).storage;
        let proofs = match storage.persist(batches) {
            Ok(proofs) => proofs,
            Err(error) => return self.storage_failed(id, error),
        };
        let room = storage.room();
        self.trigger_written(id, &facts);

        if !self.node(id).is_up() {
            return;
        }

        if self.fleet.is_some() {
            for proof in &proofs {
                self.proved(id, proof.through());
            }
            return self.turn(id, HostInput::Durable(proofs, room));
        }

        for proof in proofs {
            self.proved(id, proof.through());
            self.input(id, |replica, now| replica.handle_durable(proof, now));
        }
    }

    /// Records that writes became durable, which may make values chosen.
    fn proved(&mut self, id: ReplicaId, through: WriteSequence) {
        self.check.attested(id, through);
        self.observe(|observer| observer.attested(id, through));
        self.compare_observers();
        self.log(id, &Event::Durable { through });

        let fresh = self.check.take_chosen();
        if !fresh.is_empty() {
            self.provision_newcomers();
        }

        for (slot, ballot) in fresh {
            if let Some(value) = self.check.chosen(slot).cloned() {
                self.log(id, &Event::Chosen { slot, ballot, value });
            }
            self.compare_leases(slot, ballot);
        }
    }

    fn load(&mut self, id: ReplicaId, ticket: LoadTicket, range: LoadRange) {
        let loaded = match self.node_mut(id).storage.load(range) {
            Ok(loaded) => loaded,
            Err(error) => return self.storage_failed(id, error),
        };
        self.check.loaded(id, range.from, &loaded.values);
        self.log(id, &Event::Loaded { values: loaded.values.len() });

        if self.fleet.is_some() {
            return self.turn(id, HostInput::Loaded(ticket, loaded));
        }

        self.input(id, |replica, now| {
            replica.handle_loaded(ticket, loaded, now);
        });
    }
}

/// Returns the kinds of write in these batches.
fn facts_of(batches: &[WriteBatch]) -> Vec<WriteKind> {
    let states = |fact: &WriteKind| {
        let mut writes = batches.iter().flat_map(WriteBatch::writes);
        writes.any(|write| fact.is_in(write))
    };
    WriteKind::ALL.into_iter().filter(states).collect()
}

/// Adds the counters of the running processes, the marks and the event count to the totals.
pub(crate) fn count_running(cluster: &mut Cluster) {
    let living = cluster.nodes.iter().filter_map(|node: &Node| node.process.as_ref());
    for process in living {
        let counters = process.counters();
        cluster.totals.count(&counters);
        cluster.coverage.counted(&counters);
    }

    let (governing, void) = cluster.check.memberships();
    cluster.coverage.hit_times(Mark::MembershipGoverns, governing);
    cluster.coverage.hit_times(Mark::MembershipVoid, void);
    cluster.totals.of_hosts = cluster.fleet.is_some();
    cluster.totals.marks.add(cluster.coverage.marks());
    cluster.totals.events += cluster.trace.events();
}
