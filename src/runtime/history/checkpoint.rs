//! The history digests of recent snapshots, which the snapshot store keeps as its note.
//!
//! They are stored beside the images because the image format has no room for them, and older
//! releases must still be able to read images. The layout is in docs/formats/snapshot.md.

use bytes::{Buf, BufMut, Bytes};
use paxos_core::ids::{GroupId, LogClock, Slot};
use paxos_core::port::SnapshotStore;
use paxos_core::snapshot::SnapshotMeta;

use crate::runtime::history::chain::HistoryDigest;

const VERSION: u8 = 1;
/// A store keeps two or three snapshots; the rest covers attempts that failed.
const CHECKPOINTS_MAX: usize = 16;
/// Each chunk of the attachment is stored as a digest of this slot, which older releases ignore.
const ATTACHMENT_SLOT: u64 = u64::MAX;
const CHUNK_BYTES: usize = 24;
/// The slots of the interim snapshots are stored in the same way, as a digest of this slot.
const INTERIM_SLOT: u64 = u64::MAX - 1;
/// And so are the [`PastSlots`].
const PAST_SLOT: u64 = u64::MAX - 2;

/// What a command stream needs to know about the slots in a snapshot, which a start does not replay.
/// These are facts about the log, so they hold for an older snapshot too.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct PastSlots {
    /// No later slot up to `through` has a duplicate.
    pub(crate) streams_after: Slot,
    /// The slots from this one up to `through` have the same level.
    pub(crate) level_since: Slot,
    pub(crate) through: Slot,
}

/// The slots of a replica's interim snapshots: those above `base`, up to `through`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct InterimSlots {
    /// The slot of the last snapshot that was made or received for another reason, or zero.
    pub(crate) base: Slot,
    pub(crate) through: Slot,
    /// No later slot up to `through` has a duplicate, so a command stream needs no replay of them.
    pub(crate) streams_after: Slot,
}

impl InterimSlots {
    pub(crate) fn contains(self, slot: Slot) -> bool {
        self.base < slot && slot <= self.through
    }
}

pub(super) fn put_digest(digest: HistoryDigest, out: &mut impl BufMut) {
    out.put_u64_le(digest.since.number());
    out.put_u64_le(digest.slot.number());
    out.put_u64_le(digest.sum);
    out.put_u64_le(digest.clock.millis());
}

pub(super) fn take_digest(rest: &mut impl Buf) -> Option<HistoryDigest> {
    let mut number = || rest.try_get_u64_le().ok();
    let since = Slot::new(number()?);
    let slot = Slot::new(number()?);
    let sum = number()?;
    let clock = LogClock::from_millis(number()?);
    (since <= slot).then_some(HistoryDigest { since, slot, sum, clock })
}

/// The digests of recent snapshots. Slot and clock identify a snapshot before its image exists.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Checkpoints {
    digests: Vec<HistoryDigest>,
    /// Other bytes that the node keeps in the note, padded to whole chunks.
    pub(super) attachment: Vec<u8>,
    pub(crate) interim: Option<InterimSlots>,
    pub(crate) past: Option<PastSlots>,
}

impl Checkpoints {
    pub(super) fn of(&self, meta: &SnapshotMeta) -> Option<HistoryDigest> {
        let matches = |known: &&HistoryDigest| (known.slot, known.clock) == (meta.slot, meta.clock);
        self.digests.iter().find(matches).copied()
    }

    pub(super) fn insert(&mut self, new: HistoryDigest) {
        self.digests.retain(|known| (known.slot, known.clock) != (new.slot, new.clock));
        if self.digests.len() == CHECKPOINTS_MAX {
            self.digests.remove(0);
        }
        self.digests.push(new);
    }

    /// Keeps the checkpoints of the given snapshots from being the next to be evicted.
    pub(super) fn retain_for(&mut self, snapshots: &[SnapshotMeta]) {
        for meta in snapshots {
            self.of(meta).into_iter().for_each(|checkpoint| self.insert(checkpoint));
        }
    }

    /// Extends the digests that begin at `from` down to `since`.
    pub(super) fn rebase(&mut self, from: Slot, since: Slot, offset: u64) {
        for digest in &mut self.digests {
            if digest.since == from {
                digest.since = since;
                digest.sum = digest.sum.wrapping_add(offset);
            }
        }
    }

