//! Has the leader propose what the state wants: the commands of timers, and the steps of migrations
//! (rules W1 to W5).
//!
//! # Invariants
//!
//! - A timer's command is proposed only in the slot after the state that named it, and never again.
//! - Other commands wait for a timer no longer than [`HOLD_TIMEOUTS`] election timeouts.
//! - At most one timer and one step are proposed and not yet applied.

mod results;

use core::time::Duration;

use bytes::Bytes;
use paxos_core::ids::{LogClock, RequestNumber, Slot, Time};
use paxos_core::output::NotProposed;
use paxos_core::pacing::Backoff;
use paxos_core::replica::Replica;
use paxos_core::value::Command;

use self::results::ResultComparison;
use crate::base::problem::Problem;
use crate::equal_states::migration_step::{
    self, Decision, MigrationStep, Peer, SCHEDULER, ScheduledStep,
};
use crate::equal_states::visibility::{Use, Visible};
use crate::runtime::driver::{Approvals, ClockWatch, Env, Links};
use crate::runtime::mailbox::{ApplyMsg, Schedule, TimerCommand};
use crate::runtime::shared::Closing;
use crate::types::error::Rejection;

const STUCK: &str = "timer_stuck";
const WAITING: &str = "migration_waiting";
const LATE: &str = "timer_late";
/// Health reports timers that have been this late for this long.
const LATE_REPORTED: Duration = Duration::from_secs(10);
/// Longer than a member may take to approve a command.
const HOLD_TIMEOUTS: u32 = 4;
/// The least time between two commands of timers, so that one that is always due cannot make the node
/// spin. It is shorter than a durable round trip, and so does not delay a backlog.
const INTERVAL_MIN: Duration = Duration::from_micros(100);
/// The pauses before a command that was rejected or has not cleared its timer is tried again.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Health reports a timer whose pause has grown to this.
const PAUSE_REPORTED: Duration = Duration::from_secs(1);
/// The longest wait before the clock is read again, in case it has jumped.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Scheduler {
    schedule: Schedule,
    /// Present while other commands wait for a timer.
    hold: Option<Hold>,
    /// Whether the apply task has yet to answer [`ApplyMsg::Timer`].
    is_asking: bool,
    /// The slots of the last timer and the last step that this leadership has proposed.
    timer_slot: Slot,
    step_slot: Slot,
    next_timer_at: Time,
    last_step_at: Option<Time>,
    /// The applied slot in the previous turn.
    applied: Slot,
    /// The last decision about a step, which health shows.
    decision: Option<Decision>,
    comparison: Option<Box<ResultComparison>>,
    /// The last timer that was proposed or rejected.
    last: Option<Attempt>,
    /// Since when each timer has been late by [`LATE_REPORTED`] or more.
    late_since: Option<Time>,
    wake_at: Option<Time>,
}

/// What this part borrows for a call.
pub(super) struct Deps<'a> {
    pub(super) env: &'a Env,
    pub(super) replica: &'a mut Replica,
    pub(super) links: &'a mut Links,
    pub(super) clocks: &'a mut ClockWatch,
    pub(super) approvals: &'a mut Approvals,
}

/// A timer whose command the members must approve, before [`Scheduler::on_judged`] proposes it.
pub(super) struct DueTimer {
    pub(super) timer: Box<TimerCommand>,
    /// The command as the state named it. An approval may remove fields from the timer's.
    command: Bytes,
}

struct Hold {
    until: Time,
    timer: Option<Box<TimerCommand>>,
}

struct Attempt {
    due: LogClock,
    command: Bytes,
    repeats: u32,
    repeat_at: Time,
}

impl Scheduler {
    pub(super) fn holds_commands(&self) -> bool {
        self.hold.is_some()
    }

    /// Returns whether a leader would miss an entry if it waited only for [`Scheduler::wake_at`].
    pub(super) fn needs_attention(&self) -> bool {
        self.holds_commands() || self.wake_at.is_none() && self.schedule != Schedule::default()
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        self.wake_at
    }

