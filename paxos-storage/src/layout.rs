//! Encodes and decodes segment headers, records and checkpoints (docs/formats/log.md).
//!
//! The per-segment salt comes from raft-engine, and the durability watermark in each record from
//! Pebble.
//!
//! # Invariants
//!
//! - All integers are little-endian, and records start at multiples of 8.
//! - A record's checksum covers the rest of the record and is salted with its segment's identity,
//!   so stale bytes in a recycled file never pass as a record.

use bytes::Buf;
use paxos_core::ballot::Ballot;
use paxos_core::codec::{decode_membership, encode_membership};
use paxos_core::ids::{ClusterId, GroupId, Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::snapshot::EffectiveMembership;

/// The format version of META and the log.
pub(crate) const VERSION: u16 = 7;
/// The name of the metadata file in a data directory.
pub(crate) const META: &str = "META";

/// The bytes before the first record of a segment.
pub(crate) const SEGMENT_HEADER_LEN: u64 = 4096;
/// The bytes before a record's payload.
pub(crate) const RECORD_HEADER_LEN: usize = 104;

const SEGMENT_MAGIC: [u8; 8] = *b"PAXOSWAL";
/// The size of one of the two copies of a segment header.
pub(crate) const SEGMENT_HEAD_LEN: usize = SEGMENT_HEADER_LEN as usize / 2;
const SEGMENT_CRC_AT: usize = SEGMENT_HEAD_LEN - 4;

/// The replica that owns a log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Owner {
    pub(crate) cluster: ClusterId,
    pub(crate) replica: ReplicaId,
}

/// The relation of a segment to its predecessor.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Joint {
    /// The first segment, created by formatting.
    First,
    /// The predecessor was full and is sealed.
    Roll,
    /// Recovery ended the predecessor at the recorded position and continued here.
    Takeover,
}

/// The end of a segment's records.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct End {
    /// The offset after the last record.
    pub(crate) offset: u64,
    /// The number of the last record.
    pub(crate) lsn: u64,
    /// The checksum of the last record, or 0 if that record is lost.
    pub(crate) crc: u32,
    /// The kind and slot of the last record.
    pub(crate) last: Option<RecordTag>,
}

/// A record's kind and slot. The next record repeats it, so recovery can tell what a lost record
/// was.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct RecordTag {
    pub(crate) kind: Kind,
    pub(crate) slot: u64,
}

/// A group's state when a record was written. Every record header carries it.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Progress {
    /// The highest ballot promised.
    pub(crate) promised: Option<Ballot>,
    /// The prefix recorded as committed.
    pub(crate) committed: Slot,
    /// The highest slot that ever had a value.
    pub(crate) top: Slot,
    /// The highest clock of a batch.
    pub(crate) clock: LogClock,
    /// The number of the group's records so far. Shows how many of the records missing between two
    /// of the group's belonged to it.
    pub(crate) records: u64,
}

/// The reason a segment header is unusable.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum HeadError {
    /// Another format version.
    Version(u16),
    Damaged(String),
}

/// The fixed header of a segment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SegmentHead {
    pub(crate) owner: Owner,
    /// The segment's sequence number, starting at 1.
    pub(crate) sequence: u64,
    /// The boot counter of the incarnation that created it. A later incarnation may reuse a
    /// sequence number after a crash, so both go into the salt.
    pub(crate) boot: u32,
    /// That incarnation's random nonce. It makes the salt unpredictable, so a client cannot craft a
    /// payload that passes as records.
    pub(crate) nonce: u32,
    pub(crate) joint: Joint,
    pub(crate) previous: End,
    /// Every record up to this one was durable before the segment was renamed into place.
    pub(crate) born_lsn: u64,
    /// The usable size in bytes.
    pub(crate) capacity: u64,
}

impl SegmentHead {
    /// Returns the number of the segment's first record.
    pub(crate) fn first_lsn(&self) -> u64 {
        self.previous.lsn + 1
    }

