//! Keeps a recent state of an app, or the digests of its tables, in a file, so that the next start
//! can check its replay. A second file has the past of that state.
//! See docs/formats/app.md for the layout.
//!
//! # Invariants
//!
//! - A state that is unverified, has lost a verdict, or whose replay has changed, is not recorded.
//! - A record is replaced only by one of a later slot, or after an operator has accepted a change.
//! - A past is written after the record that it belongs to, and never after a restore has ended it.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use paxos_core::ids::{ClusterId, ReplicaId, Slot};
use paxos_env::fs;
use tokio::sync::Semaphore;

use crate::base::blocking::spawn_blocking;
use crate::base::problem::Problem;
use crate::equal_states::audit::{
    AuditDir, AuditStatus, Capture, Durability, Past, RecordHead, Replayable, SharedAudit, Subject,
};
use crate::runtime::shared::Shared;
use crate::runtime::worker::thread::{on_thread, on_thread_blocking};

const VERSION: u8 = 1;
const APP_FILE: &str = "recorded";
const TABLES_FILE: &str = "digests";
pub(super) const MACHINE_FILE: &str = "machine";
const PAST_FILE: &str = "past";
const NOT_RECORDED: &str = "state_not_recorded";
/// Records take one part in this many of one core's time.
pub(super) const CPU_SHARE: u32 = 200;
/// The pause after a state could not be serialized.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// The largest record that is written to a disk that is low on space.
const LOW_DISK_BYTES_MAX: usize = 1 << 20;
/// Limits the threads and the memory that the stopping groups of a process use.
static FINISHING: Semaphore = Semaphore::const_new(16);

/// A record that an earlier incarnation wrote.
pub(super) struct Stored {
    pub(super) slot: Slot,
    /// Whether the replay passes through its slot.
    pub(super) is_replayed: bool,
    pub(super) record: Bytes,
}

/// A past that has yet to be written.
pub(super) struct NewPast {
    /// The slot of the last command when it was taken.
    slot: Slot,
    /// The number of restores until then.
    restores: u64,
    past: Option<Past>,
}

/// One replica's files that each hold a slot and something about its state.
pub(super) struct RecordFiles {
    dir: AuditDir,
    /// The start of this replica's records.
    owner: Vec<u8>,
}

impl RecordFiles {
    pub(super) fn new(dir: AuditDir, cluster: ClusterId, replica: ReplicaId) -> Self {
        let mut owner = vec![VERSION];
        owner.extend(cluster.bits().to_le_bytes());
        owner.extend(replica.number().to_le_bytes());
        Self { dir, owner }
    }

    pub(super) fn damaged(&self, name: &str) -> io::Error {
        io::Error::other(format!("{} is damaged", self.dir.path().join(name).display()))
    }

    /// Returns a file's slot and the rest, unless it is missing or of an earlier replica or cluster.
    pub(super) fn read(&self, name: &str) -> io::Result<Option<(Slot, Bytes)>> {
        let bytes = match fs::read(self.dir.path().join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => Bytes::from(read?),
        };

        let (body, check) = bytes.split_last_chunk().ok_or_else(|| self.damaged(name))?;
        if body.is_empty() || crc32c::crc32c(body) != u32::from_le_bytes(*check) {
            return Err(self.damaged(name));
        }
        let Some(rest) = body.strip_prefix(&self.owner[..]) else { return Ok(None) };
        let (slot, rest) = rest.split_first_chunk().ok_or_else(|| self.damaged(name))?;
        Ok(Some((Slot::new(u64::from_le_bytes(*slot)), bytes.slice_ref(rest))))
    }

    pub(super) fn write(
        &self,
        name: &str,
        slot: Slot,
        rest: &[&[u8]],
        durability: Durability,
    ) -> io::Result<()> {
        let slot = slot.number().to_le_bytes();
        let mut parts = vec![&self.owner[..], &slot[..]];
        parts.extend(rest);
        let check = parts.iter().copied().fold(0, crc32c::crc32c_append).to_le_bytes();
        parts.push(&check);
        self.dir.write(name, &parts, durability)
    }
}

