//! Opens the storage under test, builds test writes and compares recovered state with the expected
//! one.

use std::sync::Arc;

use bytes::Bytes;

use super::Testbed;
use crate::agreement::MembershipDigest;
use crate::ballot::Ballot;
use crate::durable::Write;
use crate::ids::{
    ClientId, ClusterId, Epoch, GroupId, Incarnation, LogClock, ReplicaId, RequestNumber, Slot,
};
use crate::membership::{Change, Member, Membership};
use crate::message::Origin;
use crate::port::{Format, LoadRange, Loaded, Recovered, Storage, StorageError};
use crate::sim::{Batches, SimDisk};
use crate::snapshot::EffectiveMembership;
use crate::value::{Batch, Command, Value};

pub(super) type MakeTestbed<'a> = &'a mut dyn FnMut() -> Box<dyn Testbed>;

pub(super) const GROUP: GroupId = GroupId::new(5);
const NONCE: u32 = 0x5eed;

pub(super) fn format() -> Format {
    let voters = [1, 2, 3].map(ReplicaId::new);
    Format {
        cluster: ClusterId::new(0xc0de),
        group: GROUP,
        replica: ReplicaId::new(2),
        membership: Membership::voters_only(voters).expect("three replicas are a membership"),
    }
}

pub(super) fn ballot(round: u64) -> Ballot {
    Ballot::new(round, ReplicaId::new(1))
}

/// Returns a batch whose payload is derived from `seed`.
pub(super) fn value(seed: u64, len: usize) -> Value {
    let bytes = seed.to_le_bytes().into_iter().cycle().take(len).collect::<Vec<_>>();
    let command = Command::apply(ClientId::new(seed), RequestNumber::new(seed), Bytes::from(bytes));
    Value::Batch(Batch::new(LogClock::from_millis(1000 + seed), vec![command]))
}

pub(super) fn vote(slot: u64, round: u64, value: Value) -> Write {
    Write::Accepted { slot: Slot::new(slot), ballot: ballot(round), value }
}

/// Returns a write stating that the membership after `changes` changes takes effect at slot `from`.
pub(super) fn governs(from: u64, changes: u16) -> Write {
    let mut membership = format().membership;
    for id in 0..changes {
        let change = Change::AddObserver(Member::new(ReplicaId::new(10 + id)));
        membership = membership.changed(change).expect("an observer can be added");
    }
    Write::Governs { from: Slot::new(from), membership: Arc::new(membership) }
}

/// Returns a plausible write history with one entry per call. It has every kind of write,
/// overwritten records, a hole and large values.
pub(super) fn history() -> Vec<Vec<Write>> {
    let peer =
        |id, boot| Write::Peer { peer: ReplicaId::new(id), incarnation: Incarnation::new(boot, 7) };
    vec![
        vec![Write::Promised(ballot(1))],
        vec![vote(1, 1, value(1, 10)), vote(2, 1, value(2, 20_000))],
        vec![vote(3, 1, value(3, 0)), peer(3, 1)],
        vec![Write::Committed(Slot::new(1))],
        vec![vote(2, 2, value(4, 30)), vote(5, 2, Value::Noop)],
        vec![Write::Chosen { slot: Slot::new(3), value: value(5, 50) }, governs(40, 1)],
        vec![Write::Committed(Slot::new(3)), peer(1, 4)],
        vec![Write::Promised(ballot(9))],
        vec![Write::Trimmed(Slot::new(2)), peer(3, 2)],
        vec![vote(6, 9, value(6, 30_000)), governs(50, 2)],
        vec![Write::Chosen { slot: Slot::new(8), value: value(7, 70) }],
        vec![Write::Promised(ballot(11)), Write::Committed(Slot::new(3))],
    ]
}

/// Returns the state that a storage must recover after these writes.
pub(super) fn expected(writes: &[Write]) -> Recovered {
    expected_disk(writes).1
}

pub(super) fn expected_disk(writes: &[Write]) -> (SimDisk, Recovered) {
    let mut disk = SimDisk::new(format());
    let mut recover = || disk.recover(NONCE).expect("in-memory recovery succeeds").remove(0);
    let origin = origin(&recover());
    let batch = Batches::new(origin).batch(writes.to_vec());
    drop(disk.persist(vec![batch]).expect("the in-memory disk accepts all writes"));
    let recovered = disk.recover(NONCE).expect("in-memory recovery succeeds").remove(0);
    (disk, recovered)
}

/// Returns the values that a storage must load after these writes.
pub(super) fn expected_load(writes: &[Write], range: LoadRange) -> Loaded {
    expected_disk(writes).0.load(range).expect("memory can be read")
}

pub(super) fn origin(recovered: &Recovered) -> Origin {
    Origin {
        cluster: recovered.format.cluster,
        group: recovered.format.group,
        epoch: Epoch::FIRST,
        membership: MembershipDigest::default(),
        replica: recovered.format.replica,
        incarnation: recovered.incarnation,
    }
}