    /// Returns the seed of the segment's record checksums.
    pub(crate) fn salt(&self) -> u32 {
        let mut salt = [0; 34];
        salt[..16].copy_from_slice(&self.owner.cluster.bits().to_le_bytes());
        salt[16..18].copy_from_slice(&self.owner.replica.number().to_le_bytes());
        salt[18..26].copy_from_slice(&self.sequence.to_le_bytes());
        salt[26..30].copy_from_slice(&self.boot.to_le_bytes());
        salt[30..].copy_from_slice(&self.nonce.to_le_bytes());
        crc32c::crc32c(&salt)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.encode_once(out);
        out.extend_from_within(start..);
        assert_eq!(
            out.len() - start,
            SEGMENT_HEADER_LEN as usize,
            "a segment header has a fixed length"
        );
    }

    fn encode_once(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&SEGMENT_MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.push(match self.joint {
            Joint::First => 0,
            Joint::Roll => 1,
            Joint::Takeover => 2,
        });

        out.push(0);
        out.extend_from_slice(&self.owner.replica.number().to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&self.owner.cluster.bits().to_le_bytes());
        out.extend_from_slice(&self.sequence.to_le_bytes());
        out.extend_from_slice(&self.boot.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&self.first_lsn().to_le_bytes());
        out.extend_from_slice(&self.born_lsn.to_le_bytes());
        out.extend_from_slice(&self.previous.offset.to_le_bytes());
        out.extend_from_slice(&self.previous.lsn.to_le_bytes());
        out.extend_from_slice(&self.previous.crc.to_le_bytes());

        let (kind, slot) = bytes_of(self.previous.last);
        out.extend_from_slice(&[kind, 0, 0, 0]);
        out.extend_from_slice(&self.capacity.to_le_bytes());
        out.extend_from_slice(&slot.to_le_bytes());
        out.extend_from_slice(&self.nonce.to_le_bytes());
        out.resize(start + SEGMENT_CRC_AT, 0);

        let crc = crc32c::crc32c(&out[start..]);
        out.extend_from_slice(&crc.to_le_bytes());
    }

    /// Decodes the first intact copy of the header, or returns the first copy's error.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeadError> {
        let Some(bytes) = bytes.first_chunk::<{ SEGMENT_HEADER_LEN as usize }>() else {
            let why = format!("the file ends within its header, after {} bytes", bytes.len());
            return Err(HeadError::Damaged(why));
        };

        let (first, second) = bytes.split_at(SEGMENT_HEAD_LEN);
        let why = match Self::decode_once(first) {
            Err(HeadError::Damaged(why)) => why,
            read => return read,
        };
        match Self::decode_once(second) {
            Err(HeadError::Damaged(_)) => Err(HeadError::Damaged(why)),
            read => read,
        }
    }

    fn decode_once(bytes: &[u8]) -> Result<Self, HeadError> {
        let damaged = |why: &str| HeadError::Damaged(why.to_owned());
        let (body, mut crc) = bytes.split_at(SEGMENT_CRC_AT);
        let stored = crc.get_u32_le();
        let computed = crc32c::crc32c(body);
        if stored != computed {
            return Err(HeadError::Damaged(format!(
                "the header's checksum is {stored:08x}, computed {computed:08x}"
            )));
        }

        let mut rest = body;
        if rest.copy_to_array::<8>() != SEGMENT_MAGIC {
            return Err(damaged("the header has the wrong magic number"));
        }

        let version = rest.get_u16_le();
        if version != VERSION {
            return Err(HeadError::Version(version));
        }

        let joint = match rest.get_u8() {
            0 => Joint::First,
            1 => Joint::Roll,
            2 => Joint::Takeover,
            _ => return Err(damaged("the header has an unknown joint")),
        };
        rest.advance(1);

        let replica = ReplicaId::new(rest.get_u16_le());
        rest.advance(2);

        let cluster = ClusterId::new(rest.get_u128_le());
        let sequence = rest.get_u64_le();
        let boot = rest.get_u32_le();
        rest.advance(4);

        let first_lsn = rest.get_u64_le();
        let born_lsn = rest.get_u64_le();
        let offset = rest.get_u64_le();
        let lsn = rest.get_u64_le();
        let crc = rest.get_u32_le();
        let kind = rest.get_u8();
        rest.advance(3);

        let capacity = rest.get_u64_le();
        let last = tag_of(kind, rest.get_u64_le());
        let nonce = rest.get_u32_le();
        let previous = End { offset, lsn, crc, last };
        if previous.lsn.checked_add(1) != Some(first_lsn) {
            return Err(damaged("the header's first record does not follow the one before it"));
        }

        Ok(Self {
            owner: Owner { cluster, replica },
            sequence,
            boot,
            nonce,
            joint,
            previous,
            born_lsn,
            capacity,
        })
    }
}

