//! Groups that are created and retired while the log is open.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeMap;
use std::io::ErrorKind;

use paxos_core::durable::Write;
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Format, LoadRange, Recovered, Start, Storage, StorageError};
use paxos_core::sim::Batches;
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use paxos_storage::inspect::Inspection;
use paxos_storage::sim::{SimFs, SimOp, SimWal};
use paxos_storage::{MemoryStorage, Wal, report};
use testkit::few_or_all;

use crate::support::images::{files, fill, image, meta, read};
use crate::support::{
    DIR, OPS, accepted, ballot, batches_of, format, newest_segment, small, value,
};

pub(crate) fn id(group: u64) -> GroupId {
    GroupId::new(group)
}

pub(crate) fn format_of(group: u64) -> Format {
    Format { group: id(group), ..format() }
}

/// A running storage, formatted for group 0.
pub(crate) struct Running<S> {
    pub(crate) storage: S,
    pub(crate) recovered: BTreeMap<u64, Recovered>,
    batches: BTreeMap<u64, Batches>,
}

pub(crate) fn open(fs: &SimFs) -> Result<Running<Wal<SimFs>>, StorageError> {
    Running::recover(Wal::open_or_format_on(fs.clone(), DIR, &format_of(0), small())?)
}

impl<S: Storage> Running<S> {
    pub(crate) fn recover(mut storage: S) -> Result<Self, StorageError> {
        let groups = storage.recover(7)?;
        let mut running = Self { storage, recovered: BTreeMap::new(), batches: BTreeMap::new() };
        running.add(groups);
        Ok(running)
    }

    pub(crate) fn add(&mut self, groups: Vec<Recovered>) {
        for group in groups {
            self.batches.insert(group.format.group.number(), batches_of(&group));
            self.recovered.insert(group.format.group.number(), group);
        }
    }

    pub(crate) fn groups(&self) -> Vec<u64> {
        self.recovered.keys().copied().collect()
    }

    pub(crate) fn create(&mut self, groups: &[u64]) -> Result<(), StorageError> {
        let formats: Vec<_> = groups.iter().copied().map(format_of).collect();
        self.storage.create_groups(&formats).map(|groups| self.add(groups))
    }

    pub(crate) fn retire(&mut self, groups: &[u64]) -> Result<(), StorageError> {
        self.storage.retire_groups(&groups.iter().copied().map(id).collect::<Vec<_>>())
    }

    /// Persists the same writes for each group, in one call.
    pub(crate) fn write(&mut self, groups: &[u64], writes: &[Write]) -> Result<(), StorageError> {
        let batch = |group| self.batches.get_mut(group).unwrap().batch(writes.to_vec());
        self.storage.persist(groups.iter().map(batch).collect()).map(drop)
    }

    pub(crate) fn values(&mut self, group: u64) -> Vec<Value> {
        let (from, through, bytes_max) = (Slot::FIRST, Slot::new(1000), usize::MAX);
        self.storage.load(LoadRange { group: id(group), from, through, bytes_max }).unwrap().values
    }

    /// Stores a snapshot of slot 1 and a note.
    pub(crate) fn snapshot(&mut self, group: u64) -> SnapshotMeta {
        let (mut store, image) = (self.storage.snapshots().unwrap(), image(group, 100));
        let meta = SnapshotMeta { group: id(group), ..meta(1, &image) };
        store.save_note(id(group), b"note").unwrap();
        fill(store.create(id(group)).unwrap(), &meta, &image).unwrap();
        meta
    }
}

pub(crate) fn refusal(result: Result<(), StorageError>) -> String {
    let Err(StorageError::Mismatch { what }) = result else { panic!("{result:?}") };
    what
}

pub(crate) fn segments(fs: &SimFs) -> usize {
    fs.files().iter().filter(|path| path.extension().is_some_and(|it| it == "wal")).count()
}

pub(crate) fn meta_version(fs: &SimFs) -> u8 {
    fs.contents("/data/META").unwrap()[8]
}

