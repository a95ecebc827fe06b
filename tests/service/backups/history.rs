//! Which backup a restore chooses, and which ones retention keeps.

use std::time::UNIX_EPOCH;

use paxos::operations::backup_store::{
    ArchiveError, BackupId, BackupOptions, Destination, Position, StoredBackup, parse_time,
};

use super::destinations::{id, listed, store, upload};
use super::faults::{bucket, open};

/// Stores a backup with a position, which is known to follow `after`.
async fn store_at(
    destination: &Destination,
    id: &BackupId,
    slot: u8,
    time: &str,
    after: &[BackupId],
) {
    let mut position = Position::default();
    position.slot = slot.into();
    position.after =
        after.iter().map(|id| id.to_string().split_once('/').unwrap().1.to_owned()).collect();

    let mut manifest = upload(destination, id, b"x").await;
    manifest.position = Some(position);
    let since_epoch = parse_time(time).unwrap().duration_since(UNIX_EPOCH).unwrap();
    manifest.taken_millis = Some(since_epoch.as_secs() * 1000);
    destination.commit(id, &manifest).await.unwrap();
}

async fn chosen(destination: &Destination, before: Option<&str>) -> Result<BackupId, ArchiveError> {
    let before = before.map(|time| parse_time(time).unwrap());
    Ok(StoredBackup::find_in(destination, before).await?.id().clone())
}

#[tokio::test(start_paused = true)]
async fn position_outranks_names_clocks_and_the_order_of_copying() {
    let bucket = bucket();
    let destination = open(&bucket);
    for (day, slot, time) in [(1, 3, "1970-01-02"), (2, 2, "2021-01-02"), (3, 1, "2999-01-01")] {
        store_at(&destination, &id(1, day), slot, time, &[]).await;
    }
    assert_eq!(chosen(&destination, None).await.unwrap(), id(1, 1));

    // The backup of "1970" has the writes of 2021.
    let doubt = chosen(&destination, Some("2021-01-01")).await;
    assert!(matches!(doubt, Err(ArchiveError::Ambiguous { .. })), "{doubt:?}");

    destination.prune(&id(1, 1), 2).await.unwrap();
    assert_eq!(listed(&destination).await, [id(1, 2), id(1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn backups_without_a_position_keep_their_place_through_an_upgrade_and_a_rollback() {
    let bucket = bucket();
    let destination = open(&bucket);
    store(&destination, &id(1, 30), b"named by a fast clock").await;
    store_at(&destination, &id(1, 2), 5, "2021-01-02", &[id(1, 30)]).await;
    assert_eq!(chosen(&destination, None).await.unwrap(), id(1, 2));

    destination.prune(&id(1, 2), 1).await.unwrap();
    store(&destination, &id(1, 3), b"after the rollback").await;
    assert_eq!(listed(&destination).await, [id(1, 2), id(1, 3)]);
    assert_eq!(chosen(&destination, None).await.unwrap(), id(1, 3));
}

#[tokio::test(start_paused = true)]
async fn daily_and_weekly_backups_outlast_the_newest_and_are_found_by_time() {
    let bucket = bucket();
    let mut options = BackupOptions::default();
    options.keep_daily = 3;
    options.keep_weekly = 3;
    let destination = Destination::open(&bucket.url(), &options).unwrap();

    // Two a day, until Wednesday the 20th.
    for number in 2..=41 {
        let time = format!("2021-01-{:02}T{}:00", number / 2, 10 + number % 2 * 10);
        store_at(&destination, &id(1, number), number, &time, &[]).await;
        destination.prune(&id(1, number), 2).await.unwrap();
    }
    assert_eq!(listed(&destination).await, [21, 35, 37, 39, 40, 41].map(|number| id(1, number)));

    store_at(&destination, &id(2, 50), 1, "2021-01-25", &[]).await;
    for (time, number) in [
        ("2021-01-17", 21),
        ("2021-01-19 20:00", 37),
        ("2021-01-19T20:00:01Z", 39),
        ("2021-01-19T20:30+01:00", 37),
        ("2021-01-19T19:30-01:00", 39),
    ] {
        assert_eq!(chosen(&destination, Some(time)).await.unwrap(), id(1, number), "{time}");
    }
    for (time, reason) in
        [("2021-01-10", "from before that time"), ("2021-02-01", "several clusters")]
    {
        assert!(chosen(&destination, Some(time)).await.unwrap_err().to_string().contains(reason));
    }
    for time in ["", "Friday", "2021-02-30", "2021-01-01T25:00", "2021-01-01 10:00 CET"] {
        parse_time(time).unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_backups_do_not_displace_the_last_intact_one() {
    let bucket = bucket();
    let destination = open(&bucket);
    for day in 1..=4 {
        store_at(&destination, &id(1, day), day, "2021-01-01", &[]).await;
    }
    bucket.put(&format!("{}/MANIFEST", id(1, 3)), "garbage");
    bucket.put(&format!("{}/data", id(1, 4)), "");

    destination.prune(&id(1, 4), 1).await.unwrap();
    assert_eq!(listed(&destination).await, [id(1, 2), id(1, 4)]);
}
