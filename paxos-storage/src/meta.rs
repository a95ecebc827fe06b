//! The META file, which records a directory's owner, groups, retired ids and last incarnation
//! (docs/formats/log.md).
//!
//! # Invariants
//!
//! - META is replaced atomically.
//! - A directory is formatted exactly if META exists, and has a group exactly if META lists it.
//! - An incarnation is durable in META before it writes anything else.
//! - No group has a retired id, and an id stays retired until a new replica of its group returns.
//! - META has the log's format version unless it needs [`EXTENDED_VERSION`] or [`RETURNS_VERSION`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Buf;
use paxos_core::codec::{decode_membership, encode_membership};
use paxos_core::ids::{ClusterId, GroupId, Incarnation, ReplicaId};
use paxos_core::port::{Format, Start};

use crate::fs::{FileSystem, LogFile, OpenExt as _, is_full, read_up_to, sync, write_all};
use crate::layout::{META, Owner, VERSION};
use crate::retired::Retired;
use crate::returns::{Position, Return, Returns};

/// The temporary name of META's replacement.
pub(crate) const META_TMP: &str = "META.tmp";

const MAGIC: [u8; 8] = *b"PAXOSMET";
/// The version of a META that has retired ids or exceeds [`PLAIN_LEN_MAX`].
pub(crate) const EXTENDED_VERSION: u16 = 8;
/// The version of a META to which a replica has returned.
pub(crate) const RETURNS_VERSION: u16 = 9;
/// The size limit for both copies together.
pub(crate) const LEN_MAX: usize = 8 << 20;
/// That limit in the log's format version.
const PLAIN_LEN_MAX: usize = 1 << 20;
const FIXED_LEN: usize = 48;
/// The size of a group without its membership, and of a range of retired ids.
const GROUP_LEN: usize = 16;
const RANGE_LEN: usize = 16;
const RETURN_LEN: usize = 26;
/// Encodes "no incarnation yet". Boot counters start at 1.
const NEVER_STARTED: Incarnation = Incarnation::new(0, 0);

/// A group listed in META.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct MetaGroup {
    pub(crate) format: Format,
    /// The boot counter of the first incarnation that has this group.
    pub(crate) since: u32,
    /// The encoded membership, kept because every new segment rewrites META.
    membership: Vec<u8>,
}

impl MetaGroup {
    pub(crate) fn new(format: Format, since: u32) -> Arc<Self> {
        let membership = encode_membership(&format.membership).to_vec();
        Arc::new(Self { format, since, membership })
    }

    /// Returns whether the start after `boots` earlier ones is this group's first.
    pub(crate) const fn start(&self, boots: u32) -> Start {
        if boots < self.since { Start::First } else { Start::Again }
    }
}

/// The contents of META.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Meta {
    pub(crate) owner: Owner,
    /// The groups in the order they were added. Never empty.
    pub(crate) groups: Vec<Arc<MetaGroup>>,
    pub(crate) retired: Retired,
    pub(crate) returns: Returns,
    /// The last incarnation, or `None` if the directory was never started.
    pub(crate) last: Option<Incarnation>,
    /// The newest segment that must exist for the log to be intact. Lags behind the actual newest
    /// while that holds nothing acknowledged, and on a full disk.
    pub(crate) newest: u64,
}

/// The reason META is unusable.
#[derive(Debug)]
pub(crate) enum MetaError {
    Io(io::Error),
    /// Another format version.
    Version(u16),
    Damaged(String),
}

impl Meta {
    /// Returns the META of a newly formatted directory.
    pub(crate) fn formatted(format: &Format) -> Self {
        let groups = vec![MetaGroup::new(format.clone(), 1)];
        let owner = Owner { cluster: format.cluster, replica: format.replica };
        Self {
            owner,
            groups,
            retired: Retired::default(),
            returns: Returns::new(),
            last: None,
            newest: 1,
        }
    }

    /// Returns the format of the first group.
    pub(crate) fn format(&self) -> &Format {
        &self.groups.first().expect("a directory is formatted for a group").format
    }

    pub(crate) fn owner(&self) -> Owner {
        self.owner
    }

    /// Returns the size of one copy without the retired ids.
    fn plain_len(&self) -> usize {
        let groups = self.groups.iter().map(|group| GROUP_LEN + group.membership.len());
        FIXED_LEN + groups.sum::<usize>() + 4
    }

    /// Returns whether this META needs at least [`EXTENDED_VERSION`].
    pub(crate) fn is_extended(&self) -> bool {
        !self.retired.is_empty() || !self.returns.is_empty() || 2 * self.plain_len() > PLAIN_LEN_MAX
    }

    fn version(&self) -> u16 {
        if !self.returns.is_empty() {
            RETURNS_VERSION
        } else if self.is_extended() {
            EXTENDED_VERSION
        } else {
            VERSION
        }
    }