/// `start` recovers the storage after a crash.
fn check_lifecycle<S: Storage>(mut start: impl FnMut(Option<S>) -> S) {
    let mut log = Running::recover(start(None)).unwrap();
    log.create(&[1, 2, 3]).unwrap();
    let incarnation = log.recovered[&0].incarnation;
    assert_eq!(log.recovered[&2], Recovered::formatted(format_of(2), incarnation));
    assert!(refusal(log.create(&[4, 2])).contains("already exists"));
    assert!(refusal(log.create(&[4, 4])).contains("already exists"));
    let foreign = Format { replica: ReplicaId::new(1), ..format_of(4) };
    assert!(refusal(log.storage.create_groups(&[foreign]).map(drop)).contains("belongs to"));
    for group in 0..4 {
        log.write(&[group], &[accepted(1, 1, value(group, 10))]).unwrap();
    }
    let (kept, gone) = (log.snapshot(2), log.snapshot(3));
    let mut store = log.storage.snapshots().unwrap();
    let late = store.create(id(3)).unwrap();
    assert!(refusal(log.retire(&[0, 1, 2, 3])).contains("the last group"));
    for _ in 0..2 {
        log.retire(&[0, 3, 9, 3]).unwrap();
    }
    assert!(store.list(id(3)).is_err() && fill(late, &gone, &image(3, 100)).is_err());
    drop(store);
    for _ in 0..2 {
        for retired in [0, 3, 9] {
            assert!(log.storage.is_retired(id(retired)));
            assert!(refusal(log.create(&[4, retired])).contains("is retired"));
        }
        assert!(!log.storage.is_retired(id(1)) && !log.storage.is_retired(id(4)));
        log.write(&[1], &[Write::Promised(ballot(5))]).unwrap();
        log = Running::recover(start(Some(log.storage))).unwrap();
        assert_eq!(log.groups(), [1, 2]);
        assert_eq!(log.recovered[&1].start, Start::Again);
        assert_eq!([1, 2].map(|at| log.recovered[&at].promised), [5, 1].map(|r| Some(ballot(r))));
        assert_eq!(log.values(2), [value(2, 10)]);
        let mut store = log.storage.snapshots().unwrap();
        assert_eq!(read(&mut store, &kept).unwrap(), Some(image(2, 100)));
    }
}

#[test]
fn retired_id_is_never_created_again_on_disk() {
    check_lifecycle(|old: Option<SimWal>| {
        old.inspect(|wal| wal.disk().crash(1)).unwrap_or_else(|| SimWal::new(format_of(0)))
    });
}

#[test]
fn retired_id_is_never_created_again_in_memory() {
    check_lifecycle(|old: Option<MemoryStorage>| {
        old.inspect(MemoryStorage::crash).unwrap_or_else(|| MemoryStorage::formatted(format_of(0)))
    });
}

/// Returns a log in which only group 1 needs the old segments, and wrote the last record.
fn pinned(fs: &SimFs) -> Running<Wal<SimFs>> {
    let mut log = open(fs).unwrap();
    log.create(&[1, 2]).unwrap();
    for slot in 1..=8 {
        log.write(&[1], &[accepted(slot, 1, value(slot, 20_000))]).unwrap();
    }
    log.write(&[0, 2, 1], &[accepted(1, 2, value(0, 10))]).unwrap();
    log.snapshot(1);
    log.snapshot(2);
    log
}

/// Creates groups 3 and 4, and retires 1 and 9. Returns how many of the two calls succeeded.
fn change(log: &mut Running<Wal<SimFs>>) -> usize {
    if log.create(&[3, 4]).is_err() { 0 } else { 1 + usize::from(log.retire(&[1, 9]).is_ok()) }
}

/// Checks that each call took effect entirely or not at all, and certainly if it succeeded.
fn check_recovery(fs: &SimFs, succeeded: usize) {
    assert!(report::verify_on(fs.fork(), DIR).unwrap().start.is_ok());
    let mut log = open(fs).unwrap();
    let states = [vec![0, 1, 2], vec![0, 1, 2, 3, 4], vec![0, 2, 3, 4]];
    let reached = states.iter().position(|groups| *groups == log.groups()).unwrap();
    assert!((succeeded..=succeeded + 1).contains(&reached), "{succeeded} calls, state {reached}");
    assert_eq!([1, 9].map(|group| log.storage.is_retired(id(group))), [reached == 2; 2]);
    assert!(log.recovered.values().all(|group| group.lost.is_empty()));
    assert_eq!([log.values(0), log.values(2)], [[value(0, 10)], [value(0, 10)]]);
    assert!(log.recovered[&2].snapshot.is_some());
    if reached == 2 {
        assert_eq!(files(fs).len(), 3, "only group 2 has an image, a manifest and a note");
        assert!(segments(fs) <= 2, "the old segments are freed");
    } else {
        assert_eq!(log.values(1).len(), 8);
        assert!(log.recovered[&1].snapshot.is_some());
    }
    let groups = log.groups();
    log.write(&groups, &[Write::Promised(ballot(9))]).unwrap();
    fs.crash(0);
    let log = open(fs).unwrap();
    assert_eq!(log.groups(), groups);
    assert!(log.recovered.values().all(|group| group.promised == Some(ballot(9))));
}

