//! A host's schedule, while its destination fills, loses data or goes away.

use std::fs;
use std::path::Path;
use std::time::Duration;

use paxos::operations::backup_store::{
    BackupId, BackupOptions, BucketFault, BucketRequest, FaultEffect, Position, SimBucket,
    StoredBackup,
};
use paxos::{GroupId, HostService, Kinds, Opener, Settings};
use testkit::eventually;

use super::destinations::upload;
use super::faults::{bucket, open};
use crate::support::counters::{Counter, Release};
use crate::support::hosts;
use crate::support::operator::Operator;

const OFTEN: Duration = Duration::from_millis(100);

async fn start(dir: &Path, url: String, adjust: impl FnOnce(&mut BackupOptions)) -> HostService {
    let mut settings = hosts::settings(dir, 1, 1);
    let backup = &mut settings[0].backup;
    backup.url = Some(url);
    backup.interval = Some(OFTEN);
    adjust(backup);
    hosts::start(&settings).await.remove(0)
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    eventually(what, async || holds().then_some(())).await;
}

fn warns(host: &HostService, text: &str) -> bool {
    let problems = host.problems().list();
    problems.iter().any(|problem| format!("{}: {problem}", problem.name).contains(text))
}

/// Adds a backup as the schedule would, later than the host's own and than `after`.
async fn add_scheduled(host: &HostService, bucket: &SimBucket, after: Option<&BackupId>) {
    let mut position = Position::default();
    position.slot = 1000 + bucket.completed().len() as u64;
    position.after.extend(after.map(|id| id.to_string().split_once('/').unwrap().1.to_owned()));

    let id = BackupId::new(host.host().unwrap().cluster());
    let mut manifest = upload(&open(bucket), &id, b"rows").await;
    manifest.position = Some(position);
    open(bucket).commit(&id, &manifest).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn full_bucket_is_cleaned_up_before_any_backup_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = bucket();
    bucket.inject(BucketFault::new(FaultEffect::Refuse).on(BucketRequest::Delete));
    let host = start(dir.path(), bucket.url(), |backup| backup.keep = 1).await;
    until("three backups", || bucket.backups().len() >= 3).await;
    until("the warning", || warns(&host, "old backups are not deleted: AccessDenied")).await;

    // What a killed process leaves: a file, and an upload that nobody aborts.
    let cluster = host.host().unwrap().cluster();
    let killed = BackupId::new(cluster);
    upload(&open(&bucket), &killed, b"file").await;
    let mut partial = open(&bucket).create(&killed, "partial", 1).await.unwrap();
    partial.write(&[0; 100]).await.unwrap();

    bucket.heal();
    bucket.set_capacity(Some(0));
    until("the warning", || warns(&host, "scheduled backups fail: the bucket is full")).await;
    until("the deletions", || bucket.keys().len() == 1 && bucket.partial_uploads().is_empty())
        .await;

    let before = bucket.completed().len();
    bucket.heal();
    until("a backup", || bucket.completed().len() > before && !warns(&host, "backup")).await;
    bucket.check_safety().unwrap();
    host.shutdown().await.unwrap();
}

#[tokio::test]
async fn backup_that_an_operator_took_outlasts_the_scheduled_ones() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = bucket();
    let host = start(dir.path(), bucket.url(), |backup| backup.keep = 1).await;
    let printed = Operator(dir.path()).prints("backup 1", "sim://").await;

    let count = bucket.completed().len();
    let later =
        eventually("a later backup", async || bucket.completed().get(count + 1).cloned()).await;
    until("its deletion", || !bucket.backups().contains(&later)).await;

    let url = printed.lines().find(|line| line.starts_with("sim://")).unwrap();
    StoredBackup::find(url, &BackupOptions::default()).await.unwrap();
    bucket.check_safety().unwrap();
    host.shutdown().await.unwrap();
}

