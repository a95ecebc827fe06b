//! Checks the replay of a state machine that audits cannot look into. Rule H27.
//!
//! Its record is its digest. A machine without one is not checked: its snapshots prove nothing,
//! because a hash map, a checksum or a new format gives one state different bytes. Only another
//! executable's record is checked. See docs/formats/app.md for the layout.
//!
//! # Invariants
//!
//! - Until the replay has passed its check, no read or snapshot comes from the state.
//! - A record is replaced only by one of a later slot, or after an operator has accepted a change.

use core::time::Duration;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use paxos_core::ids::{Slot, Time};
use paxos_core::port::Format;
use paxos_env::fs;
use tokio::time::timeout;

use super::Untyped;
use crate::base::blocking::spawn_blocking;
use crate::base::task::spawn_boxed;
use crate::equal_states::audit::{AuditDir, AuditOptions, Durability};
use crate::equal_states::migration_step::Build;
use crate::equal_states::visibility::ReplayCheck;
use crate::runtime::worker::recorder::{CPU_SHARE, MACHINE_FILE, RecordFiles};
use crate::types::error::StopReason;
use crate::types::machine::StateDigest;

/// The least time between two routine records.
const INTERVAL: Duration = Duration::from_millis(750);
/// A stopping node waits only a little longer for its state machine.
const LAST_RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// The kind of record that holds a digest, and the length of its file.
const DIGEST: u8 = 0;
const FILE_BYTES: u64 = 56;

pub(super) struct MachineRecord {
    file: Arc<RecordFile>,
    /// The recorded digest that the replay has yet to reach.
    expected: Option<StateDigest>,
    accepts_change: bool,
    /// Whether it is recorded while it runs. A host has too many other groups for that.
    is_routine: bool,
    /// Whether a command was applied since the last record was begun.
    has_changed: bool,
}

struct RecordFile {
    files: RecordFiles,
    /// Identifies the executable. The first call reads it.
    program: fn() -> Option<u64>,
    /// The slot of the stored record. Locked while the file is written.
    slot: Mutex<Slot>,
    /// When the next routine record may begin. `None` while one is written.
    next: Mutex<Option<Time>>,
}

impl RecordFile {
    /// Returns the stored record, unless this executable has made it. Blocks on the disk.
    fn load(&self) -> io::Result<Option<(Slot, StateDigest)>> {
        let Some((slot, bytes)) = self.files.read(MACHINE_FILE)? else { return Ok(None) };
        let Some((program, [DIGEST, digest @ ..])) = bytes.split_first_chunk() else {
            return Ok(None);
        };
        let digest = digest.try_into().map_err(|_| self.files.damaged(MACHINE_FILE))?;

        *self.slot.lock() = slot;
        let is_own = (self.program)() == Some(u64::from_le_bytes(*program));
        Ok((!is_own).then_some((slot, StateDigest(u128::from_le_bytes(digest)))))
    }

    /// Blocks on the disk. A record that a power loss has torn fails its checksum.
    fn store(&self, slot: Slot, digest: StateDigest) -> io::Result<()> {
        let mut stored = self.slot.lock();
        if slot > *stored {
            let program = (self.program)().unwrap_or(0).to_le_bytes();
            let parts: [&[u8]; 3] = [&program, &[DIGEST], &digest.0.to_le_bytes()];
            self.files.write(MACHINE_FILE, slot, &parts, Durability::Unknown)?;
            *stored = slot;
        }
        Ok(())
    }
}

/// Deletes the copy of the whole state that release 0.1.9 kept in place of a digest, and any that it
/// had only begun. The next start tries again after a failure.
fn remove_recorded_snapshot(dir: &AuditDir) {
    let path = dir.path().join(MACHINE_FILE);
    drop(fs::remove_file(path.with_extension("tmp")));
    if fs::metadata(&path).is_ok_and(|file| file.len() != FILE_BYTES) {
        drop(fs::remove_file(path));
    }
}

