//! Runs reads beside the commands, each on a thread, so that slow ones do not hold up lookups.
//!
//! A read starts in one of the places for quick reads, and gives that up once it has run for a few
//! milliseconds. Slow reads that go through many rows then take turns.
//!
//! # Invariants
//!
//! - A read holds a place until its thread is free, so the number of threads is limited.
//! - No answer leaves after a failure in the code that computed it.

use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use core::time::Duration;
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::view::{Caller, View};
use crate::app::{Answer, QueryHandler, Read};
use crate::base::blocking::spawn_blocking;
use crate::types::error::panic_message;
use crate::types::machine::QueryFailure;

const QUICK_READS_MAX: usize = 16;
/// A read is slow once it has run for this long.
const QUICK_TIME_MAX: Duration = Duration::from_millis(5);
const SLOW_READS_MAX: usize = 128;
/// The most slow reads that go through rows at the same time.
const RUNNING_SCANS_MAX: usize = 16;
/// The steps that a slow read takes before it waits for a turn, and in each turn. A lookup or a row
/// takes three or four.
const STEPS_PER_TURN: usize = 256;

/// The places for one replica's reads.
#[derive(Clone)]
pub(super) struct Readers {
    quick: Arc<Semaphore>,
    slow: Arc<Semaphore>,
    turns: Arc<Semaphore>,
}

/// What a read's thread shares with the task that waits for it.
struct Running {
    readers: Readers,
    places: Mutex<Places>,
    steps: AtomicUsize,
    is_slow: AtomicBool,
    is_cancelled: AtomicBool,
    is_refused: AtomicBool,
}

#[derive(Default)]
struct Places {
    quick: Option<OwnedSemaphorePermit>,
    slow: Option<OwnedSemaphorePermit>,
    turn: Option<OwnedSemaphorePermit>,
}

/// Ends a read when nobody waits for it, because its view keeps replaced pages on the disk.
struct CancelOnDrop(Arc<Running>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Readers {
    pub(super) fn new() -> Self {
        let [quick, slow, turns] = [QUICK_READS_MAX, SLOW_READS_MAX, RUNNING_SCANS_MAX]
            .map(|places| Arc::new(Semaphore::new(places)));
        Self { quick, slow, turns }
    }

    pub(super) async fn answer(
        self,
        mut view: View,
        read: Read<View>,
        queries: QueryHandler<View>,
    ) -> Result<Answer, QueryFailure> {
        let quick = Arc::clone(&self.quick).acquire_owned().await.ok();
        let running = Arc::new(Running {
            readers: self,
            places: Mutex::new(Places { quick, ..Places::default() }),
            steps: AtomicUsize::new(0),
            is_slow: AtomicBool::new(false),
            is_cancelled: AtomicBool::new(false),
            is_refused: AtomicBool::new(false),
        });
        let waiting = CancelOnDrop(Arc::clone(&running));
        view.caller = Some(Arc::clone(&running) as Arc<dyn Caller>);

        let mut reading = spawn_blocking(move || running.run(&view, &read, &queries));
        let outcome = loop {
            if let Ok(outcome) = timeout(QUICK_TIME_MAX, &mut reading).await {
                break outcome;
            }

            waiting.0.is_slow.store(true, Ordering::Relaxed);
            if waiting.0.take_slow_place() {
                break reading.await;
            }
        };
        outcome.unwrap_or(Err(QueryFailure::Stopped))
    }
}

impl Running {
    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Exchanges the place of a quick read for that of a slow one. Returns false if none is free.
    fn take_slow_place(&self) -> bool {
        let mut places = self.places();
        if places.quick.is_some() {
            let Ok(slow) = Arc::clone(&self.readers.slow).try_acquire_owned() else { return false };
            places.slow = Some(slow);
            places.quick = None;
        }
        true
    }

    /// Lets the scans that have waited longest go first.
    fn wait_for_turn(&self) {
        self.places().turn = None;

        // A simulated process runs one read at a time, so it never waits here.
        let turns = || Arc::clone(&self.readers.turns);
        let turn = turns().try_acquire_owned().ok();
        let turn = turn.or_else(|| Handle::current().block_on(turns().acquire_owned()).ok());
        self.places().turn = turn;
    }

    fn run(
        &self,
        view: &View,
        read: &Read<View>,
        queries: &QueryHandler<View>,
    ) -> Result<Answer, QueryFailure> {
        let answer = catch_unwind(AssertUnwindSafe(|| read.answer(view, queries)));
        *self.places() = Places::default();

        match view.failure.get() {
            Some(error) if error.kind() == ErrorKind::Unsupported => {
                Err(QueryFailure::Answer(error.to_string()))
            }
            // Another replica can answer, or this one once it has a new copy.
            Some(_) => Err(QueryFailure::Damaged),
            None if self.is_refused.load(Ordering::Relaxed) => Err(QueryFailure::Busy),
            None => answer.map_err(|panic| {
                let message = panic_message(panic.as_ref());
                QueryFailure::Answer(format!("the read panicked: {message}"))
            }),
        }
    }
}

impl Caller for Running {
    fn allows_step(&self) -> bool {
        // A program that aborts on a panic cannot end a read early.
        let can_end = cfg!(panic = "unwind");
        if can_end && self.is_cancelled.load(Ordering::Relaxed) {
            return false;
        }

        let steps = self.steps.fetch_add(1, Ordering::Relaxed) + 1;
        if !steps.is_multiple_of(STEPS_PER_TURN) || !self.is_slow.load(Ordering::Relaxed) {
            return true;
        }

        if !self.take_slow_place() && can_end {
            self.is_refused.store(true, Ordering::Relaxed);
            self.is_cancelled.store(true, Ordering::Relaxed);
            return false;
        }
        self.wait_for_turn();
        true
    }
}
