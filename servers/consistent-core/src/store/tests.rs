//! Tests of the store, including a comparison with a naive model that keeps a full copy of every
//! state.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::image::{Reader, Writer};
use super::range::{By, Direction, RangeResult, Sort, Wanted, Within};
use super::span::Span;
use super::txn::{Condition, DuplicateKey, Operand, Relation};
use super::*;

mod scale;

type State = BTreeMap<Bytes, KeyValue>;

/// The model: every past state, indexed by revision.
#[derive(Debug)]
struct Naive {
    states: Vec<State>,
    trimmed: Revision,
    leases: BTreeMap<LeaseId, (i64, u64)>,
    /// Grants and renewals so far.
    granted: u64,
}

impl Naive {
    fn new() -> Self {
        let states = vec![State::new(), State::new()];
        Self { states, trimmed: Revision::default(), leases: BTreeMap::new(), granted: 0 }
    }

    fn revision(&self) -> Revision {
        Revision(self.states.len() as i64 - 1)
    }

    fn execute(&mut self, command: &Command) -> Reply {
        match command {
            Command::Txn(txn) => {
                let before = self.states.last().unwrap();
                let mut after = before.clone();
                let done = self.transact(txn, before, &mut after);
                done.map_or_else(Reply::Refused, |done| {
                    let revision = self.settle(after);
                    Reply::Txn(TxnResult { revision, ..done })
                })
            }
            Command::Trim(before) if *before <= self.trimmed => {
                Reply::Refused(Refusal::Trimmed(self.trimmed))
            }
            Command::Trim(before) if *before > self.revision() => Reply::Refused(Refusal::Future),
            Command::Trim(before) => {
                self.trimmed = *before;
                Reply::Plain(self.revision())
            }
            Command::Grant { id, .. } if self.leases.contains_key(id) => {
                Reply::Refused(Refusal::LeaseExists)
            }
            Command::Grant { id, ttl } => {
                self.granted += 1;
                self.leases.insert(*id, (*ttl, self.granted));
                Reply::Leased { revision: self.revision(), ttl: *ttl }
            }
            Command::Renew(id) => {
                let revision = self.revision();
                let Some((ttl, generation)) = self.leases.get_mut(id) else {
                    return Reply::Refused(Refusal::NoSuchLease);
                };
                self.granted += 1;
                *generation = self.granted;
                Reply::Leased { revision, ttl: *ttl }
            }
            Command::Revoke(id) => self.end(*id),
            Command::Expire(id, generation) => match self.leases.get(id) {
                Some((_, present)) if *present != generation.0 => Reply::Plain(self.revision()),
                _ => self.end(*id),
            },
            Command::SetAttribute { .. } => Reply::Plain(self.revision()),
        }
    }

    fn settle(&mut self, after: State) -> Revision {
        // A put changes the entry even if the value is the same.
        if after != *self.states.last().unwrap() {
            self.states.push(after);
        }
        self.revision()
    }

    fn end(&mut self, id: LeaseId) -> Reply {
        if self.leases.remove(&id).is_none() {
            return Reply::Refused(Refusal::NoSuchLease);
        }
        let mut after = self.states.last().unwrap().clone();
        after.retain(|_, entry| entry.lease != id);
        Reply::Plain(self.settle(after))
    }

