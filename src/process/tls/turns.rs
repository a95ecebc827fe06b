//! Shares the processors between the handshakes of new clients and all other tasks.
//!
//! A handshake takes a turn, lets the runtime run its other tasks once, and then computes. With a
//! fixed number of turns, either a flood of handshakes delays the other tasks, or each handshake waits
//! for all of them. The number therefore follows the time that those tasks take.
//!
//! # Invariants
//!
//! - Handshakes get their turns in the order of their arrival.
//! - There is at least one turn for each processor.

use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::yield_now;
use tokio::time::Instant;

/// The other tasks get this many times as much time as the handshakes. Their part includes the
/// cheaper steps of each handshake, so with equal parts a flood could raise its own share.
const OTHERS_WEIGHT: u32 = 2;
/// The most time that handshakes add to one pass of the runtime over its tasks.
const PASS_TIME_MAX: Duration = Duration::from_millis(100);
const TURNS_MAX: usize = 1024;
/// The most turns that one handshake adds, so that a single pause of the process adds few.
const GROWTH_MAX: usize = 15;

pub(super) struct Turns {
    pub(super) free: Semaphore,
    processors: usize,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// The number of turns, free or taken.
    turns: usize,
    /// The time that all handshakes have computed.
    total: Duration,
    /// The moving average of one handshake's time.
    mean: Option<Duration>,
    /// When the last handshake gave its turn back.
    freed_at: Option<Instant>,
}

/// The right to compute one handshake.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    permit: SemaphorePermit<'a>,
    /// The number of threads that run tasks at once.
    workers: u32,
    /// The time that other tasks ran on each of those, since this turn became free.
    others: Duration,
}

impl Turns {
    pub(super) fn new() -> Self {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        Self::for_processors(processors.min(TURNS_MAX))
    }

    fn for_processors(processors: usize) -> Self {
        let usage = Usage { turns: processors, ..Usage::default() };
        Self { free: Semaphore::new(processors), processors, usage: Mutex::new(usage) }
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock()
    }

    /// Waits for a turn, and then lets the other tasks run. Cancel safe.
    pub(super) async fn take(&self) -> Turn<'_> {
        let arrived = Instant::now();
        let permit = self.free.acquire().await.expect("the semaphore is never closed");
        // Other tasks also run between the release of a turn and the wake-up of its next holder.
        let Usage { total: total_before, freed_at, .. } = *self.usage();
        let began = freed_at.map_or(arrived, |freed_at| freed_at.max(arrived));
        yield_now().await;

        let workers = Handle::current().metrics().num_workers().min(self.processors) as u32;
        let handshakes = self.usage().total.saturating_sub(total_before) / workers;
        Turn { turns: self, permit, workers, others: began.elapsed().saturating_sub(handshakes) }
    }
}

impl Turn<'_> {
    /// Runs the costly step of a handshake, and adjusts the number of turns.
    pub(super) fn compute<T>(self, step: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = step();
        let took = began.elapsed();

        let mut usage = self.turns.usage();
        let mean = usage.mean.map_or(took, |mean| (mean * 7 + took) / 8);
        usage.mean = Some(mean);
        usage.total += took;
        usage.freed_at = Some(began + took);

        let share = (self.others / OTHERS_WEIGHT).min(PASS_TIME_MAX) * self.workers;
        let fitting = (share.as_nanos() / mean.as_nanos().max(1)) as usize;
        let wanted = fitting.clamp(self.turns.processors, TURNS_MAX);
        if wanted < usage.turns {
            self.permit.forget();
            usage.turns -= 1;
            usage.turns -= self.turns.free.forget_permits(usage.turns - wanted);
        } else {
            let added = (wanted - usage.turns).min(GROWTH_MAX);
            self.turns.free.add_permits(added);
            usage.turns += added;
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use tokio::task::JoinSet;
    use tokio::time::advance;

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    /// Keeps the only processor for `time` of the paused clock.
    fn spend(time: Duration) {
        advance(time).now_or_never();
    }

    /// Lets `clients` handshakes of 1 ms each arrive beside `busy` connections, whose requests also take
    /// 1 ms. Returns the time for all handshakes, and the longest wait of an idle task.
    async fn crowd(turns: &Arc<Turns>, clients: u32, busy: u32) -> (Duration, Duration) {
        let mut connections = JoinSet::new();
        for _ in 0..busy {
            connections.spawn(async {
                loop {
                    spend(MILLI);
                    yield_now().await;
                }
            });
        }

        let began = Instant::now();
        let mut handshakes = JoinSet::new();
        for _ in 0..clients {
            let turns = Arc::clone(turns);
            handshakes.spawn(async move {
                turns.take().await.compute(|| spend(MILLI));
                // The later steps need no turn.
                spend(MILLI);
            });
        }

        let watcher = tokio::spawn(async move {
            let mut longest = Duration::ZERO;
            while !handshakes.is_empty() {
                let asked = Instant::now();
                yield_now().await;
                longest = longest.max(asked.elapsed());
                while handshakes.try_join_next().is_some() {}
            }
            (began.elapsed(), longest)
        });
        watcher.await.expect("no task panics")
    }

    #[tokio::test(start_paused = true)]
    async fn handshakes_and_other_tasks_both_get_their_share() {
        let turns = Arc::new(Turns::for_processors(1));
        let work = 2 * MILLI * 2000;

        // Each flood follows one under another load, which has left another number of turns.
        for busy in [100, 0, 400, 10] {
            let (took, longest_wait) = crowd(&turns, 2000, busy).await;
            assert!(took < work * 7, "beside {busy} connections, the handshakes took {took:?}");
            assert!(busy == 0 || took > work * 5 / 4, "{busy} connections got too little time");

            let wait_max = 2 * (MILLI * busy + PASS_TIME_MAX);
            assert!(longest_wait <= wait_max, "beside {busy}, a task waited {longest_wait:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn flood_hardly_delays_an_idle_node() {
        let (_, longest_wait) = crowd(&Arc::new(Turns::for_processors(1)), 2000, 0).await;
        assert!(longest_wait <= 5 * MILLI, "{longest_wait:?}");
    }
}