/// The kind of a record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    /// A ballot below which nothing is accepted.
    Promised,
    /// A vote: slot, ballot, value.
    Accepted,
    /// A chosen value.
    Chosen,
    /// The committed prefix.
    Committed,
    /// The trimmed prefix.
    Trimmed,
    /// A peer's latest incarnation.
    Peer,
    /// The first record of each segment: its incarnation, and all state except values.
    Checkpoint,
    /// Segments below the given one are no longer needed and may be missing.
    Freed,
    /// The last record of a full segment.
    Seal,
    /// A header without content, written on a clean close and between the records of two groups.
    Watermark,
    /// A peer refused this directory, which must not be started again.
    Refused,
    /// A membership, in effect from the record's slot on.
    Governs,
}

impl Kind {
    const fn byte(self) -> u8 {
        match self {
            Self::Promised => 1,
            Self::Accepted => 2,
            Self::Chosen => 3,
            Self::Committed => 4,
            Self::Trimmed => 5,
            Self::Peer => 6,
            Self::Checkpoint => 7,
            Self::Freed => 8,
            Self::Seal => 9,
            Self::Watermark => 10,
            Self::Refused => 11,
            Self::Governs => 12,
        }
    }

    const fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Promised,
            2 => Self::Accepted,
            3 => Self::Chosen,
            4 => Self::Committed,
            5 => Self::Trimmed,
            6 => Self::Peer,
            7 => Self::Checkpoint,
            8 => Self::Freed,
            9 => Self::Seal,
            10 => Self::Watermark,
            11 => Self::Refused,
            12 => Self::Governs,
            _ => return None,
        })
    }

    /// Returns whether this is a fact: state that nothing else repeats before the next checkpoint.
    /// Facts are written twice and counted.
    pub(crate) const fn is_fact(self) -> bool {
        match self {
            Self::Peer | Self::Checkpoint | Self::Freed | Self::Refused | Self::Governs => true,
            Self::Promised
            | Self::Accepted
            | Self::Chosen
            | Self::Committed
            | Self::Trimmed
            | Self::Seal
            | Self::Watermark => false,
        }
    }
}

fn bytes_of(trace: Option<RecordTag>) -> (u8, u64) {
    trace.map_or((0, 0), |trace| (trace.kind.byte(), trace.slot))
}

fn tag_of(kind: u8, slot: u64) -> Option<RecordTag> {
    Kind::from_byte(kind).map(|kind| RecordTag { kind, slot })
}

/// The fixed part of a record, without length and checksum.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct RecordHead {
    pub(crate) kind: Kind,
    /// The kind of the value in the payload, as `paxos_core::codec::value_kind` gives it.
    pub(crate) value_kind: u8,
    pub(crate) epoch: u32,
    /// The log sequence number, one above the previous record's.
    pub(crate) lsn: u64,
    /// Every record through this one was durable before this one was written.
    pub(crate) synced_lsn: u64,
    /// The number of facts in the segment so far, including this record.
    pub(crate) facts: u32,
    pub(crate) group: u64,
    /// The slot or, in a Freed record, the oldest segment still needed.
    pub(crate) slot: u64,
    /// The group's state before this record. A Promised or Accepted record has its own ballot here.
    pub(crate) progress: Progress,
    pub(crate) previous: Option<RecordTag>,
    /// The boot counter of the incarnation that first wrote the record. Its nonce is in the
    /// checkpoints of its segments.
    pub(crate) boot: u32,
}

impl RecordHead {
    /// Returns the ballot of a Promised or Accepted record.
    #[cfg(feature = "ctl")]
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        matches!(self.kind, Kind::Promised | Kind::Accepted).then_some(self.progress.promised)?
    }

    /// Returns the fields that describe the record itself.
    pub(crate) fn subject(&self) -> RecordFields {
        let Self { kind, value_kind, epoch, slot, progress, .. } = *self;
        let is_own = matches!(kind, Kind::Promised | Kind::Accepted);
        let ballot = progress.promised.filter(|_| is_own);
        RecordFields { kind, value_kind, epoch, slot, ballot }
    }
}

