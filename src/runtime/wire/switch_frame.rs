//! The frames that only hosts of many groups exchange, and the routing of all frames by group.
//!
//! They use the header of [`super::frame`], and are specified in docs/formats/host.md. Decoding
//! never panics and never allocates by a claimed length.

use core::time::Duration;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use paxos_core::ids::{GroupId, Incarnation, ReplicaId};
use paxos_core::port::{Channel, CoalesceKey, Frame, Lane};

use crate::base::links::{Link, LinkTime};
use crate::runtime::wire::frame::VERSION;
use crate::runtime::wire::stretch::STRETCH_MAX;

/// The feature bit in an announcement that says that its sender is a host of many groups.
pub(crate) const MULTI_GROUP: u64 = 1 << 8;
/// The feature bit of a host that understands [`SwitchFrame::Stretch`].
pub(crate) const STRETCHES: u64 = 1 << 12;
/// The feature bit of a host that understands a [`LinkList`].
pub(crate) const LINKS: u64 = 1 << 28;

const ANNOUNCE: u8 = 8;
const OFFER: u8 = 32;
const ABSENT: u8 = 33;
const HEARTBEAT: u8 = 34;
const STRETCH: u8 = 48;
/// A heartbeat whose stop notices name replicas.
const HEARTBEAT_WITH_IDS: u8 = 57;
/// One that also lists its sender's links.
const HEARTBEAT_WITH_LINKS: u8 = 58;
/// Stands for the round trip of a link that has not settled.
const UNSETTLED: u32 = u32::MAX;

/// A frame between two hosts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum SwitchFrame {
    /// A group's replica offers to stop repeating its heartbeat.
    Offer(Offer),
    /// A host's reply to an offer for a group that it does not run.
    Absent { epoch: u64, sequence: u64 },
    /// A host's heartbeat, which stands in for those of its quiescent groups.
    Heartbeat(HostHeartbeat),
    /// The factor by which the heartbeats of a loaded host's groups may be slow. Rule Z6.
    Stretch(u32),
}

/// An offer to stop repeating a heartbeat. Rule Z3.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Offer {
    /// The liveness epoch of the two hosts. The offer holds only for as long as it does.
    pub(crate) epoch: u64,
    /// The sequence number of the heartbeat that is offered.
    pub(crate) sequence: u64,
    /// The sequence number of the receiver's heartbeat that the sender has accepted, or zero.
    pub(crate) accepted: u64,
    /// The sender still needs the receiver's offer or acceptance.
    pub(crate) wants_reply: bool,
}

/// The heartbeat of a host. Rule Z1.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct HostHeartbeat {
    /// Counts the heartbeats sent to this peer's incarnation, from 1.
    pub(crate) sequence: u64,
    /// The receiver's incarnation and the newest of its heartbeats that the sender has, or zero.
    pub(crate) echo: (Incarnation, u64),
    /// The sender's half of the liveness epoch.
    pub(crate) nonce: u64,
    /// The replicas that have stopped on the sender.
    pub(crate) stopped: Vec<Stopped>,
    pub(crate) list: Option<LinkList>,
}

impl HostHeartbeat {
    fn kind(&self) -> u8 {
        if self.list.is_some() {
            return HEARTBEAT_WITH_LINKS;
        }
        let has_ids = self.stopped.iter().any(|notice| notice.returned.is_some());
        if has_ids { HEARTBEAT_WITH_IDS } else { HEARTBEAT }
    }
}

/// A host's working links. Rule E17.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LinkList {
    /// The time since the echoed heartbeat arrived, which is not part of the round trip.
    pub(crate) held: Duration,
    pub(crate) links: Arc<[Link]>,
}

impl LinkList {
    fn put(&self, out: &mut BytesMut) {
        let micros = |time: Duration| time.as_micros().min((UNSETTLED - 1).into()) as u32;
        out.put_u32_le(micros(self.held));
        out.put_u16_le(self.links.len() as u16);
        for link in &*self.links {
            out.put_u16_le(link.to.number());
            out.put_u32_le(link.round_trip.map_or(UNSETTLED, |time| micros(time.settled)));
            if let Some(time) = link.round_trip {
                out.put_u32_le(micros(time.recent));
            }
        }
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        let time = |micros| (micros != UNSETTLED).then(|| Duration::from_micros(u64::from(micros)));
        let held = time(rest.try_get_u32_le().ok()?)?;
        let mut links = Vec::new();
        for _ in 0..rest.try_get_u16_le().ok()? {
            let to = ReplicaId::new(rest.try_get_u16_le().ok()?);
            let round_trip = match time(rest.try_get_u32_le().ok()?) {
                Some(settled) => {
                    Some(LinkTime { settled, recent: time(rest.try_get_u32_le().ok()?)? })
                }
                None => None,
            };
            links.push(Link { to, round_trip });
        }
        Some(Self { held, links: links.into() })
    }
}

/// The notice that a replica has stopped. Rule Z5.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Stopped {
    pub(crate) group: GroupId,
    /// The replica's id, unless it is that of its host.
    pub(crate) returned: Option<ReplicaId>,
}

