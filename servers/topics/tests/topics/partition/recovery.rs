//! Crashes, images and the stored formats.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;

use paxos::StateMachine;
use paxos::types::cluster::Slot;
use paxos::types::codec::{CommandCodec, Encoded};
use topics::partition::{Codec, Command, Expiry};

use super::{Fixture, collect, expected, numbered};
use crate::batch::Batch;

#[tokio::test]
async fn replay_after_lost_or_torn_writes_gives_the_same_bytes() {
    for synced in [0, 2, 3, 4] {
        let mut original = Fixture::new(300);
        original.append((0..synced).map(numbered)).await;
        original.sync().await;
        let length_of =
            |name: String| (name.clone(), fs::read(original.path(&name)).unwrap().len());
        let durable: BTreeMap<_, _> = original.files().into_iter().map(length_of).collect();

        original.append((synced..10).map(numbered)).await;
        fs::write(original.path("manifest.new"), "torn").unwrap();

        for kept in [0, 30, 1000] {
            let tear = |name: &str, mut bytes: Vec<u8>| {
                let length = durable.get(name).copied().unwrap_or(0);
                bytes.truncate(length + kept);
                bytes[length..].iter_mut().skip(20).for_each(|byte| *byte = 0xaa);
                (!bytes.is_empty()).then_some(bytes)
            };

            let mut crashed = original.crash(tear).unwrap();
            assert_eq!(crashed.partition.applied(), Slot::new(1));
            assert_eq!(crashed.read_all().unwrap(), expected(0..synced.into()));
            for name in crashed.segments() {
                assert_eq!(fs::read(crashed.path(&name)).unwrap().len(), durable[&name]);
            }

            crashed.append((synced..10).map(numbered)).await;
            assert_eq!(crashed.image().await.unwrap(), original.image().await.unwrap());
            assert_eq!(crashed.partition.digest(), original.partition.digest());
        }
    }
}

#[tokio::test]
async fn sync_records_its_own_slot_and_no_later_batch() {
    let mut fixture = Fixture::new(300);
    fixture.append((0..2).map(numbered)).await;
    let sync = fixture.partition.sync_state(Slot::new(9)).unwrap();
    fixture.append((2..8).map(numbered)).await;
    sync.await.unwrap();

    let restarted = fixture.restart();
    assert_eq!(restarted.partition.applied(), Slot::new(9));
    assert_eq!(restarted.read_all().unwrap(), expected(0..2));
}

#[tokio::test]
async fn failed_checkpoint_deletes_nothing_and_is_final() {
    let mut fixture = Fixture::new(300);
    fixture.append((0..6).map(numbered)).await;
    fixture.sync().await;

    fs::create_dir(fixture.path("manifest.new")).unwrap();
    fixture.apply(Command::DeleteBelow(6)).await;
    assert!(fixture.partition.sync_state(Slot::new(2)).unwrap().await.is_err());

    fs::remove_dir(fixture.path("manifest.new")).unwrap();
    assert!(fixture.partition.sync_state(Slot::new(3)).unwrap().await.is_err());
    assert_eq!(fixture.restart().read_all().unwrap(), expected(0..6));
}

#[tokio::test]
async fn start_finds_missing_or_short_files_but_reads_no_records() {
    let mut fixture = Fixture::new(300);
    fixture.append((0..4).map(numbered)).await;
    fixture.sync().await;

    for victim in fixture.files() {
        let open_with = |alter: &dyn Fn(Vec<u8>) -> Option<Vec<u8>>| {
            let alter = |name: &str, bytes| if name == victim { alter(bytes) } else { Some(bytes) };
            let damaged = |opened: Fixture| opened.partition.files().unwrap().damaged().len();
            fixture.crash(alter).map(damaged).map_err(|error| error.kind())
        };
        let outcome =
            |damaged| if victim == "manifest" { Err(ErrorKind::InvalidData) } else { Ok(damaged) };
        assert_eq!(open_with(&|_| None), outcome(1));
        assert_eq!(open_with(&|bytes| Some(bytes[1..].to_vec())), outcome(1));

        let flipped = open_with(&|mut bytes| {
            bytes[1] ^= 2;
            Some(bytes)
        });
        assert_eq!(flipped, outcome(0));
    }
}

