//! Encodes and decodes messages and values.
//!
//! The format is little-endian and versioned, and is specified in docs/formats/log.md. A [`Value`]
//! has the same encoding in messages and in the log.
//!
//! # Invariants
//!
//! - Decoding never panics and never allocates for more items than the input can hold.
//! - Decoded payloads are slices of the input buffer.
//! - Encoding a decoded message reproduces its bytes.

mod membership;
mod snapshot;

use core::fmt;

use bytes::{BufMut, Bytes};

pub use crate::value::encode::{
    BATCH_HEADER_LEN, CLOSE_SESSION_LEN, COMMAND_HEADER_LEN, IN_SESSION_LEN, OPEN_SESSION_LEN,
    RAISE_LEN, command_kind,
};
pub use membership::{decode_membership, encode_membership};
pub use snapshot::{decode_snapshot_meta, encode_snapshot_meta};

use crate::agreement::MembershipDigest;
use crate::ballot::Ballot;
use crate::ids::{
    ClientId, ClusterId, Epoch, GroupId, Incarnation, LogClock, Priority, ReplicaId, RequestNumber,
    SessionId, SessionTtl, Slot,
};
use crate::message::{
    Accept, Accepted, Body, Commit, Confirm, Confirmed, Connectivity, Echo, Fetch, Fetched,
    Heartbeat, Message, Origin, Prepare, Promise, PromiseEntry, Refused, Reject, Removed,
    SlotState, Survey, Surveyed, Transfer,
};
use crate::value::encode::{COMMAND_VERSION, len_u32};
use crate::value::{Batch, Command, CommandKind, Level, Value};
use membership::put_membership;

/// The wire format version. A message with any other version is rejected.
#[doc(hidden)]
pub const VERSION: u16 = 7;
/// Length of a message header.
#[doc(hidden)]
pub const HEADER_LEN: usize = 48;
/// Length of a value header.
#[doc(hidden)]
pub const VALUE_HEADER_LEN: usize = 5;

/// Maximum length of a promise entry, excluding its value's bytes.
#[doc(hidden)]
pub const PROMISE_ENTRY_LEN: usize = 24;

/// Values of at least this length become separate chunks. Shorter values are copied.
const CHUNK_MIN: usize = 1024;
/// Length of a heartbeat's fixed fields, which precede the echo count.
const HEARTBEAT_LEN: usize = 64;
const ECHO_LEN: usize = 18;

/// The reason bytes could not be decoded. Undecodable bytes from a peer only increment a counter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum DecodeError {
    /// The format version is not [`VERSION`].
    Version(u16),
    /// The input ends early.
    Truncated,
    /// The input has trailing bytes.
    Trailing,
    /// The kind of a message, value or quorum rule is unknown.
    Kind(u8),
    /// A command's kind and version are unknown, so another release wrote it.
    CommandKind(u8, u8),
    /// The named field has an invalid value.
    Field(&'static str),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => {
                write!(f, "unsupported format version {version}: this release uses {VERSION}")
            }
            Self::Truncated => f.write_str("unexpected end of input"),
            Self::Trailing => f.write_str("trailing bytes after the end"),
            Self::Kind(kind) => write!(f, "unknown kind {kind}"),
            Self::CommandKind(kind, version) => {
                write!(f, "unknown command kind {kind} version {version}: a newer release wrote it")
            }
            Self::Field(name) => write!(f, "invalid value in field {name}"),
        }
    }
}

impl std::error::Error for DecodeError {}

// ---------------------------------------------------------------------------------------------
// Encoding

/// Builds chunks, copying small parts together and sharing large values.
struct Writer {
    chunks: Vec<Bytes>,
    head: Vec<u8>,
}

impl Writer {
    fn value(&mut self, value: &Value) {
        self.head.put_u8(value_kind(value));
        self.head.put_u32_le(len_u32(value.encoded_len()));
        match value {
            Value::Noop => {}
            Value::Membership(membership) => put_membership(&mut self.head, membership),
            Value::Batch(batch) => self.bytes(batch.encoded()),
        }
    }

    fn bytes(&mut self, bytes: &Bytes) {
        if bytes.len() < CHUNK_MIN {
            self.head.put_slice(bytes);
        } else {
            self.chunks.push(core::mem::take(&mut self.head).into());
            self.chunks.push(bytes.clone());
        }
    }