/// The header fields that describe a record itself rather than the state of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordFields {
    pub(crate) kind: Kind,
    pub(crate) value_kind: u8,
    pub(crate) epoch: u32,
    pub(crate) slot: u64,
    /// The ballot of a Promised or Accepted record.
    pub(crate) ballot: Option<Ballot>,
}

impl RecordFields {
    /// Returns the fields of a record about the log itself, which has no slot or ballot.
    pub(crate) fn of_log(kind: Kind) -> Self {
        Self { kind, value_kind: 0, epoch: 0, slot: 0, ballot: None }
    }
}

/// Returns the padded length of a record with `payload` bytes of payload.
pub(crate) const fn record_len(payload: usize) -> usize {
    (RECORD_HEADER_LEN + payload).next_multiple_of(8)
}

/// Appends a record and returns its checksum.
#[expect(clippy::inline_always, reason = "the header stays in registers")]
#[inline(always)]
pub(crate) fn put_record(out: &mut Vec<u8>, salt: u32, head: &RecordHead, payload: &[u8]) -> u32 {
    let start = out.len();
    let len = u32::try_from(payload.len()).expect("a value is far below 4 GiB");
    let promised = head.progress.promised;
    let (round, leader) =
        promised.map_or((0, 0), |ballot| (ballot.round(), ballot.leader().number()));
    let (previous_kind, previous_slot) = bytes_of(head.previous);
    let unsynced =
        u32::try_from(head.lsn - head.synced_lsn).expect("a call writes fewer than 2^32 records");
    let halves = |low: u32, high: u32| u64::from(low) | u64::from(high) << 32;
    let [version_0, version_1] = VERSION.to_le_bytes();
    let [leader_0, leader_1] = leader.to_le_bytes();
    let kinds = [head.kind.byte(), head.value_kind, version_0, version_1];
    let ballot = [leader_0, leader_1, u8::from(promised.is_some()), previous_kind];

    // Assembled as whole words, because reading back narrower stores stalls the processor.
    let words: [u64; RECORD_HEADER_LEN / 8] = [
        halves(0, len),
        halves(u32::from_le_bytes(kinds), head.epoch),
        head.lsn,
        halves(unsynced, head.facts),
        head.group,
        head.slot,
        round,
        halves(u32::from_le_bytes(ballot), head.boot),
        head.progress.committed.number(),
        head.progress.top.number(),
        head.progress.clock.millis(),
        previous_slot,
        head.progress.records,
    ];

    out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
    out.extend_from_slice(payload);
    out.extend_from_slice(&[0; 8]);
    out.truncate(start + record_len(payload.len()));

    let crc = crc32c::crc32c_append(salt, &out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    crc
}

/// A record found in the bytes of a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    pub(crate) head: RecordHead,
    pub(crate) payload: &'a [u8],
    pub(crate) crc: u32,
}

impl Record<'_> {
    /// Returns the record's length, including padding.
    pub(crate) fn len(&self) -> usize {
        record_len(self.payload.len())
    }
}

/// Returns the length that a plausible record header claims, without verifying the checksum.
pub(crate) fn claimed_len(bytes: &[u8]) -> Option<usize> {
    let head = bytes.first_chunk::<RECORD_HEADER_LEN>()?;
    let plausible = head[10..12] == VERSION.to_le_bytes()
        && Kind::from_byte(head[8]).is_some()
        && head[58] <= 1;
    let len = (&head[4..]).get_u32_le() as usize;
    plausible.then(|| record_len(len))
}

/// Returns the version of an intact record written in another format version.
pub(crate) fn foreign_version(bytes: &[u8], salt: u32) -> Option<u16> {
    let mut head: &[u8] = bytes.first_chunk::<12>()?;
    let crc = head.get_u32_le();
    let len = head.get_u32_le() as usize;
    head.advance(2);
    let version = head.get_u16_le();
    let rest = bytes.get(4..record_len(len))?;
    (version != VERSION && crc32c::crc32c_append(salt, rest) == crc).then_some(version)
}

