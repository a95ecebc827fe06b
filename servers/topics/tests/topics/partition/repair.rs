//! The scrub, repairs from peers, and copies of only what a replica lacks.

use std::fs;

use bytes::Bytes;
use futures::{StreamExt, stream};
use paxos::StateMachine;
use paxos::types::cluster::Slot;
use paxos::types::machine::{RepairStep, SnapshotError, StateFiles};
use topics::partition::Command;

use super::{Fixture, collect, expected, numbered};

/// Returns a synced partition with three batches in each full segment.
async fn filled(batches: i32) -> Fixture {
    let mut fixture = Fixture::new(300);
    fixture.append((0..batches).map(numbered)).await;
    fixture.sync().await;
    fixture
}

pub(super) fn contents(fixture: &Fixture) -> Vec<Vec<u8>> {
    fixture.files().iter().map(|name| fs::read(fixture.path(name)).unwrap()).collect()
}

pub(super) fn alter(fixture: &Fixture, name: &str, change: impl Fn(&mut Vec<u8>)) {
    let mut bytes = fs::read(fixture.path(name)).unwrap();
    change(&mut bytes);
    fs::write(fixture.path(name), bytes).unwrap();
}

/// Makes a pass, and returns the number of damaged files.
pub(super) fn scrub(files: &dyn StateFiles) -> usize {
    let mut next = Some(Vec::new());
    while let Some(cursor) = next {
        next = files.scrub(&cursor).unwrap().next;
    }
    files.damaged().len()
}

/// Returns whether these answers repair all known damage.
pub(super) fn repair(files: &dyn StateFiles, answer: impl Fn(&[u8]) -> Bytes) -> bool {
    for part in files.damaged() {
        let mut reply = Bytes::new();
        for _ in 0..20 {
            let step = files.repair(part.id, &reply).unwrap();
            reply =
                if let RepairStep::Fetch(request) = step { answer(&request) } else { Bytes::new() };
        }
    }
    files.damaged().is_empty()
}

#[tokio::test]
async fn scrub_finds_flipped_cut_and_deleted_files_and_a_repair_restores_their_bytes() {
    let peer = filled(5).await;
    let source = peer.partition.files().unwrap();
    let fixture = filled(5).await;
    let files = fixture.partition.files().unwrap();
    let check = || {
        assert_eq!(scrub(&*files), 1);
        assert!(repair(&*files, |request| source.serve(request)));
        assert_eq!(contents(&fixture), contents(&peer));
    };

    assert_eq!(scrub(&*files), 0);
    for (name, intact) in fixture.files().into_iter().zip(contents(&fixture)) {
        for at in [0, 11, intact.len() / 2, intact.len() - 1] {
            alter(&fixture, &name, |bytes| bytes[at] ^= 1);
            check();
            alter(&fixture, &name, |bytes| bytes.truncate(at));
            check();
        }
        fs::remove_file(fixture.path(&name)).unwrap();
        check();
    }
}

/// **X5** A replica replaces a damaged part of its state only with bytes that it has verified, and
/// serves only bytes that it has verified. It votes and applies meanwhile.
#[tokio::test]
async fn x5_two_damaged_copies_of_a_segment_repair_each_other_and_refuse_wrong_bytes() {
    let replicas = [filled(4).await, filled(4).await];
    let name = replicas[0].segments().remove(0);
    alter(&replicas[0], &name, |bytes| bytes[190] ^= 1);
    alter(&replicas[1], &name, |bytes| bytes[290] ^= 1);
    let [first, second] = replicas.each_ref().map(|replica| replica.partition.files().unwrap());
    assert!(replicas.iter().all(|replica| replica.read_all().is_err()));

    let before = contents(&replicas[0]);
    for wrong in [&[][..], &before[0][..100], &before[0][100..]] {
        assert!(!repair(&*first, |_| Bytes::copy_from_slice(wrong)));
        assert_eq!(contents(&replicas[0]), before);
        assert!(first.serve(wrong).is_empty());
    }

    assert!(repair(&*first, |request| second.serve(request)));
    assert!(repair(&*second, |request| first.serve(request)));
    for replica in replicas {
        assert_eq!(replica.read_all().unwrap(), expected(0..4));
    }
}

#[tokio::test]
async fn replica_that_starts_without_its_segments_appends_before_their_repair() {
    let mut peer = filled(5).await;
    let mut fixture = peer.crash(|name, bytes| (name == "manifest").then_some(bytes)).unwrap();
    for replica in [&mut peer, &mut fixture] {
        replica.append((5..8).map(numbered)).await;
        replica.sync().await;
    }

    let source = peer.partition.files().unwrap();
    assert!(repair(&*fixture.partition.files().unwrap(), |request| source.serve(request)));
    assert_eq!(contents(&fixture), contents(&peer));
}

pub(super) async fn image_for(source: &Fixture, target: &Fixture) -> Vec<u8> {
    let holdings = target.partition.holdings().await;
    collect(source.partition.snapshot_for(holdings).await.unwrap()).await.unwrap()
}

pub(super) async fn overwrite(target: &mut Fixture, image: &[u8]) -> Result<(), SnapshotError> {
    let chunks = stream::iter([Ok(Bytes::copy_from_slice(image))]);
    target.partition.restore_in_place(Slot::new(9), chunks.boxed()).await
}

#[tokio::test]
async fn returning_replica_fetches_only_what_it_lacks() {
    let mut source = filled(14).await;
    source.apply(Command::DeleteBelow(3)).await;
    let whole = source.image().await.unwrap();

    // A sealed segment has 328 bytes. The last replica holds more than the source.
    for (batches, held_bytes) in [(0, 0), (3, 0), (5, 200), (6, 300), (8, 528), (20, 1184)] {
        let mut target = filled(batches).await;
        let image = image_for(&source, &target).await;
        assert!((image.len() + held_bytes).abs_diff(whole.len()) < 32, "{batches}");

        overwrite(&mut target, &image).await.unwrap();
        assert_eq!(target.segments().len(), 4);
        assert_eq!(target.restart().image().await.unwrap(), whole);
        assert_eq!(overwrite(&mut filled(1).await, &image).await.is_ok(), held_bytes == 0);
    }
}

#[tokio::test]
async fn copy_deletes_expired_segments_first_and_continues_after_a_restart() {
    let mut source = filled(20).await;
    source.apply(Command::DeleteBelow(9)).await;
    let mut target = filled(8).await;
    let expired = target.segments();

    let whole = image_for(&source, &target).await;
    overwrite(&mut target, &whole[..whole.len() - 250]).await.unwrap_err();
    assert!(target.segments().iter().all(|name| !expired.contains(name)));
    target.partition.sync_state(Slot::new(2)).unwrap().await.unwrap();

    for mut target in [target.restart(), target] {
        assert_eq!(scrub(&*target.partition.files().unwrap()), 0);
        let rest = image_for(&source, &target).await;
        assert!(rest.len() < whole.len() - 600);
        overwrite(&mut target, &rest).await.unwrap();
        assert_eq!(target.image().await.unwrap(), whole);
    }
}