#[tokio::test]
async fn restore_replaces_everything_or_nothing() {
    let mut source = Fixture::new(300);
    source.append((0..8).map(numbered)).await;
    let image = source.image().await.unwrap();

    let mut target = Fixture::new(300);
    target.append([Batch::new().record(-1, "old").build()]).await;
    target.sync().await;
    for wrong in [&image[..20], &image[..image.len() - 1], &[&image[..], b"x"].concat()] {
        assert!(target.restore(7, wrong).await.is_err());
        assert_eq!(target.restart().read_all().unwrap(), [(0, b"old".to_vec())]);
    }

    target.restore(7, &image).await.unwrap();
    assert_eq!(target.segments().len(), 3);
    assert_eq!(target.restart().partition.applied(), Slot::new(7));

    source.append((8..12).map(numbered)).await;
    for mut restored in [target.restart(), target] {
        restored.append((6..12).map(numbered)).await;
        assert_eq!(restored.image().await.unwrap(), source.image().await.unwrap());
        assert_eq!(restored.partition.digest(), source.partition.digest());
    }
}

#[tokio::test]
async fn open_image_ignores_later_changes_and_keeps_its_files() {
    let mut fixture = Fixture::new(300);
    fixture.append((0..5).map(numbered)).await;
    let before = fixture.image().await.unwrap();
    let open = fixture.partition.snapshot().await.unwrap();

    fixture.append((5..12).map(numbered)).await;
    fixture.apply(Command::DeleteBelow(12)).await;
    fixture.sync().await;
    assert_eq!(fixture.segments().len(), 2);

    assert_eq!(collect(open).await.unwrap(), before);
    assert_eq!(fixture.segments().len(), 0);
}

#[tokio::test]
async fn digest_depends_on_the_order_of_records() {
    let mut digests = Vec::new();
    for values in [["a", "b"], ["b", "a"]] {
        let mut fixture = Fixture::new(300);
        fixture.append(values.map(|value| Batch::new().record(-1, value).build())).await;
        digests.push(fixture.partition.digest());
    }
    assert_ne!(digests[0], digests[1]);
}

#[test]
fn codec_refuses_other_versions_and_partial_batches() {
    let command = Command::Append(Fixture::new(300).command([numbered(0)]));
    let bytes = Codec.encode(&command).unwrap();
    for wrong in [bytes.slice(..bytes.len() - 1), [&[2], &bytes[1..]].concat().into()] {
        assert!(Codec.decode(Encoded::new(&wrong)).is_err());
    }
}

#[tokio::test]
async fn golden_formats_are_unchanged() {
    let mut fixture = Fixture::new(200);
    fixture.clock = 5;
    let expiry = Expiry {
        retention_ms: Some(600),
        retention_bytes: Some(700),
        producer_ms: Some(800),
        wall_clock: 9,
    };

    let mut bytes = Vec::new();
    let append = Command::Append(fixture.command((0..3).map(numbered)));
    for command in [append, Command::Expire(fixture.timeline, expiry), Command::DeleteBelow(1)] {
        bytes.extend(Codec.encode(&command).unwrap());
        bytes.extend(postcard::to_vec(&fixture.apply(command).await).unwrap());
    }

    fixture.sync().await;
    for name in fixture.files() {
        bytes.extend(name.bytes().chain(fs::read(fixture.path(&name)).unwrap()));
    }
    bytes.extend(fixture.image().await.unwrap());
    bytes.extend(fixture.partition.digest().unwrap().0.to_le_bytes());

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/topics/partition/formats-v1.bin");
    if std::env::var_os("REGENERATE").is_some() {
        fs::write(path, &bytes).unwrap();
    }
    assert_eq!(bytes, fs::read(path).unwrap());
}
