//! A paused tokio runtime that runs one instant at a time.
//!
//! Tokio does not say when its next timer is due, but an idle paused runtime moves its clock there.
//! A turn ends right after that move, before the woken tasks run. The clock cannot move back, so an
//! alarm limits the move: input from other processes has to wait for the next turn.

use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::Wake;

use futures::FutureExt as _;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, Sleep};

use super::millis;

/// After so many steps in one turn, a millisecond passes although the process is not idle.
const STEPS_PER_TURN_MAX: u64 = 2000;

/// Wakes the future that the runtime is blocked on, and remembers that it did.
#[derive(Default)]
struct Signal {
    is_raised: AtomicBool,
    waker: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_raised.store(true, Relaxed);
        self.waker.wake();
    }
}

/// A future that runs over many turns without being a task, so it can borrow.
pub(super) struct Body<'a> {
    future: Option<Pin<Box<dyn Future<Output = ()> + 'a>>>,
    signal: Arc<Signal>,
}

impl<'a> Body<'a> {
    pub(super) fn new(future: Pin<Box<dyn Future<Output = ()> + 'a>>) -> Self {
        let signal = Signal { is_raised: AtomicBool::new(true), waker: AtomicWaker::new() };
        Self { future: Some(future), signal: Arc::new(signal) }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.future.is_none()
    }

    fn poll(&mut self, waker: &Waker) -> Poll<()> {
        self.signal.waker.register(waker);
        if self.signal.is_raised.swap(false, Relaxed) {
            let waker = Waker::from(Arc::clone(&self.signal));
            let mut cx = Context::from_waker(&waker);
            self.future.take_if(|future| future.as_mut().poll(&mut cx).is_ready());
        }
        if self.is_finished() { Poll::Ready(()) } else { Poll::Pending }
    }
}

struct Alarm {
    turn_began: Instant,
    sleep: Pin<Box<Sleep>>,
}

/// What the runtime's hooks know of the current turn.
#[derive(Default)]
struct Turn {
    alarm: Mutex<Option<Alarm>>,
    steps: AtomicU64,
    is_over: AtomicBool,
    waker: AtomicWaker,
}

impl Turn {
    fn end(&self) {
        self.is_over.store(true, Relaxed);
        self.waker.wake();
    }

    fn count_step(&self) {
        if self.steps.fetch_add(1, Relaxed) == STEPS_PER_TURN_MAX {
            self.end();
        }
    }

    fn set_alarm(&self, idle_millis: u64) {
        if let Some(Alarm { turn_began, sleep }) = &mut *self.alarm.lock() {
            let deadline = *turn_began + Duration::from_millis(idle_millis);
            if sleep.deadline() != deadline {
                // This registers the timer, which has nobody to wake.
                sleep.as_mut().reset(deadline);
            }
        }
    }

    fn end_if_clock_moved(&self) {
        if self.alarm.lock().as_ref().is_some_and(|alarm| alarm.turn_began != Instant::now()) {
            self.end();
        }
    }
}

pub(super) enum TurnEnd {
    /// The clock has moved on by so many milliseconds.
    Idle(u64),
    /// The tasks did not come to rest, and the clock has not moved.
    Busy,
}

pub(super) struct Executor {
    /// `None` during a turn, and after [`Executor::shut_down`].
    runtime: Mutex<Option<Runtime>>,
    pub(super) handle: Handle,
    pub(super) started_at: Instant,
    turn: Arc<Turn>,
}

impl Executor {
    /// `idle_limit` returns by how many milliseconds the clock may move at most, at least one.
    #[cfg_attr(not(tokio_unstable), expect(unused_variables, reason = "tokio takes no seed"))]
    pub(super) fn new(seed: u64, idle_limit: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        let turn = Arc::<Turn>::default();
        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true);
        builder.on_thread_park({
            let turn = Arc::clone(&turn);
            move || turn.set_alarm(idle_limit())
        });
        builder.on_thread_unpark({
            let turn = Arc::clone(&turn);
            move || turn.end_if_clock_moved()
        });
        #[cfg(tokio_unstable)]
        {
            let turn = Arc::clone(&turn);
            builder.on_before_task_poll(move |_| turn.count_step());
            builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        }
        let runtime = builder.build().expect("a runtime without I/O needs no resources");

        let handle = runtime.handle().clone();
        let entered = handle.enter();
        let started_at = Instant::now();
        let sleep = Box::pin(tokio::time::sleep_until(started_at));
        *turn.alarm.lock() = Some(Alarm { turn_began: started_at, sleep });
        drop(entered);

        Self { runtime: Mutex::new(Some(runtime)), handle, started_at, turn }
    }

    /// Runs the tasks until the clock moves on from `now`, or `body` ends.
    pub(super) fn run_turn(&self, now: Instant, mut body: Option<&mut Body<'_>>) -> TurnEnd {
        let turn = &*self.turn;
        turn.steps.store(0, Relaxed);
        turn.is_over.store(false, Relaxed);
        turn.alarm.lock().as_mut().expect("the runtime is not shut down").turn_began = now;

        let runtime = self.runtime.lock().take().expect("turns are not nested");
        let ended_at = runtime.block_on(poll_fn(|cx| {
            if turn.is_over.load(Relaxed) {
                return Poll::Ready(Instant::now());
            }

            turn.waker.register(cx.waker());
            let Some(body) = &mut body else { return Poll::Pending };
            turn.count_step();
            body.poll(cx.waker()).map(|()| Instant::now())
        }));
        *self.runtime.lock() = Some(runtime);

        match millis(ended_at - now) {
            0 if turn.is_over.load(Relaxed) => TurnEnd::Busy,
            moved => TurnEnd::Idle(moved),
        }
    }

    /// Counts as a step where tokio does not report the polls of tasks.
    pub(super) fn note_clock_read(&self) {
        if cfg!(not(tokio_unstable)) {
            self.turn.count_step();
        }
    }

    /// Moves the clock between turns. The timers that it passes fire in the next turn.
    pub(super) fn skip(&self, duration: Duration) {
        let _entered = self.handle.enter();
        // The first poll moves the clock, and the rest only yields.
        tokio::time::advance(duration).now_or_never();
    }

    /// Drops all tasks. During a turn, it only ends the turn, and must be called again.
    pub(super) fn shut_down(&self) {
        let Some(runtime) = self.runtime.lock().take() else { return self.turn.end() };

        // Unlike dropping it, this is allowed within the turn of another runtime.
        runtime.shutdown_background();
        // Both refer to the runtime, whose hooks refer to them.
        self.turn.alarm.lock().take();
        self.turn.waker.take();
    }
}
