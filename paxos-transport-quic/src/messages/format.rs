//! The bytes of a message (docs/formats/messages.md): a header, and any number of QUIC packets.

use std::net::{IpAddr, SocketAddr};

use bytes::{Buf as _, Bytes};

use crate::bind;
use crate::error::QuicError;

pub(super) const HEADER_BYTES: usize = 9;
const LENGTH_BYTES: usize = 2;
/// QUIC's handshake needs this much (RFC 9000 §14).
const PACKET_BYTES_MIN: usize = 1200;
/// QUIC's cost is mostly per packet. Four of these fit into a message of the default size, and quinn
/// cannot encode the length of a handshake's packet from 16 KiB on.
pub(super) const PACKET_BYTES_MAX: u16 = 15_000;
/// Larger messages would save nothing, and would delay the heartbeats behind them.
pub(super) const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The largest message and the largest packet that an endpoint sends.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    pub(super) message: usize,
    pub(super) packet: u16,
}

impl Sizes {
    pub(super) fn within(message_bytes_max: usize) -> Result<Self, QuicError> {
        let message = message_bytes_max.min(MESSAGE_BYTES_MAX);
        let room = message.saturating_sub(HEADER_BYTES + LENGTH_BYTES);
        if room < PACKET_BYTES_MIN {
            let rule = "the carrier's `message_bytes_max` must be at least 1,211";
            return Err(QuicError::Limits { rule });
        }
        Ok(Self { message, packet: room.min(PACKET_BYTES_MAX.into()) as u16 })
    }

    pub(super) fn has_room(self, message: &[u8], packet: &[u8]) -> bool {
        message.len() + LENGTH_BYTES + packet.len() <= self.message
    }
}

/// The two sides of a conversation. A node that dials itself is both.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Side {
    Dialling = 1,
    Accepting = 2,
}

/// One side of one conversation: the sender of a message, and what quinn takes for an address.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Party {
    pub(super) side: Side,
    /// Chosen by the dialling side. It takes the place of the carrier's address, because an answer
    /// may come from another spelling of the one that was dialled, or from none.
    pub(super) conversation: u64,
}

impl Party {
    fn new(side: u16, conversation: u64) -> Option<Self> {
        let side = [Side::Dialling, Side::Accepting].into_iter().find(|one| *one as u16 == side)?;
        Some(Self { side, conversation })
    }

    pub(super) fn at(address: SocketAddr) -> Option<Self> {
        let IpAddr::V6(ip) = address.ip() else { return None };
        Self::new(address.port(), ip.to_bits() as u64)
    }

    pub(super) fn address(self) -> SocketAddr {
        bind::made_up(self.conversation, self.side as u16)
    }

    /// Returns a message to this party that has no packets yet.
    pub(super) fn empty_message(self, capacity: usize) -> Vec<u8> {
        let sender = match self.side {
            Side::Dialling => Side::Accepting,
            Side::Accepting => Side::Dialling,
        };
        let mut message = Vec::with_capacity(HEADER_BYTES + capacity);
        message.push(sender as u8);
        message.extend_from_slice(&self.conversation.to_le_bytes());
        message
    }
}

pub(super) fn append(message: &mut Vec<u8>, packet: &[u8]) {
    message.extend_from_slice(&(packet.len() as u16).to_le_bytes());
    message.extend_from_slice(packet);
}

/// Removes the header of a message, and returns its sender.
pub(super) fn take_header(message: &mut Bytes) -> Option<Party> {
    Party::new(message.try_get_u8().ok()?.into(), message.try_get_u64_le().ok()?)
}

/// Removes the next packet. An impossible length ends the message, so zeros may pad it.
pub(super) fn take_packet(packets: &mut Bytes) -> Option<Bytes> {
    let length = packets.try_get_u16_le().ok().filter(|length| *length <= PACKET_BYTES_MAX)?;
    (1..=packets.len()).contains(&length.into()).then(|| packets.split_to(length.into()))
}