    fn wake_by(&mut self, at: Time) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }

    pub(super) fn on_timer_command(&mut self, timer: Option<Box<TimerCommand>>) {
        self.is_asking = false;
        if let Some(timer) = timer {
            self.keep(timer);
        }
    }

    fn keep(&mut self, timer: Box<TimerCommand>) {
        if let Some(hold) = &mut self.hold {
            hold.timer = Some(timer);
        }
    }

    pub(super) fn on_schedule(&mut self, deps: &mut Deps<'_>, schedule: Schedule) {
        if schedule.step.is_none() {
            self.comparison = None;
            self.report_decision(deps.env, None);
        }

        let had_errors = core::mem::replace(&mut self.schedule, schedule).timer_errors > 0;
        let has_ended = |last: &mut Attempt| {
            (had_errors || Some(last.due) != schedule.timer) && schedule.timer_errors == 0
        };
        if self.last.take_if(has_ended).is_some() {
            deps.env.shared.problems.clear(STUCK);
        }

        if self.late_since.is_some()
            && schedule.timer.is_none_or(|due| Self::lateness(deps, due) < LATE_REPORTED)
        {
            self.end_lateness(deps.env);
        }
    }

    #[inline]
    pub(super) fn has_schedule(&self) -> bool {
        self.schedule != Schedule::default() || self.wake_at.is_some()
    }

    /// Returns whether timers and steps may be proposed in this turn, and stops holding commands if not.
    pub(super) fn follow_schedule(
        &mut self,
        deps: &mut Deps<'_>,
        log_takes_entries: bool,
        now: Time,
    ) -> bool {
        self.wake_at = None;
        if !deps.env.leads {
            self.timer_slot = Slot::ZERO;
            self.step_slot = Slot::ZERO;
            self.comparison = None;
            self.report_decision(deps.env, None);
            self.end_lateness(deps.env);
            if self.last.take().is_some() {
                deps.env.shared.problems.clear(STUCK);
            }
            self.end_hold(deps.approvals);
            return false;
        }

        let may_schedule = log_takes_entries && Self::may_schedule(deps.env);
        if !may_schedule {
            self.wake_by(now.after(deps.env.config.election_timeout));
            self.end_hold(deps.approvals);
        }
        may_schedule
    }

    pub(super) fn advance_migration(&mut self, deps: &mut Deps<'_>, now: Time) {
        if self.knows_last_step(deps.env, deps.replica, now) && !self.holds_commands() {
            self.propose_migration_step(deps, now);
        }
    }

    /// Returns whether the schedule follows every step in the log. A step names no migration, so one
    /// that was decided for an earlier schedule could advance the next.
    fn knows_last_step(&mut self, env: &Env, replica: &Replica, now: Time) -> bool {
        if self.schedule.step.is_none() {
            return false;
        }
        if self.step_slot == Slot::ZERO {
            // A former leader may have proposed one.
            self.step_slot = replica.next_slot().map_or(Slot::ZERO, Slot::previous);
        }

        // The schedule of a slot that was applied during this turn arrives in the next.
        let earlier = core::mem::replace(&mut self.applied, env.shared.applied());
        let knows = earlier >= self.step_slot;
        if !knows && self.applied >= self.step_slot {
            env.shared.wake();
        } else if !knows {
            self.wake_by(now.after(env.config.election_timeout));
        }
        knows
    }

    /// Returns whether the state can be trusted, and the node takes commands.
    fn may_schedule(env: &Env) -> bool {
        let shared = &env.shared;
        let is_trusted = matches!(shared.visibility.decide(Use::Timer), Visible::Through(_));
        is_trusted && !shared.level_hold.is_set() && shared.closing() == Closing::No
    }

    fn report_decision(&mut self, env: &Env, decision: Option<Decision>) {
        if core::mem::replace(&mut self.decision, decision) == decision {
            return;
        }
        let (cause, remedy) = match decision {
            None | Some(Decision::Advance(_) | Decision::Pause | Decision::Compare(_)) => {
                return env.shared.problems.clear(WAITING);
            }
            Some(Decision::WaitForRollout(id)) => (
                format!(
                    "a migration waits, because {id} runs another build, whose results differ or cannot be compared"
                ),
                "finish the rollout, so that all members have the same function",
            ),
            Some(Decision::WaitForReturn(id)) => (
                format!("a migration waits for {id}, which may return with another build"),
                "start that member, or remove it",
            ),
        };
        env.shared.problems.report_expected(Problem::warning(WAITING, cause, remedy));
    }

    fn due_step(
        &mut self,
        deps: &mut Deps<'_>,
        wanted: &ScheduledStep,
        now: Time,
    ) -> Option<MigrationStep> {
        let peers = deps.replica.peers().iter();
        let peers = peers.map(|&id| Peer {
            id,
            build: deps.links.releases().build(id),
            is_heard: deps.replica.hears(id),
            is_linked: deps.links.is_up(id),
        });
        let agreed = self.comparison.as_ref().and_then(|known| known.agreed());
        let mut decision = wanted.decide(&peers.collect::<Vec<_>>(), agreed);
        if let Decision::Compare(builds) = decision
            && let Some(differing) = self.compare_results(deps, builds, now)
        {
            decision = Decision::WaitForRollout(differing);
        }
        self.report_decision(deps.env, Some(decision));

        match decision {
            Decision::WaitForRollout(_) | Decision::WaitForReturn(_) | Decision::Compare(_) => None,
            Decision::Pause => Some(MigrationStep { rows: 0, ..wanted.step }),
            Decision::Advance(build) => {
                let delay = wanted.delay?;
                let is_early = self.last_step_at.is_some_and(|at| now.since(at) < delay);
                let lacks_room = wanted.adds_data && deps.env.shared.shortage().is_some();
                (!is_early && !lacks_room).then_some(MigrationStep { build, ..wanted.step })
            }
        }
    }

    fn propose_migration_step(&mut self, deps: &mut Deps<'_>, now: Time) {
        let Some(wanted) = self.schedule.step else { return };
        let due = self.due_step(deps, &wanted, now).zip(deps.replica.next_slot());
        let commands = due.map(|(step, slot)| vec![migration_step::encode(step, slot)]);
        match commands.map(|commands| {
            deps.clocks.propose_stamped(deps.env, deps.replica, commands, LogClock::default(), now)
        }) {
            Some(Ok(proposed)) => {
                self.step_slot = proposed.slot;
                self.comparison = None;
                self.last_step_at = Some(now);
            }
            Some(Err(_)) | None => self.wake_by(now.after(deps.env.config.election_timeout)),
        }
    }

    /// The apply task wakes the driver, so the waits for it need no deadline.
    pub(super) fn advance_timer(&mut self, deps: &mut Deps<'_>, now: Time) -> Option<DueTimer> {
        let Some(due) = self.schedule.timer else {
            self.end_hold(deps.approvals);
            return None;
        };
        let fires_at = now.after(Self::time_until(deps, due));
        let repeat_at =
            self.last.as_ref().filter(|last| last.repeats > 0).map(|last| last.repeat_at);
        let fires_at = fires_at.max(self.next_timer_at).max(repeat_at.unwrap_or(now));
        if fires_at > now {
            self.wake_by(fires_at);
            self.end_hold(deps.approvals);
            return None;
        }

        // Other commands get their turn while the last timer's is under way.
        if deps.env.shared.applied() < self.timer_slot {
            return None;
        }
        let until = now.after(deps.env.config.election_timeout * HOLD_TIMEOUTS);
        let until = self.hold.get_or_insert(Hold { until, timer: None }).until;
        // A timer that cannot be proposed, as when a member does not answer, must not block all
        // other commands.
        if now >= until {
            self.next_timer_at = now.after(deps.env.config.election_timeout);
            self.wake_by(self.next_timer_at);
            self.end_hold(deps.approvals);
            return None;
        }

        self.wake_by(until);
        self.take_due_timer(deps, now)
    }

    /// Returns the time until a batch gets a stamp of at least `due`.
    fn time_until(deps: &mut Deps<'_>, due: LogClock) -> Duration {
        let millis =
            due.millis().saturating_sub(deps.clocks.log_now(deps.env, deps.replica).millis());
        Duration::from_millis(millis).min(SLEEP_MAX)
    }

    /// Asks for the timer's command once all slots are applied. A command that came between could have
    /// cancelled the timer (W1).
    fn take_due_timer(&mut self, deps: &mut Deps<'_>, now: Time) -> Option<DueTimer> {
        let next_slot = deps.replica.next_slot();
        let timer = self.hold.as_mut().and_then(|hold| hold.timer.take());
        let Some(timer) = timer.filter(|timer| next_slot == Some(timer.slot.next())) else {
            let is_drained = next_slot == Some(deps.env.shared.applied().next());
            if is_drained && !core::mem::replace(&mut self.is_asking, true) {
                deps.approvals.forget_timer();
                deps.env.apply_tx.send(ApplyMsg::Timer);
            }
            return None;
        };

        let wait = Self::time_until(deps, timer.due);
        if !wait.is_zero() {
            self.wake_by(now.after(wait));
            self.end_hold(deps.approvals);
            return None;
        }

        // The leader's build alone may have set this timer, and its command would run on all replicas.
        // Other commands are held meanwhile, or the state would never be agreed under load.
        if !deps.env.shared.visibility.shows(Use::Timer, timer.slot) {
            self.keep(timer);
            return None;
        }

        let command = timer.payload.as_ref().map_or_default(|payload| payload.bytes.clone());
        Some(DueTimer { timer, command })
    }

    /// Proposes a timer if the members have approved it, keeps it while they are asked, or backs off.
    pub(super) fn on_judged(
        &mut self,
        deps: &mut Deps<'_>,
        due: DueTimer,
        approved: Result<bool, Rejection>,
        now: Time,
    ) {
        let DueTimer { timer, command } = due;
        match approved
            .and_then(|is_approved| Ok(is_approved && self.propose_approved(deps, &timer, now)?))
        {
            Ok(false) => self.keep(timer),
            Ok(true) => self.on_attempt(deps, &timer, command, None, now),
            Err(rejection) => self.on_attempt(deps, &timer, command, Some(&rejection), now),
        }
    }

    /// Returns false if the replica cannot propose yet.
    fn propose_approved(
        &mut self,
        deps: &mut Deps<'_>,
        timer: &TimerCommand,
        now: Time,
    ) -> Result<bool, Rejection> {
        let payload = timer.payload.clone()?;
        let request = RequestNumber::new(timer.slot.next().number());
        let commands = vec![Command::apply(SCHEDULER, request, payload.bytes)];
        match deps
            .clocks
            .propose_stamped(deps.env, deps.replica, commands, timer.due, now)
            .map_err(|error| error.reason)
        {
            Err(NotProposed::TooLarge { bytes, bytes_max }) => {
                Err(Rejection::TooLarge { bytes, bytes_max })
            }
            Err(_) => Ok(false),
            Ok(proposed) => {
                self.timer_slot = proposed.slot;
                Ok(true)
            }
        }
    }

    /// Delays the next attempt, if this one was rejected, or follows an error, or repeats the last. Rule W3.
    fn on_attempt(
        &mut self,
        deps: &mut Deps<'_>,
        timer: &TimerCommand,
        command: Bytes,
        rejection: Option<&Rejection>,
        now: Time,
    ) {
        let due = timer.due;
        self.end_hold(deps.approvals);
        self.report_lateness(deps, due, now);

        let same = self.last.take().filter(|last| last.due == due && last.command == command);
        let repeats =
            same.map_or(u32::from(rejection.is_some()), |last| last.repeats.saturating_add(1));
        let repeats = repeats.max(self.schedule.timer_errors);
        let pause = Backoff::new(PAUSE_MIN, PAUSE_MAX).pause_after(repeats.saturating_sub(1));

        self.last = Some(Attempt { due, command, repeats, repeat_at: now.after(pause) });
        self.next_timer_at = now.after(INTERVAL_MIN);
        self.wake_at = Some(if repeats > 0 { now.after(pause) } else { self.next_timer_at });

        if pause < PAUSE_REPORTED {
            return deps.env.shared.problems.clear(STUCK);
        }
        Self::report_stuck(deps, timer, rejection, repeats);
    }

    fn report_stuck(
        deps: &mut Deps<'_>,
        timer: &TimerCommand,
        rejection: Option<&Rejection>,
        repeats: u32,
    ) {
        let outcome = match (rejection, &timer.error) {
            (Some(rejection), _) => format!("is rejected: {rejection}"),
            (None, Some(error)) => format!("has failed {repeats} times in a row with {error}"),
            (None, None) => format!("has not cleared it {repeats} times in a row"),
        };
        let remedy = if rejection.is_some() {
            "it is tried again, and later timers wait for it"
        } else {
            "make the command clear or postpone its timer; until then it runs ever more rarely, and later timers wait"
        };

        let seconds = Self::lateness(deps, timer.due).as_secs();
        let command = match &timer.payload {
            // Only CBOR has a checker.
            #[cfg(feature = "service")]
            Ok(payload) if deps.env.shared.checker().is_some() => {
                format!("command {}", crate::types::codec::cbor::json::render(&payload.bytes, true))
            }
            Ok(payload) => format!("command \"{}\"", payload.bytes.escape_ascii()),
            Err(_) => "command".to_owned(),
        };
        let cause = format!("a timer is {seconds} s late, because its {command:.400} {outcome}");
        deps.env.shared.problems.report(Problem::warning(STUCK, cause, remedy).quoting_data());
    }

    fn lateness(deps: &mut Deps<'_>, due: LogClock) -> Duration {
        Duration::from_millis(
            deps.clocks.log_now(deps.env, deps.replica).millis().saturating_sub(due.millis()),
        )
    }

    /// A backlog that soon ends, as after an outage, is not reported.
    fn report_lateness(&mut self, deps: &mut Deps<'_>, due: LogClock, now: Time) {
        let lateness = Self::lateness(deps, due);
        if lateness < LATE_REPORTED {
            return self.end_lateness(deps.env);
        }

        if now.since(*self.late_since.get_or_insert(now)) >= LATE_REPORTED {
            let cause = format!("timers are {} s late", lateness.as_secs());
            let remedy = "unless one is stuck, let one command handle all that are due";
            deps.env.shared.problems.report(Problem::warning(LATE, cause, remedy));
        }
    }

    fn end_lateness(&mut self, env: &Env) {
        if self.late_since.take().is_some() {
            env.shared.problems.clear(LATE);
        }
    }

    fn end_hold(&mut self, approvals: &mut Approvals) {
        if self.hold.take().is_some() {
            approvals.forget_timer();
        }
    }
}

#[cfg(test)]
mod tests;
