//! Lists the records of a stopped replica's log with their values, continuing past damage.
//!
//! A record is either shown as it was written or marked as damaged.

use std::fmt;
use std::ops::{ControlFlow, RangeInclusive};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use paxos_core::codec::{decode_membership, decode_value};
use paxos_core::ids::{Incarnation, ReplicaId, Slot};
use paxos_core::membership::Membership;
use paxos_core::port::StorageError;
use paxos_core::value::{Command, CommandKind, Value as SlotValue};
use serde_json::{Value, json};

use super::segments::{segments, word};
use super::walk::{Piece, Walk};
use crate::fs::{FileSystem, ReadOnlyFs};
use crate::layout::{Kind, META, RecordHead, take_peer};
use crate::wal::{LOG_DIR, lock};

/// The most bytes of a command that a text line shows.
const SHOWN_BYTES_MAX: usize = 48;

/// A record, or a damaged range where records should be.
#[derive(Clone, Debug)]
pub struct Entry {
    path: PathBuf,
    offset: u64,
    found: Found,
}

#[derive(Clone, Debug)]
enum Found {
    /// `mended` is set if a single flipped bit was corrected.
    Record {
        head: RecordHead,
        payload: Bytes,
        mended: bool,
    },
    Damage {
        what: String,
    },
}

/// The totals of a listing.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Listing {
    /// The number of entries passed to the callback.
    pub shown: u64,
    /// The number of damaged locations found, whether shown or not.
    pub damaged: u64,
}

/// Passes each record of a stopped replica's log to `each`, oldest first, until it breaks. With
/// `slots`, passes only the votes and chosen values in that range, and any unreadable ranges.
/// Blocks on the disk.
///
/// Fails like [`super::verify`], but shows records in another format version as damage.
pub fn list(
    dir: impl AsRef<Path>,
    slots: Option<&RangeInclusive<Slot>>,
    each: impl FnMut(&Entry) -> ControlFlow<()>,
) -> Result<Listing, StorageError> {
    list_on(&ReadOnlyFs, dir, slots, each)
}

/// Like [`list`], on the given file system.
pub fn list_on<F: FileSystem>(
    fs: &F,
    dir: impl AsRef<Path>,
    slots: Option<&RangeInclusive<Slot>>,
    mut each: impl FnMut(&Entry) -> ControlFlow<()>,
) -> Result<Listing, StorageError> {
    let dir = dir.as_ref();
    let log_dir = dir.join(LOG_DIR);
    let exists = |path: &Path| fs.exists(path).map_err(crate::error::failed("cannot access", path));
    if !exists(&log_dir)? || !exists(&dir.join(META))? {
        return Err(StorageError::NotFormatted { path: dir.to_owned() });
    }

    let _lock = lock(fs, dir)?;
    let mut listing = Listing::default();
    for segment in segments(fs, &log_dir)? {
        let bytes = segment.read(fs)?;
        let entry = |offset, found| Entry { path: segment.path.clone(), offset, found };
        let entries: Box<dyn Iterator<Item = Entry>> = match &segment.head {
            Ok(head) => Box::new(
                Walk::new(&bytes, head, segment.end)
                    .map(|piece| found(&piece))
                    .map(|(offset, found)| entry(offset, found)),
            ),
            Err(why) => {
                let what = format!("the segment's header cannot be read: {why}");
                Box::new([entry(0, Found::Damage { what })].into_iter())
            }
        };

        for entry in entries {
            listing.damaged += u64::from(entry.is_damaged());
            if !slots.is_none_or(|slots| entry.is_of(slots)) {
                continue;
            }
            listing.shown += 1;
            if each(&entry).is_break() {
                return Ok(listing);
            }
        }
    }
    Ok(listing)
}

fn found(piece: &Piece<'_>) -> (u64, Found) {
    match piece {
        Piece::Whole { offset, record } => {
            let payload = Bytes::copy_from_slice(record.payload);
            (*offset, Found::Record { head: record.head, payload, mended: false })
        }
        Piece::Flipped { offset, head, payload, .. } => {
            let payload = Bytes::copy_from_slice(payload);
            (*offset, Found::Record { head: *head, payload, mended: true })
        }
        Piece::Gone { offset, first, last, .. } => {
            let what = format!("records {first} to {last} are missing or overwritten");
            (*offset, Found::Damage { what })
        }
    }
}

impl Entry {
    /// The column headings for the `Display` form of entries.
    pub const HEADING: &'static str =
        "    record  segment  offset    kind        slot      ballot    bytes  what";

    /// Returns whether the bytes on disk differ from what was written.
    pub fn is_damaged(&self) -> bool {
        match self.found {
            Found::Record { mended, .. } => mended,
            Found::Damage { .. } => true,
        }
    }

    fn is_of(&self, slots: &RangeInclusive<Slot>) -> bool {
        match &self.found {
            Found::Record { head, .. } => {
                let has_value = matches!(head.kind, Kind::Accepted | Kind::Chosen);
                has_value && slots.contains(&Slot::new(head.slot))
            }
            Found::Damage { .. } => true,
        }
    }

