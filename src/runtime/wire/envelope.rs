//! The envelope of a frame whose sender or receiver does not have the id of its host
//! (docs/formats/host.md). Decoding never panics.

use bytes::{Buf, BufMut, Bytes};
use paxos_core::ids::ReplicaId;
use paxos_core::port::{Channel, Frame};

use crate::runtime::wire::frame::VERSION;

const KIND: u8 = 56;
const CHANNELS: [Channel; 3] = [Channel::Core, Channel::Host, Channel::Snapshot];

/// The replicas between which a frame travels.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Envelope {
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
}

impl Envelope {
    /// The number of bytes that it adds to a frame.
    pub(crate) const LEN: usize = 8;

    pub(crate) fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }

    /// Puts a frame between two `hosts` into this envelope, unless the replicas have their ids.
    pub(crate) fn wrap(self, hosts: Self, mut frame: Frame) -> Frame {
        if self == hosts {
            return frame;
        }

        let channel = CHANNELS.iter().position(|channel| *channel == frame.channel);
        let mut header = Vec::with_capacity(Self::LEN);
        header.put_slice(&[VERSION, KIND, channel.expect("every channel is listed") as u8, 0]);
        header.put_u16_le(self.from.number());
        header.put_u16_le(self.to.number());

        frame.chunks.insert(0, header.into());
        Frame { channel: Channel::Host, ..frame }
    }

    /// Takes the envelope off a frame, if it has one, and returns it with the frame's own channel.
    pub(crate) fn take(channel: Channel, bytes: &mut Bytes) -> Option<(Self, Channel)> {
        let header = bytes.get(..Self::LEN).filter(|_| channel == Channel::Host)?;
        let [VERSION, KIND, inner, 0, ..] = *header else { return None };
        let channel = *CHANNELS.get(usize::from(inner))?;

        bytes.advance(4);
        let from = ReplicaId::new(bytes.get_u16_le());
        let to = ReplicaId::new(bytes.get_u16_le());
        Some((Self { from, to }, channel))
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::port::Lane;

    use super::*;

    #[test]
    fn layout_is_pinned_and_first_replicas_need_no_envelope() {
        let hosts = Envelope { from: ReplicaId::new(1), to: ReplicaId::new(2) };
        let envelope = Envelope { to: ReplicaId::new(0x8003), ..hosts };
        for (code, channel) in [(0, Channel::Core), (1, Channel::Host), (2, Channel::Snapshot)] {
            let frame = Frame { lane: Lane::Log, key: None, channel, chunks: vec![vec![9].into()] };
            assert_eq!(hosts.wrap(hosts, frame.clone()).chunks, frame.chunks);

            let wrapped = envelope.wrap(hosts, frame);
            let mut bytes = Bytes::from(wrapped.chunks.concat());
            assert_eq!(bytes[..], [2, 56, code, 0, 1, 0, 3, 0x80, 9]);
            assert_eq!(Envelope::take(Channel::Host, &mut bytes.slice(..7)), None);
            assert_eq!(Envelope::take(Channel::Core, &mut bytes), None);
            assert_eq!(Envelope::take(wrapped.channel, &mut bytes), Some((envelope, channel)));
            assert_eq!(bytes[..], [9]);
        }
    }
}
