//! One host's log, which all its groups share.
//!
//! The cluster passes the main group's writes to [`SharedDisk::persist`]. The other groups' jobs
//! wait here and run in the same call, so they share its fsync, its timing and its failures.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::output::LoadTicket;
use paxos_core::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, SnapshotStore, Storage, StorageError,
};
use paxos_core::sim::{CrashStorage, DiskFault, Rng};
use paxos_storage::sim::SimWal;

use super::MAIN;

/// A power loss during a creation or retirement comes after fewer than this many disk changes.
const CHANGES_MAX: u64 = 16;

/// A storage call of a group other than the main one.
#[derive(Debug)]
pub(super) enum Job {
    Persist(WriteBatch),
    Load(LoadTicket, LoadRange),
    Create(Format),
    Retire(GroupId),
}

/// The result of a [`Job`].
#[derive(Debug)]
pub(super) enum Done {
    Durable(Durable),
    Loaded(GroupId, LoadTicket, Loaded),
    /// `None` if the storage refused.
    Created(GroupId, Option<Box<Recovered>>),
    Retired(GroupId),
}

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) wal: SimWal,
    pub(super) jobs: VecDeque<Job>,
    pub(super) done: Vec<Done>,
    /// The other groups' state at the last recovery.
    pub(super) recovered: Vec<Recovered>,
}

impl Disk {
    /// Persists `batches` with the writes at the front of the queue. Returns the main group's
    /// proofs.
    fn write(&mut self, mut batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        while matches!(self.jobs.front(), Some(Job::Persist(_))) {
            if let Some(Job::Persist(batch)) = self.jobs.pop_front() {
                batches.push(batch);
            }
        }

        let proofs = self.wal.persist(batches)?.into_iter();
        let (main, others): (Vec<_>, Vec<_>) =
            proofs.partition(|proof| proof.origin().group == MAIN);
        self.done.extend(others.into_iter().map(Done::Durable));
        Ok(main)
    }

    fn run_jobs(&mut self) -> Result<(), StorageError> {
        while let Some(job) = self.jobs.pop_front() {
            let done = match job {
                Job::Persist(_) => {
                    self.jobs.push_front(job);
                    self.write(Vec::new())?;
                    continue;
                }
                Job::Load(ticket, range) => {
                    Done::Loaded(range.group, ticket, self.wal.load(range)?)
                }
                Job::Create(format) => match self.wal.create_groups(core::slice::from_ref(&format))
                {
                    Ok(mut created) => Done::Created(format.group, created.pop().map(Box::new)),
                    Err(StorageError::Mismatch { .. }) => Done::Created(format.group, None),
                    Err(error) => return Err(error),
                },
                Job::Retire(group) => {
                    self.wal.retire_groups(&[group])?;
                    Done::Retired(group)
                }
            };
            self.done.push(done);
        }
        Ok(())
    }
}

/// A handle to a [`Disk`].
#[derive(Clone, Debug)]
pub(super) struct SharedDisk(Arc<Mutex<Disk>>);

impl SharedDisk {
    pub(super) fn new(format: Format) -> Self {
        let (jobs, done, recovered) = Default::default();
        let wal = SimWal::new(format);
        wal.disk().set_parity(true);
        Self(Arc::new(Mutex::new(Disk { wal, jobs, done, recovered })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Disk> {
        self.0.lock()
    }
}

impl Storage for SharedDisk {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let mut disk = self.lock();
        let groups = disk.wal.recover(nonce)?.into_iter();
        let (main, others) = groups.partition(|group| group.format.group == MAIN);
        disk.recovered = others;
        Ok(main)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let mut disk = self.lock();
        let proofs = disk.write(batches)?;
        disk.run_jobs()?;
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.lock().wal.load(range)
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        self.lock().wal.log_bytes(group, step)
    }

    fn room(&self) -> DiskSpace {
        DiskSpace::Ample
    }

    fn blocking(&self) -> Blocking {
        Blocking::Never
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.lock().wal.snapshots()
    }
}

impl CrashStorage for SharedDisk {
    fn crash(&mut self, mut unproved: Vec<WriteBatch>, rng: &mut Rng) {
        let mut disk = self.lock();
        if disk.jobs.iter().any(|job| matches!(job, Job::Create(_) | Job::Retire(_))) {
            disk.wal.disk().cut_power_after(rng.below(CHANGES_MAX));
            // The results are lost with the process.
            let _ = disk.run_jobs();
            unproved.clear();
        } else {
            let batch = |job| if let Job::Persist(batch) = job { Some(batch) } else { None };
            unproved.extend(disk.jobs.drain(..).filter_map(batch));
        }

        disk.jobs.clear();
        disk.done.clear();
        disk.wal.crash(unproved, rng);
    }

    fn blank(&self, format: Format) -> Box<dyn CrashStorage> {
        Box::new(Self::new(format))
    }

    /// Injects only delays and failed writes. The cluster could not tell which groups may lose data
    /// to corruption.
    fn inject(&mut self, fault: DiskFault, rng: &mut Rng) -> bool {
        use DiskFault::{Hang, Slow, SyncError, WriteError};
        matches!(fault, Slow(_) | Hang(_) | WriteError | SyncError)
            && self.lock().wal.inject(fault, rng)
    }

    fn calm(&mut self) {
        self.lock().wal.calm();
    }

    fn delay(&self) -> Duration {
        self.lock().wal.delay()
    }

    fn audit(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.lock().wal.audit(range)
    }
}