#[test]
fn crash_at_any_write_of_create_or_retire_recovers() {
    for changes in (0..).step_by(few_or_all(3, 1)) {
        assert!(changes < 100);
        let fs = SimFs::new();
        let mut log = pinned(&fs);
        fs.cut_power_after(changes);
        let succeeded = change(&mut log);
        // Every subset of what was not fsynced, or of its last six items, and a mere process crash.
        let unsynced = fs.unsynced();
        for subset in (0..1 << unsynced.min(6)).step_by(few_or_all(21, 1)) {
            let fs = fs.fork();
            fs.crash_keeping(|at| subset >> ((unsynced - 1 - at) % 6) & 1 == 1);
            check_recovery(&fs, succeeded);
        }
        fs.kill();
        check_recovery(&fs, succeeded);
        if succeeded == 2 {
            assert!(changes > 20, "{changes}");
            break;
        }
    }
}

#[test]
fn failure_of_any_call_in_create_or_retire_recovers() {
    let kinds = [ErrorKind::Other, ErrorKind::StorageFull];
    for (op, kind) in OPS.into_iter().flat_map(|op| kinds.map(|kind| (op, kind))) {
        for skip in (0..).step_by(few_or_all(4, 1)) {
            let fs = SimFs::new();
            let mut log = pinned(&fs);
            fs.fail(op, skip, kind);
            let succeeded = change(&mut log);
            if fs.faults_left() > 0 {
                break;
            }
            let is_healthy = log.storage.persist(Vec::new()).is_ok();
            fs.kill();
            if is_healthy && succeeded < 2 {
                let groups = open(&fs.fork()).unwrap().groups().len();
                assert_eq!(groups, [3, 5][succeeded], "a refusal changes nothing: {op:?} {skip}");
            }
            check_recovery(&fs, succeeded);
        }
    }
}

#[test]
fn retiring_frees_segments_and_snapshots_and_raises_the_version() {
    let fs = SimFs::new();
    let mut log = pinned(&fs);
    assert_eq!((segments(&fs), files(&fs).len(), meta_version(&fs)), (4, 6, 7));
    log.retire(&[1, 7, 8]).unwrap();
    assert_eq!((segments(&fs), files(&fs).len(), meta_version(&fs)), (1, 3, 8));
    drop(log);
    assert!(report::verify_on(fs.clone(), DIR).unwrap().is_whole());
    let mut inspection = Inspection::open_on(fs.clone(), DIR).unwrap();
    assert!(report::inspection(&mut inspection).unwrap().ends_with("retired groups: 1, 7 to 8"));
    let json = report::inspection_json(&mut inspection).unwrap();
    assert_eq!(json["retired"].to_string(), "[[1,1],[7,8]]");
    drop(inspection);
    let mut wal = Wal::open_on(fs, DIR, &format_of(0), small()).unwrap();
    assert!(refusal(wal.add(&format_of(1))).contains("is retired"));
}

#[test]
fn full_disk_refuses_creation_and_allows_retirement() {
    let fs = SimFs::new();
    let mut log = pinned(&fs);
    fs.set_capacity(Some(fs.used()));
    assert!(refusal(log.create(&(10..1000).collect::<Vec<_>>())).contains("disk is full"));
    log.retire(&[1]).unwrap();
    log.write(&[2], &[Write::Promised(ballot(9))]).unwrap();
    fs.crash(0);
    assert_eq!(open(&fs).unwrap().groups(), [0, 2]);
}

#[test]
fn retiring_cannot_erase_a_refusal() {
    let fs = SimFs::new();
    let mut log = pinned(&fs);
    let (by, remembered) = (ReplicaId::new(1), Incarnation::new(9, 9));
    log.write(&[1], &[Write::Refused { by, remembered }]).unwrap();
    assert!(refusal(log.retire(&[1])).contains("refused this directory"));
    fs.crash(0);
    assert!(matches!(open(&fs), Err(StorageError::Refused { .. })));
}

