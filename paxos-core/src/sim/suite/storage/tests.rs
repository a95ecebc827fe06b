//! Tests that the suite passes a correct storage and names the rule that each faulty one violates.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::wildcard_enum_match_arm, reason = "each call is affected by only a few faults")]

mod catalogue;
mod device;
mod store;

use std::collections::BTreeMap;

use super::{MemoryTestbed, Rule, Testbed, run, run_one};
use crate::durable::{Durable, Write, WriteBatch};
use crate::ids::{GroupId, Incarnation, Slot};
use crate::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, SnapshotReader, SnapshotStore,
    SnapshotWriter, Start, Storage, StorageError,
};
use crate::snapshot::{ImageDigest, SnapshotMeta};
use crate::value::Value;

#[test]
#[ignore = "slow"]
fn memory_testbed_passes_every_rule() {
    let passed = run(MemoryTestbed::default).unwrap();
    assert_eq!((passed.kept, passed.unchecked), (Rule::ALL.to_vec(), Vec::new()));
}

/// A bug in an adapter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Fault {
    SameIncarnation,
    AlwaysFirst,
    ProofsReversed,
    SyncSkipped,
    PromiseLost,
    PeersLost,
    BytesIgnored,
    VoteOverChosen,
    TrimmedReturned,
    PromiseTrimmed,
    Reordered,
    ErrorSwallowed,
    GoesOnAfterError,
    RefusalLost,
    BatchesDropped,
    NeverFull,
    FullForEver,
    SnapshotUnreported,
    DigestIgnored,
}

/// A correct storage wrapped with one bug.
struct Faulty {
    testbed: MemoryTestbed,
    fault: Fault,
}

impl Testbed for Faulty {
    fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
        let inner = self.testbed.open(format)?;
        let fault = self.fault;
        let held = Vec::new();
        let votes = BTreeMap::new();
        Ok(Box::new(FaultyStorage { inner, fault, held, votes, was_full: false }))
    }

    fn crash(&mut self, seed: u64) {
        self.testbed.crash(seed);
    }

    fn cut_power_after(&mut self, changes: u64) -> bool {
        self.testbed.cut_power_after(changes)
    }

    fn fail_once(&mut self) -> bool {
        self.testbed.fail_once()
    }

    fn fill(&mut self) -> bool {
        self.testbed.fill()
    }

    fn make_space(&mut self) {
        self.testbed.make_space();
    }
}

struct FaultyStorage {
    inner: Box<dyn Storage>,
    fault: Fault,
    /// Batches reported as durable but not written yet.
    held: Vec<WriteBatch>,
    votes: BTreeMap<Slot, Value>,
    /// Whether it ever reported a full disk.
    was_full: bool,
}

impl FaultyStorage {
    fn copy(&self, batch: &WriteBatch) -> WriteBatch {
        let mut writes = batch.writes().to_vec();
        match self.fault {
            Fault::Reordered => writes.reverse(),
            Fault::RefusalLost => writes.retain(|write| !matches!(write, Write::Refused { .. })),
            Fault::PeersLost => writes.retain(|write| !matches!(write, Write::Peer { .. })),
            _ => {}
        }
        WriteBatch::new(batch.origin(), batch.sequence(), writes)
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let held = std::mem::take(&mut self.held);
        self.inner.persist(held).map(drop)
    }
}

impl Drop for FaultyStorage {
    fn drop(&mut self) {
        let _ = self.flush();
    }
}

impl Storage for FaultyStorage {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let mut groups = self.inner.recover(nonce)?;
        let recovered = &mut groups[0];
        match self.fault {
            Fault::SameIncarnation => recovered.incarnation = Incarnation::first(nonce),
            Fault::AlwaysFirst => recovered.start = Start::First,
            Fault::PromiseLost => {
                recovered.promised = recovered.votes.iter().map(|vote| vote.ballot).max();
            }
            Fault::PromiseTrimmed if recovered.trimmed > Slot::ZERO => recovered.promised = None,
            Fault::SnapshotUnreported => recovered.snapshot = None,
            _ => {}
        }
        Ok(groups)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        for write in batches.iter().flat_map(WriteBatch::writes) {
            if let Write::Accepted { slot, value, .. } = write {
                self.votes.insert(*slot, value.clone());
            }
        }

        let copies: Vec<_> = batches.iter().map(|batch| self.copy(batch)).collect();
        let written = if self.fault == Fault::SyncSkipped {
            self.flush()?;
            self.held = copies;
            Ok(())
        } else {
            self.inner.persist(copies).map(drop)
        };

        match self.fault {
            Fault::ErrorSwallowed => {}
            Fault::GoesOnAfterError if matches!(written, Err(StorageError::Poisoned)) => {}
            _ => written?,
        }

        self.was_full |= self.inner.room() == DiskSpace::Full;
        let mut proofs: Vec<_> = batches.into_iter().map(WriteBatch::into_durable).collect();
        match self.fault {
            Fault::ProofsReversed => proofs.reverse(),
            Fault::BatchesDropped => proofs.truncate(512),
            _ => {}
        }
        Ok(proofs)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        if self.fault == Fault::BytesIgnored {
            return self.inner.load(LoadRange { bytes_max: usize::MAX, ..range });
        }