impl Untyped {
    /// Reads the record of an earlier incarnation. Call it before anything is applied.
    pub(crate) async fn enable_machine_record(
        &mut self,
        options: &AuditOptions,
        format: &Format,
        is_routine: bool,
    ) {
        // A state on disk is not rebuilt from the log.
        if self.included > Slot::ZERO || self.images.is_replaceable() {
            return;
        }

        let dir = AuditDir::of(&options.data_dir, format.group);
        let file = Arc::new(RecordFile {
            files: RecordFiles::new(dir.clone(), format.cluster, format.replica),
            program: self.machine.program(),
            slot: Mutex::new(Slot::ZERO),
            next: Mutex::new(Some(self.inbox.clock.now())),
        });
        let loading = Arc::clone(&file);
        let shared = Arc::clone(&self.inbox.shared);
        let load = move || {
            // Peers compare it before they take a snapshot for their backlog. Rule N18.
            if let Some(program) = (loading.program)() {
                shared.init_build(Build::of(program));
            }
            remove_recorded_snapshot(&dir);
            loading.load()
        };
        let loaded = spawn_blocking(load).await.map_err(io::Error::from).flatten();
        let stored = loaded.inspect_err(|error| self.report_unchecked(error)).ok().flatten();
        let stored = stored.filter(|(slot, _)| *slot > self.applied);

        if let Some((slot, _)) = stored {
            self.guard.recorded_slot = slot;
            self.set_replay_check(ReplayCheck::Pending);
        }
        self.guard.machine_record = Some(Box::new(MachineRecord {
            file,
            expected: stored.map(|(_, digest)| digest),
            accepts_change: options.accept_changed_replay,
            is_routine,
            has_changed: false,
        }));
    }

    pub(in super::super) fn skip_machine_record(&mut self) {
        if self.guard.machine_record.is_some() {
            self.set_replay_check(ReplayCheck::Passed);
        }
    }

    /// Schedules a record, after a command.
    pub(in super::super) fn note_unrecorded(&mut self) {
        if let Some(record) = &mut self.guard.machine_record
            && !core::mem::replace(&mut record.has_changed, true)
            && record.is_routine
        {
            self.inbox.measure_after(INTERVAL);
        }
    }

    pub(in super::super) async fn record_machine_routinely(&mut self) {
        let Some(record) = self.guard.machine_record.as_ref().filter(|record| record.has_changed)
        else {
            return;
        };
        let is_due = record.file.next.lock().is_some_and(|at| at <= self.inbox.clock.now());
        if !is_due {
            self.inbox.measure_after(INTERVAL);
        } else if let Some(storing) = self.begin_machine_record().await {
            spawn_boxed(storing);
        }
    }

    /// Records the state of a node that is shut down.
    pub(in super::super) async fn record_machine_at_end(&mut self) {
        if let Some(storing) = self.begin_machine_record().await
            && timeout(LAST_RECORD_TIMEOUT, storing).await.is_err()
        {
            tracing::warn!("the state was not recorded in time");
        }
    }

    /// Takes the digest if the state has changed, and returns the work of storing it.
    async fn begin_machine_record(&mut self) -> Option<impl Future<Output = ()> + use<>> {
        let record = self.guard.machine_record.as_mut()?;
        let file = Arc::clone(&record.file);
        let slot = self.applied;
        // A replay may not have reached the stored record, which is then the better one.
        if !core::mem::take(&mut record.has_changed)
            || slot < self.guard.recorded_slot
            || self.machine.applied() > Slot::ZERO
        {
            return None;
        }

        self.report_skipped();
        let began = self.inbox.clock.now();
        let machine = &*self.machine;
        // The comparison of replicas reports a panic in `digest`.
        let digest = self.inbox.drive(async { machine.digest() }).await.ok()??;
        let next = began.after(self.inbox.clock.now().since(began) * CPU_SHARE);
        *file.next.lock() = None;

        Some(async move {
            let storing = Arc::clone(&file);
            if let Ok(Err(error)) = spawn_blocking(move || storing.store(slot, digest)).await {
                tracing::debug!(%error, "cannot record the state for the next start");
            }
            *file.next.lock() = Some(next);
        })
    }

    pub(super) fn check_machine_replay(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        let Some(record) = &mut self.guard.machine_record else { return Ok(()) };
        let Some(expected) = record.expected.take() else { return Ok(()) };
        let accepts_change = record.accepts_change;
        let file = Arc::clone(&record.file);

        self.report_skipped();
        if self.machine.digest().is_none_or(|digest| digest == expected) {
            return Ok(());
        }
        if !accepts_change {
            let what = "replaying the log changed the state that the previous release had; go back \
                        to that release, and put the change behind a level; if it is intended, or only \
                        `digest` has changed, start all nodes with `accept_changed_replay`";
            return Err(StopReason::Apply { slot, what: what.to_owned() });
        }

        tracing::warn!(slot = slot.number(), "accepted a replay that changed the state");
        *file.slot.lock() = Slot::ZERO;
        self.note_unrecorded();
        Ok(())
    }
}
