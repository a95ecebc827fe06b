//! Encodes and decodes the frames of the client protocol (docs/formats/client.md).
//!
//! # Invariants
//!
//! - A frame's length is checked before anything is allocated, and buffers grow only as bytes
//!   arrive.
//! - Decoding never panics.
//! - A decoded request or answer encodes to the same bytes.

use core::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, RequestNumber, SessionId, SessionTtl, Slot};

use crate::runtime::wire::payload::Payload;
use crate::runtime::wire::{OUTDATED, UPGRADE_STEPS};
use crate::types::error::{ClientError, Incompatibility, Rejection, Uncertainty};
use crate::types::request::{Consistency, SessionRequest};

/// The protocol version, which both sides send in their greeting.
const VERSION: u16 = 3;
/// The size of the length prefix of each frame.
pub(crate) const LENGTH_BYTES: usize = 4;
/// The maximum size of a request's or answer's header.
pub(crate) const HEAD_BYTES: usize = 48;
/// The size of the group id that a routed request adds to its header.
pub(crate) const GROUP_BYTES: usize = 8;
/// The size that a [`Request::patience`] adds. It does not count towards the limit of a frame.
pub(crate) const PATIENCE_BYTES: usize = 4;
/// The bits of a request's flags that announce its group and its patience.
const FLAG_ROUTED: u8 = 1;
const FLAG_PATIENCE: u8 = 2;
/// The maximum size of a greeting. It leaves space for later versions to add fields.
pub(crate) const GREETING_BYTES_MAX: usize = 1024;
/// The bit of a [`Welcome`]'s features that announces [`Operation::Close`].
const FEATURE_CLOSE: u32 = 1;
/// The bit of a [`Hello`]'s features that announces [`Hello::removes_defaults`].
const FEATURE_REMOVES_DEFAULTS: u32 = 2;
/// The bit of a [`Welcome`]'s features that announces [`Request::group`].
const FEATURE_ROUTE: u32 = 4;
/// The bit of a [`Welcome`]'s features that announces the operations with a [`Version`].
const FEATURE_VERSIONS: u32 = 8;
/// The bit of a [`Welcome`]'s features that announces [`Request::patience`].
const FEATURE_PATIENCE: u32 = 16;
/// The bit of a [`Welcome`]'s features that announces [`Operation::Feed`].
const FEATURE_FEED: u32 = 64;
/// The number of a link's unanswered [`Operation::Wait`]s and [`Operation::Feed`]s that do not count as requests.
pub(crate) const WAITS_MAX: usize = 1024;
/// The bits that a remote client's session id may use. The others are zero (rule C1).
pub(crate) const SESSION_ID_MASK: u128 = u128::MAX >> 16;
/// The length at which error messages are truncated.
const MESSAGE_BYTES_MAX: usize = 1024;
/// The initial capacity of a frame's buffer.
const BODY_FIRST: usize = 4 * 1024;
/// The largest buffer that several frames share. Any one of them keeps all of it in memory.
const SHARED_BYTES_MAX: usize = 4 * 1024;

/// The client's greeting.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Hello {
    /// The cluster that the client expects.
    pub(crate) cluster: ClusterId,
    pub(crate) group: GroupId,
    /// The largest frame that the client accepts.
    pub(crate) frame_max: u32,
    /// Whether the client reads [`Rejection::Unsupported`], and then sends the command again without
    /// the named fields if they hold their defaults.
    pub(crate) removes_defaults: bool,
}

/// The node's answer to [`Hello`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Welcome {
    pub(crate) cluster: ClusterId,
    pub(crate) group: GroupId,
    /// The largest frame that the node accepts.
    pub(crate) frame_max: u32,
    /// The number of unanswered requests at which the node stops reading.
    pub(crate) requests_max: u32,
    /// The node's replica id.
    pub(crate) replica: ReplicaId,
    /// The leader, if the node knows one.
    pub(crate) leader: Option<ReplicaId>,
    /// Whether the node accepts requests that name a group, and those that
    /// [are versioned](Operation::is_versioned).
    pub(crate) can_route: bool,
    /// Whether the node accepts [`Operation::Feed`].
    pub(crate) has_feeds: bool,
    /// Whether the node runs a release before 0.1.8, which accepts no [`Request::patience`].
    pub(crate) is_outdated: bool,
}