    /// Returns the size of both copies.
    pub(crate) fn encoded_len(&self) -> usize {
        let retired = 4 + RANGE_LEN * self.retired.ranges().len();
        let returns = if self.returns.is_empty() { 0 } else { 4 + RETURN_LEN * self.returns.len() };
        2 * (self.plain_len() + returns + if self.is_extended() { retired } else { 0 })
    }

    /// Encodes both copies.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_once().repeat(2)
    }

    fn encode_once(&self) -> Vec<u8> {
        let Owner { cluster, replica } = self.owner();
        let last = self.last.unwrap_or(NEVER_STARTED);
        let count = u32::try_from(self.groups.len()).expect("groups are bounded by their bytes");
        let version = self.version();
        let mut out = Vec::with_capacity(self.encoded_len() / 2);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&version.to_le_bytes());
        out.extend_from_slice(&replica.number().to_le_bytes());
        out.extend_from_slice(&last.boot().to_le_bytes());
        out.extend_from_slice(&cluster.bits().to_le_bytes());
        out.extend_from_slice(&self.newest.to_le_bytes());
        out.extend_from_slice(&last.nonce().to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());

        for MetaGroup { format, since, membership } in self.groups.iter().map(Arc::as_ref) {
            let len = u32::try_from(membership.len()).expect("a membership is far below 4 GiB");
            out.extend_from_slice(&format.group.number().to_le_bytes());
            out.extend_from_slice(&since.to_le_bytes());
            out.extend_from_slice(&len.to_le_bytes());
            out.extend_from_slice(membership);
        }

        if version >= EXTENDED_VERSION {
            let ranges = self.retired.ranges();
            let count = u32::try_from(ranges.len()).expect("ranges are bounded by their bytes");
            out.extend_from_slice(&count.to_le_bytes());
            for range in ranges {
                out.extend_from_slice(&range.start().number().to_le_bytes());
                out.extend_from_slice(&range.end().number().to_le_bytes());
            }
        }

        if version == RETURNS_VERSION {
            let count = u32::try_from(self.returns.len()).expect("they are bounded by their bytes");
            out.extend_from_slice(&count.to_le_bytes());
            for (group, Return { replica, start }) in &self.returns {
                out.extend_from_slice(&group.number().to_le_bytes());
                out.extend_from_slice(&replica.number().to_le_bytes());
                out.extend_from_slice(&start.sequence.to_le_bytes());
                out.extend_from_slice(&start.lsn.to_le_bytes());
            }
        }

        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the first intact copy, or returns the first copy's error.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, MetaError> {
        let (first, second) = bytes.split_at(bytes.len() / 2);
        let why = match Self::decode_once(first) {
            Err(MetaError::Damaged(why)) => why,
            read => return read,
        };

        // Earlier releases wrote a single copy.
        match Self::decode_once(second).or_else(|_| Self::decode_once(bytes)) {
            Err(MetaError::Damaged(_)) => Err(MetaError::Damaged(why)),
            read => read,
        }
    }

    fn decode_once(bytes: &[u8]) -> Result<Self, MetaError> {
        let damaged = |what: &str| MetaError::Damaged(what.to_owned());
        let Some((body, mut crc)) = bytes
            .len()
            .checked_sub(4)
            .filter(|len| *len >= FIXED_LEN)
            .map(|len| bytes.split_at(len))
        else {
            return Err(damaged("it is truncated"));
        };

        let stored = crc.get_u32_le();
        let computed = crc32c::crc32c(body);
        if stored != computed {
            return Err(MetaError::Damaged(format!(
                "its checksum is {stored:08x}, computed {computed:08x}"
            )));
        }

        let (magic, mut rest) = body.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(damaged("it has the wrong magic number"));
        }

        let version = rest.get_u16_le();
        if !(VERSION..=RETURNS_VERSION).contains(&version) {
            return Err(MetaError::Version(version));
        }

        let replica = ReplicaId::new(rest.get_u16_le());
        let boot = rest.get_u32_le();
        let cluster = ClusterId::new(rest.get_u128_le());
        let newest = rest.get_u64_le();
        let nonce = rest.get_u32_le();
        let last = Some(Incarnation::new(boot, nonce)).filter(|last| *last != NEVER_STARTED);
        let mut groups = Vec::new();
        for _ in 0..rest.get_u32_le() {
            let (group, since, membership) =
                take_group(&mut rest).ok_or_else(|| damaged("its list of groups is truncated"))?;
            let membership = decode_membership(membership)
                .map_err(|error| MetaError::Damaged(format!("its membership: {error}")))?;
            groups.push(MetaGroup::new(Format { cluster, group, replica, membership }, since));
        }

        let retired =
            if version == VERSION { Some(Retired::default()) } else { take_retired(&mut rest) };
        let retired = retired
            .filter(|retired| !groups.iter().any(|group| retired.contains(group.format.group)))
            .ok_or_else(|| damaged("its list of retired ids is invalid"))?;
        let returns =
            if version == RETURNS_VERSION { take_returns(&mut rest) } else { Some(Returns::new()) };
        let returns = returns.ok_or_else(|| damaged("its list of returns is truncated"))?;
        if groups.is_empty() || !rest.is_empty() {
            return Err(damaged("its length is wrong"));
        }

        for group in &mut groups {
            if let Some(latest) = returns.get(&group.format.group) {
                Arc::make_mut(group).format.replica = latest.replica;
            }
        }
        Ok(Self { owner: Owner { cluster, replica }, groups, retired, returns, last, newest })
    }

    /// Reads a directory's META, or returns `None` if it is missing.
    pub(crate) fn read<F: FileSystem>(fs: &F, dir: &Path) -> Result<Option<Self>, MetaError> {
        let path = dir.join(META);
        if !fs.exists(&path).map_err(MetaError::Io)? {
            return Ok(None);
        }

        let read = |path: &Path| read_up_to(&fs.open_file(path)?, 0, LEN_MAX);
        let error = match read(&path).map_err(MetaError::Io).and_then(|bytes| Self::decode(&bytes))
        {
            Err(error @ (MetaError::Io(_) | MetaError::Damaged(_))) => error,
            decoded => return decoded.map(Some),
        };

        // Each replacement renames this file, so it is never older than META. Its halves differ if
        // it was not written completely.
        let bytes = read(&dir.join(META_TMP)).unwrap_or_default();
        let (first, second) = bytes.split_at(bytes.len() / 2);
        let meta = Self::decode_once(first).ok().filter(|_| first == second).ok_or(error)?;
        tracing::warn!(file = %path.display(), "using the copy of a damaged file; check the device");
        Ok(Some(meta))
    }

    /// Atomically and durably replaces a directory's META.
    pub(crate) fn write<F: FileSystem>(&self, fs: &F, dir: &Path) -> io::Result<()> {
        let temporary = dir.join(META_TMP);
        // Overwriting the reserved file in place works even on a full disk.
        let mut file = if fs.exists(&temporary)? {
            fs.open_file(&temporary)?
        } else {
            fs.create_file(&temporary)?
        };
        let bytes = self.encode();
        write_all(&mut file, &bytes, 0)?;
        file.set_size(bytes.len() as u64)?;
        sync(&mut file)?;
        fs.rename(&temporary, &dir.join(META))?;
        fs.sync_dir(dir)
    }

    /// Reserves disk space for the next replacement, with a copy of META. Succeeds without doing so
    /// if the disk is already full.
    pub(crate) fn reserve_meta_space<F: FileSystem>(&self, fs: &F, dir: &Path) -> io::Result<()> {
        let temporary = dir.join(META_TMP);
        if fs.exists(&temporary)? {
            return Ok(());
        }

        let room = if fs.needs_parity() { self.encode() } else { vec![0; self.encoded_len()] };
        let kept = fs.create_file(&temporary).and_then(|mut file| write_all(&mut file, &room, 0));
        match kept {
            Err(error) if is_full(&error) => match fs.remove(&temporary) {
                // The file could not even be created.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                // A short file left behind would pass for the reservation.
                removed => removed,
            },
            kept => kept,
        }
    }
}

