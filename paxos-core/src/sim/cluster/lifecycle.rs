//! Crashing, pausing and restarting processes.

use core::time::Duration;

use super::host::{ClockReadings, HostInit, HostInput, Process};
use super::node::Directory;
use super::options::Machine;
use super::snapshots::{SnapshotState, read_state};
use crate::ids::{ReplicaId, Slot};
use crate::port::{Recovered, StorageError};
use crate::replica::Replica;
use crate::sim::cluster::{Cluster, Due};
use crate::sim::fault::hold::Survivors;
use crate::sim::fault::inject::index_of;
use crate::sim::report::marks::Mark;
use crate::trace::Event;

/// Per-mille chance that a replica creates a snapshot at each opportunity.
const SNAPSHOTS: u32 = 150;

impl Cluster {
    /// Crashes a replica by cutting its power.
    pub fn crash(&mut self, id: ReplicaId) {
        let node = self.node_mut(id);
        let Some(process) = node.process.take() else {
            return;
        };

        let unproved = node.unproved();
        node.snapshot_state = SnapshotState::default();
        self.observe(|observer| observer.stopped(id));

        let node = self.node_mut(id);
        let writes = unproved.iter().map(|batch| batch.writes().len()).sum();
        node.led = false;

        let counters = process.counters();
        self.totals.count(&counters);
        self.coverage.counted(&counters);
        self.totals.crashes += 1;
        self.totals.torn_tails += u64::from(writes > 0);
        self.log(id, &Event::Crashed { unproved: writes });

        let mut rng = self.rng.fork();
        let node = self.node_mut(id);
        match node.survivors {
            Survivors::Drawn => node.storage.crash(unproved, &mut rng),
            Survivors::Nothing => node.storage.crash(Vec::new(), &mut rng),
            Survivors::Everything => {
                // The writes reach the disk, but their proofs are lost with the process.
                let proofs = node.storage.persist(unproved);
                let _unseen = proofs.expect("the simulated write succeeds");
                node.storage.crash(Vec::new(), &mut rng);
            }
        }

        self.forget_attempts(id);
        // Drop the process before notifying its clients.
        drop(process);
        self.host_stopped(id);
    }

    /// Starts a replica, unless it is running or must stay down.
    pub fn restart(&mut self, id: ReplicaId) {
        if !self.node(id).is_up() && !self.fault_state.down.contains(index_of(id)) {
            self.start(id);
        }
    }

    /// Schedules a restart of a stopped replica after `down`.
    pub(crate) fn restart_after(&mut self, id: ReplicaId, down: Duration) {
        let generation = self.node(id).generation;
        self.queue(self.now.after(down), Due::Restart(id, generation));
    }

    /// Pauses a replica's process. Its events are delivered together when the pause ends.
    pub fn pause(&mut self, id: ReplicaId, duration: Duration) {
        let before = self.node(id).paused_until;
        let until = self.now.after(duration).max(before);
        self.node_mut(id).paused_until = until;

        if before > self.now && until > before {
            self.wait_until(id, before, until);
        }

        self.totals.pauses += 1;
        self.log(id, &Event::Paused { until });
    }

    /// Gives a stopped replica a freshly formatted directory, simulating an operator error.
    pub fn wipe(&mut self, id: ReplicaId) {
        assert!(!self.node(id).is_up(), "cannot wipe a running replica: crash it first");
        let mut format = self.format.clone();
        format.replica = id;

        if id.number() > self.options.replicas {
            format.membership = (**self.check.newest()).clone();
        }

        let node = self.node_mut(id);
        node.storage = node.storage.blank(format);
        node.applied_durable = Slot::ZERO;
        node.applied_said = Slot::ZERO;
        node.failed = None;
        self.check.wiped(id);
        self.observe(|observer| observer.replaced(id));
        self.fault_state.wiped.insert(index_of(id));
        self.totals.wipes += 1;
    }

    /// Makes a durable state machine persist its current state.
    pub fn save(&mut self, id: ReplicaId) {
        let node = self.node_mut(id);
        node.applied_durable = node.applied_said;
    }

    /// If trimming is enabled, has each running state machine persist its state and occasionally
    /// create a snapshot, after which the log is trimmed.
    pub(crate) fn trim(&mut self) {
        if !self.options.trim || self.fleet.is_some() {
            return;
        }

        for id in self.ids() {
            let now = self.now;
            let node = self.node_mut(id);
            if !node.is_up() || node.paused_until > now {
                continue;
            }
            node.applied_durable = node.applied_said;
            if self.rng.chance(SNAPSHOTS) {
                self.snapshot(id);
            }
        }
    }

