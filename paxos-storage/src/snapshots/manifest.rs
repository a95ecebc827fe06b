//! The manifest format and the file names of the snapshot store (docs/formats/snapshot-store.md).
//!
//! # Invariants
//!
//! - A manifest's contents never change.
//! - Its file name and its contents have the same slot and image number.
//! - An image number is unique within the directory and salts the image's blocks.

use std::fmt;

use bytes::{Buf, Bytes};
use paxos_core::codec::{decode_snapshot_meta, encode_snapshot_meta};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
use paxos_core::snapshot::SnapshotMeta;

use super::block_bytes_fit;
use crate::layout::Owner;

/// The format version of the snapshot store.
pub(super) const VERSION: u16 = 3;
/// The version of the manifest of a shallow snapshot, which earlier releases must refuse.
pub(super) const SHALLOW_VERSION: u16 = 4;
/// The size limit of a manifest without a head: a few memberships of far less than 1 MiB each.
const METADATA_BYTES_MAX: usize = 16 << 20;
/// The size limit of a manifest, which allows for a head with the largest session table.
pub(super) const MANIFEST_BYTES_MAX: usize = 512 << 20;

const MAGIC: [u8; 8] = *b"PAXOSSNP";
const FIXED_LEN: usize = 48;

/// The description of a stored snapshot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Manifest {
    /// The replica that wrote it.
    pub(super) owner: Owner,
    /// Names the file of the image, and salts its blocks.
    pub(super) number: u64,
    /// The length of a block of the image, its header included.
    pub(super) block_bytes: u32,
    pub(super) meta: SnapshotMeta,
    /// The whole content of a shallow snapshot.
    pub(super) head: Option<Bytes>,
}

/// Returns the head of this snapshot, if it is among `manifests` and shallow.
pub(super) fn head_of(manifests: &[Manifest], meta: &SnapshotMeta) -> Option<Bytes> {
    manifests.iter().find(|manifest| manifest.meta == *meta)?.head.clone()
}

/// The reason a manifest is unusable.
#[derive(Debug)]
pub(super) enum ManifestError {
    /// Another format version.
    Version(u16),
    Damaged(String),
}

impl Manifest {
    /// Encodes the manifest. Returns `None` if the metadata is invalid or too large to read back.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let facts = encode_snapshot_meta(&self.meta);
        let head = self.head.as_deref().unwrap_or_default();
        let version = if self.head.is_some() { SHALLOW_VERSION } else { VERSION };

        let mut out = Vec::with_capacity(FIXED_LEN + facts.len() + head.len() + 4);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&version.to_le_bytes());
        out.extend_from_slice(&self.owner.replica.number().to_le_bytes());
        out.extend_from_slice(&self.block_bytes.to_le_bytes());
        out.extend_from_slice(&self.owner.cluster.bits().to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&u64::try_from(facts.len()).ok()?.to_le_bytes());
        out.extend_from_slice(&facts);
        out.extend_from_slice(head);

        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        let readable = out.len() <= MANIFEST_BYTES_MAX.min(METADATA_BYTES_MAX + head.len())
            && decode_snapshot_meta(&facts).is_ok();
        readable.then_some(out)
    }

    /// Decodes a manifest, checking lengths against the input.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        let damaged = |why: &str| ManifestError::Damaged(why.to_owned());
        let body = bytes.len().checked_sub(4).filter(|len| *len >= FIXED_LEN);
        let Some((body, mut crc)) = body.map(|len| bytes.split_at(len)) else {
            return Err(damaged("it is truncated"));
        };

        let stored = crc.get_u32_le();
        let computed = crc32c::crc32c(body);
        if stored != computed {
            return Err(ManifestError::Damaged(format!(
                "its checksum is {stored:08x}, computed {computed:08x}"
            )));
        }

        let (magic, mut rest) = body.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(damaged("it has the wrong magic number"));
        }

        let version = rest.get_u16_le();
        if version != VERSION && version != SHALLOW_VERSION {
            return Err(ManifestError::Version(version));
        }

        let replica = ReplicaId::new(rest.get_u16_le());
        let block_bytes = rest.get_u32_le();
        let cluster = ClusterId::new(rest.get_u128_le());
        let number = rest.get_u64_le();
        let len = rest.get_u64_le();
        if len > rest.len() as u64 || !block_bytes_fit(block_bytes) {
            return Err(damaged("its lengths are wrong"));
        }

        let (facts, head) = rest.split_at(len as usize);
        let meta = decode_snapshot_meta(facts)
            .map_err(|error| ManifestError::Damaged(format!("its metadata: {error}")))?;
        let is_shallow = version == SHALLOW_VERSION;
        if head.len() as u64 != if is_shallow { meta.bytes } else { 0 } {
            return Err(damaged("its lengths are wrong"));
        }

        let head = is_shallow.then(|| Bytes::copy_from_slice(head));
        Ok(Self { owner: Owner { cluster, replica }, number, block_bytes, meta, head })
    }

    pub(super) fn name(&self, state: State) -> Name {
        Name::Manifest { state, at: self.at() }
    }

    pub(super) fn at(&self) -> At {
        At { group: self.meta.group, slot: self.meta.slot, number: self.number }
    }
}

/// The state of a snapshot, given by its manifest's file extension.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum State {
    /// The local image is complete and the manifest is being written.
    Making,
    /// The image is being received from a peer.
    Receiving,
    /// The snapshot is complete and durable.
    Finished,
    /// The snapshot was found damaged and is kept for debugging.
    Damaged,
}

impl State {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Making => "making",
            Self::Receiving => "receiving",
            Self::Finished => "manifest",
            Self::Damaged => "damaged",
        }
    }
}

/// Identifies a snapshot. Within a group, older ones sort first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct At {
    pub(super) group: GroupId,
    pub(super) slot: Slot,
    pub(super) number: u64,
}

/// The name of a file in the directory of snapshots.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Name {
    Image(u64),
    Manifest { state: State, at: At },
}

impl Name {
    /// Parses a file name. Returns `None` for an unrelated file.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (stem, suffix) = name.split_once('.')?;
        let number = |digits: &str| {
            let lower = digits.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
            u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16 && lower)
        };
        if suffix == "image" {
            return Some(Self::Image(number(stem)?));
        }

        let states = [State::Making, State::Receiving, State::Finished, State::Damaged];
        let state = states.into_iter().find(|state| state.suffix() == suffix)?;
        let mut parts = stem.split('-').map(number);
        let group = parts.next()??;
        let slot = parts.next()??;
        let image = parts.next()??;
        let at = At { group: GroupId::new(group), slot: Slot::new(slot), number: image };
        parts.next().is_none().then_some(Self::Manifest { state, at })
    }

    /// Returns the number of the image that this file belongs to.
    pub(super) const fn number(self) -> u64 {
        match self {
            Self::Image(number) => number,
            Self::Manifest { at, .. } => at.number,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Image(number) => write!(f, "{number:016x}.image"),
            Self::Manifest { state, at } => write!(
                f,
                "{:016x}-{:016x}-{:016x}.{}",
                at.group.number(),
                at.slot.number(),
                at.number,
                state.suffix()
            ),
        }
    }
}