impl Welcome {
    /// Returns whether the node accepts this operation in a request that names a group.
    pub(crate) fn routes(self, operation: &Operation) -> bool {
        if matches!(operation, Operation::Feed(_)) { self.has_feeds } else { self.can_route }
    }
}

/// Orders the states of a group, also across its forced recoveries, which may reuse slots.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Version {
    pub(crate) recoveries: u32,
    pub(crate) slot: Slot,
}

/// The operation that a request asks for.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Operation {
    /// Applies a command, exactly once if it has a session header.
    Command(Option<SessionRequest>, Payload),
    /// Opens a session.
    Open(SessionId, SessionTtl),
    /// Closes a session.
    Close(SessionId),
    /// Runs a query.
    Read(Consistency, Bytes),
    /// Asks for the kind and the type of the group that the request names.
    Describe,
    /// Runs a query on this version or a later one, or else linearizably, and reports the version.
    VersionedRead(Option<Version>, Bytes),
    /// Reports the replica's version once it has reached this one, or shortly before the timeout.
    Wait(Version),
    /// Waits for the page of a change feed that begins at this position. It is always routed.
    Feed(Bytes),
}

impl Operation {
    /// Returns whether the operation changes nothing.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Self::Read(..) | Self::Describe | Self::Feed(_)) || self.is_versioned()
    }

    /// Returns whether the answer has a [`Version`]. Such an operation is always routed.
    pub(crate) fn is_versioned(&self) -> bool {
        matches!(self, Self::VersionedRead(..) | Self::Wait(_))
    }

    pub(crate) fn payload_len(&self) -> usize {
        match self {
            Self::Command(_, payload) => payload.bytes.len(),
            Self::Read(_, query) | Self::VersionedRead(_, query) | Self::Feed(query) => query.len(),
            Self::Open(..) | Self::Close(_) | Self::Describe | Self::Wait(_) => 0,
        }
    }
}

/// A client's request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Request {
    /// Chosen by the client, and unique among the link's unanswered requests.
    pub(crate) number: u64,
    /// How long the node may take, in whole milliseconds.
    pub(crate) timeout: Duration,
    /// The time after which the node ends the request, unless it makes headway. Until the answer, it
    /// sends [`Frame::Working`].
    pub(crate) patience: Option<Duration>,
    /// The group to route the request to. `None` means the group of the greeting.
    pub(crate) group: Option<GroupId>,
    pub(crate) operation: Operation,
}

/// The result of a successful request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Done {
    /// A slot by which the request has taken effect. Zero for a read without a version.
    pub(crate) slot: Slot,
    /// The encoded reply or answer.
    pub(crate) payload: Bytes,
}

pub(crate) type Outcome = Result<Done, ClientError>;

/// The outcome of the request with this number.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Answer {
    pub(crate) number: u64,
    pub(crate) outcome: Outcome,
}

/// A frame in either direction.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Frame {
    Hello(Hello),
    Welcome(Welcome),
    Request(Request),
    Answer(Answer),
    /// The node's last frame: it has answered every request that it accepted, and accepts no more.
    Goodbye,
    /// The node is alive, and will answer each request that has a patience.
    Working,
}

/// A protocol violation by the other side.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("a frame claims {bytes} bytes, but the limit is {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error("malformed frame")]
    Malformed,
    #[error("client protocol version {0} is incompatible with version {VERSION}")]
    Version(u16),
    #[error("this node belongs to another cluster or group")]
    WrongCluster,
    #[error("{0} {OUTDATED}; {UPGRADE_STEPS}")]
    Outdated(ReplicaId),
    #[error("unexpected kind of frame")]
    UnexpectedFrame,
    /// A request reuses the number of an unanswered one, or an answer has no matching request.
    #[error("unexpected request number {0}")]
    Number(u64),
}

