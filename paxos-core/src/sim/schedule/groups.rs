//! Support for simulating hosts that run many groups.
//!
//! A [`Cluster`] checks one group. A fleet that runs further groups on the same hosts gives each a
//! [`GroupMonitor`], and directs the run itself.

use core::time::Duration;

use super::liveness::CLOCKS;
use super::run::{Outcome, run_course};
use crate::durable::{Durable, Write};
use crate::ids::{ReplicaId, Slot, Time};
use crate::membership::Membership;
use crate::message::{Body, Message};
use crate::output::StatusSummary;
use crate::port::{Format, Recovered};
use crate::quorum::VoterSet;
use crate::sim::check::observe::Observer;
use crate::sim::cluster::host::{Effect, Fleet};
use crate::sim::cluster::options::Options;
use crate::sim::cluster::{Cluster, Due};
use crate::sim::env::disk::CrashStorage;
use crate::sim::fault::inject::ids_of;
use crate::sim::monitor::Verdict;
use crate::value::Value;

/// The refinement monitor of one group, fed with the effects of its nodes.
#[derive(Debug)]
pub struct GroupMonitor(Observer);

impl GroupMonitor {
    /// Creates the monitor of a group whose members are among `hosts` hosts, numbered from 1.
    pub fn new(membership: &Membership, hosts: usize) -> Self {
        Self(Observer::new(membership, hosts))
    }

    /// Sets whether the monitor compares the images of each slot, which it does by default.
    #[must_use]
    pub fn comparing_images(mut self, compares_images: bool) -> Self {
        self.0.compares_images = compares_images;
        self
    }

    /// Returns the first step that the protocol does not allow.
    pub fn verdict(&self) -> Option<&Verdict> {
        self.0.verdict()
    }

    /// Reports that a node starts from its newest snapshot.
    pub fn started(&mut self, recovered: &Recovered) {
        let applied = recovered.snapshot.as_ref().map_or(Slot::ZERO, |meta| meta.slot);
        self.0.started(recovered.format.replica, recovered, applied);
    }

    /// Reports that a node has stopped or crashed.
    pub fn stopped(&mut self, id: ReplicaId) {
        self.0.stopped(id);
    }

    /// Reports a message before its receiver handles it.
    pub fn delivered(&mut self, from: ReplicaId, to: ReplicaId, message: &Message) {
        self.0.delivered(from, to, message);
    }

    /// Reports a message that has left its sender.
    pub fn sent(&mut self, from: ReplicaId, to: ReplicaId, message: &Message) {
        if let Body::Accept(accept) = &message.body {
            accept.values.iter().for_each(|value| self.witness(value));
        }
        self.0.left(from, Some(to), message);
    }

    /// Reports a durability proof before its node handles it.
    pub fn durable(&mut self, id: ReplicaId, proof: &Durable) {
        self.0.attested(id, proof.through());
    }

    /// Reports what precedes the effects of a turn: snapshots, the node's state and its proposals.
    /// Pass each remaining effect to [`GroupMonitor::effect`] or [`GroupMonitor::sent`].
    pub fn begin_turn(&mut self, id: ReplicaId, status: &StatusSummary, effects: &mut Vec<Effect>) {
        let is_snapshot =
            |effect: &&Effect| matches!(effect, Effect::SnapshotKept(_) | Effect::Installed(_));
        let count = effects.iter().take_while(is_snapshot).count();
        effects.drain(..count).for_each(|effect| self.effect(id, &effect));
        self.0.became(id, status.leader_ballot(), status.committed);

        for effect in effects {
            let Effect::Persist(batch) = effect else { continue };
            for write in batch.writes() {
                if let Write::Accepted { value, .. } = write {
                    self.witness(value);
                }
            }
            self.0.proposes(id, batch);
        }
    }

    /// Reports an effect other than a sent frame.
    pub fn effect(&mut self, id: ReplicaId, effect: &Effect) {
        if let Effect::Persist(batch) = effect {
            self.0.handed_out(id, batch);
        } else if let Effect::Apply(slot, value) = effect {
            self.0.applied(id, *slot, value);
        } else if let Effect::SnapshotKept(meta) = effect {
            self.0.kept(id, meta);
        } else if let Effect::Installed(meta) = effect {
            self.0.installed(id, meta.slot);
        }
    }

    /// Counts a batch as submitted. The fleet checks where its commands came from.
    fn witness(&mut self, value: &Value) {
        if let Value::Batch(batch) = value {
            self.0.witnessed(batch.commands());
        }
    }
}

/// Starts a cluster of `fleet`'s hosts and its clients, runs `course`, and collects the outcome.
pub fn run_groups(
    options: Options,
    make: impl FnMut(Format) -> Box<dyn CrashStorage>,
    fleet: Box<dyn Fleet>,
    course: impl FnOnce(&mut Cluster),
) -> Outcome {
    let clients = fleet.clients();
    run_course(Cluster::with_fleet(options, make, fleet), |cluster| {
        (0..clients).for_each(|client| cluster.queue(Time::ZERO, Due::Client(client)));
        cluster.under_faults = true;
        course(cluster);
    })
}

#[doc(hidden)]
impl Cluster {
    /// Heals a random quorum and gives every other host a permanent fault. Returns the quorum and
    /// its longest election timeout.
    pub fn heal_quorum(&mut self) -> (Vec<ReplicaId>, Duration) {
        self.under_faults = false;
        self.fault_state.down = VoterSet::EMPTY;
        let core = self.settle_core();
        (ids_of(core.members).collect(), core.timeout)
    }

    /// Ends the faults that [`Cluster::heal_quorum`] left.
    pub fn heal_all(&mut self) {
        self.network.calm();
        self.fault_state.disarm();
        self.fault_state.down = VoterSet::EMPTY;
        self.core = None;

        for id in self.ids() {
            let rate = self.node(id).clock.rate.clamp(CLOCKS.0, CLOCKS.1);
            self.set_clock_rate(id, self.options.clock_rate(rate));
            self.resume(id);
            self.calm_disk(id);
            self.restart(id);
        }
    }

    /// Calls [`Fleet::probe`] for a host, and gives that host a turn.
    pub fn probe(&mut self, id: ReplicaId) {
        self.fleet_probes(id);
    }
}
