//! Runs the turns of hosts and executes their effects.
//!
//! Each effect passes through here once. Frames are decoded and checked when sent, writes when
//! issued, and values when applied.
//!
//! # Invariants
//!
//! - Effects are checked and executed in the order in which the host produced them.

use super::host::{
    ClientAction, ClockReadings, Effect, HostInput, Process, RequestCounts, StopReason,
};
use super::node::Job;
use crate::durable::{Write, WriteBatch};
use crate::ids::{ReplicaId, Slot};
use crate::message::Body;
use crate::port::{Channel, Frame, LoadRange};
use crate::sim::check::Invariant;
use crate::sim::cluster::{Cluster, Due};
use crate::sim::env::kind::Kind;
use crate::sim::fault::Trigger;
use crate::trace::{Event, Packet, PacketBytes};
use crate::value::Value;
use core::time::Duration;

/// The last frame sent, cached so that a broadcast is decoded and checked only once.
#[derive(Debug)]
struct Leaving {
    frame: Frame,
    packet: Packet,
    kind: Option<Kind>,
}

impl Leaving {
    /// Returns whether `frame` is the cached one. Comparing addresses is enough because the cache
    /// keeps the bytes alive.
    fn is(&self, frame: &Frame) -> bool {
        let place = |chunk: &bytes::Bytes| (chunk.as_ptr(), chunk.len());
        self.frame.channel == frame.channel
            && self.frame.chunks.iter().map(place).eq(frame.chunks.iter().map(place))
    }
}

impl Cluster {
    /// Delivers a packet to a bare replica or a host.
    pub(crate) fn deliver(&mut self, id: ReplicaId, from: ReplicaId, packet: &Packet) {
        if let Some(message) = packet.message() {
            if let Some(Process::Host(host)) = &self.node(id).process
                && host.drops(from, message)
            {
                return;
            }
            self.check.heard(id, message);
            self.observe(|observer| observer.delivered(from, id, message));
            if self.fleet.is_none() {
                return self.input(id, |replica, now| replica.handle_message(from, message, now));
            }
        }

        let (channel, sealed) = match packet {
            Packet::Encoded(sealed) => (Channel::Core, sealed),
            Packet::Host(sealed) => (Channel::Host, sealed),
            Packet::Snapshot(sealed) => (Channel::Snapshot, sealed),
            Packet::Shared(_) => unreachable!("hosts send bytes"),
        };
        self.turn(id, HostInput::Frame { from, channel, bytes: sealed.bytes().clone() });
    }

    /// Runs one turn of a host and executes its effects.
    pub(crate) fn turn(&mut self, id: ReplicaId, input: HostInput) {
        let now = self.now;
        let node = self.node_mut(id);
        let local = node.clock.local(now);
        let wall = node.clock.wall(now);
        let Some(Process::Host(host)) = &mut node.process else {
            return;
        };
        let mut effects = Vec::with_capacity(8);
        host.turn(input, ClockReadings { now, local, wall }, &mut effects);

        let glance = host.glance();
        let mut leaving = None;
        // The status already reflects an installed snapshot, so report the install first.
        let is_jump =
            |effect: &Effect| matches!(effect, Effect::SnapshotKept(_) | Effect::Installed(_));
        let jumps = effects.iter().take_while(|effect| is_jump(effect)).count();
        for effect in effects.drain(..jumps) {
            self.carry(id, effect, &mut leaving);
        }
        self.observe(|observer| observer.became(id, glance.leader_ballot(), glance.committed));

        // A full transport may drop an Accept. The proposal then shows only in the leader's own
        // vote, which comes after the Accepts of later slots, so report votes first.
        for effect in &effects {
            if let Effect::Persist(batch) = effect {
                self.witness_votes(id, batch);
                self.observe(|observer| observer.proposes(id, batch));
            }
        }

        for effect in effects {
            // Discard the remaining effects of a host that has stopped.
            if !self.node(id).is_up() {
                break;
            }
            self.carry(id, effect, &mut leaving);
        }

        self.settle(id);
        self.settle_clients();
    }

    fn carry(&mut self, id: ReplicaId, effect: Effect, leaving: &mut Option<Leaving>) {
        match effect {
            Effect::Send { to, frame } => {
                if !leaving.as_ref().is_some_and(|last| last.is(&frame)) {
                    *leaving = Some(self.look_at(id, to, frame));
                }

                if let Some(Leaving { packet, kind, .. }) = leaving {
                    if let Some(kind) = kind {
                        self.post(id, to, *kind, packet.clone());
                        if self.fault_state.has_triggers() {
                            self.trigger(id, Trigger::Sending(*kind));
                        }
                    } else {
                        let fate = self.network.host_fate(id, to, self.now);
                        self.transmit(id, to, packet.clone(), fate);
                    }
                }
            }
            Effect::Persist(batch) => self.persists(id, batch),
            Effect::Look => self.node_mut(id).jobs.push_back(Job::Look),
            Effect::Load(ticket, range) => {
                self.totals.loads += 1;
                let LoadRange { from, through, .. } = range;
                self.log(id, &Event::Load { from, through });
                self.node_mut(id).jobs.push_back(Job::Load(ticket, range));
            }
            Effect::Apply(slot, value) => self.apply(id, slot, &value),
            Effect::Applied(slot) => {
                self.log(id, &Event::Applied { through: slot });
                self.node_mut(id).applied_said = slot;
            }
            Effect::SnapshotMade(meta) => self.check.snapshot_made(id, &meta),
            Effect::SnapshotKept(meta) => self.kept(id, &meta),
            Effect::Installed(meta) => {
                let node = self.node_mut(id);
                node.applied = meta.slot;
                node.applied_said = meta.slot;
                self.installed(id, &meta, None);
            }
            Effect::WakeAt(local) => self.arm(id, local),
            Effect::Later(part) => {
                let generation = self.node(id).generation;
                let delay = self.rng.duration(Duration::ZERO, self.options.apply_delay_max);
                self.queue(self.now.after(delay), Due::Part(id, generation, part));
            }
            Effect::Stopped(ending) => self.host_ends(id, ending),
        }
    }

