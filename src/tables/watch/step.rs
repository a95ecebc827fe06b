//! What one slot has changed in one table, encoded as the records that a page carries.

use bytes::{BufMut as _, Bytes};
use paxos_core::ids::Slot;

use crate::tables::storage::rows::{Change, PREFIX_BYTES};

/// What a step takes in memory beside its records, with its entries in two queues.
const STEP_BYTES: usize = 192;

/// A key without its table's prefix, and its value unless the row was removed.
pub(super) type Record<'a> = (&'a [u8], Option<&'a [u8]>);

pub(super) fn put_record(out: &mut Vec<u8>, (key, value): Record<'_>) {
    out.put_u32_le(key.len() as u32);
    out.put_u32_le(value.map_or(0, |value| value.len() as u32 + 1));
    out.put_slice(key);
    out.put_slice(value.unwrap_or_default());
}

/// Removes the first record. Returns `None` if there is none, or only a part of one.
pub(super) fn take_record<'a>(records: &mut &'a [u8]) -> Option<Record<'a>> {
    let (key_bytes, rest) = records.split_first_chunk()?;
    let (value_bytes, rest) = rest.split_first_chunk()?;
    let value_bytes = u32::from_le_bytes(*value_bytes).checked_sub(1);
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_bytes) as usize)?;
    let (value, rest) = rest.split_at_checked(value_bytes.unwrap_or(0) as usize)?;
    *records = rest;
    Some((key, value_bytes.map(|_| value)))
}

pub(super) fn common_bytes(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// The content of a table before a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mark {
    pub(super) slot: Slot,
    pub(super) digest: u64,
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) before: Mark,
    pub(super) after: Mark,
    /// In the order of their keys. A copy, because each stored row keeps a whole arena alive.
    records: Box<[u8]>,
    offsets: Box<[usize]>,
}

impl Step {
    /// Takes the changes of each row from the oldest on.
    pub(super) fn new(before: Mark, after: Mark, mut changes: Vec<(&Bytes, &Change)>) -> Self {
        changes.sort_by_key(|(key, _)| *key);
        let mut records = Vec::new();
        let mut offsets = Vec::with_capacity(changes.len());
        for (key, change) in changes {
            offsets.push(records.len());
            let value = change.as_ref().map(|row| &row.value[..]);
            put_record(&mut records, (&key[PREFIX_BYTES..], value));
        }
        Self { before, after, records: records.into(), offsets: offsets.into() }
    }

    pub(super) fn slot(&self) -> Slot {
        self.before.slot
    }

    pub(super) fn memory_bytes(&self) -> usize {
        STEP_BYTES + self.records.len() + size_of_val(&*self.offsets)
    }

    fn key_at(&self, offset: usize) -> &[u8] {
        take_record(&mut &self.records[offset..]).expect("a record begins here").0
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.offsets.iter().map(|offset| self.key_at(*offset))
    }

    /// Returns the records with keys from `start` on and before `end`.
    pub(super) fn between(&self, start: &[u8], end: &[u8]) -> &[u8] {
        let offset_of = |bound: &[u8]| {
            let index = self.offsets.partition_point(|offset| self.key_at(*offset) < bound);
            self.offsets.get(index).copied().unwrap_or(self.records.len())
        };
        self.records.get(offset_of(start)..offset_of(end)).unwrap_or_default()
    }
}
