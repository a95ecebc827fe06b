//! The running digest of committed values.
//!
//! The digest at a slot is the wrapping sum of one hash per slot. A sum, unlike a hash chain, can be
//! shifted by a constant, so a node that lacks the digest of its snapshot can adopt a peer's later.

use core::hash::Hasher;
use std::collections::VecDeque;

use paxos_core::codec;
use paxos_core::ids::Slot;
use paxos_core::trace::Digest;
use paxos_core::value::Value;

/// Number of recent slots whose digest is remembered, at eight bytes each.
const SLOTS_MAX: usize = 65_536;

/// The digest of the values in the slots above `since`, up to and including `slot`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct HistoryDigest {
    pub(crate) since: Slot,
    pub(crate) slot: Slot,
    pub(crate) sum: u64,
}

impl HistoryDigest {
    /// The digest of no values, for a history that is known only above `slot`.
    pub(crate) fn empty(slot: Slot) -> Self {
        Self { since: slot, slot, sum: 0 }
    }
}

/// The digests of the most recent slots. Never empty.
#[derive(Debug)]
pub(super) struct Chain {
    latest: HistoryDigest,
    /// One sum per slot, ending with that of `latest`.
    sums: VecDeque<u64>,
}

impl Chain {
    pub(super) fn new(start: HistoryDigest) -> Self {
        Self { latest: start, sums: VecDeque::from([start.sum]) }
    }

    pub(super) fn latest(&self) -> HistoryDigest {
        self.latest
    }

    /// The lowest slot whose digest is remembered.
    pub(super) fn oldest(&self) -> Slot {
        Slot::new(self.latest.slot.number() + 1 - self.sums.len() as u64)
    }

    pub(super) fn at(&self, slot: Slot) -> Option<HistoryDigest> {
        let index = slot.number().checked_sub(self.oldest().number())?;
        let sum = *self.sums.get(usize::try_from(index).ok()?)?;
        Some(HistoryDigest { slot, sum, ..self.latest })
    }

    /// Adds the value of the next slot. Ignores a slot that an installed snapshot already includes.
    pub(super) fn append(&mut self, slot: Slot, value: &Value) {
        if slot <= self.latest.slot {
            return;
        }
        assert_eq!(slot, self.latest.slot.next(), "values are committed in slot order");
        let sum = self.latest.sum.wrapping_add(hash(slot, value));
        self.latest = HistoryDigest { slot, sum, ..self.latest };
        if self.sums.len() == SLOTS_MAX {
            self.sums.pop_front();
        }
        self.sums.push_back(sum);
    }

    /// Extends all digests down to `since`. `offset` is the sum of the slots that this adds.
    pub(super) fn rebase(&mut self, since: Slot, offset: u64) {
        self.latest.since = since;
        self.latest.sum = self.latest.sum.wrapping_add(offset);
        for sum in &mut self.sums {
            *sum = sum.wrapping_add(offset);
        }
    }
}

/// Part of the wire format: every release must compute the same number.
fn hash(slot: Slot, value: &Value) -> u64 {
    let bytes = codec::encode_value(value);
    let mut digest = Digest::new();
    digest.word(slot.number());
    digest.word(u64::from(codec::value_kind(value)));
    digest.word(bytes.len() as u64);
    digest.word(u64::from(crc32c::crc32c(&bytes)));
    if let Value::Batch(batch) = value {
        digest.word(batch.clock().millis());
    }
    digest.finish()
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;
    use paxos_core::ids::{ClientId, LogClock, RequestNumber};
    use paxos_core::value::{Batch, Command};

    use super::*;

    pub(in crate::history) fn value(payload: u64) -> Value {
        let payload = Bytes::copy_from_slice(&payload.to_le_bytes());
        let command = Command::apply(ClientId::new(1), RequestNumber::new(1), payload);
        Value::Batch(Batch::new(LogClock::from_millis(5), vec![command]))
    }

    fn chain_of(payloads: impl IntoIterator<Item = u64>) -> Chain {
        let mut chain = Chain::new(HistoryDigest::empty(Slot::ZERO));
        for (slot, payload) in (1..).zip(payloads) {
            chain.append(Slot::new(slot), &value(payload));
        }
        chain
    }

    /// **H4** A node's history digest at a slot is a function of the values committed up to that slot.
    /// It is stored with each snapshot and sent with it.
    #[test]
    fn h4_digest_depends_on_every_value_and_its_slot() {
        let sum = |payloads: [u64; 3]| chain_of(payloads).latest().sum;
        assert_eq!(sum([1, 2, 3]), GOLDEN, "{:#x}", sum([1, 2, 3]));
        for other in [[9, 2, 3], [1, 2, 9], [2, 1, 3]] {
            assert_ne!(sum(other), GOLDEN);
        }
    }

    const GOLDEN: u64 = 0x00e1_f2fe_274b_9db9;

    #[test]
    fn only_recent_slots_are_remembered() {
        let chain = chain_of(0..SLOTS_MAX as u64 + 9);
        assert_eq!(chain.oldest(), Slot::new(10));
        assert_eq!(chain.at(Slot::new(9)), None);
        assert_eq!(chain.at(Slot::new(10)), Some(chain_of(0..10).latest()));
        assert_eq!(chain.at(chain.latest().slot.next()), None);
    }
}