/// Appends a length-prefixed frame to `out`.
pub(crate) fn encode(out: &mut BytesMut, frame: &Frame) {
    let start = out.len();
    out.put_u32_le(0);
    match frame {
        Frame::Hello(hello) => {
            let Hello { cluster, group, frame_max, removes_defaults } = *hello;
            let features = if removes_defaults { FEATURE_REMOVES_DEFAULTS } else { 0 };
            put_greeting(out, 1, 0, frame_max, features, cluster, group);
        }
        Frame::Welcome(welcome) => {
            let Welcome { cluster, group, frame_max, requests_max, replica, leader, .. } = *welcome;
            let route = if welcome.can_route { FEATURE_ROUTE | FEATURE_VERSIONS } else { 0 };
            let feed = if welcome.has_feeds { FEATURE_FEED } else { 0 };
            let features = route
                | feed
                | if welcome.is_outdated { 0 } else { FEATURE_CLOSE | FEATURE_PATIENCE };
            put_greeting(out, 2, replica.number(), frame_max, features, cluster, group);
            out.put_u32_le(requests_max);
            out.put_u16_le(u16::from(leader.is_some()));
            out.put_u16_le(leader.map_or(0, ReplicaId::number));
        }
        Frame::Request(request) => put_request(out, request),
        Frame::Answer(Answer { number, outcome: Ok(done) }) => {
            put_head(out, 5, 0, *number);
            out.put_u64_le(done.slot.number());
            out.put_slice(&done.payload);
        }
        Frame::Answer(Answer { number, outcome: Err(error) }) => put_error(out, *number, error),
        Frame::Goodbye => put_head(out, 7, 0, 0),
        Frame::Working => put_head(out, 8, 0, 0),
    }

    let len = (out.len() - start - LENGTH_BYTES) as u32;
    out[start..start + LENGTH_BYTES].copy_from_slice(&len.to_le_bytes());
}

/// Appends the frame of a successful answer up to its payload, which the caller must send next.
pub(crate) fn encode_without_payload(out: &mut BytesMut, number: u64, done: &Done) {
    let start = out.len();
    let outcome = Ok(Done { slot: done.slot, payload: Bytes::new() });
    encode(out, &Frame::Answer(Answer { number, outcome }));

    let len = (out.len() - start - LENGTH_BYTES + done.payload.len()) as u32;
    out[start..start + LENGTH_BYTES].copy_from_slice(&len.to_le_bytes());
}

fn put_greeting(
    out: &mut BytesMut,
    kind: u8,
    replica: u16,
    frame_max: u32,
    features: u32,
    cluster: ClusterId,
    group: GroupId,
) {
    out.put_slice(&[kind, b'P', b'X', b'C']);
    out.put_u16_le(VERSION);
    out.put_u16_le(replica);
    out.put_u32_le(frame_max);
    out.put_u32_le(features);
    out.put_u128_le(cluster.bits());
    out.put_u64_le(group.number());
}

/// Appends the header of a frame from the node.
fn put_head(out: &mut BytesMut, kind: u8, detail: u8, number: u64) {
    out.put_slice(&[kind, detail, 0, 0]);
    out.put_u32_le(0);
    out.put_u64_le(number);
}

fn put_request_head(out: &mut BytesMut, kind: u8, detail: u8, request: &Request) {
    let is_group = matches!(&request.operation, Operation::Command(_, payload) if payload.is_group);
    let flags =
        request.group.map_or(0, |_| FLAG_ROUTED) | request.patience.map_or(0, |_| FLAG_PATIENCE);
    out.put_slice(&[kind, detail, is_group.into(), flags]);
    put_millis(out, request.timeout);
    out.put_u64_le(request.number);
    if let Some(group) = request.group {
        out.put_u64_le(group.number());
    }
    if let Some(patience) = request.patience {
        put_millis(out, patience);
    }
}

fn put_millis(out: &mut BytesMut, time: Duration) {
    out.put_u32_le(u32::try_from(time.as_millis()).unwrap_or(u32::MAX));
}

fn put_request(out: &mut BytesMut, request: &Request) {
    match &request.operation {
        Operation::Command(None, payload) => {
            put_request_head(out, 3, 0, request);
            out.put_slice(&payload.bytes);
        }
        Operation::Command(Some(name), payload) => {
            put_request_head(out, 3, 1, request);
            out.put_u128_le(name.session.bits());
            out.put_u64_le(name.request.number());
            out.put_u64_le(name.acknowledged_below.number());
            out.put_slice(&payload.bytes);
        }
        Operation::Open(session, ttl) => {
            put_request_head(out, 3, 2, request);
            out.put_u128_le(session.bits());
            out.put_u64_le(ttl.millis());
        }
        Operation::Close(session) => {
            put_request_head(out, 3, 3, request);
            out.put_u128_le(session.bits());
        }
        Operation::Read(consistency, payload) => {
            let (detail, argument) = match *consistency {
                Consistency::Linearizable => (0, 0),
                Consistency::AtLeast(slot) => (1, slot.number()),
                Consistency::Quorum => (3, 0),
                Consistency::Stale { lag_max } => {
                    (2, u64::try_from(lag_max.as_millis()).unwrap_or(u64::MAX))
                }
            };

            put_request_head(out, 4, detail, request);
            out.put_u64_le(argument);
            out.put_slice(payload);
        }
        Operation::Describe => put_request_head(out, 4, 4, request),
        Operation::VersionedRead(None, query) => {
            put_request_head(out, 4, 5, request);
            out.put_slice(query);
        }
        Operation::VersionedRead(Some(floor), query) => {
            put_request_head(out, 4, 6, request);
            put_version(out, *floor);
            out.put_slice(query);
        }
        Operation::Wait(version) => {
            put_request_head(out, 4, 7, request);
            put_version(out, *version);
        }
        Operation::Feed(position) => {
            put_request_head(out, 4, 8, request);
            out.put_slice(position);
        }
    }
}

