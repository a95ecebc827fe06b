//! Shares the rules between the driver, the apply task and the tables, and keeps their note on disk.

use core::sync::atomic::{AtomicBool, Ordering};
use std::io;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{ReplicaId, Slot};

use super::file::NoteFile;
use super::{Cause, Instance, Progress, Skips, Start};
use crate::base::problem::Problem;
use crate::equal_states::audit_dir::AuditDir;

#[derive(Debug)]
pub(crate) struct SharedSkips {
    rules: Mutex<Skips>,
    /// `None` if it could not be created. The next start then assumes that all slots were applied.
    file: Mutex<Option<NoteFile>>,
    /// The place and the message of the last panic.
    message: Mutex<String>,
    /// Whether a panic has stopped the replica for so long that clients should try another.
    is_overdue: AtomicBool,
    /// The problem of a panic that only the previous release or an operator can decide.
    refusal: Mutex<Option<Problem>>,
    /// On a leader: the members that only an operator may remove.
    needed: Mutex<Vec<ReplicaId>>,
}

impl SharedSkips {
    /// Completes `start` with the stored note. Blocks on the disk.
    pub(crate) fn load(dir: &AuditDir, own: Instance, start: Start) -> Self {
        let (note, is_current) = NoteFile::read(dir, own.client).unzip();
        let start = Start { note, is_note_current: is_current == Some(true), ..start };
        let rules = Skips::new(own, &start);

        // A node must start on a full disk.
        let file = NoteFile::create(dir, own.client, rules.note())
            .inspect_err(|error| tracing::warn!(%error, "cannot note the applied slots"));
        Self {
            rules: Mutex::new(rules),
            file: Mutex::new(file.ok()),
            message: Mutex::default(),
            is_overdue: AtomicBool::new(false),
            refusal: Mutex::default(),
            needed: Mutex::default(),
        }
    }

    pub(crate) fn rules(&self) -> MutexGuard<'_, Skips> {
        self.rules.lock()
    }

    pub(crate) fn on_panic(&self, positions: Vec<u32>, cause: Cause, message: String) {
        *self.message.lock() = message;
        self.rules().on_panic(positions, cause);
    }

    pub(crate) fn message(&self) -> String {
        self.message.lock().clone()
    }

    /// Notes the tables' new slot, before anything is answered from it. Blocks on the disk.
    pub(crate) fn on_progress(
        &self,
        applied: Slot,
        last_panic: Slot,
        is_decided: bool,
    ) -> io::Result<()> {
        let file = self.file.lock();
        let progress = Progress { applied: applied.number(), last_panic: last_panic.number() };
        let note = {
            let mut rules = self.rules();
            rules.on_progress(progress, is_decided);
            rules.note()
        };
        file.as_ref().map_or(Ok(()), |file| file.write(note))
    }

    /// Call it after the last slot. Blocks on the disk.
    pub(crate) fn close(&self) {
        let file = self.file.lock().take();
        let note = self.rules().note();
        if let Some(Err(error)) = file.map(|file| file.close(note)) {
            tracing::warn!(%error, "cannot note the applied slots");
        }
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue.load(Ordering::Acquire)
    }

    pub(crate) fn refusal(&self) -> Option<Problem> {
        self.refusal.lock().clone()
    }

    pub(crate) fn set_overdue(&self, is_overdue: bool, refusal: Option<Problem>) {
        self.is_overdue.store(is_overdue, Ordering::Release);
        *self.refusal.lock() = refusal;
    }

    pub(crate) fn needed(&self) -> MutexGuard<'_, Vec<ReplicaId>> {
        self.needed.lock()
    }
}
