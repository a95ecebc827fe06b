//! Checks the replay of a state machine that audits cannot look into. Rule H27.
//!
//! Its record is its digest if it has one, and otherwise its snapshot. Only another executable's
//! record is checked. See docs/formats/app.md for the layout.
//!
//! # Invariants
//!
//! - Until the replay has passed its check, no read or snapshot comes from the state.
//! - A record is replaced only by one of a later slot, or after an operator has accepted a change.

use core::time::Duration;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use paxos_core::ids::{Slot, Time};
use paxos_core::port::Format;
use paxos_core::value::Level;
use tokio::time::timeout;

use super::Untyped;
use super::audit::flatten;
use crate::base::blocking::spawn_blocking;
use crate::base::task::spawn_boxed;
use crate::equal_states::audit::{AuditDir, AuditOptions, Durability};
use crate::equal_states::migration_step::Build;
use crate::runtime::worker::recorder::{CPU_SHARE, LOW_DISK_BYTES_MAX, MACHINE_FILE, RecordFiles};
use crate::types::error::StopReason;
use crate::types::machine::{SnapshotError, SnapshotStream};

/// The least time between two routine records.
const INTERVAL: Duration = Duration::from_millis(750);
/// A stopping node waits only a little longer for its state machine.
const LAST_RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest snapshot that is recorded. It is held in memory.
const IMAGE_BYTES_MAX: usize = 64 << 20;
/// How often each of two snapshots must be written alike before their difference counts.
const REWRITES: usize = 8;
const DIGEST: u8 = 0;
const IMAGE: u8 = 1;

pub(super) struct MachineRecord {
    file: Arc<RecordFile>,
    /// The kind and the content of the record that the replay has yet to reach.
    expected: Option<(u8, Bytes)>,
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
    next: Mutex<Next>,
}

/// When the next record may begin.
#[derive(Clone, Copy)]
enum Next {
    At(Time),
    AfterCurrent,
    Never,
}

impl RecordFile {
    /// Returns the stored record, unless this executable has made it. Blocks on the disk.
    fn load(&self) -> io::Result<Option<(Slot, u8, Bytes)>> {
        let Some((slot, bytes)) = self.files.read(MACHINE_FILE)? else { return Ok(None) };
        let Some((program, [kind, content @ ..])) = bytes.split_first_chunk() else {
            return Err(self.files.damaged(MACHINE_FILE));
        };
        *self.slot.lock() = slot;
        let is_own = (self.program)() == Some(u64::from_le_bytes(*program));
        Ok((!is_own).then(|| (slot, *kind, bytes.slice_ref(content))))
    }

    /// Blocks on the disk. A record that a power loss has torn fails its checksum.
    fn store(&self, slot: Slot, kind: u8, content: &[u8]) -> io::Result<()> {
        let mut stored = self.slot.lock();
        if slot > *stored {
            let program = (self.program)().unwrap_or(0).to_le_bytes();
            self.files.write(
                MACHINE_FILE,
                slot,
                &[&program, &[kind], content],
                Durability::Unknown,
            )?;
            *stored = slot;
        }
        Ok(())
    }
}

async fn collect(mut pieces: SnapshotStream, bytes_max: usize) -> io::Result<Bytes> {
    let mut image = Vec::new();
    while let Some(piece) = pieces.next().await {
        image.extend_from_slice(&piece?);
        if image.len() > bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
    }
    Ok(image.into())
}