impl SwitchFrame {
    /// Encodes the frame. `origin` is the sender's incarnation; a heartbeat ignores `group`.
    pub(crate) fn encode(&self, group: GroupId, origin: Incarnation) -> Frame {
        let (kind, sequence) = match self {
            Self::Offer(offer) => (OFFER, offer.sequence),
            Self::Absent { sequence, .. } => (ABSENT, *sequence),
            Self::Heartbeat(heartbeat) => (heartbeat.kind(), heartbeat.sequence),
            Self::Stretch(factor) => (STRETCH, u64::from(*factor)),
        };
        let mut bytes = BytesMut::with_capacity(96);
        bytes.put_slice(&[VERSION, kind, 0, 0, 0, 0, 0, 0]);

        for word in [group.number(), origin.bits(), sequence] {
            bytes.put_u64_le(word);
        }

        match self {
            Self::Offer(offer) => {
                bytes.put_u64_le(offer.epoch);
                bytes.put_u64_le(offer.accepted);
                bytes.put_u8(u8::from(offer.wants_reply));
            }
            Self::Absent { epoch, .. } => bytes.put_u64_le(*epoch),
            Self::Stretch(_) => {}
            Self::Heartbeat(HostHeartbeat { echo, nonce, stopped, list, .. }) => {
                for word in [echo.0.bits(), echo.1, *nonce] {
                    bytes.put_u64_le(word);
                }
                if let Some(list) = list {
                    list.put(&mut bytes);
                }
                for notice in stopped {
                    bytes.put_u64_le(notice.group.number());
                    if kind != HEARTBEAT {
                        bytes.put_u16_le(notice.returned.map_or(0, ReplicaId::number));
                    }
                }
            }
        }

        let key = matches!(self, Self::Heartbeat(_)).then_some(CoalesceKey(u64::MAX));
        Frame { lane: Lane::Control, key, channel: Channel::Host, chunks: vec![bytes.freeze()] }
    }

    /// Decodes a frame of the host channel, with its sender's incarnation. `None` if it is
    /// malformed or of another kind.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Incarnation, Self)> {
        let (kind, origin, sequence, mut rest) = header(bytes)?;
        let frame = match (kind, rest.len()) {
            (OFFER, 17) if rest[16] <= 1 => {
                let epoch = rest.get_u64_le();
                let accepted = rest.get_u64_le();
                Self::Offer(Offer { epoch, sequence, accepted, wants_reply: rest[0] == 1 })
            }
            (ABSENT, 8) => Self::Absent { epoch: rest.get_u64_le(), sequence },
            (HEARTBEAT | HEARTBEAT_WITH_IDS | HEARTBEAT_WITH_LINKS, 24..) => {
                let echo = (Incarnation::from_bits(rest.get_u64_le()), rest.get_u64_le());
                let nonce = rest.get_u64_le();
                let has_list = kind == HEARTBEAT_WITH_LINKS;
                let list = if has_list { Some(LinkList::take(&mut rest)?) } else { None };
                let mut stopped = Vec::new();
                while !rest.is_empty() {
                    let group = GroupId::new(rest.try_get_u64_le().ok()?);
                    let id = if kind == HEARTBEAT { 0 } else { rest.try_get_u16_le().ok()? };
                    stopped
                        .push(Stopped { group, returned: (id != 0).then(|| ReplicaId::new(id)) });
                }
                let heartbeat = HostHeartbeat { sequence, echo, nonce, stopped, list };
                (heartbeat.kind() == kind).then_some(Self::Heartbeat(heartbeat))?
            }
            (STRETCH, 0) if sequence <= STRETCH_MAX.into() => Self::Stretch(sequence as u32),
            _ => return None,
        };
        Some((origin, frame))
    }
}

/// Splits a frame of the host channel into its kind, origin, sequence and remainder.
fn header(bytes: &[u8]) -> Option<(u8, Incarnation, u64, &[u8])> {
    let (head, rest) = bytes.split_at_checked(32)?;
    let [VERSION, kind, 0, 0, 0, 0, 0, 0, ..] = *head else { return None };
    let mut words = &head[16..];
    Some((kind, Incarnation::from_bits(words.get_u64_le()), words.get_u64_le(), rest))
}

/// Returns the sender's incarnation if a frame of the host channel announces [`MULTI_GROUP`].
pub(crate) fn announced_host(bytes: &[u8]) -> Option<Incarnation> {
    let (kind, origin, features, _) = header(bytes)?;
    (kind == ANNOUNCE && features & MULTI_GROUP != 0).then_some(origin)
}

/// Returns whether a frame of the host channel announces a feature.
pub(crate) fn announces(bytes: &[u8], feature: u64) -> bool {
    header(bytes).is_some_and(|(kind, _, features, _)| kind == ANNOUNCE && features & feature != 0)
}

/// Returns the group of a frame, which every channel has at a fixed offset.
pub(crate) fn group_of(channel: Channel, bytes: &[u8]) -> Option<GroupId> {
    let offset = match channel {
        Channel::Core => 24,
        Channel::Host | Channel::Snapshot => 8,
    };
    Some(GroupId::new(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?)))
}

#[cfg(test)]
mod tests;