/// Zeroes the last write of group 1 but its end, runs `after`, and restarts.
fn damage_then(after: impl FnOnce(&mut Running<Wal<SimFs>>)) -> Result<(), StorageError> {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    log.create(&[1, 2, 3]).unwrap();
    log.write(&[3, 2, 1], &[accepted(1, 1, value(1, 10))]).unwrap();
    log.write(&[1], &[Write::Promised(ballot(2)), Write::Promised(ballot(3))]).unwrap();
    log.write(&[0], &[Write::Promised(ballot(2))]).unwrap();
    let segment = newest_segment(&fs);
    // The two promises, the switch to group 0, and its promise.
    let (_, end) = fs.last_write(&segment).unwrap();
    log.write(&[2, 0], &[Write::Promised(ballot(4))]).unwrap();
    after(&mut log);
    drop(log);
    fs.overwrite(&segment, end - 4 * 104, &[0; 4 * 104]);
    let mut log = open(&fs)?;
    assert_eq!(log.values(3), [value(1, 10)], "a silent group loses nothing");
    Ok(())
}

/// The rule in docs/formats/log.md, "When damage stops a host".
#[test]
fn several_damaged_records_refuse_the_log_unless_their_groups_wrote_again() {
    let promise = [Write::Promised(ballot(5))];
    assert!(matches!(damage_then(|_| {}), Err(StorageError::Corrupt { .. })));
    damage_then(|log| log.write(&[1], &promise).unwrap()).unwrap();
    let retired = damage_then(|log| log.retire(&[1]).unwrap());
    assert!(matches!(retired, Err(StorageError::Corrupt { .. })), "{retired:?}");
    damage_then(|log| log.write(&[1], &promise).and_then(|()| log.retire(&[1])).unwrap()).unwrap();
    // A new segment begins with the state of every group.
    damage_then(|log| log.write(&[0], &[accepted(1, 4, value(1, 70_000))]).unwrap()).unwrap();
}

#[test]
fn creation_of_many_groups_is_one_write() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let syncs = || fs.trace().iter().filter(|(op, _)| *op == SimOp::Sync).count();
    let before = syncs();
    log.create(&(1..=100).collect::<Vec<_>>()).unwrap();
    assert_eq!(syncs() - before, 1);
    fs.crash_keeping(|_| false);
    assert_eq!(open(&fs).unwrap().groups().len(), 101);
}

#[test]
fn any_damaged_record_among_created_and_retired_groups_costs_at_most_its_slot() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    for round in 1..=4 {
        let (kept, brief) = (round, 10 + round);
        log.create(&[kept, brief]).unwrap();
        log.write(&[brief, kept, brief], &[accepted(1, 1, value(kept, 10))]).unwrap();
        log.write(&[brief], &[accepted(2, 1, value(0, 30_000))]).unwrap();
        log.retire(&[brief]).unwrap();
        if round == 2 {
            fs.kill();
            log = open(&fs).unwrap();
        }
    }
    drop(log);
    let mut damaged = 0;
    for path in fs.files().iter().filter(|path| path.extension().is_some_and(|it| it == "wal")) {
        let (bytes, mut at) = (fs.contents(path).unwrap(), 4096);
        while bytes.get(at + 8).is_some_and(|kind| *kind != 0) {
            let copy = fs.fork();
            copy.rot(path, at + 40, 0);
            for _ in 0..2 {
                let mut log = open(&copy).unwrap();
                assert_eq!(log.groups(), [0, 1, 2, 3, 4]);
                let owner = u64::from(bytes[at + 32]);
                for group in 1..=4 {
                    let is_lost = group == owner && log.recovered[&group].lost == [Slot::FIRST];
                    assert!(is_lost || log.values(group) == [value(group, 10)], "{at}: {group}");
                    assert_eq!(log.recovered[&group].promised, Some(ballot(1)));
                }
            }
            let len = u32::from_le_bytes(bytes[at + 4..at + 8].try_into().unwrap());
            at += (104 + len as usize).next_multiple_of(8);
            damaged += 1;
        }
    }
    assert!(damaged > 30, "{damaged}");
}
