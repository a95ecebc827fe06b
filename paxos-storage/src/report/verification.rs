//! Finds all damage in a stopped replica's directory and explains its consequences.
//!
//! Whether a replica can start is decided by running recovery's own checks. Single-bit errors are
//! located exactly where possible.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use paxos_core::ids::Slot;
use paxos_core::port::{Format, StorageError};
use serde_json::{Value, json};

use super::segments::{Segment, memory, segments};
use super::walk::{Piece, Walk};
use crate::damage::{Damage, Loss, WrongBit};
use crate::error::failed;
use crate::flip;
use crate::fs::{FileSystem, OpenExt as _, ReadOnlyFs, read_up_to};
use crate::inspect::Inspection;
use crate::layout::{End, Kind, META, SEGMENT_HEAD_LEN};
use crate::meta::{self, Meta};
use crate::repair::SegmentBytes;
use crate::snapshots::{SNAPSHOTS_DIR, check};
use crate::wal::{LOG_DIR, lock, read_meta};

/// Advice for damage that the other replicas can repair.
const REPAIR: &str = "what to do:\n  \
    1. Start the replica. It fetches the lost slots from the others, and does not vote\n     \
    in them until it has. `paxosctl status` shows the repair.\n  \
    2. Keep a majority of the others running. Without other replicas, restore a backup.\n  \
    3. Check the device and the system log: more data may be at risk.";

/// Describes missing records and the bytes in their place.
fn gone(there: &[u8], first: u64, last: u64) -> String {
    let there = match there {
        [] => "the file ends before them",
        zeros if zeros.iter().all(|byte| *byte == 0) => "overwritten with zeros",
        _ => "overwritten with other data",
    };
    if first == last {
        format!("record {first}; {there}")
    } else {
        format!("records {first} to {last}; {there}")
    }
}

/// Describes the lost slots.
fn slots(lost: &[Slot]) -> String {
    match lost {
        [slot] => format!("the data of {slot}"),
        [from, .., through] => {
            format!("the data of {} slots from {from} to {through}", lost.len())
        }
        [] => "nothing".to_owned(),
    }
}

/// The result of [`verify`]. Its `Display` form includes advice for the operator.
#[derive(Debug)]
#[non_exhaustive]
pub struct Verification {
    /// The directory.
    pub dir: PathBuf,
    /// The directory's owner, if META is readable.
    pub format: Option<Format>,
    /// The number of files read.
    pub files: u64,
    /// The total size of those files.
    pub bytes: u64,
    /// The number of intact log records.
    pub records: u64,
    /// The damaged locations, ordered by file and offset.
    pub damage: Vec<Damage>,
    /// The slots that recovery would report as lost and fetch from the other replicas.
    pub lost: Vec<Slot>,
    /// The result that recovery would have.
    pub start: Result<(), StorageError>,
    /// The newest damaged record, and the newest record that recovery sees.
    last_damaged: u64,
    last_read: u64,
}

/// Checks every file in a stopped replica's directory without changing it. Blocks on the disk.
///
/// # Errors
///
/// Fails only if the check cannot be made: with [`StorageError::AlreadyOpen`] while a replica runs
/// in the directory, [`StorageError::NotFormatted`], [`StorageError::Mismatch`] for another format
/// version, or [`StorageError::Io`].
pub fn verify(dir: impl AsRef<Path>) -> Result<Verification, StorageError> {
    verify_on(ReadOnlyFs, dir)
}

/// Like [`verify`], on the given file system.
pub fn verify_on<F: FileSystem>(
    fs: F,
    dir: impl AsRef<Path>,
) -> Result<Verification, StorageError> {
    let dir = dir.as_ref();
    let log_dir = dir.join(LOG_DIR);
    let exists = |path: &Path| fs.exists(path).map_err(failed("cannot access", path));
    if !exists(&dir.join(META))? && !exists(&log_dir)? {
        return Err(StorageError::NotFormatted { path: dir.to_owned() });
    }

    let lock = lock(&fs, dir)?;
    let mut found = Verification {
        dir: dir.to_owned(),
        format: None,
        files: 0,
        bytes: 0,
        records: 0,
        damage: Vec::new(),
        lost: Vec::new(),
        start: Ok(()),
        last_damaged: 0,
        last_read: 0,
    };

    let meta = found.check_meta(&fs)?;
    if exists(&log_dir)? {
        for segment in segments(&fs, &log_dir)? {
            found.check_segment(&fs, &segment)?;
        }
    }

    let snapshots_dir = dir.join(SNAPSHOTS_DIR);
    if let Some(meta) = meta.filter(|_| fs.exists(&snapshots_dir).is_ok_and(|exists| exists)) {
        let checked = check::images(&fs, &snapshots_dir, meta.owner())?;
        found.count(checked.files, checked.bytes);
        found.damage.extend(checked.damage);
    }

    let opened = Inspection::open_locked(fs, dir, lock).and_then(|mut inspection| {
        for group in inspection.groups() {
            inspection.turn_to(group);
            found.lost.extend(inspection.lost());
        }
        found.last_read = inspection.segments().last().map_or(0, |newest| newest.last_record);
        let refused = |(by, remembered)| StorageError::Refused { by, remembered };
        inspection.refused().map(refused).map_or(Ok(()), Err)
    });

    found.start = match opened {
        Err(error @ (StorageError::Io { .. } | StorageError::NotFormatted { .. })) => {
            return Err(error);
        }
        judged => judged,
    };
    Ok(found)
}

