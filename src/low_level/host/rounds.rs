//! Steps a host's drivers in rounds, so that their frames share datagrams and their writes an fsync.
//!
//! A woken driver joins one queue. A *runner*, which is a tokio task, steps the queued drivers and
//! then flushes the links and wakes the journal. The runtime sees a few runners instead of thousands
//! of drivers, so the transport and the hosts' heartbeats never wait behind the groups.
//!
//! # Invariants
//!
//! - Drivers are stepped in the order in which they were woken, each by one runner at a time.
//! - There is a runner whenever the queue is not empty.
//! - At most one runner waits for work, and only while there is a driver.
//! - Every round ends with a flush. [`Rounds::check`] flushes for one that is stuck.

use core::future::{Future, poll_fn};
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::Wake;
use std::time::Instant;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use paxos_env::time;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use crate::base::priority::prioritized;
use crate::base::task::spawn_boxed;

/// A round ends after this long, even if drivers are still queued.
/// Unoptimised drivers need more time to fill a round.
const ROUND_MAX: Duration = Duration::from_millis(if cfg!(debug_assertions) { 6 } else { 2 });
/// Another runner starts when this many drivers are queued for each one that runs.
const QUEUED_PER_RUNNER: usize = 32;

/// The outputs that a round collects.
pub(super) trait Outputs: Send + Sync {
    /// Holds frames and writes back until the next flush.
    fn hold(&self);

    /// Releases them. `delay` is the longest time for which a driver of the round was queued.
    fn flush(&self, delay: Duration);
}

/// Collects nothing, for a driver that has no other to share with.
impl Outputs for () {
    fn hold(&self) {}

    fn flush(&self, _: Duration) {}
}

/// The queue of a host's drivers, and its runners.
pub(super) struct Rounds {
    runtime: Handle,
    outputs: Box<dyn Outputs>,
    runners_max: usize,
    /// Set when the watchdog replaces the runners, until a round begins.
    is_stalled: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<(Arc<Task>, Instant)>,
    /// The number of runners of the current generation. Older ones stop after their next round.
    runners: usize,
    generation: u64,
    /// Whether a driver has left the queue since the last check.
    has_progressed: bool,
    /// The start times of the rounds in progress.
    open_rounds: Vec<Instant>,
    drivers: usize,
    spare: Spare,
}

/// A runner that has found the queue empty. With one client, each step would otherwise spawn a task.
#[derive(Default)]
enum Spare {
    #[default]
    None,
    Waiting(Waker),
    /// It has been woken as a runner of this generation.
    Called(u64),
}

impl Spare {
    /// Returns the waker of the runner, if one waits.
    fn call(&mut self, generation: u64) -> Option<Waker> {
        let Self::Waiting(waker) = self else { return None };
        let waker = core::mem::replace(waker, Waker::noop().clone());
        *self = Self::Called(generation);
        Some(waker)
    }
}

/// One driver.
struct Task {
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    /// The wake-ups that no finished step has covered. Above zero while it is queued or running.
    wakes: AtomicUsize,
    rounds: Weak<Rounds>,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let Some(rounds) = self.rounds.upgrade() else { return };
        if self.wakes.fetch_add(1, Ordering::AcqRel) == 0 {
            rounds.enqueue(Arc::clone(self));
        }

        // A runner from another thread waits in the runtime's global queue, which an overloaded
        // application can fill. One from a worker runs next.
        if rounds.is_stalled.load(Ordering::Relaxed)
            && Handle::try_current().is_ok()
            && rounds.is_stalled.swap(false, Ordering::Relaxed)
        {
            rounds.replace_runners();
        }
    }
}

impl Task {
    /// Polls the driver once. Returns whether it was woken meanwhile.
    fn step(self: &Arc<Self>) -> bool {
        let covered = self.wakes.load(Ordering::Acquire);
        let waker = Waker::from(Arc::clone(self));
        let mut cx = Context::from_waker(&waker);
        self.future.lock().take_if(|future| future.as_mut().poll(&mut cx).is_ready());

        self.wakes.fetch_sub(covered, Ordering::AcqRel) != covered
    }
}

