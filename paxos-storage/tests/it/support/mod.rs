//! Shared test helpers: a replica's directory on a simulated disk, and values to write to it.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

pub(crate) mod deferred_disk;
pub(crate) mod images;

use bytes::Bytes;
use paxos_core::ballot::Ballot;
use paxos_core::durable::Write;
use paxos_core::ids::{
    ClientId, ClusterId, Epoch, GroupId, LogClock, ReplicaId, RequestNumber, Slot,
};
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::message::Origin;
use paxos_core::port::{Format, LoadRange, Loaded, Recovered, Storage, StorageError};
use paxos_core::sim::Batches;
use paxos_core::value::{Batch, Command, Value};
use paxos_storage::scrub::{Outcome, Scrubber};
use paxos_storage::sim::{SimFs, SimOp};
use paxos_storage::{SEGMENT_BYTES_MIN, SNAPSHOT_BLOCK_BYTES_MIN, Wal, WalOptions};

pub(crate) const DIR: &str = if cfg!(windows) { r"\data" } else { "/data" };
pub(crate) const GROUP: GroupId = GroupId::new(3);

pub(crate) fn format() -> Format {
    Format {
        cluster: ClusterId::new(0xc1),
        group: GROUP,
        replica: ReplicaId::new(2),
        membership: Membership::voters_only([1, 2, 3].map(ReplicaId::new)).unwrap(),
    }
}

/// Returns the second membership, which adds replica 4 as an observer.
pub(crate) fn second() -> Membership {
    let observer = Member::new(ReplicaId::new(4));
    format().membership.changed(Change::AddObserver(observer)).unwrap()
}

pub(crate) fn small() -> WalOptions {
    WalOptions {
        segment_bytes: SEGMENT_BYTES_MIN,
        spares: 1,
        recycled_bytes_max: 0,
        prewrite: true,
        snapshot_block_bytes: SNAPSHOT_BLOCK_BYTES_MIN,
        compress_snapshots: false,
        rewrite_below_percent: 40,
    }
}

/// Returns the batch numbering for a recovered incarnation of one group.
pub(crate) fn batches_of(recovered: &Recovered) -> Batches {
    Batches::new(Origin {
        cluster: recovered.format.cluster,
        group: recovered.format.group,
        epoch: Epoch::FIRST,
        membership: paxos_core::agreement::MembershipDigest::default(),
        replica: recovered.format.replica,
        incarnation: recovered.incarnation,
    })
}

/// A storage with its recovered state and batch numbering.
pub(crate) struct Open<S> {
    pub(crate) storage: S,
    pub(crate) recovered: Recovered,
    pub(crate) batches: Batches,
}

impl<S: Storage> Open<S> {
    pub(crate) fn recover(mut storage: S) -> Result<Self, StorageError> {
        let [recovered] = <[Recovered; 1]>::try_from(storage.recover(0xabcd)?).unwrap();
        let batches = batches_of(&recovered);
        Ok(Self { storage, recovered, batches })
    }

    pub(crate) fn write(&mut self, writes: Vec<Write>) -> Result<(), StorageError> {
        let batch = self.batches.batch(writes);
        let sequence = batch.sequence();
        let durable = self.storage.persist(vec![batch])?;
        assert_eq!(durable.len(), 1);
        assert_eq!(durable[0].through(), sequence);
        Ok(())
    }

    pub(crate) fn load(&mut self, from: u64, through: u64) -> Loaded {
        self.try_load(from, through).unwrap()
    }

    pub(crate) fn try_load(&mut self, from: u64, through: u64) -> Result<Loaded, StorageError> {
        self.storage.load(LoadRange {
            group: self.recovered.format.group,
            from: Slot::new(from),
            through: Slot::new(through),
            bytes_max: usize::MAX,
        })
    }
}

pub(crate) fn open_wal(fs: &SimFs) -> Result<Wal<SimFs>, StorageError> {
    Wal::open_or_format_on(fs.clone(), DIR, &format(), small())
}

pub(crate) fn open(fs: &SimFs) -> Result<Open<Wal<SimFs>>, StorageError> {
    Open::recover(open_wal(fs)?)
}

pub(crate) fn ballot(round: u64) -> Ballot {
    Ballot::new(round, ReplicaId::new(1))
}