impl Verification {
    /// Returns whether nothing is damaged and a replica would start.
    pub fn is_whole(&self) -> bool {
        self.damage.is_empty() && self.start.is_ok()
    }

    fn count(&mut self, files: u64, bytes: u64) {
        self.files += files;
        self.bytes += bytes;
    }

    /// Checks META and returns it, with single-bit errors corrected.
    fn check_meta<F: FileSystem>(&mut self, fs: &F) -> Result<Option<Meta>, StorageError> {
        let path = self.dir.join(META);
        let meta = match read_meta(fs, &self.dir) {
            Err(StorageError::Corrupt { .. }) => None,
            read => read?,
        };

        if !fs.exists(&path).map_err(failed("cannot access", &path))? {
            let what = "the file is missing: the directory's owner and boot counter";
            self.damage.push(Damage::new(&path, 0, what, Loss::Memory));
            return Ok(None);
        }

        let file = fs.open_file(&path).map_err(failed("cannot open", &path))?;
        let mut bytes =
            read_up_to(&file, 0, meta::LEN_MAX).map_err(failed("cannot read", &path))?;
        self.count(1, bytes.len() as u64);

        let what = "the directory's owner and boot counter";
        let copy = bytes.len() / 2;
        for (offset, flipped) in flip::mend_copies(&mut bytes, copy) {
            let loss = if meta.is_some() { Loss::Nothing } else { Loss::Memory };
            let bit = flipped.and_then(|(at, mask)| WrongBit::mended(&bytes, at as u64, mask));
            self.damage.push(Damage { bit, ..Damage::new(&path, offset as u64, what, loss) });
        }

        let meta = meta.or_else(|| Meta::decode(&bytes).ok());
        self.format = meta.as_ref().map(|meta| meta.format().clone());
        Ok(meta)
    }

    fn check_segment<F: FileSystem>(
        &mut self,
        fs: &F,
        segment: &Segment,
    ) -> Result<(), StorageError> {
        let path = &segment.path;
        let mut bytes = segment.read(fs)?;
        self.count(1, bytes.len() as u64);
        self.apply_parity(fs, segment, &mut bytes)?;

        let head = match &segment.head {
            Ok(head) => head,
            Err(why) => {
                let what = format!(
                    "the header of a segment, without which its records cannot be read: {why}"
                );
                self.damage.push(Damage::new(path, 0, what, Loss::Memory));
                return Ok(());
            }
        };

        let is_readable = segment.damaged.len() < 2;
        let is_repaired =
            bytes[..SEGMENT_HEAD_LEN] == bytes[SEGMENT_HEAD_LEN..][..SEGMENT_HEAD_LEN];
        for (offset, flipped) in segment.damaged.iter().filter(|_| !(is_readable && is_repaired)) {
            let loss = if is_readable { Loss::Nothing } else { Loss::Memory };
            let bit = flipped.and_then(|(at, mask)| WrongBit::of(&bytes, at as u64, mask));
            let what = "the header of a segment";
            self.damage.push(Damage { bit, ..Damage::new(path, *offset as u64, what, loss) });
        }

        self.check_records(path, &bytes, Walk::new(&bytes, head, segment.end), segment.end);
        Ok(())
    }

    /// Reports the damage that parity repairs, and corrects it in `bytes`.
    fn apply_parity<F: FileSystem>(
        &mut self,
        fs: &F,
        segment: &Segment,
        bytes: &mut [u8],
    ) -> Result<(), StorageError> {
        for patch in SegmentBytes::read(fs, &segment.path, segment.sequence, Vec::new())?.patches {
            let stored = &mut bytes[patch.offset as usize..][..patch.bytes.len()];
            let pairs = (patch.offset..).zip(stored.iter().zip(&patch.bytes));
            let wrong: Vec<_> = pairs
                .filter(|(_, (is, was))| is != was)
                .map(|(offset, (&is, &was))| WrongBit { offset, is, was })
                .collect();
            stored.copy_from_slice(&patch.bytes);

            let Some(&first) = wrong.first() else { continue };
            let bit =
                (wrong.len() == 1 && (first.is ^ first.was).is_power_of_two()).then_some(first);
            let what = "a block that the next start repairs from its parity";
            self.damage.push(Damage {
                bit,
                ..Damage::new(&patch.path, first.offset, what, Loss::Nothing)
            });
        }
        Ok(())
    }

