//! Shallow snapshots: their format and cost, power failures, and damage.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::path::PathBuf;

use paxos_core::codec::encode_snapshot_meta;
use paxos_core::port::StorageError;
use paxos_storage::sim::{SimFs, SimOp};

use crate::support::images::{Store, fill, image, list, make, meta, paths, store_of};
use crate::support::{GROUP, open};

fn head(slot: u64) -> Vec<u8> {
    image(slot, 700)
}

fn save(store: &mut Store, slot: u64) -> Result<(), StorageError> {
    store.save_shallow(&meta(slot, &head(slot)), head(slot).into())
}

fn manifest(fs: &SimFs) -> PathBuf {
    paths(fs).into_iter().find(|path| path.extension().unwrap() == "manifest").unwrap()
}

#[test]
fn shallow_snapshot_takes_two_fsyncs_and_leaves_full_images_alone() {
    let fs = SimFs::new();
    let mut log = open(&fs).unwrap();
    let mut store = store_of(&mut log);
    let writer = store.create(GROUP).unwrap();
    save(&mut store, 5).unwrap();

    let before = fs.trace().len();
    save(&mut store, 6).unwrap();
    let mut syncs = fs.trace().split_off(before);
    syncs.retain(|(op, _)| matches!(op, SimOp::Sync | SimOp::SyncDir));
    assert_eq!(syncs.len(), 2);

    fill(writer, &meta(4, b"full"), b"full").unwrap();
    assert_eq!(list(&mut store), [4, 6]);
    assert_eq!(store.load_shallow(&meta(4, b"full")).unwrap(), None);
    assert!(matches!(store.open(&meta(6, &head(6))), Err(StorageError::Mismatch { .. })));
    assert!(store.save_shallow(&meta(7, &head(7)), head(8).into()).is_err());
}

#[test]
fn manifest_holds_the_head_and_is_read_from_its_copy_after_damage() {
    let fs = SimFs::new();
    fs.set_parity(true);
    save(&mut store_of(&mut open(&fs).unwrap()), 5).unwrap();

    let expected = meta(5, &head(5));
    let bytes = fs.contents(manifest(&fs)).unwrap();
    let (body, checksum) = bytes.split_last_chunk().unwrap();
    assert_eq!(&body[..10], b"PAXOSSNP\x04\0");
    assert_eq!(body[48..], [&encode_snapshot_meta(&expected)[..], &head(5)].concat());
    assert_eq!(crc32c::crc32c(body), u32::from_le_bytes(*checksum));

    fs.rot(manifest(&fs), 300, 1);
    let mut store = store_of(&mut open(&fs).unwrap());
    assert_eq!(store.load_shallow(&expected).unwrap().unwrap(), head(5));
}

#[test]
fn power_failure_leaves_the_old_snapshot_or_the_new_one() {
    let metas = [meta(5, b"full"), meta(5, &head(5)), meta(6, &head(6)), meta(7, &head(7))];
    for changes in 0..100 {
        let fs = SimFs::new();
        fs.set_parity(true);
        let mut store = store_of(&mut open(&fs).unwrap());
        make(&mut store, 5, b"full").unwrap();
        fs.cut_power_after(changes);
        let saved = (5..=7).take_while(|slot| save(&mut store, *slot).is_ok()).count();
        drop(store);

        for seed in 0..8 {
            let crashed = fs.fork();
            crashed.crash(seed);
            let newest = open(&crashed).unwrap().recovered.snapshot.unwrap();
            assert!(metas[saved..].iter().take(2).any(|meta| *meta == newest), "{changes}, {seed}");
        }
        if saved == 3 {
            return;
        }
    }
    panic!("the workload never finished");
}
