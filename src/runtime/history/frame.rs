//! The host frames that compare histories. The layout is in docs/formats/snapshot.md.

use bytes::{Buf, BufMut};
use paxos_core::ids::Slot;

use super::chain::HistoryDigest;
use super::checkpoint::{put_digest, take_digest};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum HistoryFrame {
    /// The sender's latest digest.
    Report {
        digest: HistoryDigest,
        /// The sender has verified its history since the leader last changed.
        verified: bool,
        wants_reply: bool,
        /// The sender has examined a report of the receiver and found no conflict.
        compatible: bool,
    },
    /// Asks for the digest at this slot, or at the lowest remembered slot above it.
    Probe(Slot),
    /// The reply to the probe for `asked`.
    ProbeReply { asked: Slot, digest: HistoryDigest },
    /// The digest of a snapshot that the sender offers.
    Snapshot(HistoryDigest),
}

impl HistoryFrame {
    pub(crate) fn put(self, out: &mut impl BufMut) {
        match self {
            Self::Report { digest, verified, wants_reply, compatible } => {
                out.put_u8(1);
                put_digest(digest, out);
                out.put_u8(
                    u8::from(verified) | u8::from(wants_reply) << 1 | u8::from(compatible) << 2,
                );
            }
            Self::Probe(slot) => {
                out.put_u8(2);
                out.put_u64_le(slot.number());
            }
            Self::ProbeReply { asked, digest } => {
                out.put_u8(3);
                out.put_u64_le(asked.number());
                put_digest(digest, out);
            }
            Self::Snapshot(digest) => {
                out.put_u8(4);
                put_digest(digest, out);
            }
        }
    }

    pub(crate) fn take(rest: &mut impl Buf) -> Option<Self> {
        Some(match rest.try_get_u8().ok()? {
            1 => {
                let digest = take_digest(rest)?;
                let flags = rest.try_get_u8().ok().filter(|flags| *flags < 8)?;
                let [verified, wants_reply, compatible] = [1, 2, 4].map(|bit| flags & bit != 0);
                Self::Report { digest, verified, wants_reply, compatible }
            }
            2 => Self::Probe(Slot::new(rest.try_get_u64_le().ok()?)),
            3 => {
                let asked = Slot::new(rest.try_get_u64_le().ok()?);
                Self::ProbeReply { asked, digest: take_digest(rest)? }
            }
            4 => Self::Snapshot(take_digest(rest)?),
            _ => return None,
        })
    }

    /// One frame of each kind.
    #[cfg(test)]
    pub(crate) fn samples() -> [Self; 4] {
        let clock = paxos_core::ids::LogClock::from_millis(77);
        let digest =
            HistoryDigest { since: Slot::new(2), slot: Slot::new(9), sum: u64::MAX - 5, clock };
        [
            Self::Report { digest, verified: false, wants_reply: true, compatible: true },
            Self::Probe(Slot::new(4)),
            Self::ProbeReply { asked: Slot::new(4), digest },
            Self::Snapshot(digest),
        ]
    }
}
