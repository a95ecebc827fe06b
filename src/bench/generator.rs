//! Sends the requests of a closed or open loop.
//!
//! # Invariants
//!
//! - An open loop's latency counts from the scheduled send time. That avoids what Gil Tene calls
//!   coordinated omission.
//! - Dropping the generator stops it.

use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::time::Duration;
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::caller::Caller;
use super::latencies::Latencies;
use super::load::{Load, LoadError};
use super::tally::Tally;

/// The pause of a closed loop's client after an error.
const ERROR_PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Generator {
    state: Arc<State>,
    tasks_max: u32,
    /// The open loop's thread, which reports how late it sent the requests.
    scheduler: Option<(Thread, oneshot::Receiver<Latencies>)>,
}

#[derive(Debug)]
struct State {
    callers: Vec<Caller>,
    runtime: Handle,
    next_number: Arc<AtomicU64>,
    tally: Arc<Tally>,
    /// Each task holds a permit.
    permits: Arc<Semaphore>,
    /// Tasks that started and have not returned. A panic releases only the permit.
    unfinished: AtomicU64,
    is_stopped: AtomicBool,
}

impl Generator {
    pub(super) fn start(
        callers: &[Caller],
        load: Load,
        next_number: Arc<AtomicU64>,
    ) -> Result<Self, LoadError> {
        let tasks_max = if load.rate.is_some() { load.in_flight_max } else { load.clients };
        let state = Arc::new(State {
            callers: callers.to_vec(),
            runtime: Handle::current(),
            next_number,
            tally: Arc::default(),
            permits: Arc::new(Semaphore::new(tasks_max)),
            unfinished: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        });

        let mut scheduler = None;
        if let Some(rate) = load.rate {
            let (late_tx, late_rx) = oneshot::channel();
            let state = Arc::clone(&state);
            let thread = thread::Builder::new()
                .name("paxos-load".to_owned())
                .spawn(move || drop(late_tx.send(state.schedule(rate, load.clients))))
                .map_err(LoadError::Thread)?;
            scheduler = Some((thread.thread().clone(), late_rx));
        } else {
            for client in 0..load.clients {
                let delay = load.ramp / load.clients as u32 * client as u32;
                let permit = state.admit().expect("there is a permit for each client");
                state.runtime(client).spawn(Arc::clone(&state).repeat(client, delay, permit));
            }
        }
        Ok(Self { state, tasks_max: tasks_max as u32, scheduler })
    }

    pub(super) fn tally(&self) -> &Arc<Tally> {
        &self.state.tally
    }

    /// Stops sending and waits for all answers. For an open loop, returns how late it sent.
    pub(super) async fn finish(&mut self) -> Result<Option<Latencies>, LoadError> {
        self.stop();
        let late = match self.scheduler.take() {
            Some((_, late_rx)) => late_rx.await.ok(),
            None => None,
        };

        drop(self.state.permits.acquire_many(self.tasks_max).await);
        if self.state.unfinished.load(Ordering::Relaxed) > 0 {
            return Err(LoadError::CallerLost);
        }
        Ok(late)
    }

    fn stop(&self) {
        self.state.is_stopped.store(true, Ordering::Relaxed);
        if let Some((thread, _)) = &self.scheduler {
            thread.unpark();
        }
    }
}

impl Drop for Generator {
    fn drop(&mut self) {
        self.stop();
    }
}

impl State {
    fn caller(&self, client: usize) -> &Caller {
        &self.callers[client % self.callers.len()]
    }

    fn runtime(&self, client: usize) -> &Handle {
        self.caller(client).runtime.as_ref().unwrap_or(&self.runtime)
    }

    fn admit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        self.unfinished.fetch_add(1, Ordering::Relaxed);
        Some(permit)
    }

    fn release(&self, permit: OwnedSemaphorePermit) {
        self.unfinished.fetch_sub(1, Ordering::Relaxed);
        drop(permit);
    }

    /// Makes and records one call. Returns whether it succeeded.
    async fn call(&self, client: usize, begin: Instant) -> bool {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let outcome = (self.caller(client).call)(number).await;
        self.tally.count(client, begin, &outcome);
        outcome.is_ok()
    }

    /// Runs one client of a closed loop.
    async fn repeat(self: Arc<Self>, client: usize, delay: Duration, permit: OwnedSemaphorePermit) {
        tokio::time::sleep(delay).await;
        while !self.is_stopped.load(Ordering::Relaxed) {
            if !self.call(client, Instant::now()).await {
                tokio::time::sleep(ERROR_PAUSE).await;
            }
            // A call that never waits must not keep the thread.
            tokio::task::coop::consume_budget().await;
        }
        self.release(permit);
    }

    /// Runs an open loop. It has a thread, because tokio's timers have millisecond resolution.
    fn schedule(self: Arc<Self>, rate: f64, clients: usize) -> Latencies {
        let mut late = Latencies::default();
        let mut gaps = Gaps::new(rate);
        let mut due = Instant::now() + gaps.next();
        let mut client = 0;
        while !self.is_stopped.load(Ordering::Relaxed) {
            let now = Instant::now();
            if now < due {
                thread::park_timeout(due - now);
                continue;
            }

            late.record(now - due, 1);
            self.send(client, due);
            client = (client + 1) % clients;
            due += gaps.next();
        }
        late
    }

    fn send(self: &Arc<Self>, client: usize, due: Instant) {
        let Some(permit) = self.admit() else { return self.tally.count_unsent() };
        let state = Arc::clone(self);
        self.runtime(client).spawn(async move {
            state.call(client, due).await;
            state.release(permit);
        });
    }
}

/// Exponentially distributed times between requests.
struct Gaps {
    mean: f64,
    seed: u64,
}

impl Gaps {
    fn new(rate: f64) -> Self {
        Self { mean: 1.0 / rate, seed: 0x9e37_79b9_7f4a_7c15 }
    }

    fn next(&mut self) -> Duration {
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        // Uniform in (0, 1].
        let drawn = ((self.seed >> 11) + 1) as f64 / (1_u64 << 53) as f64;
        Duration::from_secs_f64(-drawn.ln() * self.mean)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::bench::Answer;

    #[test]
    fn gaps_are_exponential_with_the_requested_mean() {
        let mut gaps = Gaps::new(1000.0);
        let drawn: Vec<f64> = (0..100_000).map(|_| gaps.next().as_secs_f64()).collect();
        let mean = drawn.iter().sum::<f64>() / drawn.len() as f64;
        assert!((mean - 0.001).abs() < 0.00002, "{mean}");
        // In an exponential distribution, a fraction of 1/e lies above the mean.
        let above = drawn.iter().filter(|gap| **gap > mean).count() as f64 / drawn.len() as f64;
        assert!((above - 0.3679).abs() < 0.01, "{above}");
    }

    #[tokio::test]
    async fn latency_counts_from_the_scheduled_send_time() {
        let caller = Caller::new((), |_, _| async { Ok::<_, String>(Answer::Writes(1)) });
        let mut generator = Generator::start(&[caller], Load::open(0.01), Arc::default()).unwrap();
        let late = Duration::from_secs(30);

        generator.state.send(0, Instant::now().checked_sub(late).unwrap());
        generator.finish().await.unwrap();

        assert!(generator.tally().take().writes.summary().unwrap().max >= 30e6);
    }
}