    /// Replaces the attachment, and returns whether it has changed.
    pub(super) fn attach(&mut self, bytes: &[u8]) -> bool {
        let mut padded = bytes.to_vec();
        padded.resize(bytes.len().next_multiple_of(CHUNK_BYTES), 0);
        core::mem::replace(&mut self.attachment, padded) != self.attachment
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        for chunk in self.attachment.chunks(CHUNK_BYTES) {
            out.put_slice(&chunk[..8]);
            out.put_u64_le(ATTACHMENT_SLOT);
            out.put_slice(&chunk[8..]);
        }

        if let Some(InterimSlots { base, through, streams_after }) = self.interim {
            for number in [streams_after.number(), INTERIM_SLOT, base.number(), through.number()] {
                out.put_u64_le(number);
            }
        }

        if let Some(PastSlots { streams_after, level_since, through }) = self.past {
            // Release 0.1.9 keeps this as a digest, and would rebase one whose `since` is a real slot.
            let since = PAST_SLOT.saturating_sub(level_since.number());
            for number in [since, PAST_SLOT, streams_after.number(), through.number()] {
                out.put_u64_le(number);
            }
        }

        self.digests.iter().for_each(|digest| put_digest(*digest, &mut out));
        out.put_u32_le(crc32c::crc32c(&out));
        out.into()
    }

    /// Reads the store's note. Losing it only narrows the comparison, so errors are just logged.
    pub(crate) fn load(store: &mut dyn SnapshotStore, group: GroupId) -> Self {
        let loaded = store.load_note(group).map_err(|error| error.to_string()).and_then(|note| {
            let decoded = note.map_or(Some(Self::default()), |note| Self::decode(&note));
            decoded.ok_or_else(|| "the note is damaged".to_owned())
        });
        loaded.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the snapshots' history digests; using a peer's");
            Self::default()
        })
    }

    /// Returns `None` if the note is damaged or of another version.
    pub(super) fn decode(note: &[u8]) -> Option<Self> {
        let (body, check) = note.split_last_chunk()?;
        let mut rest = body.strip_prefix(&[VERSION])?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*check) {
            return None;
        }

        let mut checkpoints = Self::default();
        while !rest.is_empty() {
            let entry = rest;
            let digest = take_digest(&mut rest)?;
            if digest.slot.number() == ATTACHMENT_SLOT {
                checkpoints.attachment.extend(entry[..8].iter().chain(&entry[16..32]));
            } else if digest.slot.number() == INTERIM_SLOT {
                let base = Slot::new(digest.sum);
                let through = Slot::new(digest.clock.millis());
                checkpoints.interim =
                    Some(InterimSlots { base, through, streams_after: digest.since });
            } else if digest.slot.number() == PAST_SLOT {
                checkpoints.past = Some(PastSlots {
                    streams_after: Slot::new(digest.sum),
                    level_since: Slot::new(PAST_SLOT - digest.since.number()),
                    through: Slot::new(digest.clock.millis()),
                });
            } else {
                checkpoints.insert(digest);
            }
        }
        Some(checkpoints)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_is_bounded_and_any_damage_is_detected() {
        let mut checkpoints = Checkpoints::default();
        for slot in 1..100 {
            let digest = HistoryDigest {
                since: Slot::ZERO,
                slot: Slot::new(slot),
                sum: !slot,
                clock: LogClock::from_millis(slot * 7),
            };
            checkpoints.insert(digest);
        }

        assert!(checkpoints.attach(&(1..30).collect::<Vec<_>>()));
        let [base, streams_after, through] = [3, 7, 90].map(Slot::new);
        checkpoints.interim = Some(InterimSlots { base, through, streams_after });
        checkpoints.past = Some(PastSlots { streams_after, level_since: base, through });
        let note = checkpoints.encode();
        assert_eq!(note.len(), 1 + (CHECKPOINTS_MAX + 4) * 32 + 4);
        assert_eq!(Checkpoints::decode(&note), Some(checkpoints));

        for index in 0..note.len() {
            let mut damaged = note.to_vec();
            damaged[index] ^= 1;
            assert_eq!(Checkpoints::decode(&damaged), None);
            assert_eq!(Checkpoints::decode(&note[..index]), None);
        }
    }
}