fn put_version(out: &mut BytesMut, version: Version) {
    out.put_u32_le(version.recoveries);
    out.put_u64_le(version.slot.number());
}

fn put_error(out: &mut BytesMut, number: u64, error: &ClientError) {
    let detail = match error {
        // Clients of every release try another node after this code.
        ClientError::Rejected(Rejection::NoLeader | Rejection::Diverged) => 1,
        ClientError::Rejected(Rejection::Busy) => 2,
        ClientError::Rejected(Rejection::TooLarge { .. }) => 3,
        ClientError::Rejected(Rejection::StorageFull) => 4,
        ClientError::Rejected(Rejection::Superseded) => 5,
        ClientError::Rejected(Rejection::TimedOut) => 6,
        ClientError::Rejected(Rejection::Stopped) => 7,
        ClientError::Rejected(Rejection::Codec(_) | Rejection::Panicked(_)) => 8,
        ClientError::Rejected(Rejection::Answer(_)) => 9,
        // All but the first arise only in the client.
        ClientError::Rejected(
            Rejection::Unreachable
            | Rejection::ReservedSessionId
            | Rejection::NotLocal
            | Rejection::Token(_)
            | Rejection::ClusterReplaced,
        ) => 10,
        ClientError::Rejected(Rejection::SessionUnknown) => 11,
        ClientError::Rejected(Rejection::StaleRequest) => 12,
        ClientError::Rejected(Rejection::NoQuorum) => 13,
        ClientError::Rejected(Rejection::Unsettled { .. }) => 14,
        ClientError::Rejected(Rejection::Level { .. }) => 15,
        ClientError::Rejected(Rejection::Unsupported(_)) => 16,
        ClientError::Rejected(Rejection::UnknownGroup) => 17,
        ClientError::Rejected(Rejection::RetiredGroup) => 18,
        ClientError::Rejected(Rejection::GroupRefused(_)) => 19,
        ClientError::Rejected(Rejection::NotRouted) => 20,
        ClientError::ReplyNotKept { .. } => 0x40,
        // The caller's own handle makes the second from the replies, so no node sends it.
        ClientError::Unknown(Uncertainty::Timeout) | ClientError::PartlyApplied { .. } => 0x81,
        ClientError::Unknown(Uncertainty::Stopped) => 0x82,
        ClientError::Unknown(Uncertainty::LeaderChanged) => 0x83,
        ClientError::Unknown(Uncertainty::LinkLost) => 0x84,
        ClientError::Unknown(Uncertainty::SessionLost) => 0x85,
        ClientError::Unknown(Uncertainty::Skipped) => 0x86,
    };
    put_head(out, 6, detail, number);

    match error {
        ClientError::Rejected(Rejection::TooLarge { bytes, bytes_max }) => {
            out.put_u64_le(*bytes as u64);
            out.put_u64_le(*bytes_max as u64);
        }
        ClientError::Rejected(Rejection::Level { needed, raised }) => {
            out.put_u32_le(*needed);
            out.put_u32_le(*raised);
        }
        ClientError::Rejected(
            Rejection::Codec(message)
            | Rejection::Panicked(message)
            | Rejection::Answer(message)
            | Rejection::GroupRefused(message),
        ) => {
            put_message(out, message);
        }
        ClientError::Rejected(Rejection::Unsupported(incompatibility)) => {
            let members = incompatibility.members.iter().take(u8::MAX.into());
            out.put_u8(members.len() as u8);
            members.for_each(|member| out.put_u16_le(member.number()));
            put_message(out, &incompatibility.what);
        }
        ClientError::Rejected(Rejection::Unsettled { slot })
        | ClientError::ReplyNotKept { slot } => out.put_u64_le(slot.number()),
        ClientError::Rejected(_) | ClientError::Unknown(_) | ClientError::PartlyApplied { .. } => {}
    }
}

