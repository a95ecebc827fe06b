//! Deletion by size, by time and on request.

use topics::partition::{Command, Expiry, Reply};

use super::{Fixture, expected, numbered};
use crate::batch::Batch;

const DAY: u64 = 86_400_000;

#[tokio::test]
async fn size_retention_keeps_at_least_its_limit_and_shifts_no_offset() {
    let mut fixture = Fixture::new(300);
    fixture.append((0..10).map(numbered)).await;

    for (limit, start, is_due) in [(701, 0, false), (700, 3, true), (101, 6, true), (101, 6, false)]
    {
        let expiry = Expiry { retention_bytes: Some(limit), ..Expiry::default() };
        assert_eq!(fixture.partition.watch().borrow().is_due(&expiry, 0), is_due);
        assert_eq!(fixture.expire(expiry).await, start);
        assert_eq!(fixture.read_all().unwrap(), expected(start..10));
    }
}

#[tokio::test]
async fn time_retention_empties_a_partition_which_then_continues() {
    let mut fixture = Fixture::new(1000);
    fixture.rolling.ms = DAY;
    fixture.append((0..2).map(numbered)).await;
    fixture.clock = 2 * DAY;
    fixture.append((2..4).map(numbered)).await;

    let expiry = Expiry { retention_ms: Some(7 * DAY), ..Expiry::default() };
    for (clock, start) in [(7 * DAY - 1, 0), (7 * DAY, 2), (9 * DAY, 4)] {
        fixture.clock = clock;
        assert_eq!(fixture.expire(expiry).await, start);
    }
    assert!(!fixture.partition.watch().borrow().is_due(&expiry, u64::MAX));
    fixture.sync().await;
    assert_eq!(fixture.files(), ["manifest"]);

    let mut fixture = fixture.restart();
    assert_eq!(fixture.append((3..5).map(numbered)).await, [Ok(3), Ok(4)]);
    assert_eq!(fixture.read_all().unwrap(), expected(4..5));
}

#[tokio::test]
async fn one_wrong_clock_neither_deletes_early_nor_keeps_forever() {
    // In days: the log time and the timestamp of the append, then log time and the wall clock.
    let cases = [
        ("the first leader was behind", [0, 100, 101, 101], 0),
        ("log time jumped ahead", [100, 100, 900, 101], 0),
        ("the wall clock is ahead", [100, 100, 101, 900], 0),
        ("the producer is behind", [100, 0, 101, 101], 0),
        ("the producer is ahead", [100, 900, 108, 108], 1),
        ("all agree", [100, 100, 108, 108], 1),
    ];

    for (case, days, start) in cases {
        let [appended_at, timestamp, clock, wall_clock] = days.map(|days| days * DAY);
        let mut fixture = Fixture::new(1000);
        fixture.clock = appended_at;
        fixture.append([Batch::new().record(timestamp.cast_signed(), "a").build()]).await;

        fixture.clock = clock;
        let expiry = Expiry { retention_ms: Some(7 * DAY), wall_clock, ..Expiry::default() };
        assert_eq!(fixture.expire(expiry).await, start, "{case}");
    }
}

#[tokio::test]
async fn start_offset_only_rises_and_never_passes_the_end() {
    let mut fixture = Fixture::new(300);
    fixture.append((0..8).map(numbered)).await;

    assert_eq!(fixture.apply(Command::DeleteBelow(4)).await, Reply::StartsAt(4));
    assert_eq!(fixture.apply(Command::DeleteBelow(2)).await, Reply::StartsAt(4));
    assert_eq!(fixture.apply(Command::DeleteBelow(9)).await, Reply::WrongOffset);
    assert_eq!(fixture.apply(Command::DeleteBelow(-1)).await, Reply::WrongOffset);
    assert_eq!(fixture.read_all().unwrap(), expected(4..8));
}

#[tokio::test]
async fn restored_records_get_a_full_retention_period() {
    let mut fixture = Fixture::new(300);
    fixture.append((0..5).map(numbered)).await;
    fixture.timeline.cluster += 1;

    let expiry = Expiry { retention_ms: Some(7 * DAY), ..Expiry::default() };
    for (days, start) in [(30, 0), (36, 0), (37, 5)] {
        fixture.clock = days * DAY;
        assert_eq!(fixture.expire(expiry).await, start);
    }
}