/// Runs a release until it has written at its level, and two later backups are complete.
async fn run_release<const LEVEL: u32>(settings: &Settings, bucket: &SimBucket) -> HostService {
    let kinds = Kinds::new().app("release", |_| Release::<LEVEL>(0));
    let host = Opener::new(settings.clone()).kinds(kinds).host().await.unwrap();
    let group = GroupId::new(1);
    let write = async || {
        host.create(group, "release").await.ok()?;
        host.app::<Release<LEVEL>>(group).await.ok()?.execute(1).await.ok()?;
        let mut statuses = host.host()?.status().into_iter();
        let status = statuses.find(|status| status.group == group)?.node?;
        (status.level.machine == LEVEL).then_some(())
    };
    eventually("a write", write).await;

    let count = bucket.completed().len();
    until("two backups", || bucket.completed().len() >= count + 2).await;
    host
}

#[tokio::test]
#[ignore = "slow"]
async fn last_backup_before_a_group_raises_its_level_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = bucket();
    let mut settings = hosts::settings(dir.path(), 1, 1).remove(0);
    settings.backup.url = Some(bucket.url());
    settings.backup.interval = Some(OFTEN);
    settings.backup.keep = 1;
    settings.auto_raise = true;
    run_release::<0>(&settings, &bucket).await.shutdown().await.unwrap();
    let last_of_old_release = bucket.completed().len() - 1;

    let host = run_release::<1>(&settings, &bucket).await;
    let raised = bucket.completed().pop().unwrap();
    until("its deletion", || !bucket.backups().contains(&raised)).await;

    let completed = bucket.completed();
    let mut before = completed[last_of_old_release..].iter().take_while(|name| **name != raised);
    assert!(before.any(|name| bucket.backups().contains(name)));
    host.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn backup_in_progress_is_not_taken_for_a_leftover() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = bucket();
    bucket.inject(BucketFault::new(FaultEffect::Fail).on(BucketRequest::FinishUpload));
    let host = start(dir.path(), bucket.url(), |_| {}).await;
    hosts::create(&host, 1..=1, "counter").await;
    let running = eventually("an upload", async || bucket.partial_uploads().pop()).await;

    let killed = BackupId::new(host.host().unwrap().cluster());
    upload(&open(&bucket), &killed, b"file").await;
    until("a round of deletions", || bucket.get(&format!("{killed}/data")).is_none()).await;
    assert!(bucket.partial_uploads().contains(&running));
    host.shutdown().await.unwrap();
}

#[tokio::test]
async fn silent_damage_is_reported_until_a_later_backup_is_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let bucket = bucket();
    let host = start(dir.path(), bucket.url(), |backup| {
        backup.interval = BackupOptions::default().interval;
        backup.verify_interval = Some(OFTEN);
    })
    .await;
    until("a backup", || !bucket.backups().is_empty()).await;
    hosts::create(&host, 1..=1, "counter").await;
    operator.prints("backup 1", "sim://").await;

    let key = format!("{}1.backup", bucket.backups().pop().unwrap());
    bucket.put(&key, vec![0; bucket.get(&key).unwrap().len()]);
    until("the warning", || warns(&host, "backup_unverified")).await;

    operator.prints("backup 1", "sim://").await;
    until("its end", || !warns(&host, "backup")).await;
    host.shutdown().await.unwrap();
}

#[tokio::test]
async fn backups_that_cannot_be_read_back_do_not_displace_the_last_readable_one() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = bucket();
    let host = start(dir.path(), bucket.url(), |backup| {
        backup.interval = BackupOptions::default().interval;
        backup.verify_interval = Some(OFTEN);
        backup.keep = 2;
    })
    .await;
    let readable = eventually("a backup", async || bucket.backups().pop()).await;

    bucket.inject(BucketFault::new(FaultEffect::Refuse).on(BucketRequest::Read).key("/data"));
    add_scheduled(&host, &bucket, None).await;
    until("the warning", || warns(&host, "backup_unverified")).await;
    let unreadable = bucket.completed().pop().unwrap();

    for _ in 0..2 {
        add_scheduled(&host, &bucket, None).await;
    }
    until("a deletion", || !bucket.backups().contains(&unreadable)).await;
    assert!(bucket.backups().contains(&readable));
    host.shutdown().await.unwrap();
}