    fn values(&mut self, values: &[Value]) {
        self.head.put_u32_le(len_u32(values.len()));
        for value in values {
            self.value(value);
        }
    }

    fn finish(mut self) -> Vec<Bytes> {
        if self.chunks.is_empty() {
            return vec![self.head.into()];
        }
        if !self.head.is_empty() {
            self.chunks.push(self.head.into());
        }
        self.chunks
    }
}

/// Encodes a message as chunks that share its values' buffers.
pub fn encode(message: &Message) -> Vec<Bytes> {
    write(message, Vec::with_capacity(first_chunk_len(&message.body))).finish()
}

/// Exact for the messages that each slot causes, because `Bytes` allocates again if a buffer has room
/// to spare.
fn first_chunk_len(body: &Body) -> usize {
    const BALLOT_AND_NUMBER_LEN: usize = 18;

    let rest = if let Body::Accept(Accept { values, .. }) = body
        && let [value] = &values[..]
    {
        let copied = Some(value.encoded_len()).filter(|len| *len < CHUNK_MIN);
        size_of::<u64>() + size_of::<u32>() + VALUE_HEADER_LEN + copied.unwrap_or(0)
    } else if let Body::Accepted(_) = body {
        size_of::<u64>()
    } else if let Body::Commit(_) | Body::Confirm(_) | Body::Confirmed(_) = body {
        0
    } else {
        return 256;
    };
    HEADER_LEN + BALLOT_AND_NUMBER_LEN + rest
}

/// Encodes a message into `buffer` and decodes it again. The encoding stays in `buffer`.
#[cfg(any(test, feature = "sim"))]
pub(crate) fn round_trip(message: &Message, buffer: &mut Vec<u8>) -> Result<Message, DecodeError> {
    buffer.clear();
    let writer = write(message, core::mem::take(buffer));
    *buffer = if writer.chunks.is_empty() { writer.head } else { writer.finish().concat() };
    read(buffer, &Bytes::copy_from_slice)
}

fn write(message: &Message, head: Vec<u8>) -> Writer {
    let mut writer = Writer { chunks: Vec::new(), head };
    let origin = &message.origin;
    let mut fields = reserve(&mut writer.head, HEADER_LEN);
    fields.put_u16_le(VERSION);
    fields.put_u8(body_kind(&message.body));
    fields.put_u8(0);
    fields.put_u32_le(origin.epoch.number());
    fields.put_u128_le(origin.cluster.bits());
    fields.put_u64_le(origin.group.number());
    fields.put_u64_le(origin.incarnation.bits());
    fields.put_u16_le(origin.replica.number());
    fields.put_slice(&origin.membership.to_bytes());
    put_body(&mut writer, &message.body);
    writer
}

/// Appends `len` zero bytes and returns them, so that several fields need only one capacity check.
fn reserve(out: &mut Vec<u8>, len: usize) -> &mut [u8] {
    let start = out.len();
    out.resize(start + len, 0);
    &mut out[start..][..len]
}