fn put_message(out: &mut BytesMut, message: &str) {
    let cut = |end: &usize| message.is_char_boundary(*end);
    let end = (0..=message.len().min(MESSAGE_BYTES_MAX)).rev().find(cut).unwrap_or(0);
    out.put_slice(&message.as_bytes()[..end]);
}

/// Decodes a frame's body, which excludes the length prefix.
pub(crate) fn decode(mut body: Bytes) -> Result<Frame, ProtocolError> {
    let rest = &mut body;
    let [kind, detail, a, b] = take(rest)?;
    if let 1 | 2 = kind {
        return greeting(kind, [detail, a, b], rest);
    }
    let timeout = u32::from_le_bytes(take(rest)?);
    let number = u64::from_le_bytes(take(rest)?);
    let is_group = a == 1 && kind == 3 && detail < 2;
    let known_flags = if matches!(kind, 3 | 4) { FLAG_ROUTED | FLAG_PATIENCE } else { 0 };
    if a != u8::from(is_group) || b & !known_flags != 0 {
        return Err(ProtocolError::Malformed);
    }

    let is_routed = b & FLAG_ROUTED != 0;
    let group =
        is_routed.then(|| take(rest).map(u64::from_le_bytes).map(GroupId::new)).transpose()?;
    let patience =
        (b & FLAG_PATIENCE != 0).then(|| take(rest).map(u32::from_le_bytes)).transpose()?;
    let request = |operation| {
        let timeout = Duration::from_millis(timeout.into());
        let patience = patience.map(|millis| Duration::from_millis(millis.into()));
        Frame::Request(Request { number, timeout, patience, group, operation })
    };
    match (kind, detail) {
        (3, detail) => command(detail, is_group, rest).map(request),
        (4, 4) if is_routed => whole(rest, request(Operation::Describe)),
        (4, 5 | 6) if is_routed => {
            let floor = (detail == 6).then(|| version(rest)).transpose()?;
            Ok(request(Operation::VersionedRead(floor, core::mem::take(rest))))
        }
        (4, 7) if is_routed => {
            let operation = Operation::Wait(version(rest)?);
            whole(rest, request(operation))
        }
        (4, 8) if is_routed => Ok(request(Operation::Feed(core::mem::take(rest)))),
        (4, detail) => {
            let argument = u64::from_le_bytes(take(rest)?);
            let consistency = match (detail, argument) {
                (0, 0) => Consistency::Linearizable,
                (1, slot) => Consistency::AtLeast(Slot::new(slot)),
                (3, 0) => Consistency::Quorum,
                (2, millis) => Consistency::Stale { lag_max: Duration::from_millis(millis) },
                _ => return Err(ProtocolError::Malformed),
            };
            Ok(request(Operation::Read(consistency, core::mem::take(rest))))
        }
        (5, 0) if timeout == 0 => {
            let slot = Slot::new(u64::from_le_bytes(take(rest)?));
            let done = Done { slot, payload: core::mem::take(rest) };
            Ok(Frame::Answer(Answer { number, outcome: Ok(done) }))
        }
        (6, detail) if timeout == 0 => {
            Ok(Frame::Answer(Answer { number, outcome: Err(error(detail, rest)?) }))
        }
        (7, 0) if (timeout, number) == (0, 0) => whole(rest, Frame::Goodbye),
        (8, 0) if (timeout, number) == (0, 0) => whole(rest, Frame::Working),
        _ => Err(ProtocolError::Malformed),
    }
}

fn version(rest: &mut Bytes) -> Result<Version, ProtocolError> {
    let recoveries = u32::from_le_bytes(take(rest)?);
    Ok(Version { recoveries, slot: Slot::new(u64::from_le_bytes(take(rest)?)) })
}