/// Counts each byte value, so that the order of a hash map makes no difference.
fn histogram(image: &[u8]) -> Vec<usize> {
    let mut counts = vec![0; 256];
    for byte in image {
        counts[usize::from(*byte)] += 1;
    }
    counts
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
        if self.included > Slot::ZERO || self.mark.is_some() {
            return;
        }

        let dir = AuditDir::of(&options.data_dir, format.group);
        let file = Arc::new(RecordFile {
            files: RecordFiles::new(dir, format.cluster, format.replica),
            program: self.machine.program(),
            slot: Mutex::new(Slot::ZERO),
            next: Mutex::new(Next::At(self.inbox.clock.now())),
        });
        let loading = Arc::clone(&file);
        let shared = Arc::clone(&self.inbox.shared);
        let load = move || {
            // Peers compare it before they take a snapshot for their backlog. Rule N18.
            if let Some(program) = (loading.program)() {
                shared.build.get_or_init(|| Build::of(program));
            }
            loading.load()
        };
        let loaded = spawn_blocking(load).await.map_err(io::Error::from).flatten();
        let stored = loaded.inspect_err(|error| self.report_unchecked(error)).ok().flatten();
        let stored = stored.filter(|(slot, ..)| *slot > self.applied);

        self.recorded_slot = stored.as_ref().map_or(Slot::ZERO, |(slot, ..)| *slot);
        self.machine_record = Some(Box::new(MachineRecord {
            file,
            expected: stored.map(|(_, kind, content)| (kind, content)),
            accepts_change: options.accept_changed_replay,
            is_routine,
            has_changed: false,
        }));
    }

    /// Schedules a record, after a command.
    pub(super) fn note_unrecorded(&mut self) {
        if let Some(record) = &mut self.machine_record
            && !core::mem::replace(&mut record.has_changed, true)
            && record.is_routine
        {
            self.inbox.measure_after(INTERVAL);
        }
    }

    pub(super) async fn record_machine_routinely(&mut self) {
        let Some(record) = self.machine_record.as_ref().filter(|record| record.has_changed) else {
            return;
        };
        let next = *record.file.next.lock();
        match next {
            Next::At(at) if at <= self.inbox.clock.now() => {
                if let Some(storing) = self.begin_machine_record().await {
                    spawn_boxed(storing);
                }
            }
            Next::At(_) | Next::AfterCurrent => self.inbox.measure_after(INTERVAL),
            Next::Never => {}
        }
    }

    /// Records the state of a node that is shut down.
    pub(super) async fn record_machine_at_end(&mut self) {
        if self.machine_record.is_none() {
            return;
        }

        let record = async {
            if let Some(storing) = self.begin_machine_record().await {
                storing.await;
            }
        };
        if timeout(LAST_RECORD_TIMEOUT, record).await.is_err() {
            tracing::warn!("the state was not recorded in time");
        }
    }

    /// Captures the state if it has changed, and returns the rest of the work.
    async fn begin_machine_record(&mut self) -> Option<BoxFuture<'static, ()>> {
        let record = self.machine_record.as_mut()?;
        let file = Arc::clone(&record.file);
        let slot = self.applied;
        // A replay may not have reached the stored record, which is then the better one.
        if !core::mem::take(&mut record.has_changed)
            || slot < self.recorded_slot
            || matches!(*file.next.lock(), Next::Never)
            || self.machine.applied() > Slot::ZERO
        {
            return None;
        }

        self.report_skipped();
        let shared = Arc::clone(&self.inbox.shared);
        let began = shared.clock.now();
        let machine = &*self.machine;
        let capture = async {
            Ok(match machine.digest() {
                Some(digest) => (DIGEST, ready(Ok(digest.0.to_le_bytes().to_vec().into())).boxed()),
                None => (IMAGE, collect(machine.snapshot().await?, IMAGE_BYTES_MAX).boxed()),
            })
        };
        let captured: Result<Result<_, SnapshotError>, _> = self.inbox.drive(capture).await;
        if matches!(captured, Ok(Err(SnapshotError::NotSupported))) {
            *file.next.lock() = Next::Never;
        }
        // Ordinary snapshots report any other failure.
        let (kind, collecting) = captured.ok()?.ok()?;
        *file.next.lock() = Next::AfterCurrent;

        Some(Box::pin(async move {
            let content = collecting.await;
            let len = content.as_ref().map_or(0, Bytes::len);
            let cost = shared.clock.now().since(began) * CPU_SHARE;
            let mut next = Next::At(began.after(cost.max(Duration::from_micros(len as u64))));
            match content {
                Ok(_) if shared.is_disk_low() && len > LOW_DISK_BYTES_MAX => {}
                Ok(content) => {
                    let storing = Arc::clone(&file);
                    let stored = spawn_blocking(move || storing.store(slot, kind, &content)).await;
                    if let Ok(Err(error)) = stored {
                        tracing::debug!(%error, "cannot record the state for the next start");
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                    tracing::info!("the state is too large to be recorded without a digest");
                    next = Next::Never;
                }
                Err(_) => {}
            }
            *file.next.lock() = next;
        }))
    }

    /// Compares the state with the record of the slot that was just applied.
    pub(super) async fn check_machine_replay(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        let Some(record) = &mut self.machine_record else { return Ok(()) };
        let Some((kind, content)) = record.expected.take() else { return Ok(()) };
        let accepts_change = record.accepts_change;
        let file = Arc::clone(&record.file);

        self.report_skipped();
        let differs = if kind == DIGEST {
            self.machine.digest().is_some_and(|digest| digest.0.to_le_bytes()[..] != content[..])
        } else {
            self.differs_from(content).await.map_err(|what| StopReason::Restore { slot, what })?
        };

        if differs && !accepts_change {
            let what = "replaying the log changed the state that the previous release had; go back \
                        to that release, and put the change behind a level; if it is intended, or only \
                        `digest` has changed, start all nodes with `accept_changed_replay`";
            return Err(StopReason::Apply { slot, what: what.to_owned() });
        }
        if differs {
            tracing::warn!(slot = slot.number(), "accepted a replay that changed the state");
            *file.slot.lock() = Slot::ZERO;
            self.note_unrecorded();
        }
        Ok(())
    }

    /// Returns whether the state certainly differs from a recorded image. Fails if it is lost.
    async fn differs_from(&mut self, recorded: Bytes) -> Result<bool, String> {
        let Ok(replayed) = self.whole_image().await else { return Ok(false) };
        if histogram(&replayed) == histogram(&recorded) {
            return Ok(false);
        }

        let differs = self.rewrites_differ(recorded, &replayed).await;
        let differs =
            differs.inspect_err(|error| self.report_unchecked(&io::Error::other(error.clone())));
        self.restore_whole(replayed).await?;
        Ok(differs == Ok(true))
    }

    /// The format may have changed, so this release writes the recorded state too.
    async fn rewrites_differ(&mut self, recorded: Bytes, replayed: &Bytes) -> Result<bool, String> {
        let recorded = self.rewrite(recorded).await?;
        if histogram(&recorded) == histogram(replayed) {
            return Ok(false);
        }

        // A checksum over a hash map can give one state different bytes, which then prove nothing.
        for image in [&recorded, replayed].repeat(REWRITES) {
            if histogram(&self.rewrite(image.clone()).await?) != histogram(image) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn rewrite(&mut self, image: Bytes) -> Result<Bytes, String> {
        self.restore_whole(image).await?;
        self.whole_image().await
    }

    async fn whole_image(&mut self) -> Result<Bytes, String> {
        let machine = &*self.machine;
        let image = async {
            collect(machine.snapshot().await?, usize::MAX).await.map_err(SnapshotError::Io)
        };
        flatten(self.inbox.drive(image).await)
    }

    async fn restore_whole(&mut self, image: Bytes) -> Result<(), String> {
        let restoring = self.machine.restore(self.applied, stream::iter([Ok(image)]).boxed());
        flatten(self.inbox.drive(restoring).await)?;
        if self.dedup.level() != Level::default() {
            self.machine.raised(self.dedup.level().machine);
        }
        Ok(())
    }
}