fn put_body(writer: &mut Writer, body: &Body) {
    let head = &mut writer.head;
    match body {
        Body::Prepare(message) => {
            put_ballot(head, message.ballot);
            head.put_u64_le(message.from.number());
        }
        Body::Promise(message) => {
            put_ballot(head, message.ballot);
            head.put_u64_le(message.committed.number());
            head.put_u64_le(message.from.number());
            head.put_u64_le(message.through.number());
            head.put_u32_le(len_u32(message.entries.len()));
            for entry in &message.entries {
                put_entry(writer, entry);
            }
        }
        Body::Accept(message) => {
            put_ballot(head, message.ballot);
            head.put_u64_le(message.committed.number());
            head.put_u64_le(message.first.number());
            writer.values(&message.values);
        }
        Body::Accepted(message) => {
            put_ballot(head, message.ballot);
            head.put_u64_le(message.first.number());
            head.put_u64_le(message.last.number());
        }
        Body::Reject(message) => {
            put_ballot(head, message.refused);
            put_ballot(head, message.promised);
        }
        Body::Commit(message) => {
            put_ballot(head, message.ballot);
            head.put_u64_le(message.committed.number());
        }
        Body::Heartbeat(message) => put_heartbeat(head, message),
        Body::Fetch(message) => {
            head.put_u64_le(message.from.number());
            head.put_u64_le(message.through.number());
        }
        Body::Fetched(message) => {
            head.put_u64_le(message.first.number());
            head.put_u64_le(message.committed.number());
            head.put_u64_le(message.trimmed.number());
            writer.values(&message.values);
        }
        Body::Refused(message) => {
            head.put_u64_le(message.refused.bits());
            head.put_u64_le(message.remembered.bits());
        }
        Body::Confirm(Confirm { ballot, round }) | Body::Confirmed(Confirmed { ballot, round }) => {
            put_ballot(head, *ballot);
            head.put_u64_le(*round);
        }
        Body::Transfer(message) => {
            put_ballot(head, message.ballot);
            head.put_u64_le(message.committed.number());
            head.put_u64_le(message.released);
        }
        Body::Survey(message) => head.put_u64_le(message.round),
        Body::Surveyed(message) => put_surveyed(head, message),
        Body::Removed(message) => {
            head.put_u32_le(message.epoch.number());
            head.put_u64_le(message.from.number());
        }
    }
}

fn put_surveyed(head: &mut Vec<u8>, message: &Surveyed) {
    head.put_u64_le(message.asker.bits());
    head.put_u64_le(message.round);
    head.put_u64_le(message.committed.number());
    head.put_u64_le(message.highest.number());
}

fn put_heartbeat(head: &mut Vec<u8>, message: &Heartbeat) {
    let mut fields = reserve(head, HEARTBEAT_LEN);
    fields.put_u64_le(message.sequence);
    put_optional_ballot(&mut fields, message.promised);
    put_optional_ballot(&mut fields, message.leader);
    fields.put_u8(match message.connectivity {
        Connectivity::Partial => 0,
        Connectivity::Quorum => 1,
    });

    fields.put_u64_le(message.committed.number());
    fields.put_u64_le(message.durable.number());
    fields.put_u64_le(message.held.number());
    fields.put_u64_le(message.released);
    fields.put_u8(message.priority.number());
    head.put_u32_le(len_u32(message.echoes.len()));

    for echo in &message.echoes {
        let mut fields = reserve(head, ECHO_LEN);
        fields.put_u16_le(echo.peer.number());
        fields.put_u64_le(echo.incarnation.bits());
        fields.put_u64_le(echo.sequence);
    }
}

fn put_entry(writer: &mut Writer, entry: &PromiseEntry) {
    writer.head.put_u64_le(entry.slot.number());
    match &entry.state {
        SlotState::Accepted(ballot, value) => {
            writer.head.put_u8(0);
            put_ballot(&mut writer.head, *ballot);
            writer.value(value);
        }
        SlotState::Chosen(value) => {
            writer.head.put_u8(1);
            writer.value(value);
        }
        SlotState::Unknown(ballot) => {
            writer.head.put_u8(2);
            put_ballot(&mut writer.head, *ballot);
        }
    }
}

const fn body_kind(body: &Body) -> u8 {
    match body {
        Body::Prepare(_) => 1,
        Body::Promise(_) => 2,
        Body::Accept(_) => 3,
        Body::Accepted(_) => 4,
        Body::Reject(_) => 5,
        Body::Commit(_) => 6,
        Body::Heartbeat(_) => 7,
        Body::Fetch(_) => 8,
        Body::Fetched(_) => 9,
        Body::Refused(_) => 10,
        Body::Confirm(_) => 11,
        Body::Confirmed(_) => 12,
        Body::Transfer(_) => 13,
        Body::Survey(_) => 14,
        Body::Surveyed(_) => 15,
        Body::Removed(_) => 16,
    }
}

/// Returns the tag byte of a value, as used in messages and in the log.
#[doc(hidden)]
pub const fn value_kind(value: &Value) -> u8 {
    match value {
        Value::Noop => 0,
        Value::Membership(_) => 1,
        Value::Batch(_) => 2,
    }
}

/// Encodes a value without its kind and length, as the log stores it.
#[doc(hidden)]
pub fn encode_value(value: &Value) -> Bytes {
    match value {
        Value::Noop => Bytes::new(),
        Value::Membership(membership) => encode_membership(membership),
        Value::Batch(batch) => batch.encoded().clone(),
    }
}