fn greeting(kind: u8, magic: [u8; 3], rest: &mut Bytes) -> Result<Frame, ProtocolError> {
    let version = u16::from_le_bytes(take(rest)?);
    if magic != *b"PXC" {
        return Err(ProtocolError::Malformed);
    }
    if version != VERSION {
        return Err(ProtocolError::Version(version));
    }

    let replica = ReplicaId::new(u16::from_le_bytes(take(rest)?));
    let frame_max = u32::from_le_bytes(take(rest)?);
    let features = u32::from_le_bytes(take(rest)?);
    let cluster = ClusterId::new(u128::from_le_bytes(take(rest)?));
    let group = GroupId::new(u64::from_le_bytes(take(rest)?));
    if kind == 1 {
        let removes_defaults = features & FEATURE_REMOVES_DEFAULTS != 0;
        return Ok(Frame::Hello(Hello { cluster, group, frame_max, removes_defaults }));
    }

    let requests_max = u32::from_le_bytes(take(rest)?);
    let known = u16::from_le_bytes(take(rest)?);
    let leader = ReplicaId::new(u16::from_le_bytes(take(rest)?));
    let leader = (known == 1).then_some(leader);
    let welcome = Welcome {
        cluster,
        group,
        frame_max,
        requests_max,
        replica,
        leader,
        can_route: features & FEATURE_ROUTE != 0,
        has_feeds: features & FEATURE_FEED != 0,
        is_outdated: features & FEATURE_PATIENCE == 0,
    };
    Ok(Frame::Welcome(welcome))
}

fn command(detail: u8, is_group: bool, rest: &mut Bytes) -> Result<Operation, ProtocolError> {
    if detail == 0 {
        return Ok(Operation::Command(None, Payload::new(core::mem::take(rest), is_group)));
    }

    let session = SessionId::new(u128::from_le_bytes(take(rest)?));
    if detail == 3 {
        return whole(rest, Operation::Close(session));
    }

    let number = u64::from_le_bytes(take(rest)?);
    match detail {
        1 => {
            let request = RequestNumber::new(number);
            let acknowledged_below = RequestNumber::new(u64::from_le_bytes(take(rest)?));
            let name = SessionRequest { session, request, acknowledged_below };
            let payload = Payload::new(core::mem::take(rest), is_group);
            Ok(Operation::Command(Some(name), payload))
        }
        2 => whole(rest, Operation::Open(session, SessionTtl::from_millis(number))),
        _ => Err(ProtocolError::Malformed),
    }
}

fn error(detail: u8, rest: &mut Bytes) -> Result<ClientError, ProtocolError> {
    let rejected = match detail {
        1 => Rejection::NoLeader,
        2 => Rejection::Busy,
        3 => Rejection::TooLarge {
            bytes: u64::from_le_bytes(take(rest)?) as usize,
            bytes_max: u64::from_le_bytes(take(rest)?) as usize,
        },
        4 => Rejection::StorageFull,
        5 => Rejection::Superseded,
        6 => Rejection::TimedOut,
        7 => Rejection::Stopped,
        8 => Rejection::Codec(message(rest)?),
        9 => Rejection::Answer(message(rest)?),
        10 => Rejection::Unreachable,
        11 => Rejection::SessionUnknown,
        12 => Rejection::StaleRequest,
        13 => Rejection::NoQuorum,
        15 => Rejection::Level {
            needed: u32::from_le_bytes(take(rest)?),
            raised: u32::from_le_bytes(take(rest)?),
        },
        14 => Rejection::Unsettled { slot: Slot::new(u64::from_le_bytes(take(rest)?)) },
        16 => {
            let [count] = take(rest)?;
            let ids = (0..count).map(|_| take(rest).map(u16::from_le_bytes).map(ReplicaId::new));
            let members = ids.collect::<Result<_, _>>()?;
            Rejection::Unsupported(Box::new(Incompatibility { what: message(rest)?, members }))
        }
        17 => Rejection::UnknownGroup,
        18 => Rejection::RetiredGroup,
        19 => Rejection::GroupRefused(message(rest)?),
        20 => Rejection::NotRouted,
        0x40 => {
            let slot = Slot::new(u64::from_le_bytes(take(rest)?));
            return whole(rest, ClientError::ReplyNotKept { slot });
        }
        _ => {
            let uncertainty = match detail {
                0x81 => Uncertainty::Timeout,
                0x82 => Uncertainty::Stopped,
                0x83 => Uncertainty::LeaderChanged,
                0x84 => Uncertainty::LinkLost,
                0x85 => Uncertainty::SessionLost,
                0x86 => Uncertainty::Skipped,
                _ => return Err(ProtocolError::Malformed),
            };
            return whole(rest, ClientError::Unknown(uncertainty));
        }
    };
    whole(rest, ClientError::Rejected(rejected))
}