    fn transact(&self, txn: &Txn, before: &State, after: &mut State) -> Result<TxnResult, Refusal> {
        let held = txn.conditions.iter().all(|condition| {
            let mut entries =
                before.values().filter(|entry| condition.span.contains(&entry.key)).peekable();
            match entries.peek() {
                Some(_) => entries.all(|entry| condition.holds_of(Some(entry))),
                None => condition.holds_of(None),
            }
        });

        let next = self.revision().next();
        let mut outcomes = Vec::new();
        for op in if held { &txn.then } else { &txn.otherwise } {
            let outcome = match op {
                Op::Txn(inner) => Outcome::Txn(self.transact(inner, before, after)?),
                Op::Put(put) => self.put(put, after)?,
                Op::Delete(delete) => {
                    let gone = |key: &Bytes| delete.span.contains(key);
                    let previous: Vec<_> =
                        after.values().filter(|had| gone(&had.key)).cloned().collect();
                    after.retain(|key, _| !gone(key));
                    let wanted = delete.previous == Previous::Wanted;
                    let deleted = previous.len() as i64;
                    let previous = if wanted { previous } else { Vec::new() };
                    Outcome::Delete { revision: next, deleted, previous }
                }
                Op::Range(range) => Outcome::Range(self.range(range, after)?),
            };

            outcomes.push(match outcome {
                Outcome::Delete { deleted, previous, .. } if after == before => {
                    Outcome::Delete { revision: self.revision(), deleted, previous }
                }
                other => other,
            });
        }
        Ok(TxnResult { revision: self.revision(), held, outcomes })
    }

    fn put(&self, put: &Put, after: &mut State) -> Result<Outcome, Refusal> {
        let had = after.get(&put.key).cloned();
        if had.is_none() && (put.value.is_none() || put.lease.is_none()) {
            return Err(Refusal::NoSuchKey);
        }

        let known = |lease: LeaseId| lease == LeaseId::NONE || self.leases.contains_key(&lease);
        if !put.lease.is_none_or(known) {
            return Err(Refusal::NoSuchLease);
        }

        let modified = self.revision().next();
        let kept = had.clone().unwrap_or(KeyValue { created: modified, ..KeyValue::default() });
        let entry = KeyValue {
            key: put.key.clone(),
            value: put.value.clone().unwrap_or(kept.value),
            created: kept.created,
            modified,
            version: kept.version + 1,
            lease: put.lease.unwrap_or(kept.lease),
        };

        after.insert(put.key.clone(), entry);
        let previous = had.filter(|_| put.previous == Previous::Wanted);
        Ok(Outcome::Put { revision: modified, previous })
    }

    fn range(&self, range: &Range, now: &State) -> Result<RangeResult, Refusal> {
        let changed = *now != *self.states.last().unwrap();
        let revision = if changed { self.revision().next() } else { self.revision() };
        let state = match range.at {
            Some(at) if at > self.revision() => return Err(Refusal::Future),
            Some(at) if at < self.trimmed => return Err(Refusal::Trimmed(self.trimmed)),
            Some(at) => &self.states[at.0.unsigned_abs() as usize],
            None => now,
        };

        let mut entries: Vec<_> =
            state.values().filter(|entry| range.span.contains(&entry.key)).cloned().collect();
        let count = entries.len() as i64;
        if range.wanted == Wanted::Count {
            return Ok(RangeResult { revision, entries: Vec::new(), more: false, count });
        }

        let within = |bounds: Within, at: Revision| {
            at >= bounds.min && (bounds.max.0 == 0 || at <= bounds.max)
        };
        entries.retain(|entry| {
            within(range.created, entry.created) && within(range.modified, entry.modified)
        });

        if let Some(Sort { by, direction }) = range.sort {
            let number = |entry: &KeyValue| match by {
                By::Key | By::Value => 0,
                By::Version => entry.version,
                By::Created => entry.created.0,
                By::Modified => entry.modified.0,
            };

            let text = |entry: &KeyValue| match by {
                By::Key => entry.key.clone(),
                By::Value => entry.value.clone(),
                By::Version | By::Created | By::Modified => Bytes::new(),
            };

            // Both sorts are stable, so ties stay in key order.
            match direction {
                Direction::Rising => entries.sort_by_key(|entry| (number(entry), text(entry))),
                Direction::Falling => {
                    entries.reverse();
                    entries.sort_by_key(|entry| (number(entry), text(entry)));
                    entries.reverse();
                }
            }
        }

        let limit = range.limit.unwrap_or(usize::MAX);
        let more = entries.len() > limit;
        entries.truncate(limit);

        if range.wanted == Wanted::Keys {
            for entry in &mut entries {
                entry.value = Bytes::new();
            }
        }
        Ok(RangeResult { revision, entries, more, count })
    }
}

