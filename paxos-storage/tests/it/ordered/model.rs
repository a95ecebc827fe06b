//! Seeded calls, failed batches and crashes, compared with a `MemoryStorage`. Sizes lie around those
//! of a scan, a chunk and a batch of chunks, and numbers around a carry between bytes of a key.

use std::sync::{Arc, LazyLock};

use paxos_core::durable::Write;
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Format, LoadRange, Recovered, Storage, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use paxos_storage::MemoryStorage;
use paxos_storage::ordered::OrderedStorage;
use testkit::{Rng, few_or_all};

use super::{CHUNK, CHUNK_BYTES, Map};
use crate::support::images::{Store, image, meta};
use crate::support::{accepted, ballot, batches_of, format, second, value};

const GROUPS: [u64; 5] = [0, 3, 255, 256, u64::MAX];
const BATCH_BYTES: usize = 4 * CHUNK_BYTES;

static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| image(1, 2 * BATCH_BYTES + 100));

struct Run {
    rng: Rng,
    map: Map,
    storage: OrderedStorage,
    model: MemoryStorage,
    groups: Vec<Recovered>,
    /// The slot near which the next calls write and read. It only rises.
    slot: u64,
}

impl Run {
    fn restart(&mut self) {
        let nonce = self.rng.next_u64() as u32;
        self.map.device().failure = None;
        self.storage = self.map.storage(&format());
        self.groups = self.storage.recover(nonce).unwrap();
        assert_eq!(self.groups, self.model.recover(nonce).unwrap());
    }

    fn stores(&mut self) -> [Store; 2] {
        [self.storage.snapshots().unwrap(), self.model.snapshots().unwrap()]
    }

    /// Sometimes makes the next batch fail. Returns whether it takes effect.
    fn draw_failure(&mut self) -> bool {
        let failure = self.rng.permille(200).then(|| self.rng.permille(500));
        self.map.device().failure = failure;
        failure != Some(false)
    }

    /// Makes a call of one batch on both storages, or crashes during it.
    fn call<T>(&mut self, call: impl Fn(&mut dyn Storage) -> Result<T, StorageError>) -> Option<T> {
        let takes_effect = self.draw_failure();
        let result = call(&mut self.storage);
        self.map.device().failure = None;

        if let Err(StorageError::Io { .. }) = result {
            assert!(matches!(self.storage.persist(Vec::new()), Err(StorageError::Poisoned)));
            assert!(!takes_effect || call(&mut self.model).is_ok());
            self.restart();
        } else {
            assert_eq!(result.is_ok(), call(&mut self.model).is_ok());
        }
        result.ok()
    }

    fn near_slot(&mut self) -> Slot {
        Slot::new(self.slot - self.rng.pick(&[0, 1, 2, 63, 64, 65, 129]))
    }

    fn draw_writes(&mut self) -> Vec<Write> {
        let round = self.rng.within(1, self.slot);
        let count = self.rng.pick(&[1, 2, 63, 64, 65, 129]);
        let slots = self.slot..self.slot + count;
        let mut writes: Vec<_> = slots.map(|slot| accepted(slot, round, value(slot, 9))).collect();
        self.slot += count;

        for _ in 0..self.rng.below(5) {
            let slot = self.near_slot();
            let peer = ReplicaId::new(self.rng.pick(&[1, 255, 256]));
            writes.push(match self.rng.below(7) {
                0 => Write::Promised(ballot(round + 1)),
                1 => accepted(slot.number(), round, Value::Noop),
                2 => Write::Chosen { slot, value: value(round + 500, 300) },
                3 => Write::Trimmed(slot),
                4 => Write::Peer { peer, incarnation: Incarnation::new(round as u32, 1) },
                _ => Write::Committed(slot),
            });
        }
        if self.rng.permille(200) {
            writes.push(Write::Governs {
                from: Slot::new(self.slot),
                membership: Arc::new(second()),
            });
        }
        writes
    }

    fn draw_group(&mut self) -> Recovered {
        self.groups[self.rng.below(self.groups.len() as u64) as usize].clone()
    }

    fn persist(&mut self) {
        let batches: Vec<_> =
            (0..self.rng.within(1, 2)).map(|_| (self.draw_group(), self.draw_writes())).collect();
        self.call(|storage| {
            let all = batches.iter().map(|(group, writes)| batches_of(group).batch(writes.clone()));
            storage.persist(all.collect())
        });
    }

    fn change_groups(&mut self) {
        let group = GroupId::new(self.rng.pick(&GROUPS));
        if self.rng.permille(600) {
            let replica = ReplicaId::new(self.rng.pick(&[2, 2, 32_767, 32_768, 32_769]));
            let formats = [Format { group, replica, ..format() }];
            let created = self.call(|storage| storage.create_groups(&formats));
            self.groups.extend(created.into_iter().flatten());
        } else if self.call(|storage| storage.retire_groups(&[group])).is_some() {
            self.groups.retain(|kept| kept.format.group != group);
        }
    }