/// Drops a driver whose supervisor is dropped. Its own wakers would keep it alive.
struct CancelOnDrop(Arc<Task>, Arc<Rounds>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.future.lock().take();

        let mut state = self.1.state.lock();
        state.drivers -= 1;
        if let (0, Spare::Waiting(waker)) = (state.drivers, &state.spare) {
            let waker = waker.clone();
            drop(state);
            waker.wake();
        }
    }
}

impl core::fmt::Debug for Rounds {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Rounds").field("runners_max", &self.runners_max).finish_non_exhaustive()
    }
}

impl Rounds {
    /// Uses up to half of the runtime's workers. The transport, the state machines and the
    /// application need the rest.
    pub(super) fn new(runtime: Handle, outputs: impl Outputs + 'static) -> Arc<Self> {
        Arc::new(Self {
            runners_max: runtime.metrics().num_workers().div_ceil(2),
            runtime,
            is_stalled: AtomicBool::new(false),
            outputs: Box::new(outputs),
            state: Mutex::default(),
        })
    }

    /// Runs a driver to its end. It must not panic.
    pub(super) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        driver: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (result_tx, result_rx) = oneshot::channel();
        let future = async move { drop(result_tx.send(driver.await)) };
        let task = Arc::new(Task {
            future: Mutex::new(Some(Box::pin(future))),
            wakes: AtomicUsize::new(0),
            rounds: Arc::downgrade(&self),
        });
        self.state.lock().drivers += 1;
        let task = CancelOnDrop(task, self);

        task.0.wake_by_ref();
        result_rx.await.expect("the task is dropped only after it has sent its result")
    }

    fn enqueue(self: &Arc<Self>, task: Arc<Task>) {
        let mut state = self.state.lock();
        state.queue.push_back((task, time::now()));

        if state.runners < self.runners_max && state.queue.len() > state.runners * QUEUED_PER_RUNNER
        {
            state.runners += 1;
            let generation = state.generation;
            let spare = state.spare.call(generation);
            drop(state);
            match spare {
                Some(waker) => waker.wake(),
                None => self.spawn_runner(generation),
            }
        }
    }

    fn spawn_runner(self: &Arc<Self>, generation: u64) {
        // A driver may be woken from any thread.
        let _context = self.runtime.enter();
        spawn_boxed(prioritized(Arc::clone(self).run_rounds(generation)));
    }

    async fn run_rounds(self: Arc<Self>, mut generation: u64) {
        loop {
            self.outputs.hold();
            let (steps, delay) = self.step_queued();
            self.outputs.flush(delay);

            if steps > 1 && self.state.lock().generation == generation {
                // The transport and the clients run first, and fill the next round.
                yield_now().await;
            } else if self.is_runner_needed(generation) {
                reschedule().await;
            } else if let Some(called) = self.wait_as_spare().await {
                generation = called;
            } else {
                return;
            }
        }
    }

    /// Waits until a runner is needed, and returns its generation. Returns `None` if there is
    /// already a spare, or no driver.
    fn wait_as_spare(&self) -> impl Future<Output = Option<u64>> {
        let mut is_spare = false;
        poll_fn(move |cx| {
            let mut state = self.state.lock();
            if !is_spare && !matches!(state.spare, Spare::None) {
                return Poll::Ready(None);
            }

            match core::mem::take(&mut state.spare) {
                Spare::Called(generation) => Poll::Ready(Some(generation)),
                Spare::None | Spare::Waiting(_) if state.drivers == 0 => Poll::Ready(None),
                Spare::None | Spare::Waiting(_) => {
                    is_spare = true;
                    state.spare = Spare::Waiting(cx.waker().clone());
                    Poll::Pending
                }
            }
        })
    }

    /// Steps the drivers that are queued now, until the round's time is up. Returns their number and
    /// their longest wait.
    fn step_queued(self: &Arc<Self>) -> (usize, Duration) {
        self.is_stalled.store(false, Ordering::Relaxed);
        let begin = time::now();
        let mut state = self.state.lock();
        state.open_rounds.push(begin);
        let queued = state.queue.len();
        drop(state);

        let mut steps = 0;
        let mut delay = Duration::ZERO;
        while steps < queued
            && let Some((task, queued_at)) = self.dequeue()
        {
            steps += 1;
            delay = delay.max(begin.saturating_duration_since(queued_at));
            if task.step() {
                self.enqueue(task);
            }
            if time::since(begin) >= ROUND_MAX {
                break;
            }
        }

        let open_rounds = &mut self.state.lock().open_rounds;
        if let Some(index) = open_rounds.iter().position(|at| *at == begin) {
            open_rounds.swap_remove(index);
        }
        (steps, delay)
    }

    fn dequeue(&self) -> Option<(Arc<Task>, Instant)> {
        let mut state = self.state.lock();
        state.has_progressed = true;
        state.queue.pop_front()
    }

    /// Returns whether a runner has more to do, and otherwise counts it as ended.
    fn is_runner_needed(&self, generation: u64) -> bool {
        let mut state = self.state.lock();
        if state.generation != generation {
            return false;
        }

        state.runners -= usize::from(state.queue.is_empty());
        !state.queue.is_empty()
    }

    /// Replaces the runners if they have done nothing since the last call, as when their thread is
    /// blocked. Returns `true` once for each round that has been stuck for `limit`.
    pub(super) fn check(self: &Arc<Self>, limit: Duration) -> bool {
        let mut state = self.state.lock();
        let stuck = state.open_rounds.extract_if(.., |begin| time::since(*begin) > limit).count();

        if !core::mem::take(&mut state.has_progressed) && state.runners > 0 {
            drop(state);
            self.is_stalled.store(true, Ordering::Relaxed);
            self.replace_runners();
        }
        stuck > 0
    }

    fn replace_runners(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.generation += 1;
        state.runners = 1;
        let generation = state.generation;
        drop(state);

        self.spawn_runner(generation);
    }
}