/// One incarnation of the storage under test.
pub(super) struct OpenStorage {
    pub(super) storage: Box<dyn Storage>,
    pub(super) recovered: Recovered,
    pub(super) batches: Batches,
}

impl OpenStorage {
    pub(super) fn try_begin(testbed: &mut dyn Testbed) -> Result<Self, StorageError> {
        let mut storage = testbed.open(&format())?;
        let own = storage.recover(NONCE)?.into_iter().find(|found| found.format.group == GROUP);
        let what = format!("recover does not return {GROUP}, which the storage was opened with");
        let recovered = own.ok_or(StorageError::Mismatch { what })?;
        let batches = Batches::new(origin(&recovered));
        Ok(Self { storage, recovered, batches })
    }

    /// Opens and recovers the storage, expecting success.
    pub(super) fn begin(testbed: &mut dyn Testbed) -> Result<Self, String> {
        Self::try_begin(testbed).map_err(|error| format!("a start failed: {error}"))
    }

    pub(super) fn try_write(&mut self, writes: Vec<Write>) -> Result<(), StorageError> {
        let batch = self.batches.batch(writes);
        self.storage.persist(vec![batch]).map(drop)
    }

    /// Persists one batch, expecting success.
    pub(super) fn write(&mut self, writes: Vec<Write>) -> Result<(), String> {
        self.try_write(writes).map_err(|error| format!("a write failed: {error}"))
    }

    pub(super) fn load(&mut self, range: LoadRange) -> Result<Loaded, String> {
        self.storage.load(range).map_err(|error| format!("a load failed: {error}"))
    }
}

pub(super) fn range(from: u64, through: u64, bytes_max: usize) -> LoadRange {
    LoadRange { group: GROUP, from: Slot::new(from), through: Slot::new(through), bytes_max }
}

/// Returns the memberships that must be recovered: those not superseded by the first slot after the
/// trim.
fn in_force(recovered: &Recovered) -> Vec<&EffectiveMembership> {
    let next = recovered.trimmed.next();
    let newest = recovered.governs.iter().rposition(|governs| governs.from <= next);
    recovered.governs.iter().skip(newest.unwrap_or(0)).collect()
}

/// Describes the first difference between the recovered and the expected state, if there is one.
pub(super) fn difference(found: &Recovered, expected: &Recovered) -> Option<String> {
    if found.format != expected.format {
        return Some("the recovered format differs from the written one".to_owned());
    }

    if found.promised != expected.promised {
        let word = |ballot: Option<Ballot>| {
            ballot.map_or("no ballot".to_owned(), |ballot| format!("ballot {ballot}"))
        };
        let found = word(found.promised);
        let expected = word(expected.promised);
        return Some(format!("the recovered promise has {found}, expected {expected}"));
    }

    for (what, found, expected) in [
        ("committed", found.committed, expected.committed),
        ("trimmed", found.trimmed, expected.trimmed),
    ] {
        if found != expected {
            return Some(format!("{what} is {found}, expected {expected}"));
        }
    }

    for vote in &expected.votes {
        let slot = vote.slot;
        let ballot = vote.ballot;
        match found.votes.iter().find(|found| found.slot == slot) {
            None => return Some(format!("the vote for {slot} at ballot {ballot} is missing")),
            Some(found) if found != vote => {
                return Some(format!(
                    "the vote for {slot} has ballot {}, expected {ballot}, or has the wrong value",
                    found.ballot
                ));
            }
            Some(_) => {}
        }
    }

    for (slot, value) in &expected.chosen {
        if !found.chosen.contains(&(*slot, value.clone())) {
            return Some(format!("the chosen value of {slot} is missing or wrong"));
        }
    }

    let extra = found.votes.iter().map(|vote| vote.slot).chain(found.chosen.iter().map(|c| c.0));
    if (found.votes.len(), found.chosen.len()) != (expected.votes.len(), expected.chosen.len()) {
        let slots: Vec<_> = extra.map(|slot| slot.number().to_string()).collect();
        return Some(format!("unexpected votes or chosen values among slots {}", slots.join(", ")));
    }
    if found.votes != expected.votes || found.chosen != expected.chosen {
        return Some("votes and chosen values are not in the order of their slots".to_owned());
    }

    if found.clock != expected.clock {
        let found = found.clock.millis();
        let expected = expected.clock.millis();
        return Some(format!("the clock is {found}, but the highest batch clock is {expected}"));
    }

    if found.peers != expected.peers {
        return Some(format!(
            "the peers' incarnations are {:?}, expected {:?}",
            found.peers, expected.peers
        ));
    }

    if in_force(found) != in_force(expected) {
        return Some("the recovered memberships differ from the written ones".to_owned());
    }
    None
}