fn put_ballot(out: &mut impl BufMut, ballot: Ballot) {
    out.put_u64_le(ballot.round());
    out.put_u16_le(ballot.leader().number());
}

fn put_optional_ballot(out: &mut impl BufMut, ballot: Option<Ballot>) {
    out.put_u8(u8::from(ballot.is_some()));
    put_ballot(out, ballot.unwrap_or(Ballot::new(0, ReplicaId::new(0))));
}

fn len_u16(len: usize) -> u16 {
    u16::try_from(len).expect("counts and addresses are bounded below 64 Ki")
}

// ---------------------------------------------------------------------------------------------
// Decoding

/// Turns a part of the input into `Bytes` that a decoded value can own.
type Keep<'a> = &'a dyn Fn(&[u8]) -> Bytes;

/// A cursor over the input.
struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        self.rest.split_off(..len).ok_or(DecodeError::Truncated)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(*array)
    }

    /// Splits off a reader for the next `len` bytes, so that several fields need only one length
    /// check.
    #[inline]
    fn fixed(&mut self, len: usize) -> Result<Self, DecodeError> {
        self.take(len).map(|rest| Self { rest })
    }

    #[inline]
    fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(|[byte]: [u8; 1]| byte)
    }

    #[inline]
    fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    #[inline]
    fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline]
    fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline]
    fn slot(&mut self) -> Result<Slot, DecodeError> {
        self.u64().map(Slot::new)
    }

    #[inline]
    fn replica(&mut self) -> Result<ReplicaId, DecodeError> {
        self.u16().map(ReplicaId::new)
    }

    #[inline]
    fn incarnation(&mut self) -> Result<Incarnation, DecodeError> {
        self.u64().map(Incarnation::from_bits)
    }

    fn session(&mut self) -> Result<SessionId, DecodeError> {
        self.array().map(|bytes| SessionId::new(u128::from_le_bytes(bytes)))
    }

    #[inline]
    fn ballot(&mut self) -> Result<Ballot, DecodeError> {
        let round = self.u64()?;
        Ok(Ballot::new(round, self.replica()?))
    }

    fn optional_ballot(&mut self) -> Result<Option<Ballot>, DecodeError> {
        let present = self.u8()?;
        let ballot = self.ballot()?;
        match present {
            0 if ballot == Ballot::new(0, ReplicaId::new(0)) => Ok(None),
            1 => Ok(Some(ballot)),
            _ => Err(DecodeError::Field("optional ballot")),
        }
    }

    #[inline]
    fn zeros(&mut self, len: usize, field: &'static str) -> Result<(), DecodeError> {
        if self.take(len)?.iter().any(|byte| *byte != 0) {
            return Err(DecodeError::Field(field));
        }
        Ok(())
    }

    /// Reads an item count and checks that the remaining input can hold that many items of at least
    /// `item_min` bytes. This limits allocation.
    fn count(&mut self, item_min: usize) -> Result<usize, DecodeError> {
        let count = self.u32()? as usize;
        if count > self.rest.len() / item_min {
            return Err(DecodeError::Truncated);
        }
        Ok(count)
    }

    /// Reads a count followed by that many items.
    fn list<T>(
        &mut self,
        item_min: usize,
        mut item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.count(item_min)?;
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn value(&mut self, keep: Keep) -> Result<Value, DecodeError> {
        let kind = self.u8()?;
        let len = self.u32()? as usize;
        decode_value(kind, keep(self.take(len)?))
    }

    fn values(&mut self, keep: Keep) -> Result<Vec<Value>, DecodeError> {
        self.list(VALUE_HEADER_LEN, |reader| reader.value(keep))
    }

    fn entry(&mut self, keep: Keep) -> Result<PromiseEntry, DecodeError> {
        let slot = self.slot()?;
        let state = match self.u8()? {
            0 => SlotState::Accepted(self.ballot()?, self.value(keep)?),
            1 => SlotState::Chosen(self.value(keep)?),
            2 => SlotState::Unknown(self.ballot()?),
            kind => return Err(DecodeError::Kind(kind)),
        };
        Ok(PromiseEntry { slot, state })
    }

    fn end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }
}

