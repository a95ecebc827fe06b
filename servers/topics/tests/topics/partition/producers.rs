//! Deduplication and ordering.

use bytes::Bytes;
use topics::kafka::ErrorCode;
use topics::partition::{Append, Command, Expiry, PRODUCERS_MAX, Reply};

use super::{Fixture, expected, numbered};
use crate::batch::Batch;

const OUT_OF_ORDER: Result<i64, ErrorCode> = Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);

/// Returns a batch of two records.
fn pair(id: i64, epoch: i16, sequence: i32) -> Bytes {
    Batch::new().producer(id, epoch, sequence).record(-1, "a").record(-1, "b").build()
}

#[tokio::test]
async fn last_five_batches_return_their_offsets_also_after_a_restart() {
    let mut fixture = Fixture::new(1000);
    assert_eq!(fixture.append([0, 0, 1].map(numbered)).await, [Ok(0), Ok(0), Ok(1)]);
    fixture.append((2..6).map(numbered)).await;
    fixture.sync().await;

    let mut fixture = fixture.restart();
    let outcomes = fixture.append([0, 1, 5, 7, 6].map(numbered)).await;
    assert_eq!(outcomes, [OUT_OF_ORDER, Ok(1), Ok(5), OUT_OF_ORDER, Ok(6)]);
    assert_eq!(fixture.append([pair(1, 0, 6)]).await, [OUT_OF_ORDER]);
    assert_eq!(fixture.read_all().unwrap(), expected(0..7));
}

#[tokio::test]
async fn producers_and_epochs_start_at_zero_and_fence_older_epochs() {
    let mut fixture = Fixture::new(1000);
    let batches = [pair(4, 0, 2), pair(4, 0, 0), pair(4, 1, 2), pair(4, 1, 0), pair(4, 0, 2)];
    let fenced = Err(ErrorCode::INVALID_PRODUCER_EPOCH);
    assert_eq!(fixture.append(batches).await, [OUT_OF_ORDER, Ok(0), OUT_OF_ORDER, Ok(2), fenced]);
}

#[tokio::test]
async fn expired_producer_continues_and_its_sequence_wraps() {
    let mut fixture = Fixture::new(1000);
    fixture.append([pair(4, 0, 0)]).await;
    fixture.clock = 100;
    fixture.append([pair(2, 0, 0)]).await;
    fixture.expire(Expiry { producer_ms: Some(100), ..Expiry::default() }).await;

    assert_eq!(fixture.append([pair(2, 0, 0), pair(5, 0, 2)]).await, [Ok(2), OUT_OF_ORDER]);
    assert_eq!(fixture.append([pair(4, 0, i32::MAX), pair(4, 0, 1)]).await, [Ok(4), Ok(6)]);
    assert_eq!(fixture.append([pair(3, 0, i32::MAX - 1), pair(3, 0, 0)]).await, [Ok(8), Ok(10)]);
}

#[tokio::test]
async fn producer_of_a_deleted_topic_continues() {
    let mut fixture = Fixture::new(1000);
    let append = fixture.command([pair(4, 0, 8), pair(5, 0, 8)]);
    let command = Command::Append(Append { inherited_producers_below: 5, ..append });
    assert_eq!(fixture.apply(command).await, Reply::Appended(vec![Ok(0), OUT_OF_ORDER]));
}

#[tokio::test]
async fn limit_refuses_new_producers_until_others_are_idle() {
    let mut fixture = Fixture::new(1 << 20);
    let count = i64::try_from(PRODUCERS_MAX).unwrap();
    assert!(fixture.append((0..count).map(|id| pair(id, 0, 0))).await.iter().all(Result::is_ok));

    fixture.clock = 599_999;
    let outcomes = fixture.append([pair(count, 0, 0), pair(0, 0, 0)]).await;
    assert_eq!(outcomes, [Err(ErrorCode::POLICY_VIOLATION), Ok(0)]);

    fixture.clock = 600_000;
    assert_eq!(fixture.append([pair(count, 0, 0)]).await, [Ok(2 * count)]);
}

#[tokio::test]
async fn command_that_was_given_up_cannot_follow_its_successor() {
    let mut fixture = Fixture::new(1000);
    let late = fixture.command([Batch::new().record(-1, "late").build()]);
    fixture.append([numbered(0)]).await;

    assert_eq!(fixture.apply(Command::Append(late)).await, Reply::WrongOffset);
    assert_eq!(fixture.read_all().unwrap(), expected(0..1));
}

#[tokio::test]
async fn producers_skip_once_what_a_recovery_lost() {
    let mut fixture = Fixture::new(1000);
    fixture.append([pair(4, 0, 0)]).await;
    fixture.timeline.group += 1;

    let outcomes = fixture.append([0, 1, 50, 60].map(|sequence| pair(4, 0, sequence))).await;
    assert_eq!(outcomes, [Ok(0), OUT_OF_ORDER, Ok(2), OUT_OF_ORDER]);
    assert_eq!(fixture.append([pair(9, 0, 50)]).await, [Ok(4)]);
}

#[tokio::test]
async fn producer_that_starts_after_a_restore_must_begin_at_zero() {
    let mut fixture = Fixture::new(1 << 20);
    fixture.append([numbered(0)]).await;
    fixture.timeline.cluster += 1;
    fixture.clock = 1_000_000;

    let second_batch =
        |started: i64| Batch::new().producer(started << 20, 0, 1).record(-1, "x").build();
    let outcomes = fixture.append([900_000, 1_100_000].map(second_batch)).await;
    assert_eq!(outcomes, [Ok(1), OUT_OF_ORDER]);
}
