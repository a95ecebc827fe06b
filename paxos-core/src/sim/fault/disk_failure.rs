//! Injects disk faults and handles the resulting storage errors.
//!
//! A process stops on a storage error, as a host does. It restarts after a delay if the error may
//! be transient or repairable, and stays down if recovery reports that it is not. See
//! `port::StorageError` and "Redundancy Does Not Imply Fault Tolerance" (FAST 2017).
//!
//! # Invariants
//!
//! - A storage fails only after an injected fault, and with an error that the fault explains.
//! - A process never continues after its storage failed.

use core::time::Duration;

use super::inject::index_of;
use crate::ids::{GroupId, ReplicaId, Slot};
use crate::port::{LoadRange, Recovered, StorageError};
use crate::sim::check::Invariant;
use crate::sim::cluster::host::HostInput;
use crate::sim::cluster::node::{Directory, Job};
use crate::sim::cluster::{Cluster, Due};
use crate::sim::env::disk::DiskFault;
use crate::sim::env::rng::Rng;

/// Range of the restart delay after a failure that may be transient.
const AGAIN_MIN: Duration = Duration::from_millis(50);
const AGAIN_MAX: Duration = Duration::from_millis(600);
/// The replica that restarts as soon as a bit of its log flips.
const RESTARTS_ON_ROT: ReplicaId = ReplicaId::new(1);

/// The storage failure that stopped a process.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Failure {
    /// The error message.
    pub what: String,
    /// Whether the replica must stay down.
    pub is_final: bool,
}

impl Failure {
    fn of(error: &StorageError, starts: bool) -> Self {
        let is_final = match error {
            StorageError::Io { .. } | StorageError::Poisoned => false,
            StorageError::Corrupt { .. } => starts,
            StorageError::NotFormatted { .. }
            | StorageError::AlreadyFormatted { .. }
            | StorageError::AlreadyOpen { .. }
            | StorageError::Mismatch { .. }
            | StorageError::Refused { .. } => true,
        };
        Self { what: error.to_string(), is_final }
    }
}

impl Cluster {
    /// Returns the storage failure that stopped a replica, while it is down.
    pub fn failure(&self, id: ReplicaId) -> Option<&Failure> {
        self.node(id).failed.as_ref()
    }

    /// Returns whether a replica can never run again, because it halted or its disk is corrupt or
    /// lost data.
    pub(crate) fn is_permanently_down(&self, id: ReplicaId) -> bool {
        let node = self.node(id);
        node.halted.is_some() || node.failed.as_ref().is_some_and(|failure| failure.is_final)
    }

    /// Injects a fault into a replica's disk, or ends one.
    pub(crate) fn inject_disk_fault(&mut self, id: ReplicaId, fault: DiskFault) {
        if fault == DiskFault::RollBack {
            return self.roll_back(id);
        }

        let mut rng = if fault == DiskFault::Rot {
            // Use a separate generator. In-memory disks ignore this fault, so it must not shift
            // their runs' random numbers.
            Rng::new(self.now.nanos() ^ u64::from(id.number()))
        } else {
            self.rng.fork()
        };

        if fault == DiskFault::Rot
            && let Some(slot) = self.node(id).storage.would_rot(rng.clone())
        {
            if self.fault_state.rotted.contains(&slot) {
                return;
            }
            self.fault_state.rotted.push(slot);
        }

        if !self.node_mut(id).storage.inject(fault, &mut rng) {
            return;
        }

        self.totals.disk_faults += 1;
        self.check.disk_fault_injected(id, fault.harm());
        if fault == DiskFault::Space {
            self.look_for_space(id);
        }

        if fault == DiskFault::Rot && id == RESTARTS_ON_ROT && self.node(id).is_up() {
            // Only a prompt restart loses votes that are still undecided. Just one replica does
            // this, so that each slot keeps a copy.
            self.crash(id);
            let down = rng.duration(AGAIN_MIN, AGAIN_MAX);
            self.restart_after(id, down);
        }
    }

    /// Checks for disk space on behalf of a bare replica, which has no host to poll for it.
    fn look_for_space(&mut self, id: ReplicaId) {
        if self.node(id).is_up() && self.fleet.is_none() {
            self.node_mut(id).jobs.push_back(Job::Look);
            self.settle(id);
        }
    }