fn key() -> impl Strategy<Value = Bytes> {
    select(vec!["a", "ab", "b", "ba", "c"]).prop_map(Bytes::from)
}

fn span() -> impl Strategy<Value = Span> {
    let end = select(vec!["", "", "", "\0", "b", "bb", "d"]).prop_map(Bytes::from);
    (key(), end).prop_map(|(key, end)| Span::new(key, end))
}

fn revision() -> impl Strategy<Value = Revision> {
    (0..25_i64).prop_map(Revision)
}

fn lease() -> impl Strategy<Value = LeaseId> {
    (0..4_i64).prop_map(LeaseId)
}

fn previous() -> impl Strategy<Value = Previous> {
    select(vec![Previous::Wanted, Previous::Unwanted])
}

fn range() -> impl Strategy<Value = Range> {
    let by = select(vec![By::Key, By::Version, By::Created, By::Modified, By::Value]);
    let sort = (by, select(vec![Direction::Rising, Direction::Falling]));
    let sort = option::weighted(0.3, sort.prop_map(|(by, direction)| Sort { by, direction }));
    let wanted = select(vec![Wanted::Entries, Wanted::Entries, Wanted::Keys, Wanted::Count]);
    let bounds = || {
        let some = (revision(), revision()).prop_map(|(min, max)| Within { min, max });
        prop_oneof![3 => Just(Within::default()), 1 => some]
    };

    let at = option::weighted(0.3, revision());
    let asked = (span(), at, option::of(0..4_usize), sort, wanted, bounds(), bounds());
    asked.prop_map(|(span, at, limit, sort, wanted, created, modified)| Range {
        span,
        at,
        limit,
        sort,
        wanted,
        created,
        modified,
    })
}

fn condition() -> impl Strategy<Value = Condition> {
    let operand = prop_oneof![
        (0..3_i64).prop_map(Operand::Version),
        revision().prop_map(Operand::Created),
        revision().prop_map(Operand::Modified),
        lease().prop_map(Operand::Lease),
        key().prop_map(Operand::Value),
    ];

    let relations = [Relation::Equal, Relation::NotEqual, Relation::Greater, Relation::Less];
    (span(), select(relations.to_vec()), operand).prop_map(|(span, relation, operand)| Condition {
        span,
        relation,
        operand,
    })
}

fn txn() -> impl Strategy<Value = Txn> {
    let value = option::weighted(0.9, key());
    let put = (key(), value, option::weighted(0.9, lease()), previous())
        .prop_map(|(key, value, lease, previous)| Op::Put(Put { key, value, lease, previous }));
    let delete =
        (span(), previous()).prop_map(|(span, previous)| Op::Delete(Delete { span, previous }));
    let op = prop_oneof![3 => put, 1 => delete, 1 => range().prop_map(Op::Range)];
    let txn = |op: BoxedStrategy<Op>| {
        let parts = (vec(condition(), 0..2), vec(op.clone(), 0..4), vec(op, 0..3));
        parts.prop_map(|(conditions, then, otherwise)| Txn { conditions, then, otherwise })
    };

    let op = op.boxed();
    let inner = prop_oneof![6 => op.clone(), 1 => txn(op).prop_map(Op::Txn)];
    txn(inner.boxed()).prop_filter("a key changes once", |txn| txn.check().is_ok())
}

fn command() -> impl Strategy<Value = Command> {
    let some = (1..4_i64).prop_map(LeaseId);
    let generation = (0..6_u64).prop_map(Generation);
    prop_oneof![
        8 => txn().prop_map(Command::Txn),
        1 => revision().prop_map(Command::Trim),
        2 => (some.clone(), 2..9_i64).prop_map(|(id, ttl)| Command::Grant { id, ttl }),
        1 => some.clone().prop_map(Command::Renew),
        1 => some.clone().prop_map(Command::Revoke),
        1 => (some, generation).prop_map(|(id, generation)| Command::Expire(id, generation)),
    ]
}