/// Parses the record at the start of `bytes`, if it is complete and its checksum matches.
pub(crate) fn take_record(bytes: &[u8], salt: u32) -> Option<Record<'_>> {
    let len = claimed_len(bytes)?;
    let bytes = bytes.get(..len)?;
    let mut rest = bytes;
    let crc = rest.get_u32_le();
    if crc32c::crc32c_append(salt, rest) != crc {
        return None;
    }

    let payload_len = rest.get_u32_le() as usize;
    let kind = Kind::from_byte(rest.get_u8())?;
    let value_kind = rest.get_u8();
    rest.advance(2);

    let epoch = rest.get_u32_le();
    let lsn = rest.get_u64_le();
    let synced_lsn = lsn.checked_sub(u64::from(rest.get_u32_le()))?;
    let facts = rest.get_u32_le();
    let group = rest.get_u64_le();
    let slot = rest.get_u64_le();
    let round = rest.get_u64_le();
    let leader = ReplicaId::new(rest.get_u16_le());
    let promised = (rest.get_u8() == 1).then(|| Ballot::new(round, leader));

    let previous_kind = rest.get_u8();
    let boot = rest.get_u32_le();
    let committed = Slot::new(rest.get_u64_le());
    let top = Slot::new(rest.get_u64_le());
    let clock = LogClock::from_millis(rest.get_u64_le());
    let previous = tag_of(previous_kind, rest.get_u64_le());
    let progress = Progress { promised, committed, top, clock, records: rest.get_u64_le() };

    Some(Record {
        head: RecordHead {
            kind,
            value_kind,
            epoch,
            lsn,
            synced_lsn,
            facts,
            group,
            slot,
            progress,
            previous,
            boot,
        },
        payload: &rest[..payload_len],
        crc,
    })
}

/// Encodes the payload of a Peer or Refused record.
pub(crate) fn peer_payload(peer: ReplicaId, incarnation: Incarnation) -> [u8; 16] {
    let mut payload = [0; 16];
    payload[..2].copy_from_slice(&peer.number().to_le_bytes());
    payload[8..].copy_from_slice(&incarnation.bits().to_le_bytes());
    payload
}

/// The inverse of [`peer_payload`].
pub(crate) fn take_peer(payload: &[u8]) -> Option<(ReplicaId, Incarnation)> {
    let mut payload: &[u8] = payload.first_chunk::<16>()?;
    let peer = ReplicaId::new(payload.get_u16_le());
    payload.advance(6);
    Some((peer, Incarnation::from_bits(payload.get_u64_le())))
}

/// A group's state without its values.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct GroupCheckpoint {
    pub(crate) group: GroupId,
    pub(crate) progress: Progress,
    pub(crate) trimmed: Slot,
    /// The peer that refused this directory, and the incarnation it remembers.
    pub(crate) refused: Option<(ReplicaId, Incarnation)>,
    pub(crate) peers: Vec<(ReplicaId, Incarnation)>,
    /// The memberships after the initial one, each with its first effective slot.
    pub(crate) governs: Vec<EffectiveMembership>,
}

/// The payload of a Checkpoint record.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Checkpoint {
    /// The incarnation that created the segment.
    pub(crate) incarnation: Incarnation,
    /// The oldest segment that is needed.
    pub(crate) oldest: u64,
    pub(crate) groups: Vec<GroupCheckpoint>,
}

const GROUP_LEN: usize = 68;
const PEER_LEN: usize = 10;
/// The size of a slot and the length of the membership that follows.
const GOVERNS_LEN: usize = 12;

impl Checkpoint {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(20 + self.groups.len() * (GROUP_LEN + 8 * PEER_LEN));
        out.extend_from_slice(&self.incarnation.bits().to_le_bytes());
        out.extend_from_slice(&self.oldest.to_le_bytes());
        out.extend_from_slice(&count(self.groups.len()));