    /// Stops a replica, replaces its directory with an old copy and restarts it.
    ///
    /// Does nothing unless every peer has recorded the current incarnation, because other peers
    /// could not refuse the copy. A stopped replica is skipped, as it may have had incarnations
    /// that no peer saw.
    fn roll_back(&mut self, id: ReplicaId) {
        if !self.node(id).is_up() || !self.is_known(id) || !self.asks_others(id) {
            return;
        }

        self.crash(id);
        let mut rng = self.rng.fork();
        let voted = self.check.durable_vote(id);
        if self.node_mut(id).storage.inject(DiskFault::RollBack, &mut rng) {
            self.totals.disk_faults += 1;
            self.check.rolled_back(id);
            self.observe(|observer| observer.replaced(id));
            self.node_mut(id).directory = Directory::OldCopy;
            if self.options.lives_apart && self.run_isolated_copy(id, &mut rng) >= voted {
                // The copy could legitimately pass for the original, which the checkers cannot
                // model.
                self.fault_state.down.insert(index_of(id));
            }
        }

        let down = self.rng.duration(AGAIN_MIN, AGAIN_MAX);
        self.restart_after(id, down);
    }

    /// Runs an old copy for one incarnation without contacting any peer, and returns its highest
    /// slot.
    fn run_isolated_copy(&mut self, id: ReplicaId, rng: &mut Rng) -> Slot {
        let storage = &mut self.node_mut(id).storage;
        let apart = storage.recover(rng.bits() as u32);
        let apart = apart.expect("an old copy is a valid directory").remove(0);
        storage.crash(Vec::new(), rng);
        apart.votes.iter().map(|vote| vote.slot).fold(apart.committed, Slot::max)
    }

    /// Ends a disk's transient faults and completes any hanging operation.
    pub(crate) fn calm_disk(&mut self, id: ReplicaId) {
        let now = self.now;
        let node = self.node_mut(id);
        node.storage.calm();

        if node.busy > 0 {
            let generation = node.generation;
            self.queue(now, Due::Disk(id, generation));
        }
        self.look_for_space(id);
    }

    /// Handles a storage error in a running process.
    pub(crate) fn storage_failed(&mut self, id: ReplicaId, error: StorageError) {
        self.note_failure(id, &error, false);
        if self.fleet.is_some() {
            self.turn(id, HostInput::Failed(error));
            if self.node(id).is_up() {
                let detail = || format!("{id} keeps running after its storage failed");
                self.check.fail(Invariant::DamageNamed, detail);
            }
        } else {
            self.crash(id);
        }
        self.start_again(id);
    }

    /// Handles a storage error during recovery.
    pub(crate) fn start_failed(&mut self, id: ReplicaId, error: &StorageError) {
        self.note_failure(id, error, true);
        // Discard the state of the failed start.
        let mut rng = self.rng.fork();
        self.node_mut(id).storage.crash(Vec::new(), &mut rng);
        self.start_again(id);
    }

    fn note_failure(&mut self, id: ReplicaId, error: &StorageError, starts: bool) {
        self.check.storage_failed(id, error, starts);
        let failure = Failure::of(error, starts);
        self.totals.storage_failures += 1;
        self.totals.damage_named += u64::from(failure.is_final);
        self.remark(format!("the storage of {id} fails: {}", failure.what));
        self.node_mut(id).failed = Some(failure);
    }

    fn start_again(&mut self, id: ReplicaId) {
        if !self.is_permanently_down(id) {
            let generation = self.node(id).generation;
            let down = self.rng.duration(AGAIN_MIN, AGAIN_MAX);
            self.queue(self.now.after(down), Due::Restart(id, generation));
        }
    }

    /// Reads the committed prefix of a freshly recovered log and passes it to the checker.
    pub(crate) fn audit(&mut self, id: ReplicaId, recovered: &Recovered) {
        let mut from = recovered.trimmed.next();
        let committed = recovered.committed;
        let lost = recovered.lost.iter().copied().take_while(|slot| *slot <= committed);
        for lost in lost.chain([committed.next()]) {
            self.audit_run(id, recovered.format.group, from, lost.previous());
            from = lost.next();
        }
    }

    /// Audits a range between lost slots, which must be complete.
    fn audit_run(&mut self, id: ReplicaId, group: GroupId, from: Slot, through: Slot) {
        if through < from {
            return;
        }

        let range = LoadRange { group, from, through, bytes_max: usize::MAX };
        match self.node_mut(id).storage.audit(range) {
            Ok(loaded) => self.check.audited(id, from, through, &loaded.values),
            Err(error) => {
                let detail = || format!("{id} recovered without reporting corruption: {error}");
                self.check.fail(Invariant::DamageNamed, detail);
            }
        }
    }

    /// Keeps a replica down after a faked fsync lost data, as its operator would.
    pub(crate) fn leave_off(&mut self, id: ReplicaId) {
        let what = "its disk lied about a sync, and something acknowledged is gone".to_owned();
        self.remark(format!("{id} is left off: {what}"));
        self.totals.left_off += 1;

        let mut rng = self.rng.fork();
        let node = self.node_mut(id);
        node.failed = Some(Failure { what, is_final: true });
        node.applied = Slot::ZERO;
        node.storage.crash(Vec::new(), &mut rng);
    }
}
