//! The running digest of committed values.
//!
//! The digest at a slot is the wrapping sum of one hash per slot. A sum, unlike a hash chain, can be
//! shifted by a constant, so a node that lacks the digest of its snapshot can adopt a peer's later.

use core::cmp::Ordering;
use core::hash::Hasher;
use std::collections::VecDeque;

use paxos_core::codec;
use paxos_core::ids::{LogClock, Slot};
use paxos_core::trace::Digest;
use paxos_core::value::Value;

/// Number of recent slots whose digest is remembered, at 16 bytes each.
const SLOTS_MAX: usize = 65_536;

/// The digest of the values in the slots above `since`, up to and including `slot`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct HistoryDigest {
    pub(crate) since: Slot,
    pub(crate) slot: Slot,
    pub(crate) sum: u64,
    /// The highest clock of any batch up to `slot`. Every snapshot records it, even an old one.
    pub(crate) clock: LogClock,
}

impl HistoryDigest {
    /// Returns the digest of a history that is known only above `slot`, where its clock is `clock`.
    pub(crate) fn starting_at(slot: Slot, clock: LogClock) -> Self {
        Self { since: slot, slot, sum: clock.millis(), clock }
    }

    /// Returns whether the two digests cannot belong to one history. Within one history, the clock
    /// never decreases as the slot grows.
    pub(super) fn contradicts(self, other: Self) -> bool {
        match self.slot.cmp(&other.slot) {
            Ordering::Less => self.clock > other.clock,
            Ordering::Greater => self.clock < other.clock,
            Ordering::Equal => {
                self.clock != other.clock || self.since == other.since && self.sum != other.sum
            }
        }
    }
}

/// The digests of the most recent slots. Never empty.
#[derive(Debug)]
pub(super) struct Chain {
    latest: HistoryDigest,
    /// The sum and clock of each slot, ending with those of `latest`.
    recent: VecDeque<(u64, LogClock)>,
}

impl Chain {
    pub(super) fn new(start: HistoryDigest) -> Self {
        Self { latest: start, recent: VecDeque::from([(start.sum, start.clock)]) }
    }

    pub(super) fn latest(&self) -> HistoryDigest {
        self.latest
    }

    /// Returns the lowest slot whose digest is remembered.
    pub(super) fn oldest(&self) -> Slot {
        Slot::new(self.latest.slot.number() + 1 - self.recent.len() as u64)
    }

    /// Returns the digest at `slot`, or at the nearest remembered slot.
    pub(super) fn nearest(&self, slot: Slot) -> HistoryDigest {
        let slot = slot.clamp(self.oldest(), self.latest.slot);
        let (sum, clock) = self.recent[slot.distance_from(self.oldest()) as usize];
        HistoryDigest { since: self.latest.since, slot, sum, clock }
    }

    pub(super) fn at(&self, slot: Slot) -> Option<HistoryDigest> {
        Some(self.nearest(slot)).filter(|digest| digest.slot == slot)
    }

    /// Adds the value of the next slot. Ignores a slot that an installed snapshot already includes.
    pub(super) fn append(&mut self, slot: Slot, value: &Value) {
        if slot <= self.latest.slot {
            return;
        }

        assert_eq!(slot, self.latest.slot.next(), "values are committed in slot order");
        let latest = &mut self.latest;
        latest.slot = slot;
        latest.sum = latest.sum.wrapping_add(hash(slot, value));

        if let Value::Batch(batch) = value {
            latest.clock = latest.clock.max(batch.clock());
        }
        if self.recent.len() == SLOTS_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((latest.sum, latest.clock));
    }

    /// Extends all digests down to `since`. `offset` is the sum of the slots that this adds.
    pub(super) fn rebase(&mut self, since: Slot, offset: u64) {
        self.latest.since = since;
        self.latest.sum = self.latest.sum.wrapping_add(offset);
        for (sum, _) in &mut self.recent {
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
    use paxos_core::ids::{ClientId, RequestNumber};
    use paxos_core::value::{Batch, Command};

    use super::*;

    pub(in crate::runtime::history) fn value(payload: u64) -> Value {
        let payload = Bytes::copy_from_slice(&payload.to_le_bytes());
        let command = Command::apply(ClientId::new(1), RequestNumber::new(1), payload);
        Value::Batch(Batch::new(LogClock::from_millis(5), vec![command]))
    }

    fn chain_of(payloads: impl IntoIterator<Item = u64>) -> Chain {
        let mut chain = Chain::new(HistoryDigest::starting_at(Slot::ZERO, LogClock::default()));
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