/// Checks that each revision's changes equal the difference between the model's two states.
fn compare_histories(store: &Store, naive: &Naive) {
    assert_eq!((store.revision(), store.trimmed()), (naive.revision(), naive.trimmed));
    let first = naive.trimmed.max(Revision(2));
    let told: Vec<_> =
        store.changes(naive.trimmed).map(|changes| (changes[0].revision(), changes)).collect();
    let revisions = told.iter().map(|(revision, _)| revision.0);
    assert!(revisions.eq(first.0..=naive.revision().0), "a revision is missing: {told:?}");

    for (revision, changes) in told {
        let at = revision.0.unsigned_abs() as usize;
        let before = &naive.states[at - 1];
        let after = &naive.states[at];
        let mut keys: Vec<_> = changes.iter().map(|change| change.key()).collect();
        for change in changes {
            assert_eq!(change.entry(), after.get(change.key()));
            let had = before.get(change.key()).filter(|_| revision > naive.trimmed);
            assert_eq!(store.replaced_by(change).and_then(|put| put.entry()), had);
        }

        keys.sort();
        let different = before.keys().chain(after.keys());
        let mut different: Vec<_> =
            different.filter(|key| before.get(*key) != after.get(*key)).collect();
        different.sort();
        different.dedup();
        assert_eq!(keys, different, "in {revision:?}");
    }
}

fn bytes_of(store: &Store) -> Vec<u8> {
    Writer::new(store).flat_map(|piece| piece.unwrap().to_vec()).collect()
}

fn restored(image: &[u8], piece: usize) -> Store {
    let mut reader = Reader::default();
    image.chunks(piece).for_each(|piece| reader.take(piece).unwrap());
    reader.finish().unwrap()
}