        let mut loaded = self.inner.load(range)?;
        match self.fault {
            Fault::VoteOverChosen => {
                for (slot, value) in (range.from.number()..).zip(&mut loaded.values) {
                    if let Some(vote) = self.votes.get(&Slot::new(slot)) {
                        value.clone_from(vote);
                    }
                }
            }
            Fault::TrimmedReturned if range.from <= loaded.trimmed => {
                loaded.values.extend(self.votes.get(&range.from).cloned());
            }
            _ => {}
        }
        Ok(loaded)
    }

    fn room(&self) -> DiskSpace {
        match self.fault {
            Fault::NeverFull => DiskSpace::Ample,
            Fault::FullForEver if self.was_full => DiskSpace::Full,
            _ => self.inner.room(),
        }
    }

    fn blocking(&self) -> Blocking {
        self.inner.blocking()
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        let inner = self.inner.snapshots()?;
        Some(if self.fault == Fault::DigestIgnored {
            Box::new(IgnoresDigest(inner))
        } else {
            inner
        })
    }
}

/// A wrapper that reports every image as finished, even if its digest is wrong.
struct IgnoresDigest<T>(T);

impl SnapshotStore for IgnoresDigest<Box<dyn SnapshotStore>> {
    fn list(&mut self, group: GroupId) -> Result<Vec<SnapshotMeta>, StorageError> {
        self.0.list(group)
    }

    fn create(&mut self, group: GroupId) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        Ok(Box::new(IgnoresDigest(self.0.create(group)?)))
    }

    fn receive(&mut self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        self.0.receive(meta)
    }

    fn open(
        &mut self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        self.0.open(meta)
    }

    fn remove_below(&mut self, group: GroupId, slot: Slot) -> Result<(), StorageError> {
        self.0.remove_below(group, slot)
    }
}

impl SnapshotWriter for IgnoresDigest<Box<dyn SnapshotWriter>> {
    fn held(&self) -> u64 {
        self.0.held()
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.0.write(bytes)
    }

    fn finish(self: Box<Self>, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let _ = self.0.finish(meta);
        Ok(())
    }

    fn image(&self) -> (u64, ImageDigest) {
        self.0.image()
    }
}

/// Each rule is violated by a realistic bug, and the message describes it.
#[test]
#[ignore = "slow"]
fn each_faulty_storage_fails_its_rule_with_clear_message() {
    for (fault, rule, words) in [
        (Fault::SameIncarnation, Rule::Lives, "start 2 is incarnation 1."),
        (Fault::AlwaysFirst, Rule::Lives, "start 2 was reported as First, expected Again"),
        (
            Fault::ProofsReversed,
            Rule::Proofs,
            "batches [2, 3] were written, but proofs came for [3, 2]",
        ),
        (
            Fault::SyncSkipped,
            Rule::Memory,
            "after a power failure and call 1, the recovered promise has no ballot",
        ),
        (
            Fault::PromiseLost,
            Rule::Memory,
            "the recovered promise has no ballot, expected ballot 1.1",
        ),
        (Fault::PeersLost, Rule::Memory, "the peers' incarnations are []"),
        (
            Fault::BytesIgnored,
            Rule::Loads,
            "at most 0 bytes, a load returned slots 1 to 2, expected slots 1 to 1",
        ),
        (
            Fault::VoteOverChosen,
            Rule::Loads,
            "the value of slot 7 is neither the one recorded as chosen",
        ),
        (Fault::TrimmedReturned, Rule::Trims, "everything up to slot 1 was trimmed"),
        (
            Fault::PromiseTrimmed,
            Rule::Trims,
            "after slots up to 1 were trimmed, the recovered promise has no ballot",
        ),
        (Fault::Reordered, Rule::Power, "is not a prefix that includes them"),
        (Fault::ErrorSwallowed, Rule::Failure, "reported durable although the device failed"),
        (
            Fault::GoesOnAfterError,
            Rule::Failure,
            "reported durable after an earlier one had failed",
        ),
        (Fault::RefusalLost, Rule::Refusal, "start 1 succeeded though replica 3 had refused"),
        (Fault::BatchesDropped, Rule::Sizes, "697 batches were written, but 512 proofs came"),
        (Fault::NeverFull, Rule::Space, "the storage never reported it"),
        (Fault::FullForEver, Rule::Space, "does not notice"),
        (Fault::SnapshotUnreported, Rule::Snapshots, "the newest snapshot is None"),
        (Fault::DigestIgnored, Rule::Snapshots, "with the wrong digest"),
    ] {
        let make = || Faulty { testbed: MemoryTestbed::default(), fault };
        let broken = run_one(rule, make).expect_err(&format!("{fault:?} breaks {rule:?}"));
        assert_eq!(broken.rule, rule);
        let text = broken.to_string();
        assert!(text.contains(words), "{fault:?}: {text}");
        assert!(text.starts_with(rule.words()), "{text}");
        assert_eq!(format!("{broken:?}"), text, "unwrap prints the same message");
        assert!(run(make).is_err());
    }
}

/// A testbed without fault injection runs the other checks and lists the skipped ones.
#[test]
#[ignore = "slow"]
fn unsupported_rules_are_reported_as_unchecked() {
    struct Plain(MemoryTestbed);
    impl Testbed for Plain {
        fn open(&mut self, format: &Format) -> Result<Box<dyn Storage>, StorageError> {
            self.0.open(format)
        }

        fn crash(&mut self, seed: u64) {
            self.0.crash(seed);
        }
    }

    let passed = run(|| Plain(MemoryTestbed::default())).unwrap();
    assert_eq!(passed.unchecked, [Rule::Power, Rule::Failure, Rule::Space]);
    for words in ["not checked: a full device", "needs Storage::create_groups", "Testbed::damage"] {
        assert!(passed.to_string().contains(words), "{passed}");
    }
}
