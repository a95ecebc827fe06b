//! Requests to a bucket that fail, hang or lose their reply, in virtual time.

use std::fs;
use std::time::{Duration, SystemTime};

use paxos::operations::backup::Progress;
use paxos::operations::backup_store::{
    BackupOptions, BucketFault, BucketRequest, Destination, FaultEffect, SimBucket, StoredBackup,
};
use tokio::time::{Instant, sleep};

use super::destinations::{id, listed, store};

const MINUTE: Duration = Duration::from_secs(60);

/// Returns a bucket whose clock follows the runtime's.
pub(super) fn bucket() -> SimBucket {
    let origin = SystemTime::now();
    let started = Instant::now();
    SimBucket::new("backups", move || origin + started.elapsed())
}

pub(super) fn open(bucket: &SimBucket) -> Destination {
    Destination::open(&bucket.url(), &BackupOptions::default()).unwrap()
}

/// Takes several parts, and several reads.
fn data() -> Vec<u8> {
    (0..251).collect::<Vec<u8>>().repeat(40)
}

#[tokio::test(start_paused = true)]
async fn any_one_request_may_fail_hang_or_lose_its_reply() {
    for effect in [FaultEffect::Fail, FaultEffect::Hang, FaultEffect::LoseReply] {
        for request in BucketRequest::ALL {
            let bucket = bucket();
            let destination = open(&bucket).for_restore(&Progress::default());
            store(&destination, &id(1, 1), b"old").await;

            bucket.inject(BucketFault::new(effect).on(*request).times(1));
            store(&destination, &id(1, 2), &data()).await;
            StoredBackup::find_in(&destination, None).await.unwrap().verify().await.unwrap();
            destination.prune(&id(1, 2), 1).await.unwrap();

            let expected = ["MANIFEST", "data"].map(|name| format!("{}/{name}", id(1, 2)));
            assert_eq!(bucket.keys(), expected, "{effect:?} of {request:?}");
            assert_eq!(bucket.get(&expected[1]).unwrap(), data());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn objects_that_cannot_be_read_or_deleted_stop_no_other_deletion() {
    let bucket = bucket();
    let destination = open(&bucket);
    for day in 1..=12 {
        store(&destination, &id(1, day), b"x").await;
    }
    bucket.put("MANIFEST", "another program's");
    bucket.put(&format!("{}//notes", id(1, 3)), "another program's");

    for (day, request) in [(1, BucketRequest::Delete), (2, BucketRequest::Read)] {
        bucket.inject(BucketFault::new(FaultEffect::Refuse).on(request).key(id(1, day)));
    }
    let error = destination.prune(&id(1, 12), 1).await.unwrap_err().to_string();
    assert!(error.starts_with("AccessDenied: cannot delete"), "{error}");
    assert_eq!(bucket.backups(), [1, 2, 12].map(|day| format!("{}/", id(1, day))));
    assert_eq!(StoredBackup::find_in(&destination, None).await.unwrap().id(), &id(1, 12));

    bucket.heal();
    destination.prune(&id(1, 12), 1).await.unwrap();
    assert_eq!(listed(&destination).await, [id(1, 12)]);
    bucket.check_safety().unwrap();

    destination.delete(&id(1, 12)).await.unwrap();
    assert!(bucket.check_safety().unwrap_err().contains("last complete backup"));
}

#[tokio::test(start_paused = true)]
async fn restore_waits_out_minutes_of_outage_but_not_a_refusal() {
    let bucket = bucket();
    let progress = Progress::default();
    let destination = open(&bucket).for_restore(&progress);
    store(&destination, &id(1, 1), &data()).await;
    let read = async || StoredBackup::find_in(&destination, None).await?.verify().await;

    for key in ["MANIFEST", "data", ""] {
        bucket.inject(BucketFault::new(FaultEffect::Fail).key(key).lasting(9 * MINUTE));
        let (outcome, shown) = tokio::join!(read(), async {
            sleep(MINUTE).await;
            progress.to_string()
        });
        outcome.unwrap();
        assert!(shown.contains("SlowDown; retrying"), "{shown}");
    }

    for (effect, minutes) in [(FaultEffect::Refuse, 0), (FaultEffect::Hang, 10)] {
        bucket.heal();
        bucket.inject(BucketFault::new(effect));
        let started = Instant::now();
        read().await.unwrap_err();
        assert_eq!((started.elapsed().as_secs() + 10) / 60, minutes);
    }
}

#[tokio::test]
async fn download_continues_from_intact_bytes_and_replaces_others() {
    let bucket = bucket();
    let data = data();
    store(&open(&bucket), &id(1, 1), &data).await;
    let backup = StoredBackup::find_in(&open(&bucket), None).await.unwrap();

    let download_after = async |name: &str, earlier: &[u8]| {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(name), earlier).unwrap();
        backup.download("data", &dir.path().join("copy")).await?;

        assert_eq!(fs::read(dir.path().join("copy")).unwrap(), data);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        Ok::<(), paxos::operations::backup_store::ArchiveError>(())
    };
    download_after("copy.partial~", b"torn").await.unwrap();
    download_after("copy.partial~", &data.repeat(2)).await.unwrap();
    download_after("copy", b"another backup").await.unwrap();

    // Only a download that skips the first byte can succeed now.
    bucket.put(&format!("{}/data", id(1, 1)), [&[255], &data[1..]].concat());
    download_after("copy.partial~", &data[..5000]).await.unwrap();
    download_after("copy", &data).await.unwrap();
    download_after("copy.partial~", b"torn").await.unwrap_err();
}
