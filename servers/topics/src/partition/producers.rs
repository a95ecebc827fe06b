//! The sequence numbers of a partition's idempotent producers.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::expiry::{Expiry, LastWrite};
use crate::kafka::ErrorCode;
use crate::metadata::first_producer_at;
use crate::records::Header;

/// The most idempotent producers that a partition remembers.
pub const PRODUCERS_MAX: usize = 10_000;
/// At the limit, producers that were idle for this long make room. Clients stop retrying earlier.
const EVICTION_IDLE_MS: u64 = 600_000;
/// The time in producer ids may be this far ahead of a partition's.
const ID_LEAD_MS: u64 = 60_000;
/// The most batches that a Kafka client has in flight to one partition.
const BATCHES_KEPT: usize = 5;

/// Compares two sequence numbers, which wrap from `i32::MAX` to 0.
pub(super) fn is_after(sequence: i32, other: i32) -> bool {
    (1..i32::MAX / 2).contains(&(sequence.wrapping_sub(other) & i32::MAX))
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
struct Appended {
    first_sequence: i32,
    last_sequence: i32,
    base_offset: i64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct Producer {
    epoch: i16,
    batches: VecDeque<Appended>,
    last_write: LastWrite,
    /// Whether a restore may have lost the batches before its next one.
    may_skip: bool,
}

impl Producer {
    /// Checks a batch's place in the sequence, and returns its offset if it is a duplicate.
    fn check(&self, header: &Header) -> Result<Option<i64>, ErrorCode> {
        if header.producer_epoch < self.epoch {
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }

        let mut expected = 0;
        for batch in self.batches.iter().filter(|_| header.producer_epoch == self.epoch) {
            if batch.first_sequence == header.base_sequence
                && batch.last_sequence == header.last_sequence()
            {
                return Ok(Some(batch.base_offset));
            }
            expected = batch.last_sequence.checked_add(1).unwrap_or(0);
        }

        let skips = self.may_skip && is_after(header.base_sequence, expected);
        if header.base_sequence != expected && !skips {
            return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        }
        Ok(None)
    }

    fn record(&mut self, header: &Header, clock: u64) {
        if header.producer_epoch != self.epoch {
            self.batches.clear();
        } else if self.batches.len() == BATCHES_KEPT {
            self.batches.pop_front();
        }

        self.may_skip = false;
        self.epoch = header.producer_epoch;
        self.last_write = LastWrite { clock, timestamp: header.max_timestamp };
        self.batches.push_back(Appended {
            first_sequence: header.base_sequence,
            last_sequence: header.last_sequence(),
            base_offset: header.base_offset,
        });
    }

    fn is_expired(&self, expiry: &Expiry, clock: u64) -> bool {
        self.last_write.has_age(expiry.producer_ms, clock, expiry.wall_clock)
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Producers {
    by_id: BTreeMap<i64, Producer>,
    /// An unknown producer with a lower id may have been forgotten, and may start at any sequence.
    forgotten_below: i64,
    /// The log time of the last eviction. Another scan at that time would find nothing.
    #[serde(skip)]
    evicted_at: u64,
}

impl Producers {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Treats the unknown producers with lower ids as forgotten.
    pub(super) fn inherit(&mut self, below: i64) {
        self.forgotten_below = self.forgotten_below.max(below);
    }

    /// Lets the existing producers continue, although a restore may have lost their batches.
    pub(super) fn allow_gaps(&mut self, clock: u64) {
        self.inherit(first_producer_at(clock.saturating_add(ID_LEAD_MS)));
        self.by_id.values_mut().for_each(|producer| producer.may_skip = true);
    }

    /// Returns a batch's offset: that in `header` if it is new, or an earlier one for a duplicate.
    pub(super) fn admit(&mut self, header: &Header, clock: u64) -> Result<i64, ErrorCode> {
        if header.producer_id < 0 {
            return Ok(header.base_offset);
        }

        if let Some(producer) = self.by_id.get(&header.producer_id) {
            if let Some(original_offset) = producer.check(header)? {
                return Ok(original_offset);
            }
        } else if header.base_sequence != 0 && header.producer_id >= self.forgotten_below {
            return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        } else if self.len() >= PRODUCERS_MAX {
            if std::mem::replace(&mut self.evicted_at, clock) != clock {
                self.forget(|producer| clock - producer.last_write.clock >= EVICTION_IDLE_MS);
            }
            if self.len() >= PRODUCERS_MAX {
                return Err(ErrorCode::POLICY_VIOLATION);
            }
        }

        self.by_id.entry(header.producer_id).or_default().record(header, clock);
        Ok(header.base_offset)
    }

    pub(super) fn has_expired(&self, expiry: &Expiry, clock: u64) -> bool {
        self.by_id.values().any(|producer| producer.is_expired(expiry, clock))
    }

    pub(super) fn expire(&mut self, expiry: &Expiry, clock: u64) {
        self.forget(|producer| producer.is_expired(expiry, clock));
    }

    fn forget(&mut self, is_idle: impl Fn(&Producer) -> bool) {
        self.by_id.retain(|id, producer| {
            let is_forgotten = is_idle(producer);
            if is_forgotten {
                self.forgotten_below = self.forgotten_below.max(id.saturating_add(1));
            }
            !is_forgotten
        });
    }
}