/// Moves the task to the back of the runtime's queue. Unlike [`yield_now`], it costs no system call.
async fn reschedule() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if core::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn runner_that_was_replaced_before_it_ran_still_steps() {
        let rounds = Rounds::new(Handle::current(), ());
        let mut driver = Box::pin(Arc::clone(&rounds).run(async {}));
        assert!(futures::poll!(&mut driver).is_pending());

        rounds.state.lock().generation += 1;
        assert!(tokio::time::timeout(Duration::from_secs(30), driver).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn one_runner_serves_all_steps_of_a_lone_driver_and_ends_with_it() {
        let rounds = Rounds::new(Handle::current(), ());
        let runners = rounds.run(async {
            let mut runners = Vec::new();
            for _ in 0..5 {
                runners.push(tokio::task::id());
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            runners
        });

        let runners = runners.await;
        assert_eq!(runners, [runners[0]; 5]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 8)]
    async fn long_queue_is_stepped_by_half_of_the_workers_at_once() {
        let rounds = Rounds::new(Handle::current(), ());
        let entered = Arc::new(AtomicUsize::new(0));
        let deadline = Instant::now() + Duration::from_secs(30);

        let drivers = (0..QUEUED_PER_RUNNER * 8).map(|_| {
            let entered = Arc::clone(&entered);
            Arc::clone(&rounds).run(async move {
                entered.fetch_add(1, Ordering::SeqCst);
                while entered.load(Ordering::SeqCst) < 4 && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(1));
                }
                entered.load(Ordering::SeqCst)
            })
        });

        let seen = futures::future::join_all(drivers).await;
        assert!(seen.iter().all(|count| *count >= 4), "{seen:?}");
    }
}