    fn add_snapshot(&mut self, group: GroupId) {
        let len = self.rng.pick(&[1, 1, CHUNK_BYTES, BATCH_BYTES, 2 * BATCH_BYTES]);
        let bytes = &NOISE[self.rng.below(90) as usize..][..len + self.rng.below(3) as usize - 1];
        let meta = SnapshotMeta { group, ..meta(self.slot, bytes) };
        let is_received = self.rng.permille(500);
        let begin = |store: &mut Store| {
            if is_received { store.receive(&meta) } else { store.create(group) }.unwrap()
        };

        if is_received && self.rng.permille(300) {
            // No part of another image may be kept.
            let other = SnapshotMeta { bytes: u64::MAX, ..meta.clone() };
            self.stores()[0].receive(&other).unwrap().write(&NOISE[..BATCH_BYTES]).unwrap();
        }

        let mut writer = begin(&mut self.stores()[0]);
        let part = self.rng.pick(&[0, bytes.len() / 2, bytes.len()]);
        writer.write(&bytes[..part]).unwrap();
        if self.rng.permille(400) {
            self.restart();
            writer = begin(&mut self.stores()[0]);
            let kept = if is_received { part - part % BATCH_BYTES } else { 0 };
            assert_eq!(writer.held(), kept as u64);
        }

        // A failure must leave the log, and an earlier snapshot of the same slot, as they were.
        self.draw_failure();
        let must_fail = self.map.device().failure.is_some();
        let written = writer.write(&bytes[writer.held() as usize..]);
        assert_eq!(written.and_then(|()| writer.finish(&meta)).is_err(), must_fail);
        if !must_fail {
            let mut writer = begin(&mut self.stores()[1]);
            writer.write(bytes).unwrap();
            writer.finish(&meta).unwrap();
        }
    }

    /// Opens a group's snapshots, removes some, and then reads them all.
    fn remove_and_read(&mut self, group: GroupId) {
        let below = self.near_slot();
        let offset = self.rng.pick(&[0, CHUNK_BYTES - 1, CHUNK_BYTES, BATCH_BYTES + 1]) as u64;
        let bytes_max = self.rng.pick(&[1, 2, CHUNK_BYTES + 1, usize::MAX]);
        let [found, expected] = self.stores().map(|mut store| {
            let list = store.list(group).unwrap();
            let mut readers: Vec<_> =
                list.iter().map(|meta| store.open(meta).unwrap().unwrap()).collect();
            let spared = list.first().map(|meta| meta.slot).filter(|_| offset == 0);
            store.remove_below_except(group, below, spared).unwrap();
            store.save_note(group, &below.number().to_le_bytes()).unwrap();
            readers
                .iter_mut()
                .map(|reader| reader.read_at(offset, bytes_max).unwrap())
                .collect::<Vec<_>>()
        });
        assert!(found.iter().eq(&expected), "the images differ from byte {offset}");
    }

    fn compare(&mut self) {
        let one = value(1, 9).encoded_len();
        for group in GROUPS.map(GroupId::new) {
            let bytes_max = self.rng.pick(&[0, 64 * one - 1, 64 * one, 65 * one, usize::MAX]);
            let range =
                LoadRange { group, from: self.near_slot(), through: self.near_slot(), bytes_max };
            assert_eq!(self.storage.load(range).unwrap(), self.model.load(range).unwrap());
            assert_eq!(self.storage.is_retired(group), self.model.is_retired(group));

            let [found, expected] = self.stores().map(|mut store| {
                (store.list(group).ok(), store.unfinished(group).ok(), store.load_note(group).ok())
            });
            assert_eq!(found, expected);
        }
    }

    /// Checks that the store holds only the chunks of listed snapshots.
    fn check_chunks(&mut self) {
        let [mut store, _] = self.stores();
        let listed = self.groups.iter().flat_map(|group| store.list(group.format.group).unwrap());
        let expected: usize = listed.map(|meta| (meta.bytes as usize).div_ceil(CHUNK_BYTES)).sum();
        assert_eq!(
            self.map.device().entries.keys().filter(|key| key[0] == CHUNK).count(),
            expected
        );
    }
}

#[expect(clippy::print_stdout, reason = "names the seed of a failure")]
fn check(seed: u64) {
    println!("seed {seed}");
    let map = Map::default();
    let mut run = Run {
        rng: Rng::new(seed, 0),
        storage: map.storage(&format()),
        map,
        model: MemoryStorage::formatted(format()),
        groups: Vec::new(),
        slot: 130,
    };
    run.restart();

    for _ in 0..50 {
        let group = run.draw_group().format.group;
        match run.rng.below(10) {
            0 => run.restart(),
            1 | 2 => run.change_groups(),
            3 | 4 => run.add_snapshot(group),
            5 => run.remove_and_read(group),
            _ => run.persist(),
        }
        run.compare();
    }

    run.restart();
    run.check_chunks();
}

#[test]
fn ordered_storage_matches_the_model() {
    (0..few_or_all(1, 12)).for_each(check);
}

#[test]
#[ignore = "exhaustive: runs many more seeds"]
fn ordered_storage_matches_the_model_on_many_seeds() {
    (12..500).for_each(check);
}