    /// Returns the entry as JSON, with payloads in hexadecimal.
    pub fn as_json(&self) -> Value {
        let file = self.path.display().to_string();
        let (head, payload, mended) = match &self.found {
            Found::Record { head, payload, mended } => (head, payload, mended),
            Found::Damage { what } => {
                return json!({
                    "file": file, "offset": self.offset, "kind": "damage", "what": what,
                    "damaged": true,
                });
            }
        };

        json!({
            "file": file, "offset": self.offset, "kind": word(head.kind), "record": head.lsn,
            "synced": head.synced_lsn, "group": head.group, "slot": slot_of(head),
            "ballot": head.ballot().map(|ballot| ballot.to_string()),
            "epoch": head.epoch, "boot": head.boot, "bytes": payload.len(),
            "content": content(head, payload).map(|content| content.as_json()),
            "damaged": mended,
        })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let segment = self.path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let segment = segment.trim_start_matches('0');
        let (head, payload, mended) = match &self.found {
            Found::Record { head, payload, mended } => (head, payload, mended),
            Found::Damage { what } => {
                return write!(f, "! {:>8}  {segment:>7}  {:<8}  DAMAGED: {what}", "", self.offset);
            }
        };

        let slot = slot_of(head).map_or_default(|slot| slot.to_string());
        let ballot = head.ballot().map_or_default(|ballot| ballot.to_string());
        let mark = if *mended { '!' } else { ' ' };
        let line = format!(
            "{mark} {:>8}  {segment:>7}  {:<8}  {:<10}  {slot:<8}  {ballot:<8}  {:<5}  {}",
            head.lsn,
            self.offset,
            word(head.kind),
            payload.len(),
            content(head, payload).map_or_default(|content| content.words())
        );
        f.write_str(line.trim_end())?;
        if *mended { f.write_str(" (DAMAGED: one bit is wrong)") } else { Ok(()) }
    }
}

/// Returns the record's slot, if it has one. A Freed record uses that field for a segment.
fn slot_of(head: &RecordHead) -> Option<u64> {
    match head.kind {
        Kind::Accepted | Kind::Chosen | Kind::Committed | Kind::Trimmed | Kind::Governs => {
            Some(head.slot)
        }
        Kind::Promised
        | Kind::Peer
        | Kind::Checkpoint
        | Kind::Freed
        | Kind::Seal
        | Kind::Watermark
        | Kind::Refused => None,
    }
}

/// A decoded payload.
enum Content {
    Value(SlotValue),
    Peer(ReplicaId, Incarnation),
    Governs(Membership),
    Unknown(String),
}

fn content(head: &RecordHead, payload: &Bytes) -> Option<Content> {
    let unknown = |error: &dyn fmt::Display| Content::Unknown(format!("unreadable: {error}"));
    Some(match head.kind {
        Kind::Accepted | Kind::Chosen => match decode_value(head.value_kind, payload.clone()) {
            Ok(value) => Content::Value(value),
            Err(error) => unknown(&error),
        },
        Kind::Peer | Kind::Refused => {
            let (peer, incarnation) = take_peer(payload)?;
            Content::Peer(peer, incarnation)
        }
        Kind::Governs => match decode_membership(payload) {
            Ok(membership) => Content::Governs(membership),
            Err(error) => unknown(&error),
        },
        Kind::Promised
        | Kind::Committed
        | Kind::Trimmed
        | Kind::Checkpoint
        | Kind::Freed
        | Kind::Seal
        | Kind::Watermark => return None,
    })
}

fn ids(membership: &Membership) -> Vec<u16> {
    membership.members().map(|member| member.id.number()).collect()
}

fn members(membership: &Membership) -> String {
    let ids: Vec<_> = ids(membership).iter().map(ToString::to_string).collect();
    format!("replicas {} ({})", ids.join(", "), membership.epoch())
}

impl Content {
    fn words(&self) -> String {
        match self {
            Self::Value(SlotValue::Noop) => "no-op".to_owned(),
            Self::Value(SlotValue::Membership(membership)) => members(membership),
            Self::Value(SlotValue::Batch(batch)) => {
                let commands = batch.commands();
                let first = commands.iter().find(|command| !command.payload.is_empty());
                let group = first.is_some_and(|first| first.is_group);
                let first = first.map_or_default(|command| &command.payload[..]);
                let shown = &first[..first.len().min(SHOWN_BYTES_MAX)];
                let more = if shown.len() < first.len() { "..." } else { "" };
                let count = match commands.len() {
                    1 => "1 command".to_owned(),
                    count => format!("{count} commands"),
                };

                let group = if group { "a group of " } else { "" };
                format!("{count}: {group}\"{}\"{more}", shown.escape_ascii())
            }
            Self::Peer(peer, incarnation) => format!("{peer}, incarnation {incarnation}"),
            Self::Governs(membership) => members(membership),
            Self::Unknown(why) => why.clone(),
        }
    }

    fn as_json(&self) -> Value {
        match self {
            Self::Value(SlotValue::Noop) => json!({ "kind": "noop" }),
            Self::Value(SlotValue::Membership(membership)) => {
                json!({ "kind": "membership", "epoch": membership.epoch().number(), "members": ids(membership) })
            }
            Self::Value(SlotValue::Batch(batch)) => json!({
                "kind": "batch", "clock": batch.clock().millis(),
                "commands": batch.commands().iter().map(command).collect::<Vec<_>>(),
            }),
            Self::Peer(peer, incarnation) => {
                json!({ "replica": peer.number(), "life": incarnation.to_string() })
            }
            Self::Governs(membership) => {
                json!({ "epoch": membership.epoch().number(), "members": ids(membership) })
            }
            Self::Unknown(why) => json!({ "unreadable": why }),
        }
    }
}

fn command(command: &Command) -> Value {
    let (kind, session) = match command.kind {
        CommandKind::Apply => ("apply", None),
        CommandKind::OpenSession { session, .. } => ("open_session", Some(session)),
        CommandKind::InSession { session, .. } => ("in_session", Some(session)),
        CommandKind::CloseSession { session } => ("close_session", Some(session)),
        CommandKind::Raise { .. } => ("raise", None),
        _ => ("unknown", None),
    };

    let hex = format!("{:x}", command.payload);
    json!({
        "kind": kind, "session": session.map(|session| format!("{:032x}", session.bits())),
        "client": command.client.number(), "request": command.request.number(),
        "group": command.is_group, "payload": hex,
    })
}
