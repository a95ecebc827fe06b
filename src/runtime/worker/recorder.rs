//! Keeps a recent state of an app, or the digests of its tables, in a file, so that the next start
//! can check its replay. See docs/formats/app.md for the layout.
//!
//! # Invariants
//!
//! - A state that is unverified, has lost a verdict, or whose replay has changed, is not recorded.
//! - A record is replaced only by one of a later slot, or after an operator has accepted a change.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use paxos_core::ids::{ClusterId, ReplicaId, Slot};
use paxos_env::fs;
use tokio::sync::Semaphore;

use crate::base::audit::{AuditDir, Capture, Durability, Replayable, Subject};
#[cfg(feature = "service")]
use crate::base::blocking::spawn_blocking;
use crate::base::problem::Problem;
use crate::runtime::shared::Shared;
use crate::runtime::worker::thread::{on_thread, on_thread_blocking};

const VERSION: u8 = 1;
const APP_FILE: &str = "recorded";
const TABLES_FILE: &str = "digests";
const NOT_RECORDED: &str = "state_not_recorded";
/// Records take one part in this many of one core's time.
const CPU_SHARE: u32 = 200;
/// The pause after a state could not be serialized.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// The largest record that is written to a disk that is low on space.
const LOW_DISK_BYTES_MAX: usize = 1 << 20;
/// Limits the threads and the memory that the stopping groups of a process use.
static FINISHING: Semaphore = Semaphore::const_new(16);

/// A record that an earlier incarnation wrote.
pub(super) struct Stored {
    pub(super) slot: Slot,
    /// Whether a majority had agreed with that incarnation.
    pub(super) was_confirmed: bool,
    pub(super) is_of_other_program: bool,
    pub(super) record: Bytes,
}

pub(crate) struct Recorder {
    state: Mutex<Arc<dyn Replayable>>,
    subject: Subject,
    shared: Arc<Shared>,
    dir: AuditDir,
    /// The start of this replica's records.
    owner: Vec<u8>,
    recorded: AtomicU64,
    /// Locked while the file is written.
    is_finished: Mutex<bool>,
}

impl Recorder {
    pub(crate) fn new(
        state: Arc<dyn Replayable>,
        subject: Subject,
        shared: Arc<Shared>,
        dir: AuditDir,
        cluster: ClusterId,
        replica: ReplicaId,
    ) -> Arc<Self> {
        let mut owner = vec![VERSION];
        owner.extend(cluster.bits().to_le_bytes());
        owner.extend(replica.number().to_le_bytes());

        let recorded = AtomicU64::new(0);
        let state = Mutex::new(state);
        let is_finished = Mutex::new(false);
        Arc::new(Self { state, subject, shared, dir, owner, recorded, is_finished })
    }

