//! The log between the replica, the journal and the apply task: submits writes and reads, watches
//! the disk, and delivers committed values.
//!
//! # Invariants
//!
//! - Writes and reads reach the journal in the order in which they were asked for.
//! - The replica hears of an applied slot only once it has delivered that slot.

mod early_apply;
mod pages;

use core::time::Duration;

use paxos_core::durable::WriteBatch;
use paxos_core::ids::{Slot, Time};
use paxos_core::output::LoadTicket;
use paxos_core::port::{DiskSpace, LoadRange};
use paxos_core::replica::Replica;
use paxos_core::trace::Event;

use self::early_apply::EarlyApply;
use self::pages::Pages;
use crate::runtime::driver::Env;
use crate::runtime::mailbox::{ApplyMsg, Proofs, Values, WorkerEvent};
use crate::runtime::worker::journal::{Batches, Job, Journal, WriteTracker};

pub(super) struct Log {
    journal: Journal,
    /// The jobs that are not submitted yet.
    jobs: Vec<Job>,
    disk: WriteTracker,
    disk_space: DiskSpace,
    /// The last slot delivered to the apply task.
    delivered: Slot,
    /// The last slot reported to the replica as applied.
    reported: Slot,
    unreported_bytes: usize,
    early: EarlyApply,
    pages: Pages,
}

impl Log {
    pub(super) fn new(journal: Journal, applied: Slot) -> Self {
        Self {
            journal,
            jobs: Vec::new(),
            disk: WriteTracker::default(),
            disk_space: DiskSpace::Ample,
            delivered: applied,
            reported: applied,
            unreported_bytes: 0,
            early: EarlyApply::default(),
            pages: Pages::default(),
        }
    }

    pub(super) fn disk(&self) -> &WriteTracker {
        &self.disk
    }

    pub(super) fn disk_space(&self) -> DiskSpace {
        self.disk_space
    }

    pub(super) fn delivered(&self) -> Slot {
        self.delivered
    }

    pub(super) fn reported(&self) -> Slot {
        self.reported
    }

    pub(super) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Submits the jobs. A journal that never blocks adds their results to `events` at once.
    pub(super) fn submit(&mut self, events: &mut Vec<WorkerEvent>) {
        self.journal.submit(&mut self.jobs, events);
    }

    /// Queues an empty write. Only a write refreshes the disk space, and a full node makes no other.
    pub(super) fn probe_space(&mut self) {
        self.jobs.push(Job::Persist(Batches::new()));
    }

    pub(super) fn on_committed(&mut self, slot: Slot, bytes: usize) {
        self.unreported_bytes += bytes;
        self.delivered = slot;
    }

    pub(super) fn on_installed(&mut self, slot: Slot) {
        self.delivered = self.delivered.max(slot);
    }

    pub(super) fn persist(&mut self, env: &Env, batch: WriteBatch, now: Time) {
        env.trace(now, || Event::Persist {
            sequence: batch.sequence(),
            writes: batch.writes().to_vec(),
        });
        self.disk.on_submit(now);
        match self.jobs.last_mut() {
            Some(Job::Persist(batches)) => batches.push(batch),
            _ => self.jobs.push(Job::Persist([batch].into())),
        }
    }

    pub(super) fn load(&mut self, env: &Env, ticket: LoadTicket, range: LoadRange, now: Time) {
        env.shared.meters.loads.add(1);
        env.trace(now, || Event::Load { from: range.from, through: range.through });
        self.jobs.push(Job::Load(ticket, range));
    }

    pub(super) fn on_durable(
        &mut self,
        env: &Env,
        replica: &mut Replica,
        proofs: Proofs,
        disk_space: DiskSpace,
        now: Time,
    ) {
        self.on_disk_space(env, disk_space);
        if let Some(waited) = self.disk.on_durable(proofs.len(), now) {
            tracing::info!(
                replica = env.id.number(),
                ?waited,
                "storage has recovered from a stall"
            );
        }

        for proof in proofs {
            let through = proof.through();
            env.trace(now, || Event::Durable { through });
            replica.handle_durable(proof, now);
        }
    }

    pub(super) fn warn_if_stalled(&mut self, env: &Env, limit: Duration, now: Time) {
        if let Some(waited) = self.disk.overdue(now, limit) {
            tracing::warn!(
                replica = env.id.number(),
                ?waited,
                "slow storage: a write has not returned"
            );
        }
    }

    fn on_disk_space(&mut self, env: &Env, disk_space: DiskSpace) {
        if disk_space != core::mem::replace(&mut self.disk_space, disk_space) {
            match disk_space {
                DiskSpace::Full => {
                    tracing::warn!(replica = env.id.number(), "storage full: commands are refused");
                }
                DiskSpace::Ample => {
                    tracing::info!(replica = env.id.number(), "storage has space again");
                }
            }
            env.mark_status_changed();
        }
    }

    pub(super) fn on_applied(&mut self, env: &Env, replica: &mut Replica, now: Time) {
        // A state machine that restored a snapshot is ahead until the replica installs it too.
        let applied = env.shared.applied().min(self.delivered);
        if applied > self.reported {
            self.reported = applied;
            if applied == self.delivered {
                self.unreported_bytes = 0;
            }
            env.trace(now, || Event::Applied { through: applied });
            replica.handle_applied(applied, now);
        }
    }

    /// Passes values to the apply task. Returns whether there were any.
    pub(super) fn deliver(
        &mut self,
        env: &Env,
        replica: &Replica,
        mut values: Values,
        may_apply_early: bool,
    ) -> bool {
        let delivered = values.len();
        if may_apply_early {
            self.add_early_values(env, replica, &mut values);
        }
        let Some((last, _)) = values.last() else {
            return false;
        };

        let last = *last;
        let slots = last.distance_from(env.shared.applied());
        // The replica stalls at these limits, so ask for a wake-up well before.
        let wake = slots * 4 >= u64::from(env.config.apply_slots_max)
            || self.unreported_bytes * 4 >= env.config.apply_bytes_max;
        env.apply_tx.send(ApplyMsg::Values { values, delivered, wake });
        true
    }

    /// Returns whether to hold commands rather than reject them, since the next leader may have
    /// space.
    pub(super) fn holds_commands(&self, replica: &Replica) -> bool {
        self.disk_space == DiskSpace::Full && replica.transferring().is_some()
    }
}

#[cfg(test)]
mod tests;