    fn host_ends(&mut self, id: ReplicaId, ending: StopReason) {
        match ending {
            StopReason::Halt(halt) => self.halt(id, halt),
            // Treat a shutdown as a crash: losing the last writes is the harder case.
            StopReason::Shutdown => self.crash_and_come_back(id),
            // The code that failed the storage schedules the restart.
            StopReason::Storage if self.node(id).failed.is_some() => self.crash(id),
            StopReason::Storage => {
                let detail =
                    || format!("{id} stops with a storage error, but its storage did not fail");
                self.check.fail(Invariant::NoHalt, detail);
            }
            // A bad read is transient, so the next incarnation can read the snapshot.
            StopReason::Restore(_) if self.check.has_disk_fault(id) => self.crash_and_come_back(id),
            StopReason::Restore(what) | StopReason::Failure(what) => {
                self.check.fail(Invariant::NoHalt, || format!("{id} stops: {what}"));
                self.crash(id);
            }
        }
    }

    fn crash_and_come_back(&mut self, id: ReplicaId) {
        self.crash(id);
        let longest = self.options.election_timeout();
        let mut down = self.rng.duration(Duration::from_millis(1), longest);
        if !self.under_faults {
            down = Duration::from_millis(1);
        }
        self.restart_after(id, down);
    }

    fn witness_votes(&mut self, id: ReplicaId, batch: &WriteBatch) {
        for write in batch.writes() {
            if let Write::Accepted { slot, ballot, value } = write
                && ballot.leader() == id
            {
                self.witness(*slot, value);
            }
        }
    }

    /// Decodes and checks an outgoing frame.
    fn look_at(&mut self, from: ReplicaId, to: ReplicaId, frame: Frame) -> Leaving {
        let bytes = match &frame.chunks[..] {
            [whole] => whole.clone(),
            chunks => chunks.concat().into(),
        };
        if frame.channel != Channel::Core {
            let sealed = PacketBytes::new(bytes);
            let packet = match frame.channel {
                Channel::Snapshot => Packet::Snapshot(sealed),
                Channel::Core | Channel::Host => Packet::Host(sealed),
            };
            return Leaving { frame, packet, kind: None };
        }

        let packet = Packet::encoded(bytes);
        let message = packet.message().expect("it was just decoded");
        if let Body::Accept(accept) = &message.body {
            let mut slot = accept.first;
            for value in &accept.values {
                self.witness(slot, value);
                slot = slot.next();
            }
        }

        self.check_sent(from, Some(to), message);
        let kind = Some(Kind::of(&message.body));
        Leaving { frame, packet, kind }
    }

    /// Checks that each command in a proposed value was submitted by a client and is in only one
    /// slot.
    fn witness(&mut self, slot: Slot, value: &Value) {
        let (Value::Batch(batch), Some(fleet)) = (value, &self.fleet) else {
            return;
        };

        let known = batch.commands().iter().all(|command| fleet.is_submitted(command));
        if known {
            self.observe(|observer| observer.witnessed(batch.commands()));
        }

        let Some(fleet) = &self.fleet else { return };
        for command in batch.commands() {
            self.check.witnessed(slot, command, || fleet.is_submitted(command));
        }
    }

    /// Delivers pending replies to the clients and checks them.
    pub(crate) fn settle_clients(&mut self) {
        let Some(fleet) = &mut self.fleet else { return };
        fleet.settle(self.now);
        if let Err(wrong) = fleet.verdict(false) {
            self.check.fail(Invariant::Answers, || wrong);
        }
    }

    /// Runs one turn of a fleet client.
    pub(crate) fn fleet_acts(&mut self, client: usize) {
        let now = self.now;
        let under_faults = self.under_faults;
        let Some(fleet) = &mut self.fleet else { return };

        let ClientAction { asked, again } = fleet.act(client, now, under_faults, &mut self.rng);
        if let Some(id) = asked {
            self.asked(id);
        }
        if let Some(pause) = again {
            self.queue(now.after(pause), Due::Client(client));
        }
        self.settle_clients();
    }

    /// Submits a probe command to find out whether a host is serving.
    pub(crate) fn fleet_probes(&mut self, id: ReplicaId) {
        let now = self.now;
        if self.fleet.as_mut().is_some_and(|fleet| fleet.probe(id, now)) {
            self.asked(id);
        }
    }

    /// Adds the fleet's request counts to the totals.
    pub(crate) fn count_fleet(&mut self) {
        let Some(fleet) = &self.fleet else { return };
        let RequestCounts { asked, asked_under_faults, answered, rejected, unknown, endings, met } =
            fleet.tally();
        self.totals.commands += asked;
        self.totals.commands_under_faults += asked_under_faults;
        self.totals.committed += answered;
        self.totals.rejected += rejected;
        self.totals.unknown += unknown;
        self.totals.endings = endings;
        self.totals.met = met;
    }

    fn asked(&mut self, id: ReplicaId) {
        let generation = self.node(id).generation;
        self.queue(self.now, Due::Asked(id, generation));
    }

    /// Drops the links and pending client requests of a process that ended.
    pub(crate) fn host_stopped(&mut self, id: ReplicaId) {
        self.links.forget(id);
        if let Some(fleet) = &mut self.fleet {
            fleet.stopped(id, self.now);
        }
        self.settle_clients();
    }
}