fn highest_compaction(lives: &[(Vec<Command>, i64)]) -> Revision {
    let commands = lives.iter().flat_map(|(commands, _)| commands);
    commands.fold(Revision(0), |highest, command| match command {
        Command::Trim(before) => highest.max(*before),
        _ => highest,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn raised_revision_keeps_the_keys_and_leases_and_is_a_compaction_for_commands(
        commands in vec(command(), 1..40),
        floor in 0..60_i64,
    ) {
        let mut before = Store::default();
        for command in &commands {
            before.execute(command);
        }

        let mut store = before.clone();
        store.mark_as_imported();
        store.raise_revision(Revision(floor));
        prop_assert_eq!(bytes_of(&store), bytes_of(&before), "an import keeps its revision once");

        store.raise_revision(Revision(floor));
        let copy = restored(&bytes_of(&store), 7);
        prop_assert_eq!(copy.digest(), store.digest());
        prop_assert_eq!(copy.revision(), Revision(floor).max(before.revision().next()));
        prop_assert_eq!(copy.trimmed(), copy.revision());
        prop_assert!(copy.entries().eq(before.entries()));
        prop_assert!(copy.leases().eq(before.leases()));
    }

    #[test]
    fn restores_keep_the_history_but_not_the_revisions_that_they_skip(
        lives in vec((vec(command(), 0..15), 0..6_i64), 1..4),
        compaction in 0..60_i64,
    ) {
        let mut store = Store::default();
        let mut digests = BTreeMap::new();
        let mut skipped = Vec::new();
        for (commands, gap) in &lives {
            for command in commands {
                let before = (store.revision(), store.digest_at(store.revision()));
                store.execute(command);
                if store.revision() > before.0 {
                    digests.extend([before, (store.revision(), store.digest_at(store.revision()))]);
                }
            }
            let last = store.revision().0;
            store.raise_revision(Revision(last + gap));
            skipped.extend((last + 1..store.revision().0).map(Revision));
        }
        store.execute(&Command::Trim(Revision(compaction)));
        store.sweep();

        let image = bytes_of(&store);
        let copy = restored(&image, 7);
        prop_assert_eq!(Writer::image_len(&store).unwrap(), image.len() as u64);
        prop_assert_eq!(bytes_of(&copy), image);
        prop_assert!(copy.leases().eq(store.leases()));
        for (revision, digest) in digests {
            let refusal = Err(Refusal::Trimmed(store.trimmed()));
            let expected = if revision < store.oldest() { refusal } else { digest };
            prop_assert_eq!(copy.digest_at(revision), expected, "at {:?}", revision);
        }
        prop_assert!(skipped.into_iter().all(|revision| copy.digest_at(revision).is_err()));
        prop_assert!(store.oldest() <= Revision(compaction).max(highest_compaction(&lives)));
    }

    #[test]
    fn store_matches_the_naive_model(
        commands in vec(command(), 1..40),
        questions in vec(range(), 4),
        restart in 0..40_usize,
    ) {
        let mut store = Store::default();
        let mut naive = Naive::new();
        for (number, command) in commands.iter().enumerate() {
            prop_assert_eq!(store.execute(command), naive.execute(command), "{:?}", command);
            if number == restart {
                let image = bytes_of(&store);
                let again = restored(&image, 1 + restart);
                prop_assert_eq!(again.digest(), store.digest());
                prop_assert_eq!(bytes_of(&again), image);
                store = again;
            }
        }
        compare_histories(&store, &naive);
        for range in questions {
            let now = naive.states.last().unwrap();
            let expected = naive.range(&range, now).map(|ranged| vec![Outcome::Range(ranged)]);
            let answer = store.read(&Op::Range(range).into()).map(|done| done.outcomes);
            prop_assert_eq!(answer, expected);
        }
        for (id, lease) in store.leases() {
            let now = naive.states.last().unwrap().values();
            let keys = now.filter(|entry| entry.lease == id).map(|entry| &entry.key);
            prop_assert!(lease.keys.iter().eq(keys));
            prop_assert_eq!(naive.leases.get(&id), Some(&(lease.ttl, lease.generation.0)));
        }
        prop_assert_eq!(store.leases().count(), naive.leases.len());
    }
}

fn put(key: &'static str) -> Op {
    let key = Bytes::from(key);
    let value = Some(key.clone());
    Op::Put(Put { key, value, lease: Some(LeaseId::NONE), previous: Previous::Unwanted })
}

fn delete(first: &'static str, end: &'static str) -> Op {
    let span = Span::new(first.into(), end.into());
    Op::Delete(Delete { span, previous: Previous::Unwanted })
}

fn all(then: Vec<Op>) -> Txn {
    Txn { then, ..Txn::default() }
}

#[test]
fn transaction_with_conflicting_writes_is_rejected() {
    let duplicate = Err(DuplicateKey);
    assert_eq!(all(vec![put("a"), put("b")]).check(), Ok(()));
    assert_eq!(all(vec![put("a"), put("a")]).check(), duplicate);
    assert_eq!(all(vec![put("b"), delete("a", "c")]).check(), duplicate);
    assert_eq!(all(vec![delete("a", "c"), put("b")]).check(), duplicate);
    assert_eq!(all(vec![delete("a", "c"), delete("b", ""), put("c")]).check(), Ok(()));

    let either = Txn { then: vec![put("a")], otherwise: vec![put("a")], ..Txn::default() };
    assert_eq!(either.check(), Ok(()), "only one branch executes");
    assert_eq!(all(vec![Op::Txn(either.clone()), put("b")]).check(), Ok(()));
    assert_eq!(all(vec![Op::Txn(either), put("a")]).check(), duplicate);
}

#[test]
fn n12_renewal_cancels_a_pending_expiry() {
    let mut store = Store::default();
    let id = LeaseId(7);
    store.execute(&Command::Grant { id, ttl: 5 });

    let found_out = store.lease(id).unwrap().generation;
    store.execute(&Command::Renew(id));
    store.execute(&Command::Expire(id, found_out));

    let renewed = store.lease(id).expect("it was renewed").generation;
    store.execute(&Command::Expire(id, renewed));
    assert_eq!(store.lease(id), None);
}

/// A lease is revoked and granted again under the same id, and then the first one's expiry arrives.
#[test]
fn stale_expiry_spares_a_regranted_lease() {
    let mut store = Store::default();
    let id = LeaseId(i64::MIN);
    store.execute(&Command::Grant { id, ttl: 5 });

    let old = store.lease(id).unwrap().generation;
    store.execute(&Command::Revoke(id));

    let mut store = restored(&bytes_of(&store), 9);
    store.execute(&Command::Grant { id, ttl: 5 });
    store.execute(&Command::Expire(id, old));
    assert!(store.lease(id).is_some());
    assert_eq!(
        restored(&bytes_of(&store), 9).lease(id),
        store.lease(id),
        "any lease id is restored"
    );
}

/// The limit exists because every replica keeps a write's reply, and rebuilds it from the log.
#[test]
fn write_with_an_oversized_reply_changes_nothing() {
    let mut store = Store::default();
    for key in ["a", "b", "c"] {
        let value = Some(Bytes::from(vec![0; WRITE_BYTES_MAX / 2]));
        let lease = Some(LeaseId::NONE);
        let previous = Previous::Unwanted;
        let put = Op::Put(Put { key: key.into(), value, lease, previous });
        store.execute(&Command::Txn(all(vec![put])));
    }

    let before = store.digest();
    let span = Span::new("a".into(), "z".into());
    let told = Op::Delete(Delete { span: span.clone(), previous: Previous::Wanted });
    let refused = store.execute(&Command::Txn(all(vec![put("d"), told])));
    assert_eq!(refused, Reply::Refused(Refusal::AnswerTooLarge));
    assert_eq!(store.digest(), before);

    let untold = Op::Delete(Delete { span, previous: Previous::Unwanted });
    assert!(matches!(store.execute(&Command::Txn(all(vec![untold]))), Reply::Txn(_)));
    assert_eq!(store.size(), (0, 0));
}

#[test]
fn compacted_history_is_freed_incrementally() {
    let mut store = Store::default();
    for _ in 0..10_000 {
        store.execute(&Command::Txn(all(vec![put("a")])));
    }

    let before = store.clone();
    store.execute(&Command::Trim(store.revision()));
    let image = bytes_of(&store);
    assert!(store.history.kept() > 9_000, "compaction frees nothing synchronously");

    for _ in 0..=10_000 / SWEEP_PER_COMMAND {
        store.execute(&Command::Renew(LeaseId(1)));
    }

    assert_eq!(store.history.kept(), 1);
    assert_eq!(bytes_of(&store), image, "sweeping does not change the image");
    assert_eq!(before.history.kept(), 10_000, "a clone does not see it");
}

#[test]
fn invalid_store_image_is_rejected() {
    let mut store = Store::default();
    store.execute(&Command::Txn(all(vec![put("a"), put("b")])));

    let image = bytes_of(&store);
    for length in 0..image.len() {
        let mut reader = Reader::default();
        let taken = reader.take(&image[..length]);
        assert!(taken.and_then(|()| reader.finish()).is_err(), "cut at {length}");
    }

    let mut other = image.clone();
    other[0] ^= 1;
    assert!(Reader::default().take(&other).is_err());

    let mut long = image;
    long[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(Reader::default().take(&long).is_err());
}

#[test]
fn image_is_whole_wherever_its_pieces_end() {
    for value_len in [20_000, 50_000, 70_000, 200_000] {
        let value = Some(Bytes::from(vec![7; value_len]));
        let put = |key: &'static str| {
            let lease = Some(LeaseId::NONE);
            let previous = Previous::Unwanted;
            Op::Put(Put { key: key.into(), value: value.clone(), lease, previous })
        };
        let mut store = Store::default();
        for _ in 0..4 {
            store.execute(&Command::Txn(all(["a", "b", "c", "d", "e"].map(put).into())));
        }
        store.execute(&Command::Trim(Revision(3)));

        let image = bytes_of(&store);
        assert_eq!(Writer::image_len(&store).unwrap(), image.len() as u64);
        let copy = restored(&image, 4096);
        assert_eq!(copy.digest(), store.digest());
        assert!(copy.changes(Revision::FIRST).eq(store.changes(Revision::FIRST)));
    }
}