fn message(rest: &mut Bytes) -> Result<String, ProtocolError> {
    if rest.len() > MESSAGE_BYTES_MAX {
        return Err(ProtocolError::Malformed);
    }
    String::from_utf8(core::mem::take(rest).into()).map_err(|_| ProtocolError::Malformed)
}

fn whole<T>(rest: &Bytes, read: T) -> Result<T, ProtocolError> {
    if rest.is_empty() { Ok(read) } else { Err(ProtocolError::Malformed) }
}

fn take<const N: usize>(rest: &mut Bytes) -> Result<[u8; N], ProtocolError> {
    let array = *rest.first_chunk::<N>().ok_or(ProtocolError::Malformed)?;
    rest.advance(N);
    Ok(array)
}

/// Splits a byte stream into frames.
#[derive(Debug)]
pub(crate) struct Assembler {
    frame_max: usize,
    length: [u8; LENGTH_BYTES],
    filled: usize,
    body: Vec<u8>,
    /// A copy of the stream from the next body to the end of some frame, or empty.
    ahead: Bytes,
}

impl Assembler {
    /// Creates an assembler that accepts bodies of up to `frame_max` bytes.
    pub(crate) fn new(frame_max: usize) -> Self {
        Self {
            frame_max,
            length: [0; LENGTH_BYTES],
            filled: 0,
            body: Vec::new(),
            ahead: Bytes::new(),
        }
    }

    /// Changes the size limit, starting with the next frame.
    pub(crate) fn set_frame_max(&mut self, frame_max: usize) {
        self.frame_max = frame_max;
    }

    /// Consumes `bytes` up to the end of one frame, and returns its body if it is complete.
    pub(crate) fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Bytes>, ProtocolError> {
        while self.filled < LENGTH_BYTES {
            let Some((first, rest)) = bytes.split_first() else { return Ok(None) };
            self.length[self.filled] = *first;
            self.filled += 1;
            *bytes = rest;
        }

        let len = u32::from_le_bytes(self.length) as usize;
        if len > self.frame_max {
            return Err(ProtocolError::TooLarge { bytes: len, bytes_max: self.frame_max });
        }

        if self.body.is_empty() && len <= bytes.len() {
            return Ok(Some(self.take_whole(bytes, len)));
        }

        self.ahead = Bytes::new();
        let missing = len - self.body.len();
        let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
        if self.body.capacity() - self.body.len() < taken.len() {
            // Grow by doubling, but never beyond the frame's length.
            let more = self.body.len().max(BODY_FIRST).max(taken.len()).min(missing);
            self.body.reserve_exact(more);
        }

        self.body.extend_from_slice(taken);
        *bytes = rest;
        if taken.len() < missing {
            return Ok(None);
        }

        self.filled = 0;
        Ok(Some(core::mem::take(&mut self.body).into()))
    }

    /// Consumes a body of `len` bytes that has arrived in one piece.
    fn take_whole(&mut self, bytes: &mut &[u8], len: usize) -> Bytes {
        if self.ahead.is_empty() {
            self.ahead = Bytes::copy_from_slice(&bytes[..shared_len(bytes, len)]);
        }
        let body = self.ahead.split_to(len);
        self.ahead.advance(LENGTH_BYTES.min(self.ahead.len()));

        *bytes = &bytes[len..];
        self.filled = 0;
        body
    }
}

/// Returns a frame's kind, and its group if it is routed.
fn kind_and_group(body: &[u8]) -> (Option<&u8>, Option<&[u8]>) {
    let is_routed = body.get(3).is_some_and(|flags| flags & FLAG_ROUTED != 0);
    (body.first(), body.get(16..24).filter(|_| is_routed))
}

/// Returns the length of the first body in `bytes`, with the whole frames that share its buffer.
/// They are of its kind and group, so that a log keeps only its own commands in memory.
fn shared_len(bytes: &[u8], first_len: usize) -> usize {
    let first = kind_and_group(&bytes[..first_len]);
    let bytes = &bytes[..bytes.len().min(SHARED_BYTES_MAX)];
    let mut end = first_len;
    while let Some(rest) = bytes.get(end..)
        && let Some((length, rest)) = rest.split_first_chunk::<LENGTH_BYTES>()
        && let Some(body) = rest.get(..u32::from_le_bytes(*length) as usize)
        && kind_and_group(body) == first
    {
        end += LENGTH_BYTES + body.len();
    }
    end
}
