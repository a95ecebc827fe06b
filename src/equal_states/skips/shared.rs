//! Shares the rules between the driver, the apply task and the tables, and keeps their note on disk.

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
    /// The digest of the tables at the note's progress, if it is known.
    digest: Mutex<Option<u64>>,
    /// Whether another build may have noted the digest that this incarnation found.
    checks_digest: bool,
    /// Whether the previous incarnation ran another build.
    pub(crate) is_new_build: bool,
    /// The place and the message of the last panic.
    message: Mutex<String>,
    /// The problem of a panic that only the previous release or an operator can decide.
    refusal: Mutex<Option<Problem>>,
    /// On a leader: the members that only an operator may remove.
    needed: Mutex<Vec<ReplicaId>>,
}

impl SharedSkips {
    /// Completes `start` with the stored note. Blocks on the disk.
    pub(crate) fn load(dir: &AuditDir, own: Instance, start: Start) -> Self {
        let (noted, is_current) = NoteFile::read(dir, own.client).unzip();
        let (note, digest) = noted.unzip();
        let start = Start { note, is_note_current: is_current == Some(true), ..start };
        let rules = Skips::new(own, &start);

        let first = rules.note();
        let is_replayed = first.progress.applied > start.tables.applied;
        let digest = digest.flatten().filter(|_| is_replayed && !start.accepts_change);

        // A node must start on a full disk.
        let file = NoteFile::create(dir, own.client, first, digest)
            .inspect_err(|error| tracing::warn!(%error, "cannot note the applied slots"));
        Self {
            rules: Mutex::new(rules),
            file: Mutex::new(file.ok()),
            digest: Mutex::new(digest),
            checks_digest: digest.is_some() && first.progress.applied <= first.foreign_through,
            is_new_build: note.is_some_and(|note| note.build != own.build),
            message: Mutex::default(),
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

    /// Returns whether the replay has yet to reproduce a digest that another build has noted. Rule H30.
    pub(crate) fn awaits_digest(&self) -> bool {
        self.checks_digest && {
            let rules = self.rules();
            rules.progress().applied < rules.note().progress.applied
        }
    }

    /// Returns whether the replay has reached that digest's slot with another. The log decides about
    /// a command that has panicked only in the replay.
    pub(crate) fn contradicts(&self, applied: Slot, last_panic: Slot, digest: u64) -> bool {
        let progress = Progress { applied: applied.number(), last_panic: last_panic.number() };
        let is_due = self.awaits_digest() && progress == self.rules().note().progress;
        is_due && self.digest.lock().is_some_and(|noted| noted != digest)
    }

    /// Notes the tables' new slot, before anything is answered from it. Blocks on the disk.
    pub(crate) fn on_progress(
        &self,
        applied: Slot,
        last_panic: Slot,
        is_decided: bool,
        digest: Option<u64>,
    ) -> io::Result<()> {
        let file = self.file.lock();
        let progress = Progress { applied: applied.number(), last_panic: last_panic.number() };
        let note = {
            let mut rules = self.rules();
            rules.on_progress(progress, is_decided);
            rules.note()
        };

        let mut noted = self.digest.lock();
        if progress.applied == note.progress.applied {
            *noted = digest;
        }
        file.as_ref().map_or(Ok(()), |file| file.write(note, *noted))
    }

    /// Call it after the last slot. Blocks on the disk.
    pub(crate) fn close(&self) {
        let file = self.file.lock().take();
        let note = self.rules().note();
        // Other tables are synced when they close.
        let is_replaying = self.rules().progress().applied < note.progress.applied;
        let digest = self.digest.lock().filter(|_| is_replaying);
        if let Some(Err(error)) = file.map(|file| file.close(note, digest)) {
            tracing::warn!(%error, "cannot note the applied slots");
        }
    }

    pub(crate) fn refusal(&self) -> Option<Problem> {
        self.refusal.lock().clone()
    }

    pub(crate) fn set_refusal(&self, refusal: Option<Problem>) {
        *self.refusal.lock() = refusal;
    }

    pub(crate) fn needed(&self) -> MutexGuard<'_, Vec<ReplicaId>> {
        self.needed.lock()
    }
}