/// Decodes a message. Payloads are slices of `bytes` and keep it alive.
pub fn decode(bytes: &Bytes) -> Result<Message, DecodeError> {
    read(bytes, &|part| bytes.slice_ref(part))
}

fn read(bytes: &[u8], keep: Keep) -> Result<Message, DecodeError> {
    let mut reader = Reader { rest: bytes };
    let version = reader.u16()?;
    if version != VERSION {
        return Err(DecodeError::Version(version));
    }

    let mut head = reader.fixed(HEADER_LEN - size_of_val(&version))?;
    let kind = head.u8()?;
    head.zeros(1, "flags")?;

    let epoch = Epoch::new(head.u32()?);
    let cluster = ClusterId::new(head.array().map(u128::from_le_bytes)?);
    let group = GroupId::new(head.u64()?);
    let incarnation = head.incarnation()?;
    let replica = head.replica()?;
    let membership = MembershipDigest::from_bytes(head.array()?);
    let body = decode_body(kind, &mut reader, keep)?;
    reader.end()?;

    let origin = Origin { cluster, group, epoch, membership, replica, incarnation };
    Ok(Message { origin, body })
}

#[expect(clippy::inline_always, reason = "otherwise each body is copied twice")]
#[inline(always)]
fn decode_body(kind: u8, reader: &mut Reader, keep: Keep) -> Result<Body, DecodeError> {
    Ok(match kind {
        1 => Prepare { ballot: reader.ballot()?, from: reader.slot()? }.into(),
        2 => decode_promise(reader, keep)?.into(),
        3 => {
            let ballot = reader.ballot()?;
            let committed = reader.slot()?;
            let first = reader.slot()?;
            let values = reader.values(keep)?;
            if values.is_empty() || first == Slot::ZERO {
                return Err(DecodeError::Field("values"));
            }
            within_slots(first, values.len())?;
            Accept { ballot, committed, first, values }.into()
        }
        4 => {
            let ballot = reader.ballot()?;
            let first = reader.slot()?;
            let last = reader.slot()?;
            if last < first || first == Slot::ZERO {
                return Err(DecodeError::Field("last"));
            }
            Accepted { ballot, first, last }.into()
        }
        5 => Reject { refused: reader.ballot()?, promised: reader.ballot()? }.into(),
        6 => Commit { ballot: reader.ballot()?, committed: reader.slot()? }.into(),
        7 => decode_heartbeat(reader)?.into(),
        8 => Fetch { from: reader.slot()?, through: reader.slot()? }.into(),
        9 => {
            let first = reader.slot()?;
            let committed = reader.slot()?;
            let trimmed = reader.slot()?;
            let values = reader.values(keep)?;
            within_slots(first, values.len())?;
            Fetched { first, values, committed, trimmed }.into()
        }
        10 => Refused { refused: reader.incarnation()?, remembered: reader.incarnation()? }.into(),
        11 => Confirm { ballot: reader.ballot()?, round: reader.u64()? }.into(),
        12 => Confirmed { ballot: reader.ballot()?, round: reader.u64()? }.into(),
        13 => {
            let ballot = reader.ballot()?;
            let committed = reader.slot()?;
            let released = reader.u64()?;
            Transfer { ballot, committed, released }.into()
        }
        14 => Survey { round: reader.u64()? }.into(),
        15 => {
            let asker = reader.incarnation()?;
            let round = reader.u64()?;
            let committed = reader.slot()?;
            let highest = reader.slot()?;
            if highest < committed {
                return Err(DecodeError::Field("highest"));
            }
            Surveyed { asker, round, committed, highest }.into()
        }
        16 => Removed { epoch: Epoch::new(reader.u32()?), from: reader.slot()? }.into(),
        kind => return Err(DecodeError::Kind(kind)),
    })
}

fn within_slots(first: Slot, count: usize) -> Result<(), DecodeError> {
    first.number().checked_add(count as u64).map(|_| ()).ok_or(DecodeError::Field("first"))
}

