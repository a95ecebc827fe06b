#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use futures::TryStreamExt as _;
use paxos_core::ids::LogClock;
use paxos_core::sim::Rng;
use tokio::time::sleep;

use super::*;
use crate::app::image::tests::State;
use crate::app::{Replicated, image};
use crate::sim::simulate;
use crate::types::machine::StateMachine as _;

fn kept(spare: &Spare) -> usize {
    spare.shelf().map_or(0, |shelf| shelf.lock().capacity())
}

#[test]
fn loans_keep_their_bytes_and_only_a_fitting_buffer_is_kept() {
    simulate(async {
        let mut rng = Rng::new(1);
        let spare = Arc::new(Spare::default());
        spare.on_snapshot(BYTES_MIN);
        let mut loans: Vec<(Bytes, u8)> = Vec::new();
        let mut reuses = 0;
        for byte in 0..200 {
            let mut buffer = spare.take();
            assert!(buffer.is_empty() && kept(&spare) == 0);
            reuses += usize::from(buffer.capacity() > 0);
            buffer.extend_from_slice(&vec![byte; 1 << rng.between(19, 22)]);
            loans.push((spare.lend(buffer), byte));

            while !loans.is_empty() && rng.chance(600) {
                let (loan, byte) = loans.remove(0);
                let len = loan.len();
                assert!(loan == vec![byte; len], "loan {byte} has changed");
                let before = kept(&spare);
                drop(loan);
                let after = kept(&spare);
                assert!(after == before || len >= BYTES_MIN && after <= 2 * len);
            }
        }
        assert!(reuses > 20, "{reuses}");
    });
}

#[test]
fn buffer_is_freed_after_the_last_large_snapshot_or_with_its_owner() {
    simulate(async {
        let spare = Arc::new(Spare::default());
        let snapshot = |len| {
            let loan = spare.lend(vec![0; len]);
            spare.on_snapshot(len);
            loan
        };
        for _ in 0..3 {
            drop(snapshot(BYTES_MIN));
            sleep(LIFETIME * 3 / 4).await;
            assert_eq!(kept(&spare), BYTES_MIN);
        }
        drop(snapshot(BYTES_MIN - 1));
        sleep(LIFETIME / 2).await;
        assert_eq!(kept(&spare), 0);

        let on_slow_disk = snapshot(BYTES_MIN);
        sleep(LIFETIME * 2).await;
        drop(on_slow_disk);
        assert_eq!(kept(&spare), 0);

        drop(snapshot(BYTES_MIN));
        let shelf = Arc::downgrade(&spare.shelf().unwrap());
        drop(spare);
        sleep(Duration::from_millis(1)).await;
        assert!(shelf.upgrade().is_none());
    });
}

#[test]
fn snapshots_and_records_share_one_buffer_and_wait_for_none() {
    simulate(async {
        let state = || State(vec!["x".repeat(BYTES_MIN); 2]);
        let image = image::encode(&state(), LogClock::default()).unwrap();
        let expected = image::finish::<State<Vec<String>>>(image).unwrap();
        let machine = Replicated::new(state());
        let snapshot = async || {
            let stream = machine.snapshot().await.unwrap();
            let chunks: Vec<Bytes> = stream.try_collect().await.unwrap();
            assert!(chunks.concat() == expected, "the image differs");
            chunks
        };
        drop(snapshot().await);
        let spare = machine.spare();
        assert!(kept(&spare) > 0);

        let on_slow_disk = snapshot().await;
        assert_eq!(kept(&spare), 0);
        drop(snapshot().await);
        assert!(kept(&spare) > 0 && on_slow_disk.concat() == expected);

        let capture = machine.state_access().replayable.capture().unwrap();
        assert_eq!(kept(&spare), 0);
        drop(capture);
        assert!(kept(&spare) > 0);
    });
}

#[test]
fn created_group_keeps_no_buffer() {
    simulate(async {
        let spare = Replicated::new(State(Vec::<String>::new())).for_created_group().spare();
        spare.on_snapshot(BYTES_MIN);
        drop(spare.lend(vec![0; BYTES_MIN]));
        assert_eq!(kept(&spare), 0);
    });
}