pub(crate) struct Recorder {
    state: Mutex<Arc<dyn Replayable>>,
    audit: Arc<SharedAudit>,
    shared: Arc<Shared>,
    files: RecordFiles,
    recorded: AtomicU64,
    restores: AtomicU64,
    /// Locked while a file is written.
    is_finished: Mutex<bool>,
}

impl Recorder {
    pub(crate) fn new(
        state: Arc<dyn Replayable>,
        audit: Arc<SharedAudit>,
        shared: Arc<Shared>,
        dir: AuditDir,
        cluster: ClusterId,
        replica: ReplicaId,
    ) -> Arc<Self> {
        let files = RecordFiles::new(dir, cluster, replica);
        let recorded = AtomicU64::new(0);
        let restores = AtomicU64::new(0);
        let state = Mutex::new(state);
        let is_finished = Mutex::new(false);
        Arc::new(Self { state, audit, shared, files, recorded, restores, is_finished })
    }

    pub(crate) fn state(&self) -> Arc<dyn Replayable> {
        Arc::clone(&self.state.lock())
    }

    /// Follows the state machine that has replaced a damaged one.
    pub(super) fn set_state(&self, state: Arc<dyn Replayable>) {
        *self.state.lock() = state;
    }

    fn file(&self) -> &'static str {
        match self.audit.subject {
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
            drop(remove_file(PAST_FILE));
            remove_file(APP_FILE)
                .or_else(|_| remove_file(TABLES_FILE))
                .or_else(|_| remove_file(MACHINE_FILE))?;
            fs::remove_dir(dir.path())
        };
        // There may be no record, or other files. No later replica reads a record that is left.
        let _ = spawn_blocking(remove).await;
    }

    /// Reads the record and the past of an earlier incarnation, and tells the audit of them.
    pub(super) fn load(&self) -> io::Result<Option<Stored>> {
        let record = self.load_record();
        // A damaged past counts as unknown, and the next confirmation replaces it.
        if let Ok(Some((slot, bytes))) = self.files.read(PAST_FILE)
            && let Ok(Some(past)) = postcard::from_bytes(&bytes)
        {
            self.audit.change(|status| status.on_past_found(slot, past));
        }
        record
    }

    fn load_record(&self) -> io::Result<Option<Stored>> {
        let Some((slot, bytes)) = self.files.read(self.file())? else { return Ok(None) };
        let (program, rest) =
            bytes.split_first_chunk().ok_or_else(|| self.files.damaged(self.file()))?;
        let (was_confirmed, record) =
            rest.split_first().ok_or_else(|| self.files.damaged(self.file()))?;
        self.recorded.store(slot.number(), Ordering::Relaxed);

        // Zero stands for any executable that could not be read.
        let program = u64::from_le_bytes(*program);
        let is_of_other_program = program == 0 || program != self.state().program();
        let head = RecordHead { slot, was_confirmed: *was_confirmed == 1, is_of_other_program };
        let is_replayed = self.audit.change(|status| status.on_record_found(head));
        Ok(Some(Stored { slot, is_replayed, record: bytes.slice_ref(record) }))
    }

    /// Lets a record of the same slot replace the stored one.
    pub(super) fn discard(&self) {
        self.recorded.store(0, Ordering::Relaxed);
    }

    fn is_new(&self, slot: Slot) -> bool {
        slot.number() > self.recorded.load(Ordering::Relaxed)
    }

    pub(super) fn has_new_state(&self) -> bool {
        self.is_new(self.state().slot())
    }

    /// Returns whether there is a state or a past to record.
    pub(crate) fn is_outdated(&self) -> bool {
        let slot = self.state.lock().slot();
        self.audit.status(|status| {
            (self.is_new(slot) || status.has_past_to_record(slot)) && status.may_be_recorded()
        })
    }

    /// Returns the past if it has changed. Call it before the state is captured.
    pub(super) fn new_past(&self) -> Option<NewPast> {
        let slot = self.state().slot();
        let restores = self.restores.load(Ordering::Acquire);
        self.audit.status(|status| {
            let is_new = status.has_past_to_record(slot);
            is_new.then(|| NewPast { slot, restores, past: status.past().cloned() })
        })
    }

    /// Records that a peer's snapshot has replaced the state whose past is stored.
    pub(super) async fn forget_past(self: Arc<Self>) -> io::Result<()> {
        let restores = self.restores.fetch_add(1, Ordering::AcqRel) + 1;
        let past = NewPast { slot: Slot::ZERO, restores, past: Some(Past::default()) };
        let forget = move || {
            let _writing = self.is_finished.lock();
            self.write_past(&past, Durability::New)
        };
        spawn_blocking(forget).await?
    }

    fn write_past(&self, new: &NewPast, durability: Durability) -> io::Result<()> {
        if new.restores != self.restores.load(Ordering::Acquire) {
            return Ok(());
        }
        let bytes = postcard::to_vec(&new.past).expect("a past is plain data");
        self.files.write(PAST_FILE, new.slot, &[&bytes], durability)?;
        self.audit.change(|status| status.on_past_recorded(new.past.as_ref()));
        Ok(())
    }

    /// Writes a record of a running node. Returns the time over which that stays within
    /// [`CPU_SHARE`] and 1 MB/s.
    pub(super) async fn store_routinely(
        self: Arc<Self>,
        capture: Option<io::Result<Capture>>,
        past: Option<NewPast>,
    ) -> Duration {
        let pause = match &capture {
            None => Duration::ZERO,
            Some(Err(_)) => FAILURE_PAUSE,
            Some(Ok(capture)) => {
                Duration::from_micros(capture.record_len() as u64).max(capture.cost * CPU_SHARE)
            }
        };

        let problems = self.shared.problems.clone();
        let store = move || self.store(capture.transpose()?, past, Durability::OldOrNew);
        if let Err(error) = on_thread(store).await {
            let cause = format!("a restart cannot check its replay of recent commands: {error}");
            let remedy = "correct the cause, or run `paxosctl snapshot` before the next upgrade";
            problems.report(Problem::warning(NOT_RECORDED, cause, remedy).quoting_data());
        } else {
            problems.clear(NOT_RECORDED);
        }
        pause
    }

    fn store(
        &self,
        capture: Option<Capture>,
        past: Option<NewPast>,
        durability: Durability,
    ) -> io::Result<()> {
        let is_finished = self.is_finished.lock();
        if *is_finished || !self.audit.status(AuditStatus::may_be_recorded) {
            return Ok(());
        }

        if let Some(capture) = capture.filter(|new| self.is_new(new.slot)) {
            if self.shared.is_disk_low() && capture.record_len() > LOW_DISK_BYTES_MAX {
                return Err(io::Error::other("the disk is low on space"));
            }
            let program = self.state().program().to_le_bytes();
            let was_confirmed = [u8::from(self.audit.status(AuditStatus::is_confirmed))];
            let parts: [&[u8]; 4] = [&program, &was_confirmed, &capture.digests, &capture.state];
            self.files.write(self.file(), capture.slot, &parts, durability)?;
            self.recorded.store(capture.slot.number(), Ordering::Relaxed);
        }
        past.map_or(Ok(()), |past| self.write_past(&past, durability))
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
        let past = self.new_past();
        let capture = self.has_new_state().then(|| self.state().capture()).transpose();
        let stored = capture.and_then(|capture| self.store(capture, past, durability));
        *self.is_finished.lock() = true;
        stored
    }
}

fn warn_on_failure(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "cannot record the state for the next start");
    }
}