#[tokio::test]
async fn future_backup_without_a_position_does_not_displace_the_real_newest() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = bucket();
    let host = start(dir.path(), bucket.url(), |backup| {
        backup.interval = BackupOptions::default().interval;
        backup.verify_interval = Some(OFTEN);
        backup.keep = 1;
    })
    .await;
    let real = eventually("a backup", async || bucket.backups().pop()).await;

    let cluster = host.host().unwrap().cluster();
    let misdated: BackupId =
        format!("{cluster}/21000101T000000.000Z-0123456789abcdef").try_into().unwrap();
    let mut manifest = upload(&open(&bucket), &misdated, b"good").await;
    manifest.taken_millis = Some(4_102_444_800_000);
    open(&bucket).commit(&misdated, &manifest).await.unwrap();

    // The warning's end and its return show that a whole round has seen the backup intact.
    for data in ["torn", "good", "torn"] {
        bucket.put(&format!("{misdated}/data"), data);
        until("a reading", || warns(&host, "backup_unverified") == (data == "torn")).await;
    }
    assert!(bucket.backups().contains(&real));

    add_scheduled(&host, &bucket, Some(&misdated)).await;
    until("the deletions", || bucket.backups().len() == 1).await;
    assert_eq!(bucket.backups().pop(), bucket.completed().pop());
    host.shutdown().await.unwrap();
}

#[tokio::test]
async fn backups_of_several_groups_are_ordered_across_destinations() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = bucket();
    let host = start(dir.path(), bucket.url(), |backup| backup.interval = None).await;
    hosts::create(&host, 1..=1, "counter").await;
    let write = async || host.group::<Counter>(GroupId::new(1)).await.ok()?.execute(1).await.ok();

    let mut previous = 0;
    for prefix in ["a", "b", "c"] {
        eventually("a write", write).await;
        let url = format!("{}/{prefix}", bucket.url());
        Operator(dir.path()).prints(&format!("backup 1 {url}"), &url).await;

        let backup = StoredBackup::find(&url, &BackupOptions::default()).await.unwrap();
        let slot = backup.manifest().position.as_ref().unwrap().slot;
        assert!(slot > previous);
        previous = slot;
    }
    host.shutdown().await.unwrap();
}

#[tokio::test]
async fn directory_that_has_gone_away_gets_no_backups_until_the_operator_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let operator = Operator(dir.path());
    let volume = dir.path().join("volume");
    let host =
        start(dir.path(), volume.display().to_string(), |backup| backup.interval = None).await;
    let folder = volume.join(host.host().unwrap().cluster().to_string());
    operator.prints("backup 1", "file://").await;

    fs::remove_dir_all(&folder).unwrap();
    operator.prints("backup 1", "file://").await;

    fs::rename(&volume, dir.path().join("unmounted")).unwrap();
    operator.refuses("backup 1", "mount its volume").await;
    fs::create_dir(&volume).unwrap();
    operator.refuses("backup 1", folder.to_str().unwrap()).await;

    fs::create_dir(&folder).unwrap();
    operator.prints("backup 1", "file://").await;
    host.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn host_that_restarts_without_a_quorum_shows_the_newest_backup() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = bucket();
    let mut settings = hosts::settings(dir.path(), 3, 3);
    for own in &mut settings {
        own.backup.url = Some(bucket.url());
    }

    let running = hosts::start(&settings).await;
    until("a backup", || !bucket.backups().is_empty()).await;
    futures::future::try_join_all(running.iter().map(HostService::shutdown)).await.unwrap();
    drop(running);

    let kinds = Kinds::new().app("counter", |_| Counter(0)).app("spare", |_| Counter(0));
    let host = Opener::new(settings.remove(0)).kinds(kinds).host().await.unwrap();
    let shows_backup = |line: &str| {
        line.starts_with("paxos_backup_last_success_timestamp_seconds") && !line.ends_with(" 0")
    };
    until("its time", || host.probes().get("/metrics").body.lines().any(shows_backup)).await;
    assert!(!host.health().is_ready());
    host.shutdown().await.unwrap();
}