        for group in &self.groups {
            let Progress { promised, committed, top, clock, records } = group.progress;
            let (round, leader) =
                promised.map_or((0, 0), |ballot| (ballot.round(), ballot.leader().number()));
            out.extend_from_slice(&group.group.number().to_le_bytes());
            out.extend_from_slice(&round.to_le_bytes());
            out.extend_from_slice(&leader.to_le_bytes());
            out.push(u8::from(promised.is_some()));
            out.push(u8::from(group.refused.is_some()));
            out.extend_from_slice(&count(group.peers.len()));
            out.extend_from_slice(&committed.number().to_le_bytes());
            out.extend_from_slice(&group.trimmed.number().to_le_bytes());
            out.extend_from_slice(&clock.millis().to_le_bytes());
            out.extend_from_slice(&top.number().to_le_bytes());
            out.extend_from_slice(&records.to_le_bytes());
            out.extend_from_slice(&count(group.governs.len()));

            for (peer, incarnation) in group.refused.iter().chain(&group.peers) {
                out.extend_from_slice(&peer.number().to_le_bytes());
                out.extend_from_slice(&incarnation.bits().to_le_bytes());
            }

            for EffectiveMembership { from, membership } in &group.governs {
                let membership = encode_membership(membership);
                out.extend_from_slice(&from.number().to_le_bytes());
                out.extend_from_slice(&count(membership.len()));
                out.extend_from_slice(&membership);
            }
        }
        out
    }

    /// Decodes a checkpoint, checking counts against the remaining bytes.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let incarnation = Incarnation::from_bits(rest.try_get_u64_le().ok()?);
        let oldest = rest.try_get_u64_le().ok()?;
        let count = rest.try_get_u32_le().ok()? as usize;
        if count > rest.len() / GROUP_LEN {
            return None;
        }

        let groups = (0..count).map(|_| take_group(rest)).collect::<Option<Vec<_>>>()?;
        rest.is_empty().then_some(Self { incarnation, oldest, groups })
    }
}

fn take_group(rest: &mut &[u8]) -> Option<GroupCheckpoint> {
    let group = GroupId::new(rest.try_get_u64_le().ok()?);
    let round = rest.try_get_u64_le().ok()?;
    let leader = ReplicaId::new(rest.try_get_u16_le().ok()?);
    let promised = take_flag(rest)?.then(|| Ballot::new(round, leader));
    let is_refused = take_flag(rest)?;
    let peers = rest.try_get_u32_le().ok()? as usize;
    let committed = Slot::new(rest.try_get_u64_le().ok()?);
    let trimmed = Slot::new(rest.try_get_u64_le().ok()?);
    let clock = LogClock::from_millis(rest.try_get_u64_le().ok()?);

    let top = Slot::new(rest.try_get_u64_le().ok()?);
    let records = rest.try_get_u64_le().ok()?;
    let governs = rest.try_get_u32_le().ok()? as usize;
    if peers + usize::from(is_refused) > rest.len() / PEER_LEN || governs > rest.len() / GOVERNS_LEN
    {
        return None;
    }

    let mut incarnation =
        || (ReplicaId::new(rest.get_u16_le()), Incarnation::from_bits(rest.get_u64_le()));
    let refused = is_refused.then(&mut incarnation);
    let peers = (0..peers).map(|_| incarnation()).collect();
    let governs = (0..governs).map(|_| take_governs(rest)).collect::<Option<_>>()?;
    let progress = Progress { promised, committed, top, clock, records };
    Some(GroupCheckpoint { group, progress, trimmed, refused, peers, governs })
}

fn take_governs(rest: &mut &[u8]) -> Option<EffectiveMembership> {
    let from = Slot::new(rest.try_get_u64_le().ok()?);
    let len = rest.try_get_u32_le().ok()? as usize;
    let (membership, after) = rest.split_at_checked(len)?;
    *rest = after;
    let membership = decode_membership(membership).ok()?;
    Some(EffectiveMembership { from, membership })
}

fn take_flag(rest: &mut &[u8]) -> Option<bool> {
    match rest.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn count(len: usize) -> [u8; 4] {
    u32::try_from(len).expect("groups and peers are bounded far below 4 Gi").to_le_bytes()
}

/// Takes a fixed number of bytes from the front of a slice.
trait CopyToArray {
    fn copy_to_array<const N: usize>(&mut self) -> [u8; N];
}

impl CopyToArray for &[u8] {
    fn copy_to_array<const N: usize>(&mut self) -> [u8; N] {
        let mut array = [0; N];
        self.copy_to_slice(&mut array);
        array
    }
}

/// Returns the file name of a segment.
pub(crate) fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}.wal")
}
