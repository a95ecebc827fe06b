//! The simulated clock and alarms of one incarnation of a node.
//!
//! # Invariants
//!
//! - An alarm wakes its task only when simulated time reaches the deadline.
//! - The clock shows the previous turn's time until the node polls its input. A reading taken too
//!   early is therefore as stale as a process pause could make it.

use core::task::{Context, Poll, Waker};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use paxos_core::ids::{LogClock, Time};
use paxos_core::sim::{ClockReadings, Rng};

use crate::base::clock::{Alarm, Clock};

/// A clock that only advances when the simulator says so.
#[derive(Clone, Debug)]
pub(super) struct SimClock {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    /// The monotonic time currently shown.
    local: Time,
    wall: LogClock,
    /// The time of this turn.
    turn: ClockReadings,
    rng: Rng,
    alarms: Vec<Ring>,
}

#[derive(Debug)]
struct Ring {
    at: Time,
    waker: Option<Waker>,
}

impl SimClock {
    pub(super) fn new(moment: ClockReadings, seed: u64) -> Self {
        let ClockReadings { local, wall, .. } = moment;
        let state = State { local, wall, turn: moment, rng: Rng::new(seed), alarms: Vec::new() };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances the time shown to that of the current turn.
    pub(super) fn show(&self) {
        let mut state = self.state();
        state.local = state.turn.local;
        state.wall = state.turn.wall;
    }

    /// Starts a turn at `moment` and wakes the tasks whose alarms have expired.
    pub(super) fn set(&self, moment: ClockReadings) {
        let mut state = self.state();
        state.turn = moment;

        let now = moment.local;
        let mut woken = Vec::new();
        for ring in &mut state.alarms {
            if ring.at <= now {
                woken.extend(ring.waker.take());
            }
        }

        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }

    /// Returns the earliest deadline that a task is waiting for.
    pub(super) fn next(&self) -> Option<Time> {
        let state = self.state();
        let waits = state.alarms.iter().filter(|ring| ring.waker.is_some());
        waits.map(|ring| ring.at).min()
    }
}

impl Clock for SimClock {
    fn now(&self) -> Time {
        self.state().local
    }

    fn wall(&self) -> LogClock {
        self.state().wall
    }

    fn alarm(&self) -> Box<dyn Alarm> {
        let mut state = self.state();
        let place = state.alarms.len();
        state.alarms.push(Ring { at: Time::ZERO, waker: None });
        Box::new(SimAlarm { clock: self.clone(), place })
    }

    fn seed(&self) -> u64 {
        self.state().rng.bits()
    }
}

#[derive(Debug)]
struct SimAlarm {
    clock: SimClock,
    place: usize,
}

impl Alarm for SimAlarm {
    fn set(&mut self, at: Time) {
        let mut state = self.clock.state();
        state.alarms[self.place] = Ring { at, waker: None };
    }

    fn poll_ring(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.clock.state();
        let now = state.turn.local;
        let ring = &mut state.alarms[self.place];
        if ring.at <= now {
            return Poll::Ready(());
        }

        ring.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
