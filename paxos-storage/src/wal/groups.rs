//! Creates and retires groups while the log is open (docs/formats/log.md, "Creating and retiring
//! groups").
//!
//! # Invariants
//!
//! - One replacement of META creates or retires all groups of a call.
//! - A group is in META before its first record, and retired in META before any of its data goes.
//! - An earlier replica's snapshots are durably gone before a returning one is in META.
//! - A refused call changes nothing, and does not poison the log.

use std::collections::BTreeSet;

use paxos_core::ids::GroupId;
use paxos_core::port::{DiskSpace, Format, Recovered, StorageError};

use super::{Phase, Wal};
use crate::error::failed;
use crate::fs::{FileSystem, is_full};
use crate::lifecycle::{check_new, check_one_left};
use crate::meta::{LEN_MAX, META_TMP, Meta, MetaGroup};
use crate::returns::Return;

impl<F: FileSystem> Wal<F> {
    pub(super) fn create(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        let mut meta = self.meta.clone();
        let log = self.running()?;
        check_new(formats, meta.owner(), &meta.retired, &meta.returns, |group| {
            log.group(group).is_some()
        })?;

        if formats.is_empty() {
            return Ok(Vec::new());
        }

        // The space that is left is for the writes in flight and for the next start.
        if log.room() == DiskSpace::Full {
            return Err(self.disk_full());
        }

        let start = log.next_position();
        let mut returning = BTreeSet::new();
        for format in formats.iter().filter(|format| format.replica != meta.owner.replica) {
            meta.retired.remove(format.group);
            meta.returns.insert(format.group, Return { replica: format.replica, start });
            // No later segment may get this number again.
            meta.newest = start.sequence;
            returning.insert(format.group);
        }
        self.delete_snapshots(&returning)?;

        let incarnation = meta.last.expect("a running log has an incarnation");
        let since = incarnation.boot();
        meta.groups.extend(formats.iter().map(|format| MetaGroup::new(format.clone(), since)));
        self.replace_meta(meta)?;

        if let Phase::Running { log, snapshots, .. } = &mut self.phase {
            for format in formats {
                log.add_group(format.group, format.replica);
            }
            snapshots.add_groups(formats.iter().map(|format| format.group));
        }
        Ok(formats.iter().map(|format| Recovered::formatted(format.clone(), incarnation)).collect())
    }

    /// A failure is a refusal, because the snapshot store fails independently of the log.
    fn delete_snapshots(&self, groups: &BTreeSet<GroupId>) -> Result<(), StorageError> {
        let (Phase::Running { snapshots, .. }, Some(group)) = (&self.phase, groups.first()) else {
            return Ok(());
        };
        snapshots.delete_durably(groups).map_err(|error| StorageError::Mismatch {
            what: format!("cannot create {group} while an earlier replica has snapshots: {error}"),
        })
    }

    pub(super) fn retire(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        let mut meta = self.meta.clone();
        let log = self.running()?;
        let new: BTreeSet<_> = groups.iter().filter(|id| !meta.retired.contains(**id)).collect();
        if new.is_empty() {
            return Ok(());
        }

        let mut existing = Vec::new();
        for id in new {
            meta.retired.insert(*id);
            let Some(group) = log.group(*id) else { continue };
            // The refusal applies to all groups, and only this one records it.
            if let Some((by, remembered)) = group.refused {
                let what = StorageError::Refused { by, remembered };
                return Err(StorageError::Mismatch { what: format!("cannot retire {id}: {what}") });
            }
            existing.push(*id);
        }

        check_one_left(&existing, meta.groups.len())?;
        meta.groups.retain(|group| !meta.retired.contains(group.format.group));
        self.replace_meta(meta)?;

        let Phase::Running { log, snapshots, .. } = &mut self.phase else { return Ok(()) };
        snapshots.remove_groups(&existing);

        let removed = log.remove_groups(&existing).map(|()| log.newest());
        let removed = removed.and_then(|newest| self.require_segment(newest));
        self.poison(removed)
    }

    /// Durably replaces META. Lack of space is a refusal, and any other error poisons the log.
    fn replace_meta(&mut self, meta: Meta) -> Result<(), StorageError> {
        if meta.encoded_len() > LEN_MAX {
            return Err(StorageError::Mismatch {
                what: format!(
                    "{} has {} groups and {} ranges of retired ids, and META cannot hold more \
                     (its limit is {} MiB): retire groups, use consecutive ids, or use another \
                     directory",
                    self.dir.display(),
                    self.meta.groups.len(),
                    self.meta.retired.ranges().len(),
                    LEN_MAX >> 20
                ),
            });
        }

        let replaced = match meta.write(&self.fs, &self.dir) {
            Ok(()) => {
                self.meta = meta;
                self.reserve_meta_space()
            }
            // Once the file is renamed, the change may survive a crash, so it cannot be refused.
            Err(error)
                if is_full(&error) && self.fs.exists(&self.dir.join(META_TMP)).unwrap_or(false) =>
            {
                return Err(self.disk_full());
            }
            Err(error) => Err(failed("cannot write META in", &self.dir)(error)),
        };
        self.poison(replaced)
    }

    fn disk_full(&self) -> StorageError {
        StorageError::Mismatch {
            what: format!(
                "cannot change the groups of {}, because its disk is full: free some space and \
                 try again",
                self.dir.display()
            ),
        }
    }
}