    fn check_records(&mut self, path: &Path, bytes: &[u8], records: Walk<'_>, end: Option<End>) {
        let mut facts = BTreeSet::new();
        let mut last = 0;
        let mut retold = Vec::new();
        for piece in records {
            match piece {
                Piece::Whole { record, .. } => {
                    self.records += 1;
                    last = record.head.lsn;
                    facts.extend(record.head.kind.is_fact().then_some(record.head.facts));
                }
                Piece::Flipped { offset, head, at, mask, .. } => {
                    let what = format!("record {}, {}", head.lsn, memory(&head));
                    let bit = WrongBit::of(bytes, at, mask);
                    if !matches!(head.kind, Kind::Accepted | Kind::Chosen) {
                        retold.push((self.damage.len(), head));
                    }
                    self.damage
                        .push(Damage { bit, ..Damage::new(path, offset, what, Loss::Memory) });
                    self.last_damaged = self.last_damaged.max(head.lsn);
                }
                Piece::Gone { offset, len, first, last } => {
                    let there = &bytes[(offset as usize).min(bytes.len())..];
                    let what = gone(&there[..len.min(there.len() as u64) as usize], first, last);
                    self.damage.push(Damage::new(path, offset, what, Loss::Memory));
                }
            }
        }

        // Nothing is lost if a later record or the adjacent copy repeats the information.
        for (damage, head) in retold {
            let is_told = if head.kind.is_fact() {
                facts.contains(&head.facts)
            } else {
                head.lsn < last || end.is_some()
            };
            if head.kind == Kind::Watermark || is_told {
                self.damage[damage].loss = Loss::Nothing;
            }
        }
    }

    /// Returns whether the newest records are damaged in a way that recovery would take for a torn
    /// write.
    fn is_unnoticed(&self) -> bool {
        self.start.is_ok() && self.last_damaged > self.last_read
    }

    /// Explains the damage and what to do about it.
    fn advice(&self) -> String {
        let me = self.format.as_ref().map(|format| format.replica.number().to_string());
        let me = me.unwrap_or_else(|| "ID".to_owned());
        let replace = format!(
            "what to do:\n  \
             1. Leave the directory as it is. Do not repair it, restore an older copy into it, or\n     \
             start this replica from it: it may have lost votes that the others rely on.\n  \
             2. The others continue while a majority is up. Check with `paxosctl status`.\n  \
             3. Replace the replica with one that has a new id and an empty directory:\n     \
             `paxosctl replace --old {me} --replica NEW ...` (see docs/membership.md).\n  \
             4. Check the device and the system log before you reuse the disk."
        );

        match &self.start {
            Err(StorageError::Corrupt { .. }) => {
                format!("DAMAGED: a replica refuses to start here.\n\n{replace}")
            }
            Err(error) => format!("A replica refuses to start here: {error}"),
            Ok(()) if self.is_unnoticed() => format!(
                "DAMAGED, and a start would not notice: it would mistake the last records for \
                 a\ntorn write and drop them.\n\n{replace}"
            ),
            Ok(()) if !self.lost.is_empty() => format!(
                "DAMAGED: {} is lost here. A start repairs it.\n\n{REPAIR}",
                slots(&self.lost)
            ),
            Ok(()) if self.damage.is_empty() => {
                "Nothing is damaged. A replica can start here.".to_owned()
            }
            Ok(()) => "Damaged, but nothing that a replica needs: it can start here.\nCheck the \
                 device and the system log: more data may be at risk."
                .to_owned(),
        }
    }

    /// Returns the report as JSON.
    pub fn as_json(&self) -> Value {
        let damage = self.damage.iter().map(|damage| {
            json!({
                "file": damage.path.display().to_string(), "offset": damage.offset,
                "what": damage.what, "loss": damage.loss.word(),
                "bit": damage.bit.map(|bit| {
                    json!({ "offset": bit.offset, "is": bit.is, "was": bit.was })
                }),
            })
        });

        let format = self.format.as_ref();
        json!({
            "directory": self.dir.display().to_string(),
            "cluster": format.map(|format| format.cluster.to_string()),
            "group": format.map(|format| format.group.number()),
            "replica": format.map(|format| format.replica.number()),
            "files": self.files, "bytes": self.bytes, "records": self.records,
            "whole": self.is_whole(),
            "starts": self.start.is_ok(),
            "lost": self.lost.iter().map(|slot| slot.number()).collect::<Vec<_>>(),
            "refusal": self.start.as_ref().err().map(ToString::to_string),
            "damage": damage.collect::<Vec<_>>(),
        })
    }
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = self.format.as_ref().map_or_else(
            || "unknown replica".to_owned(),
            |format| format!("{} of cluster {}, {}", format.replica, format.cluster, format.group),
        );
        writeln!(f, "{}: {whose}", self.dir.display())?;

        let files = self.files;
        let bytes = self.bytes;
        let records = self.records;
        writeln!(f, "read {files} files with {bytes} bytes; {records} records are intact")?;

        if !self.damage.is_empty() {
            writeln!(f, "\ndamaged locations: {}", self.damage.len())?;
            for damage in &self.damage {
                writeln!(f, "  {damage}")?;
            }
        } else if let Err(StorageError::Corrupt { what }) = &self.start {
            writeln!(f, "\n{what}")?;
        }
        write!(f, "\n{}", self.advice())
    }
}
