//! The log's side of a [`crate::scrub::Scrubber`].

use paxos_core::ids::GroupId;
use paxos_core::port::{Storage as _, StorageError};

use super::{Phase, Wal};
use crate::error::failed;
use crate::fs::{FileSystem, OpenExt as _, read_up_to};
use crate::layout::META;
use crate::scrub::{LogCursor, Outcome, SnapshotScrubber, Step};

impl<F: FileSystem> Wal<F> {
    pub(crate) fn scrub(
        &mut self,
        cursor: Option<LogCursor>,
    ) -> Result<Step<LogCursor>, StorageError> {
        let step = match cursor {
            Some(cursor) => self.running()?.scrub(cursor),
            None => self.scrub_meta(),
        };
        self.poison(step)
    }

    /// Compares META with its contents in memory, and replaces it if it differs.
    fn scrub_meta(&mut self) -> Result<Step<LogCursor>, StorageError> {
        let next = Some(self.running()?.scrub_start());
        let path = self.dir.join(META);
        let expected = self.meta.encode();
        let bytes = expected.len() as u64;
        let found = self.fs.open_file(&path).and_then(|file| read_up_to(&file, 0, expected.len()));
        if found.is_ok_and(|found| found == expected) {
            return Ok(Step { bytes, damage: None, next });
        }

        self.meta.write(&self.fs, &self.dir).map_err(failed("cannot repair", &path))?;
        self.reserve_meta_space()?;
        Ok(Step { bytes, damage: Some((path, Outcome::Repaired)), next })
    }

    pub(crate) fn free_segment(
        &mut self,
        sequence: u64,
    ) -> Result<Option<Vec<GroupId>>, StorageError> {
        let closed = self.running()?.close_segment(sequence);
        self.poison(closed)?;

        // This records the new segment in META, and frees the old ones.
        self.persist(Vec::new())?;
        Ok(self.running()?.groups_that_keep(sequence))
    }

    pub(crate) fn snapshot_scrubber(&self) -> Result<SnapshotScrubber<F>, StorageError> {
        match &self.phase {
            Phase::Running { snapshots, .. } => Ok(SnapshotScrubber::of(snapshots)),
            Phase::Opened | Phase::Poisoned => Err(StorageError::Poisoned),
        }
    }
}