/// Parses a group id, its first boot counter and its encoded initial membership.
fn take_group<'a>(rest: &mut &'a [u8]) -> Option<(GroupId, u32, &'a [u8])> {
    let group = GroupId::new(rest.try_get_u64_le().ok()?);
    let since = rest.try_get_u32_le().ok()?;
    let len = rest.try_get_u32_le().ok()? as usize;
    let (membership, after) = rest.split_at_checked(len)?;
    *rest = after;
    Some((group, since, membership))
}

/// Parses the ranges of retired ids.
fn take_retired(rest: &mut &[u8]) -> Option<Retired> {
    let count = rest.try_get_u32_le().ok()?;
    let range = |_| Some((rest.try_get_u64_le().ok()?, rest.try_get_u64_le().ok()?));
    Retired::from_ranges((0..count).map(range).collect::<Option<_>>()?)
}

/// Parses each group's latest returned replica.
fn take_returns(rest: &mut &[u8]) -> Option<Returns> {
    let count = rest.try_get_u32_le().ok()?;
    let entry = |_| {
        let group = GroupId::new(rest.try_get_u64_le().ok()?);
        let replica = ReplicaId::new(rest.try_get_u16_le().ok()?);
        let sequence = rest.try_get_u64_le().ok()?;
        let lsn = rest.try_get_u64_le().ok()?;
        Some((group, Return { replica, start: Position { sequence, lsn } }))
    };
    (0..count).map(entry).collect()
}
