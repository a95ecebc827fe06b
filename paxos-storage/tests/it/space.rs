//! The log leaves space on a small disk for the snapshot that lets it be trimmed.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::durable::Write;
use paxos_core::ids::Slot;
use paxos_core::port::{DiskSpace, Storage};
use paxos_storage::sim::SimFs;
use paxos_storage::{Wal, WalOptions};
use testkit::wait_for;

use crate::support::images::{image, make, store_of};
use crate::support::{DIR, GROUP, Open, accepted, format, open, value};

fn disk(bytes: u64) -> SimFs {
    let fs = SimFs::new();
    fs.set_parity(true);
    fs.set_total_bytes(bytes);
    fs
}

#[test]
fn untrimmed_log_stops_while_a_grown_snapshot_still_fits() {
    for value_bytes in [10_000, 100_000] {
        let fs = disk(3 << 20);
        let mut log = open(&fs).unwrap();
        let mut store = store_of(&mut log);
        make(&mut store, 1, &image(1, 500_000)).unwrap();

        let full_at = (1..400).find(|&slot| {
            let vote = accepted(slot, 1, value(slot, value_bytes));
            log.write(vec![vote, Write::Committed(Slot::new(slot))]).unwrap();
            log.storage.room() == DiskSpace::Full
        });
        let slot = full_at.unwrap();
        let headroom = log.storage.headroom().unwrap();
        assert!(headroom.is_low);
        assert_eq!(log.storage.groups_to_trim(headroom.log_bytes_max), [GROUP]);

        make(&mut store, slot, &image(2, 700_000)).unwrap();
        log.write(vec![Write::Trimmed(Slot::new(slot))]).unwrap();
        assert_eq!(log.storage.room(), DiskSpace::Ample);
        assert!(!log.storage.headroom().unwrap().is_low);
    }
}

#[test]
fn disk_is_low_but_writable_until_the_state_shrinks() {
    let fs = disk(2 << 20);
    let mut log = open(&fs).unwrap();
    make(&mut store_of(&mut log), 1, &image(1, 850_000)).unwrap();
    log.storage.persist(Vec::new()).unwrap();
    assert!(log.storage.headroom().unwrap().is_low);
    drop(log);

    let mut log = open(&fs).unwrap();
    assert!(log.storage.headroom().unwrap().is_low);
    assert_eq!(log.storage.room(), DiskSpace::Ample);

    make(&mut store_of(&mut log), 2, &image(2, 300_000)).unwrap();
    wait_for("a new measurement", || {
        log.storage.persist(Vec::new()).unwrap();
        (!log.storage.headroom().unwrap().is_low).then_some(())
    });
}

#[test]
fn first_image_makes_the_disk_low_before_it_fills_it() {
    let fs = disk(2 << 20);
    let mut log = open(&fs).unwrap();
    let mut writer = store_of(&mut log).create(GROUP).unwrap();
    while !log.storage.headroom().unwrap().is_low {
        writer.write(&image(1, 50_000)).unwrap();
        log.storage.persist(Vec::new()).unwrap();
    }
    assert!(writer.held() > 1 << 20);
}

#[test]
fn older_image_is_spared_only_beside_ample_space() {
    for (image_bytes, kept) in [(100_000, 2), (600_000, 1)] {
        let fs = disk(3 << 20);
        let mut log = open(&fs).unwrap();
        let mut store = store_of(&mut log);
        for slot in 1..=2 {
            make(&mut store, slot, &image(1, image_bytes)).unwrap();
        }

        store.remove_below_except(GROUP, Slot::new(2), Some(Slot::FIRST)).unwrap();
        assert_eq!(store.list(GROUP).unwrap().len(), kept);
    }
}

#[test]
fn image_that_outlasts_a_removal_counts_as_used_space() {
    let fs = disk(3 << 20);
    let mut log = open(&fs).unwrap();
    let mut store = store_of(&mut log);
    for slot in 1..=3 {
        make(&mut store, slot, &image(1, 700_000)).unwrap();
    }
    drop((store, log));

    let is_low_after = |removes: bool| {
        let mut log = open(&fs).unwrap();
        if removes {
            store_of(&mut log).remove_below(GROUP, Slot::FIRST).unwrap();
        }
        // A new segment causes a measurement.
        log.write(vec![accepted(4, 1, value(4, 100_000))]).unwrap();
        log.write(vec![accepted(5, 1, value(5, 100_000))]).unwrap();
        log.storage.headroom().unwrap().is_low
    };
    assert_eq!([false, true].map(is_low_after), [false, true]);
}

#[test]
fn default_segments_shrink_to_fit_the_disk() {
    let fs = disk(48 << 20);
    let wal = Wal::format_on(fs.clone(), DIR, &format(), WalOptions::default()).unwrap();
    let log = Open::recover(wal).unwrap();

    assert_eq!(log.storage.room(), DiskSpace::Ample);
    assert!(fs.used() < 4 << 20);
}