    fn lock_state(&self) -> MutexGuard<'_, Arc<dyn Replayable>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn state(&self) -> Arc<dyn Replayable> {
        Arc::clone(&self.lock_state())
    }

    /// Follows the state machine that has replaced a damaged one.
    pub(super) fn set_state(&self, state: Arc<dyn Replayable>) {
        *self.lock_state() = state;
    }

    fn file(&self) -> &'static str {
        match self.subject {
            Subject::App => APP_FILE,
            Subject::Tables => TABLES_FILE,
        }
    }

    /// Returns whether an app has run as this group. Blocks on the disk.
    #[cfg(feature = "tables")]
    pub(crate) fn has_record(dir: &AuditDir) -> bool {
        fs::is_present(dir.path().join(APP_FILE))
    }

    /// Deletes the record of a retired replica.
    #[cfg(feature = "service")]
    pub(crate) async fn remove(dir: AuditDir) {
        let remove = move || {
            let remove_file = |name| fs::remove_file(dir.path().join(name));
            remove_file(APP_FILE).or_else(|_| remove_file(TABLES_FILE))?;
            fs::remove_dir(dir.path())
        };
        // There may be no record, or other files. No later replica reads a record that is left.
        let _ = spawn_blocking(remove).await;
    }

    /// Reads the record, unless there is none or it belongs to an earlier replica or cluster.
    pub(super) fn load(&self) -> io::Result<Option<Stored>> {
        let path = self.dir.path().join(self.file());
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => Bytes::from(read?),
        };

        let damaged = || io::Error::other(format!("{} is damaged", path.display()));
        let (body, check) = bytes.split_last_chunk().ok_or_else(damaged)?;
        if body.is_empty() || crc32c::crc32c(body) != u32::from_le_bytes(*check) {
            return Err(damaged());
        }
        let Some(rest) = body.strip_prefix(&self.owner[..]) else { return Ok(None) };

        let (slot, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
        let (program, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
        let (was_confirmed, record) = rest.split_first().ok_or_else(damaged)?;
        let slot = u64::from_le_bytes(*slot);
        self.recorded.store(slot, Ordering::Relaxed);
        Ok(Some(Stored {
            slot: Slot::new(slot),
            was_confirmed: *was_confirmed == 1,
            is_of_other_program: u64::from_le_bytes(*program) != self.state().program(),
            record: bytes.slice_ref(record),
        }))
    }

    /// Lets a record of the same slot replace the stored one.
    pub(super) fn discard(&self) {
        self.recorded.store(0, Ordering::Relaxed);
    }

    fn is_new(&self, slot: Slot) -> bool {
        slot.number() > self.recorded.load(Ordering::Relaxed)
            && !self.shared.is_unverified()
            && self.shared.standing.get().is_some_and(|standing| standing.may_be_kept())
    }

    /// Returns whether there is a state to record.
    pub(crate) fn is_outdated(&self) -> bool {
        let slot = self.lock_state().slot();
        self.is_new(slot)
    }

    /// Writes a record of a running node. Returns the time over which that stays within
    /// [`CPU_SHARE`] and 1 MB/s.
    pub(super) async fn store_routinely(self: Arc<Self>, capture: io::Result<Capture>) -> Duration {
        let pause = capture.as_ref().map_or(FAILURE_PAUSE, |capture| {
            Duration::from_micros(capture.record.len() as u64).max(capture.cost * CPU_SHARE)
        });

        let problems = self.shared.problems.clone();
        if let Err(error) = on_thread(move || self.store(&capture?, Durability::OldOrNew)).await {
            let cause = format!("a restart cannot check its replay of recent commands: {error}");
            let remedy = "correct the cause, or run `paxosctl snapshot` before the next upgrade";
            problems.report(Problem::warning(NOT_RECORDED, cause, remedy));
        } else {
            problems.clear(NOT_RECORDED);
        }
        pause
    }

    fn store(&self, capture: &Capture, durability: Durability) -> io::Result<()> {
        let Capture { slot, record, .. } = capture;
        let is_finished = self.is_finished.lock().unwrap_or_else(PoisonError::into_inner);
        if *is_finished || !self.is_new(*slot) {
            return Ok(());
        }
        if self.shared.is_disk_low() && record.len() > LOW_DISK_BYTES_MAX {
            return Err(io::Error::other("the disk is low on space"));
        }

        let mut head = self.owner.clone();
        head.extend(slot.number().to_le_bytes());
        head.extend(self.state().program().to_le_bytes());
        head.push(self.is_confirmed().into());
        let check = crc32c::crc32c_append(crc32c::crc32c(&head), record).to_le_bytes();
        self.dir.write(self.file(), &[&head, record, &check], durability)?;
        self.recorded.store(slot.number(), Ordering::Relaxed);
        Ok(())
    }

    fn is_confirmed(&self) -> bool {
        match self.subject {
            Subject::App => self.shared.status().comparison.confirmed.is_some(),
            Subject::Tables => self.shared.standing.get().is_some_and(|own| own.is_confirmed()),
        }
    }

    /// Records the state of a node that has stopped.
    pub(crate) async fn finish(self: Arc<Self>) {
        if self.is_outdated() {
            // Simulated processes would share the permits.
            let _permit =
                if paxos_env::is_simulated() { None } else { Some(FINISHING.acquire().await) };
            warn_on_failure(on_thread(move || self.store_last(Durability::OldOrNew)).await);
        }
    }

    /// Like [`Recorder::finish`], for a program that exits without a shutdown. Its groups end one
    /// after the other, so they do not wait for the disk.
    pub(crate) fn finish_without_runtime(self: Arc<Self>) {
        if self.is_outdated() {
            warn_on_failure(on_thread_blocking(move || self.store_last(Durability::Unknown)));
        }
    }

    fn store_last(&self, durability: Durability) -> io::Result<()> {
        let stored = self.state().capture().and_then(|capture| self.store(&capture, durability));
        *self.is_finished.lock().unwrap_or_else(PoisonError::into_inner) = true;
        stored
    }
}

fn warn_on_failure(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "cannot record the state for the next start");
    }
}