    /// Restores a starting state machine from its own durable state or the newest snapshot,
    /// whichever is newer, and returns its applied slot. Hosts read the snapshot themselves.
    fn restore(
        &mut self,
        id: ReplicaId,
        recovered: &Recovered,
        applied: Slot,
    ) -> Result<Slot, StorageError> {
        let mut store = self.node_mut(id).storage.snapshots();
        let mut newest = Slot::ZERO;
        if let Some(meta) = &recovered.snapshot {
            newest = meta.slot;
            if let Some(store) = store.as_mut().filter(|_| applied < newest)
                && self.fleet.is_none()
            {
                let state = read_state(store.as_mut(), meta, self.options.image_scale)?;
                self.check.restored(id, newest, state);
                self.coverage.hit(Mark::SnapshotRestored);
            }
        }

        self.node_mut(id).snapshot_state = SnapshotState::new(store, newest);
        Ok(applied.max(newest))
    }

    /// Returns whether a replica must stay down because it already ran from an old copy. If the
    /// copy restarted before being refused, it could pass for the original's next incarnation
    /// (protocol.md §11).
    fn stays_down(&mut self, id: ReplicaId) -> bool {
        let (is_copy, is_halted) = {
            let node = self.node(id);
            (node.directory == Directory::OldCopy, node.halted.is_some())
        };
        if self.fault_state.copies.contains(index_of(id)) && !is_halted {
            self.fault_state.down.insert(index_of(id));
            return true;
        }

        if is_copy {
            self.fault_state.copies.insert(index_of(id));
        }
        false
    }

    pub(crate) fn start(&mut self, id: ReplicaId) {
        let nonce = self.rng.bits() as u32;
        let seed = self.rng.bits();
        let now = self.now;
        let machine = self.options.machine;
        if self.stays_down(id) {
            return;
        }

        let node = &mut self.nodes[usize::from(id.number()) - 1];
        let applied = match machine {
            Machine::Volatile => Slot::ZERO,
            Machine::Durable => {
                let low = node.applied_durable;
                let high = node.applied_said;
                Slot::new(self.rng.between(low.number(), high.max(low).number()))
            }
        };

        let recovered = match node.storage.recover(nonce) {
            Ok(mut recovered) => recovered.pop().expect("storage holds one group"),
            Err(error) => return self.start_failed(id, &error),
        };

        if self.fault_state.has_triggers() && self.trigger_recovering(id) {
            return;
        }
        if self.check.forgets(id, &recovered) {
            self.check.left_off(id);
            return self.leave_off(id);
        }

        let node = self.node_mut(id);
        let applied = match node.directory {
            Directory::Its => applied,
            Directory::OldCopy => applied.min(recovered.committed).max(recovered.trimmed),
        };
        node.directory = Directory::Its;

        let applied = match self.restore(id, &recovered, applied) {
            Ok(applied) => applied,
            Err(error) => return self.start_failed(id, &error),
        };

        let node = self.node_mut(id);
        let incarnation = recovered.incarnation;
        node.trimmed = recovered.trimmed;

        let bytes_max = node.config.window_bytes_max;
        self.totals.older_snapshots += u64::from(self.check.lacks_a_snapshot(id, &recovered));
        self.totals.damage_borne += u64::from(!recovered.lost.is_empty());
        self.coverage.started(id, &recovered, applied);
        self.check.recovered(id, &recovered, applied, bytes_max);
        self.check.start_lease_wait(id, self.node(id).clock.local(now));
        self.observe(|observer| observer.started(id, &recovered, applied));
        self.audit(id, &recovered);

        let node = &mut self.nodes[usize::from(id.number()) - 1];
        let local = node.clock.local(now);
        let wall = node.clock.wall(now);
        let config = node.config.clone();
        node.process = Some(if let Some(fleet) = &mut self.fleet {
            let moment = ClockReadings { now, local, wall };
            let snapshots = node.snapshot_state.take_store();
            Process::Host(fleet.start(HostInit { recovered, config, seed, moment, snapshots }))
        } else {
            let replica = Replica::recover(config, recovered, applied, seed, local);
            let replica = replica.expect("recovered state is valid");
            Process::Replica(Box::new(replica))
        });

        node.begin(applied, now);
        self.log(id, &Event::Started { incarnation, applied });
        if self.fleet.is_some() {
            return self.turn(id, HostInput::Start);
        }
        self.drain(id);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::sim::script::Script;

    /// A process is paused, paused again for longer, and then resumed. Events queued during the
    /// first pause must run on resume, not at the end of that pause.
    #[test]
    fn resume_runs_events_delayed_by_overlapping_pauses() {
        let mut script = Script::new(1);
        script.elect(1);
        script.propose(1, b"a").unwrap();

        let id = ReplicaId::new(1);
        let timeout = script.election_timeout();
        let committed = script.status(1).committed;
        let cluster = script.cluster();
        cluster.pause(id, timeout);
        cluster.run_for(timeout / 2);
        cluster.pause(id, timeout * 20);
        cluster.run_for(timeout / 4);
        assert_eq!(cluster.status(id).unwrap().committed, committed, "it is paused");
        cluster.resume(id);

        let now = cluster.now();
        cluster.run_until(now);
        assert_eq!(cluster.status(id).unwrap().committed, committed.next());
    }
}
