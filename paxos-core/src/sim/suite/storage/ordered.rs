//! Compares the key-value store under a storage with a map that got the same changes.

use std::collections::BTreeMap;

use super::contract::NO_POWER_CUTS;
use super::harness::{MakeTestbed, format};
use super::{Checked, Outcome, Testbed};
use crate::config::PAGE_BYTES_LIMIT;
use crate::port::Storage;
use crate::port::ordered::{Change, Entry, OrderedStore};

const KEY_BYTES: usize = 17;
/// The bounds of a scan of all keys.
const FIRST: &[u8] = &[0];
const END: &[u8] = &[u8::MAX; KEY_BYTES + 1];
const PAGE_ENTRIES: usize = 64;
/// With two parameters each, more than one SQL statement takes.
const MANY_CHANGES: u32 = 33_000;

struct Subject {
    /// `None` only during a restart.
    storage: Option<Box<dyn Storage>>,
    testbed: Box<dyn Testbed>,
    model: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Subject {
    /// Returns `None` for a storage of another kind.
    fn new(make_testbed: MakeTestbed<'_>) -> Result<Option<Self>, String> {
        let mut testbed = make_testbed();
        let mut storage = open(&mut *testbed)?;
        let is_ordered = storage.ordered_store().is_some();
        let subject = Self { storage: Some(storage), testbed, model: BTreeMap::new() };
        Ok(is_ordered.then_some(subject))
    }

    fn store(&mut self) -> &mut dyn OrderedStore {
        let store = self.storage.as_mut().and_then(|storage| storage.ordered_store());
        store.expect("a testbed always opens the same kind of storage")
    }

    fn restart(&mut self, seed: u64) -> Result<(), String> {
        self.testbed.crash(seed);
        self.storage = None;
        self.storage = Some(open(&mut *self.testbed)?);
        Ok(())
    }

    fn write(&mut self, changes: Vec<Change>) -> Result<(), String> {
        let written = self.store().write(&changes);
        written.map_err(|error| format!("a write of {} changes failed: {error}", changes.len()))?;
        self.apply_to_model(changes);
        Ok(())
    }

    fn apply_to_model(&mut self, changes: Vec<Change>) {
        for (key, value) in changes {
            match value {
                Some(value) => self.model.insert(key, value),
                None => self.model.remove(&key),
            };
        }
    }

    fn scan(&mut self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Entry>, String> {
        let failed = |what| format!("a scan of {from:x?}..{to:x?} with limit {limit} {what}");
        let found = self.store().scan(from, to, limit);
        let found = found.map_err(|error| failed(format!("failed: {error}")))?;
        if found.len() > limit {
            return Err(failed(format!("exceeds its limit with {} entries", found.len())));
        }
        if let Some((key, _)) = found.iter().find(|(key, _)| !(from..to).contains(&&key[..])) {
            return Err(failed(format!("returns {key:x?}, which is out of range")));
        }
        if !found.is_sorted_by(|left, right| left.0 < right.0) {
            return Err(failed("is not in bytewise order, or repeats a key".to_owned()));
        }
        if let Some((key, _)) = found.iter().find(|(key, _)| !self.model.contains_key(key)) {
            return Err(failed(format!("returns {key:x?}, which was deleted or never written")));
        }

        let expected = self.model.range(from.to_vec()..to.to_vec()).take(limit);
        for (index, (key, value)) in expected.enumerate() {
            let entry = found.get(index).filter(|entry| entry.0 == *key);
            if entry.is_none_or(|entry| entry.1 != *value) {
                let verb = if entry.is_some() { "alters" } else { "omits" };
                return Err(failed(format!("{verb} the {} bytes at {key:x?}", value.len())));
            }
        }
        Ok(found)
    }

    fn compare(&mut self, when: &str) -> Result<(), String> {
        let mut from = FIRST.to_vec();
        loop {
            let page = self.scan(&from, END, PAGE_ENTRIES);
            let page = page.map_err(|what| format!("{when}, {what}"))?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            from = successor(last);
        }
    }
}

fn open(testbed: &mut dyn Testbed) -> Result<Box<dyn Storage>, String> {
    testbed.open(&format()).map_err(|error| format!("a start failed: {error}"))
}

fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[expect(clippy::big_endian_bytes, reason = "keys must sort as their numbers do")]
fn key(number: u32) -> Vec<u8> {
    [&[9][..], &u128::from(number).to_be_bytes()].concat()
}

fn put(number: u32, value: &[u8]) -> Change {
    (key(number), Some(value.to_vec()))
}

/// Uses keys that sort or compare differently as text, signed bytes or numbers.
pub(super) fn scans(make_testbed: MakeTestbed<'_>) -> Outcome {
    let Some(mut subject) = Subject::new(make_testbed)? else { return Ok(Checked::Irrelevant) };
    subject.compare("in a new store")?;

    let mut keys = vec![vec![0; KEY_BYTES], vec![u8::MAX; KEY_BYTES]];
    for position in [0, 1, 7, 8, 9, 15, 16] {
        for byte in *b"\x01\x02\n\x10 %'AZa\x7f\x80\xc3\xff" {
            let mut key = vec![0; KEY_BYTES];
            key[position] = byte;
            keys.push(key);
        }
    }
    keys.sort();
    for part in keys.chunks(10).rev() {
        subject.write(part.iter().map(|key| (key.clone(), Some(b"value".to_vec()))).collect())?;
    }

    for limit in [1000, PAGE_ENTRIES, 2, 1] {
        subject.scan(FIRST, END, limit)?;
    }
    for near in keys.windows(3) {
        let after = successor(&near[0]);
        subject.scan(&near[0], &after, 1)?;
        subject.scan(&near[0], &near[2], PAGE_ENTRIES)?;
        subject.scan(&after, &near[1], PAGE_ENTRIES)?;
        subject.scan(&after, &successor(&near[2]), PAGE_ENTRIES)?;
        subject.scan(&near[0][..1], END, 3)?;
    }
    Ok(Checked::Yes)
}

pub(super) fn writes(make_testbed: MakeTestbed<'_>) -> Outcome {
    let Some(mut subject) = Subject::new(make_testbed)? else { return Ok(Checked::Irrelevant) };
    let bytes: Vec<_> = (0..=u8::MAX).chain([0]).collect();
    let large = bytes.repeat(PAGE_BYTES_LIMIT / 256);
    let delete = |number| (key(number), None);

    let steps = [
        ("insertions", (0..200).map(|number| put(number, &bytes)).collect()),
        ("replacements", vec![put(0, b"007"), put(1, b"1e3 "), put(2, &bytes.repeat(2))]),
        ("an empty value", vec![put(3, b""), put(200, b"")]),
        ("deletions", [4, 6, 7, 8, 10].map(delete).to_vec()),
        ("deletions of absent keys", vec![delete(4), put(6, b"back"), delete(7), delete(11)]),
        ("a long run of deletions", (20..190).map(delete).collect()),
        ("large values", vec![put(1, &large), put(2, &large[1..]), put(4, &large[2..])]),
    ];
    for (seed, (what, changes)) in (0..).zip(steps) {
        subject.write(changes)?;
        subject.compare(&format!("after {what}"))?;
        subject.restart(seed)?;
        subject.compare(&format!("after {what} and a restart"))?;
    }

    subject.write((0..MANY_CHANGES).map(|number| put(number, b"many")).collect())?;
    subject.compare(&format!("after a write of {MANY_CHANGES} values"))?;
    subject.write((0..MANY_CHANGES).map(delete).collect())?;
    subject.restart(0)?;
    subject.compare(&format!("after a write of {MANY_CHANGES} deletions"))?;
    Ok(Checked::Yes)
}

pub(super) fn atomicity(make_testbed: MakeTestbed<'_>) -> Outcome {
    for count in [4, MANY_CHANGES] {
        let dense = if count == MANY_CHANGES { 2 } else { 64 };
        for cut in (1..dense).chain((0..20).map(|power| dense << power)) {
            let Some(mut subject) = Subject::new(make_testbed)? else {
                return Ok(Checked::Irrelevant);
            };
            subject.write(vec![put(0, b"old"), put(1, b"old")])?;
            if !subject.testbed.cut_power_after(cut) {
                return Ok(NO_POWER_CUTS);
            }

            let mut changes: Vec<_> = (0..count).map(|number| put(number, b"new")).collect();
            changes[1].1 = None;
            let is_durable = subject.store().write(&changes).is_ok();
            subject.restart(cut)?;

            let when = format!("after a power loss at step {cut} of a write of {count} changes");
            if is_durable || subject.compare(&when).is_err() {
                subject.apply_to_model(changes);
                subject.compare(&when)?;
            }
            if is_durable {
                break;
            }
        }
    }
    Ok(Checked::Yes)
}