fn decode_promise(reader: &mut Reader, keep: Keep) -> Result<Promise, DecodeError> {
    let ballot = reader.ballot()?;
    let committed = reader.slot()?;
    let from = reader.slot()?;
    let through = reader.slot()?;
    let entries = reader.list(9, |reader| reader.entry(keep))?;
    let inside = entries.iter().all(|entry| from <= entry.slot && entry.slot <= through);
    let rising = entries.windows(2).all(|pair| pair[0].slot < pair[1].slot);
    if !inside || !rising {
        return Err(DecodeError::Field("entries"));
    }
    Ok(Promise { ballot, committed, from, through, entries })
}

fn decode_heartbeat(reader: &mut Reader) -> Result<Heartbeat, DecodeError> {
    let mut fields = reader.fixed(HEARTBEAT_LEN)?;
    let sequence = fields.u64()?;
    let promised = fields.optional_ballot()?;
    let leader = fields.optional_ballot()?;
    let connectivity = match fields.u8()? {
        0 => Connectivity::Partial,
        1 => Connectivity::Quorum,
        _ => return Err(DecodeError::Field("connectivity")),
    };

    let committed = fields.slot()?;
    let durable = fields.slot()?;
    let held = fields.slot()?;
    let released = fields.u64()?;
    let priority = Priority::new(fields.u8()?);
    let echoes = reader.list(ECHO_LEN, |reader| {
        let mut reader = reader.fixed(ECHO_LEN)?;
        let peer = reader.replica()?;
        let incarnation = reader.incarnation()?;
        Ok(Echo { peer, incarnation, sequence: reader.u64()? })
    })?;

    Ok(Heartbeat {
        sequence,
        echoes,
        promised,
        leader,
        connectivity,
        committed,
        durable,
        held,
        released,
        priority,
    })
}

/// Decodes a value from the outputs of [`value_kind`] and [`encode_value`].
#[doc(hidden)]
pub fn decode_value(kind: u8, bytes: Bytes) -> Result<Value, DecodeError> {
    match kind {
        0 if bytes.is_empty() => Ok(Value::Noop),
        0 => Err(DecodeError::Trailing),
        1 => Ok(Value::Membership(decode_membership(&bytes)?.into())),
        2 => Ok(Value::Batch(decode_batch(bytes)?)),
        kind => Err(DecodeError::Kind(kind)),
    }
}

fn decode_batch(bytes: Bytes) -> Result<Batch, DecodeError> {
    let mut reader = Reader { rest: &bytes };
    let clock = LogClock::from_millis(reader.u64()?);
    let commands = reader.list(COMMAND_HEADER_LEN, |reader| decode_command(reader, &bytes))?;
    if commands.is_empty() {
        return Err(DecodeError::Field("count"));
    }

    reader.end()?;
    Ok(Batch::decoded(clock, commands, bytes))
}

fn decode_command(reader: &mut Reader, whole: &Bytes) -> Result<Command, DecodeError> {
    let code = reader.u8()?;
    let version = reader.u8()?;
    if code > 4 || version != COMMAND_VERSION {
        return Err(DecodeError::CommandKind(code, version));
    }

    let is_group = match reader.u16()? {
        0 => false,
        1 => true,
        _ => return Err(DecodeError::Field("group")),
    };

    let len = reader.u32()? as usize;
    let client = ClientId::new(reader.u64()?);
    let request = RequestNumber::new(reader.u64()?);
    let acknowledged_below = RequestNumber::new(reader.u64()?);
    let mut body = reader.fixed(len)?;

    let kind = match code {
        0 => CommandKind::Apply,
        1 => CommandKind::OpenSession {
            session: body.session()?,
            ttl: SessionTtl::from_millis(body.u64()?),
        },
        2 => CommandKind::InSession {
            session: body.session()?,
            request: RequestNumber::new(body.u64()?),
        },
        3 => CommandKind::CloseSession { session: body.session()? },
        _ => {
            let library = body.u16()?;
            body.zeros(2, "level")?;
            CommandKind::Raise { level: Level { library, machine: body.u32()? } }
        }
    };

    if !matches!(kind, CommandKind::Apply | CommandKind::InSession { .. }) {
        body.end()?;
        if is_group {
            return Err(DecodeError::Field("group"));
        }
    }

    let payload = whole.slice_ref(body.rest);
    Ok(Command { kind, client, request, acknowledged_below, is_group, payload })
}
