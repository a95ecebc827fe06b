//! One thread that goes through the reads of a batch.

use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicUsize};
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;

use super::{Outcome, Readers, Work};
use crate::app::{QueryHandler, Read};
use crate::tables::api::view::{Caller, View};
use crate::types::error::panic_message;
use crate::types::machine::QueryFailure;

/// The steps that a slow read takes before it waits for a turn, and in each turn. A lookup or a row
/// takes three or four.
const STEPS_PER_TURN: usize = 256;
/// In place of a position.
const NO_READ: usize = usize::MAX;

/// What a thread shares with its batch's task. The task names a read by its position, so that a late
/// decision does not affect the next read.
pub(super) struct Reader {
    readers: Readers,
    places: Mutex<Places>,
    /// Changes only under the lock of the batch's lists.
    position: AtomicUsize,
    slow_position: AtomicUsize,
    cancelled_position: AtomicUsize,
    /// The steps of the current read.
    steps: AtomicUsize,
    is_refused: AtomicBool,
    /// Whether it holds a place for quick reads, and so goes on to further reads.
    is_quick: AtomicBool,
}

#[derive(Default)]
struct Places {
    quick: Option<OwnedSemaphorePermit>,
    slow: Option<OwnedSemaphorePermit>,
    turn: Option<OwnedSemaphorePermit>,
}

impl Reader {
    pub(super) fn new(readers: Readers, quick: OwnedSemaphorePermit) -> Self {
        Self {
            readers,
            places: Mutex::new(Places { quick: Some(quick), ..Places::default() }),
            position: AtomicUsize::new(NO_READ),
            slow_position: AtomicUsize::new(NO_READ),
            cancelled_position: AtomicUsize::new(NO_READ),
            steps: AtomicUsize::new(0),
            is_refused: AtomicBool::new(false),
            is_quick: AtomicBool::new(true),
        }
    }

    pub(super) fn is_quick(&self) -> bool {
        self.is_quick.load(Relaxed)
    }

    pub(super) fn has_ended(&self) -> bool {
        let places = self.places.lock();
        places.quick.is_none() && places.slow.is_none()
    }

    /// Returns the position of the read that it is running.
    pub(super) fn position(&self) -> Option<usize> {
        Some(self.position.load(Relaxed)).filter(|position| *position != NO_READ)
    }

    pub(super) fn cancel(&self, position: usize) {
        self.cancelled_position.store(position, Relaxed);
    }

    pub(super) fn mark_slow(&self, position: usize) {
        self.slow_position.store(position, Relaxed);
        self.take_slow_place();
    }

    /// Exchanges the place of a quick read for that of a slow one. Returns false if none is free.
    fn take_slow_place(&self) -> bool {
        let mut places = self.places.lock();
        if places.quick.is_some() {
            let Ok(slow) = Arc::clone(&self.readers.slow).try_acquire_owned() else { return false };
            places.slow = Some(slow);
            places.quick = None;
            self.is_quick.store(false, Relaxed);
        }
        true
    }

    /// Lets the scans that have waited longest go first.
    fn wait_for_turn(&self) {
        self.places.lock().turn = None;

        // A simulated process runs one read at a time, so it never waits here.
        let turns = || Arc::clone(&self.readers.turns);
        let turn = turns().try_acquire_owned().ok();
        let turn = turn.or_else(|| Handle::current().block_on(turns().acquire_owned()).ok());
        self.places.lock().turn = turn;
    }

    /// Answers reads until none is left, or until one has been slow.
    pub(super) fn run(self: Arc<Self>, work: &Work) {
        let mut view = work.view.for_caller(Arc::clone(&self) as Arc<dyn Caller>);
        let mut answered = None;
        while let Some((position, read)) = self.next_read(work, answered) {
            answered = Some((position, self.answer(&mut view, read, &work.queries)));
        }
        self.end(view, work);
    }

    /// Like [`Reader::run`], as a task that waits for the time which each read spends.
    #[cfg(feature = "sim")]
    pub(super) async fn run_simulated(self: Arc<Self>, work: Arc<Work>) {
        crate::base::blocking::simulate_delay(paxos_env::thread::Work::Blocking).await;

        let mut view = work.view.for_caller(Arc::clone(&self) as Arc<dyn Caller>);
        let mut answered = None;
        while let Some((position, read)) = self.next_read(&work, answered) {
            let answer = || self.answer(&mut view, read, &work.queries);
            answered = Some((position, crate::base::cost::run_and_pay(answer).await));
        }
        self.end(view, &work);
    }

    fn end(&self, view: View, work: &Work) {
        drop(view);
        *self.places.lock() = Places::default();
        self.is_quick.store(false, Relaxed);
        work.reader_ended.notify_one();
    }

    fn next_read(
        &self,
        work: &Work,
        answered: Option<(usize, Outcome)>,
    ) -> Option<(usize, Read<View>)> {
        let mut lists = work.lists();
        lists.unsent.extend(answered);

        let next = self.is_quick().then(|| lists.unbegun.pop_front()).flatten();
        self.position.store(next.as_ref().map_or(NO_READ, |(position, _)| *position), Relaxed);
        next
    }

    fn answer(&self, view: &mut View, read: Read<View>, queries: &QueryHandler<View>) -> Outcome {
        self.steps.store(0, Relaxed);
        self.is_refused.store(false, Relaxed);
        let state = &*view;
        let answer =
            catch_unwind(AssertUnwindSafe(move || read.answer(state, state.state.slot, queries)));
        self.places.lock().turn = None;

        match view.end_read() {
            Some(error) if error.kind() == ErrorKind::Unsupported => {
                Err(QueryFailure::Answer(error.to_string()))
            }
            // Another replica can answer, or this one once it has a new copy.
            Some(_) => Err(QueryFailure::Damaged),
            None if self.is_refused.load(Relaxed) => Err(QueryFailure::Busy),
            None => answer.map_err(|panic| {
                let message = panic_message(panic.as_ref());
                QueryFailure::Answer(format!("the read panicked: {message}"))
            }),
        }
    }
}

impl Caller for Reader {
    fn allows_step(&self) -> bool {
        // A program that aborts on a panic cannot end a read early.
        let can_end = cfg!(panic = "unwind");
        let position = self.position.load(Relaxed);
        if can_end && self.cancelled_position.load(Relaxed) == position {
            return false;
        }

        // A count that is lost, because a read shares its view among threads, only delays a turn.
        let steps = self.steps.load(Relaxed) + 1;
        self.steps.store(steps, Relaxed);
        if !steps.is_multiple_of(STEPS_PER_TURN) || self.slow_position.load(Relaxed) != position {
            return true;
        }

        if !self.take_slow_place() && can_end {
            self.is_refused.store(true, Relaxed);
            self.cancel(position);
            return false;
        }
        self.wait_for_turn();
        true
    }
}
