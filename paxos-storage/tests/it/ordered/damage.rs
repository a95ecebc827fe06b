//! The stored format, and what becomes of records that are altered, lost or outdated.

use std::fmt::Write as _;
use std::sync::Arc;

use paxos_core::durable::Write;
use paxos_core::ids::{ClusterId, GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Format, Storage as _, StorageError};
use paxos_storage::ordered::OrderedStorage;

use super::{CHUNK, Entries, Map};
use crate::support::images::{image, list, make, store_of};
use crate::support::{GROUP, Open, accepted, format, second, value};

/// Returns a store with every kind of record but a refusal, its earlier entries, and its storage.
fn filled() -> (Map, Entries, Open<OrderedStorage>) {
    let map = Map::default();
    let mut log = Open::recover(map.storage(&format())).unwrap();
    log.write((1..=4).map(|slot| accepted(slot, 1, value(slot, 3))).collect()).unwrap();
    let earlier = map.device().entries.clone();

    let mut store = store_of(&mut log);
    make(&mut store, 1, &image(1, 20)).unwrap();
    store.save_note(GROUP, b"note").unwrap();
    let writes = vec![
        accepted(2, 2, value(5, 3)),
        Write::Chosen { slot: Slot::new(3), value: value(6, 3) },
        Write::Governs { from: Slot::new(9), membership: Arc::new(second()) },
        Write::Peer { peer: ReplicaId::new(1), incarnation: Incarnation::new(4, 5) },
        Write::Committed(Slot::new(3)),
        Write::Trimmed(Slot::FIRST),
    ];
    log.write(writes).unwrap();

    let returned = Format { group: GroupId::new(8), replica: ReplicaId::new(40_000), ..format() };
    log.storage.create_groups(&[returned]).unwrap();
    log.storage.retire_groups(&[GroupId::new(8)]).unwrap();
    (map, earlier, log)
}

fn start(entries: Entries) -> Result<Open<OrderedStorage>, StorageError> {
    let map = Map::default();
    map.device().entries = entries;
    Open::recover(map.storage(&format()))
}

#[track_caller]
fn assert_corrupt<T>(result: Result<T, StorageError>) {
    let error = result.err();
    assert!(matches!(error, Some(StorageError::Corrupt { .. })), "{error:?}");
}

#[test]
fn golden_entries_are_unchanged() {
    let (map, _, mut log) = filled();
    let remembered = Incarnation::new(6, 7);
    log.write(vec![Write::Refused { by: ReplicaId::new(3), remembered }]).unwrap();

    let mut text = String::new();
    for (key, value) in &map.device().entries {
        for (bytes, end) in [(key, ' '), (value, '\n')] {
            bytes.iter().try_for_each(|byte| write!(text, "{byte:02x}")).unwrap();
            text.push(end);
        }
    }

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/ordered.hex");
    if testkit::should_regenerate() {
        std::fs::write(path, &text).unwrap();
    }
    assert_eq!(text, std::fs::read_to_string(path).unwrap());
}

#[test]
fn any_altered_lost_or_outdated_record_prevents_the_start() {
    let (map, earlier, _) = filled();
    let intact = map.device().entries.clone();
    assert_eq!(start(intact.clone()).unwrap().recovered.votes.len(), 1);

    for (key, value) in &intact {
        let replace_by = |entry: Option<(&[u8], &[u8])>| {
            let mut entries = intact.clone();
            entries.remove(key);
            entries.extend(entry.map(|(key, value)| (key.to_vec(), value.to_vec())));
            assert_corrupt(start(entries));
        };
        replace_by(None);
        for at in 0..key.len() + value.len() {
            let mut both = [&key[..], value].concat();
            both[at] ^= 1 << (at % 8);
            replace_by(Some(both.split_at(key.len())));
        }
        (0..value.len()).for_each(|len| replace_by(Some((key, &value[..len]))));
        assert_corrupt(start(Entries::from([(key.clone(), value.clone())])));
    }

    for (key, value) in earlier.into_iter().filter(|(key, old)| intact.get(key) != Some(old)) {
        let mut entries = intact.clone();
        entries.insert(key, value);
        assert_corrupt(start(entries));
    }
}

#[test]
fn value_that_is_lost_or_outdated_after_the_start_fails_its_load() {
    for slot in [2, 3] {
        let (map, earlier, mut log) = filled();
        assert_eq!(log.load(slot, slot).values.len(), 1);
        map.device().entries = earlier;

        assert_corrupt(log.try_load(slot, slot));
        assert!(matches!(log.write(Vec::new()), Err(StorageError::Poisoned)));
    }
}

#[test]
fn older_snapshot_replaces_a_damaged_one_only_if_the_log_continues_from_it() {
    let start_damaged = |trimmed| {
        let (map, _, mut log) = filled();
        make(&mut store_of(&mut log), 3, &image(2, 20)).unwrap();
        log.write(vec![Write::Trimmed(Slot::new(trimmed))]).unwrap();
        assert_eq!(map.device().entries.pop_last().unwrap().0[0], CHUNK);
        Open::recover(map.storage(&format()))
    };

    let mut log = start_damaged(1).unwrap();
    assert_eq!(list(&mut store_of(&mut log)), [1]);
    assert_eq!(log.recovered.snapshot.unwrap().slot, Slot::FIRST);
    assert_corrupt(start_damaged(2));
}

#[test]
fn store_of_another_replica_or_version_is_refused_unchanged() {
    let (map, ..) = filled();
    let mut entries = map.device().entries.clone();
    for other in [
        Format { cluster: ClusterId::new(1), ..format() },
        Format { replica: ReplicaId::new(1), ..format() },
        Format { group: GroupId::new(1), ..format() },
    ] {
        assert!(matches!(map.storage(&other).recover(1), Err(StorageError::Mismatch { .. })));
    }
    assert_eq!(map.device().entries, entries);

    let root = vec![0; 17];
    let checksum = crc32c::crc32c(&[&root[..], &[2]].concat());
    entries.insert(root, [&[2][..], &checksum.to_le_bytes()].concat());
    let error = start(entries).err().unwrap();
    assert!(error.to_string().contains("format version 2"), "{error}");
}
