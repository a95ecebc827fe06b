//! The simulated clock and alarms of one incarnation of a node.
//!
//! # Invariants
//!
//! - An alarm wakes its task only when simulated time reaches the deadline.
//!   Slow work counts as a fault, so its alarm also rings in the first turn after the faults.
//! - The clock shows the previous turn's time until the node polls its input. A reading taken too
//!   early is therefore as stale as a process pause could make it.

use core::sync::atomic::{AtomicBool, Ordering::Relaxed};
use core::task::{Context, Poll, Waker};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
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
    is_work_slow: Option<Arc<AtomicBool>>,
}

impl State {
    fn is_due(&self, place: usize) -> bool {
        let ring = &self.alarms[place];
        let is_work_slow = || self.is_work_slow.as_ref().is_some_and(|flag| flag.load(Relaxed));
        ring.at <= self.turn.local || (ring.ends_work && !is_work_slow())
    }
}

#[derive(Debug)]
struct Ring {
    at: Time,
    waker: Option<Waker>,
    ends_work: bool,
}

impl SimClock {
    pub(super) fn new(moment: ClockReadings, seed: u64) -> Self {
        let ClockReadings { local, wall, .. } = moment;
        let state = State {
            local,
            wall,
            turn: moment,
            rng: Rng::new(seed),
            alarms: Vec::new(),
            is_work_slow: None,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Lets work take the time that it spends, for as long as `flag` is set.
    pub(super) fn slow_work_while(&self, flag: Arc<AtomicBool>) {
        self.state().is_work_slow = Some(flag);
    }

    fn add_alarm(&self, ends_work: bool) -> Box<dyn Alarm> {
        let mut state = self.state();
        let place = state.alarms.len();
        state.alarms.push(Ring { at: Time::ZERO, waker: None, ends_work });
        Box::new(SimAlarm { clock: self.clone(), place })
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

        let mut woken = Vec::new();
        for place in 0..state.alarms.len() {
            if state.is_due(place) {
                woken.extend(state.alarms[place].waker.take());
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
        self.add_alarm(false)
    }

    fn work_alarm(&self) -> Box<dyn Alarm> {
        self.add_alarm(true)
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
        let ring = &mut state.alarms[self.place];
        ring.at = at;
        ring.waker = None;
    }

    fn poll_ring(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.clock.state();
        if state.is_due(self.place) {
            return Poll::Ready(());
        }

        state.alarms[self.place].waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