pub(crate) fn value(seed: u64, len: usize) -> Value {
    let payload = Bytes::from(vec![seed as u8; len]);
    let command = Command::apply(ClientId::new(seed), RequestNumber::default(), payload);
    Value::Batch(Batch::new(LogClock::from_millis(seed), vec![command]))
}

pub(crate) fn accepted(slot: u64, round: u64, value: Value) -> Write {
    Write::Accepted { slot: Slot::new(slot), ballot: ballot(round), value }
}

/// Returns the path of the newest segment.
pub(crate) fn newest_segment(fs: &SimFs) -> std::path::PathBuf {
    let segments = fs.files().into_iter();
    segments
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .max()
        .unwrap()
}

/// Returns the recovered state with the start kind and incarnation normalized, for comparisons.
pub(crate) fn facts(recovered: &Recovered) -> Recovered {
    let mut facts = recovered.clone();
    facts.start = paxos_core::port::Start::Again;
    facts.incarnation = paxos_core::ids::Incarnation::new(0, 0);
    facts
}

/// A log's recovered state and the value of each slot.
pub(crate) type Contents = (Recovered, Vec<(u64, Value)>);

/// Describes anything in `found` that is wrong, or that is missing from it compared with `whole`
/// without being reported as lost.
///
/// The promise, committed prefix and clock may come from an unacknowledged record, so they may be
/// as high as in `most`.
pub(crate) fn hidden_loss(found: &Contents, whole: &Contents, most: &Contents) -> Option<String> {
    let (log, values) = (&found.0, &found.1);
    let lost = |slot: Slot| log.lost.contains(&slot);
    let state = |of: &Recovered| (of.promised, of.committed, of.clock);
    let ((p0, c0, t0), (p1, c1, t1), (p2, c2, t2)) = (state(&whole.0), state(log), state(&most.0));
    if !(p0 <= p1 && p1 <= p2 && c0 <= c1 && c1 <= c2 && t0 <= t1 && t1 <= t2) {
        return Some(format!("it comes to {:?}, not {:?}", state(log), state(&whole.0)));
    }
    if (&log.peers, &log.governs) != (&whole.0.peers, &whole.0.governs) {
        return Some("it forgot a fact".to_owned());
    }
    if log.trimmed > whole.0.trimmed {
        return Some(format!("it calls {} trimmed", log.trimmed));
    }
    let chosen = |slot| log.chosen.iter().any(|(at, _)| *at == slot);
    for vote in whole.0.votes.iter().filter(|vote| vote.slot > log.committed) {
        if !log.votes.contains(vote) && !lost(vote.slot) && !chosen(vote.slot) {
            return Some(format!("it forgot a vote in {}", vote.slot));
        }
    }
    if let Some(vote) = log.votes.iter().find(|vote| !whole.0.votes.contains(vote)) {
        return Some(format!("it made up a vote in {}", vote.slot));
    }
    for value in &whole.1 {
        if !values.contains(value) && !lost(Slot::new(value.0)) {
            return Some(format!("it forgot the value of slot {}", value.0));
        }
    }
    let known = |(slot, _): &(u64, Value)| *slot > whole.0.trimmed.number();
    let made_up = values.iter().find(|value| known(value) && !whole.1.contains(value));
    made_up.map(|(slot, _)| format!("it has another value in slot {slot}"))
}

/// Every kind of call that may fail.
pub(crate) const OPS: [SimOp; 7] = [
    SimOp::Read,
    SimOp::Write,
    SimOp::Sync,
    SimOp::Create,
    SimOp::Rename,
    SimOp::Remove,
    SimOp::SyncDir,
];

/// Scrubs the whole log, and returns what became of the damage that it found.
pub(crate) fn scrub(scrubber: &Scrubber<SimFs>) -> Vec<Outcome> {
    let mut found = Vec::new();
    let mut cursor = None;
    for _ in 0..10_000 {
        let step = scrubber.step(cursor).expect("the log runs");
        found.extend(step.damage.map(|(_, outcome)| outcome));
        cursor = step.next;
        if cursor.is_none() {
            return found;
        }
    }
    panic!("the scrub does not end");
}

/// Rewrites the paths in a message as Unix shows them.
pub(crate) fn with_slashes(text: &str) -> String {
    text.replace(std::path::MAIN_SEPARATOR, "/")
}
