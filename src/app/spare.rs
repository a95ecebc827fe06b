//! Keeps the memory of an app's last image for the next one. The kernel clears and maps new memory
//! page by page, which takes longer than encoding large values into it.
//!
//! # Invariants
//!
//! - Nobody waits for the buffer. While a slow disk holds it, the next image gets new memory.
//! - One buffer is kept at most, of up to twice the size of the image that it last held.
//! - It is freed with the state machine, or [`LIFETIME`] after the last large snapshot.

use core::mem;
use core::time::Duration;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::base::blocking::spawn_blocking;
use crate::base::task::SpawnBoxed as _;

/// A smaller image gains too little for a timer, of which a host would have one for each group.
const BYTES_MIN: usize = 1 << 20;
/// If snapshots are further apart, new memory is a small part of a node's work.
const LIFETIME: Duration = Duration::from_secs(60);

type Shelf = Mutex<Vec<u8>>;

#[derive(Default)]
pub(super) struct Spare(Mutex<Lease>);

#[derive(Default)]
struct Lease {
    shelf: Weak<Shelf>,
    /// Owns the shelf, so that the buffer is freed however this task ends.
    timer: JoinSet<()>,
}

impl Spare {
    fn shelf(&self) -> Option<Arc<Shelf>> {
        self.0.lock().shelf.upgrade()
    }

    /// Returns an empty buffer.
    pub(super) fn take(&self) -> Vec<u8> {
        self.shelf().map_or_default(|shelf| mem::take(&mut *shelf.lock()))
    }

    /// Returns the bytes of `buffer`, whose memory comes back once they and their slices are dropped.
    pub(super) fn lend(self: &Arc<Self>, buffer: Vec<u8>) -> Bytes {
        if buffer.len() < BYTES_MIN || buffer.capacity() > 2 * buffer.len() {
            return buffer.into();
        }
        Bytes::from_owner(Loan { buffer, lender: Arc::downgrade(self) })
    }

    /// Starts the [`LIFETIME`] again, if a snapshot of this size is large.
    pub(super) fn on_snapshot(&self, bytes: usize) {
        // The node simulator has no runtime.
        if bytes < BYTES_MIN || Handle::try_current().is_err() {
            return;
        }

        let mut lease = self.0.lock();
        let shelf = lease.shelf.upgrade().unwrap_or_default();
        *lease = Lease { shelf: Arc::downgrade(&shelf), timer: JoinSet::new() };
        lease.timer.spawn_boxed(async move {
            tokio::time::sleep(LIFETIME).await;
            // Unmapping a large buffer would hold up the runtime.
            spawn_blocking(move || drop(shelf));
        });
    }
}

struct Loan {
    buffer: Vec<u8>,
    lender: Weak<Spare>,
}

impl AsRef<[u8]> for Loan {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Some(shelf) = self.lender.upgrade().and_then(|spare| spare.shelf()) {
            self.buffer.clear();
            // A buffer that was there is freed with this loan, outside the lock.
            mem::swap(&mut self.buffer, &mut shelf.lock());
        }
    }
}

#[cfg(test)]
mod tests {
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
}
