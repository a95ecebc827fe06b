//! What becomes of a process whose disk fails, and how the simulation orders such failures.
//!
//! Owns: [`Failure`]. A process whose storage returned an error stops, as a host does; it is started
//! again after a while where the error may pass, or a start may make good what is damaged, and stays down
//! where a start says that it cannot.
//! Invariants: a storage fails only after a fault that was ordered for it, and with an error that
//! such a fault explains; a process never goes on after a failure of its storage.
//! Source: `port::StorageError`; "Redundancy Does Not Imply Fault Tolerance" (FAST 2017).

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

/// After a failure that may pass, the process is started again within these times.
const AGAIN_MIN: Duration = Duration::from_millis(50);
const AGAIN_MAX: Duration = Duration::from_millis(600);
/// Who starts again as soon as a bit of its log rots.
const RESTARTS_ON_ROT: ReplicaId = ReplicaId::new(1);

/// Why the storage of a process stopped it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Failure {
    /// What an operator reads.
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
    /// Why a replica's storage stopped it, while it is down.
    pub fn failure(&self, id: ReplicaId) -> Option<&Failure> {
        self.node(id).failed.as_ref()
    }

    /// Whether a replica is gone for good: it halted, or its disk is damaged or forgot something.
    pub fn is_permanently_down(&self, id: ReplicaId) -> bool {
        let node = self.node(id);
        node.halted.is_some() || node.failed.as_ref().is_some_and(|failure| failure.is_final)
    }

    /// Lets a disk do something wrong, or be well again.
    pub fn inject_disk_fault(&mut self, id: ReplicaId, fault: DiskFault) {
        if fault == DiskFault::RollBack {
            return self.roll_back(id);
        }
        let mut rng = if fault == DiskFault::Rot {
            // Drawn apart: disks in memory do not rot, and their seeds mean what they meant.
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
            // Votes that are not settled yet are lost where the next start comes soon. So it does at one replica
            // alone, as of each slot somebody has to keep a copy.
            self.crash(id);
            let down = rng.duration(AGAIN_MIN, AGAIN_MAX);
            self.restart_after(id, down);
        }
    }

    /// A bare replica has no host that asks for space again and again.
    fn look_for_space(&mut self, id: ReplicaId) {
        if self.node(id).is_up() && self.fleet.is_none() {
            self.node_mut(id).jobs.push_back(Job::Look);
            self.settle(id);
        }
    }

    /// An operator stops the process, puts an old copy in the place of its directory, and starts it
    /// again. Only where every peer remembers the life that is taken away: one that never heard of
    /// it cannot refuse the copy. One that is down may have begun lives that nobody heard of.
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
                // It would pass for the original, as it may, and no observer knows that.
                self.fault_state.down.insert(index_of(id));
            }
        }
        let down = self.rng.duration(AGAIN_MIN, AGAIN_MAX);
        self.restart_after(id, down);
    }

    /// An old copy has a life of its own, in which nobody hears of it. Gives the highest slot that it knows of.
    fn run_isolated_copy(&mut self, id: ReplicaId, rng: &mut Rng) -> Slot {
        let storage = &mut self.node_mut(id).storage;
        let apart = storage.recover(rng.bits() as u32);
        let apart = apart.expect("an old copy is a whole directory").remove(0);
        storage.crash(Vec::new(), rng);
        apart.votes.iter().map(|vote| vote.slot).fold(apart.committed, Slot::max)
    }

    /// Everything that can end at a disk has ended, and what hung is done.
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

    /// A call of the storage of a running process failed.
    pub(crate) fn storage_failed(&mut self, id: ReplicaId, error: StorageError) {
        self.note_failure(id, &error, false);
        if self.fleet.is_some() {
            self.turn(id, HostInput::Failed(error));
            if self.node(id).is_up() {
                let detail = || format!("{id} goes on after a failure of its storage");
                self.check.fail(Invariant::DamageNamed, detail);
            }
        } else {
            self.crash(id);
        }
        self.start_again(id);
    }

    /// The storage of a process that starts failed.
    pub(crate) fn start_failed(&mut self, id: ReplicaId, error: &StorageError) {
        self.note_failure(id, error, true);
        // Nothing of this start goes on.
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

    /// The observer reads what a log that was just recovered holds of the committed prefix.
    pub(crate) fn audit(&mut self, id: ReplicaId, recovered: &Recovered) {
        let (mut from, committed) = (recovered.trimmed.next(), recovered.committed);
        let lost = recovered.lost.iter().copied().take_while(|slot| *slot <= committed);
        for lost in lost.chain([committed.next()]) {
            self.audit_run(id, recovered.format.group, from, lost.previous());
            from = lost.next();
        }
    }

    /// Between slots that are called lost nothing is missing.
    fn audit_run(&mut self, id: ReplicaId, group: GroupId, from: Slot, through: Slot) {
        if through < from {
            return;
        }
        let range = LoadRange { group, from, through, bytes_max: usize::MAX };
        match self.node_mut(id).storage.audit(range) {
            Ok(loaded) => self.check.audited(id, from, through, &loaded.values),
            Err(error) => {
                let detail = || format!("{id} recovered over damage: {error}");
                self.check.fail(Invariant::DamageNamed, detail);
            }
        }
    }

    /// A disk lied, and it shows: whoever runs this replica leaves it off.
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
