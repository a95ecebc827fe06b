//! Decides when the apply task records the state of an app.
//!
//! # Invariants
//!
//! - One record is made at a time.
//! - A replica whose last command is recorded has no timer for it.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::{Slot, Time};

use super::Snapshots;
use crate::equal_states::audit::Budget;
use crate::runtime::driver::{Env, Links};
use crate::runtime::mailbox::ApplyMsg;
use crate::runtime::worker::recorder::Recorder;

/// The shortest time between two records of one replica.
const INTERVAL: Duration = Duration::from_millis(750);
/// The time that is budgeted for a record's threads and fsync.
const OVERHEAD: Duration = Duration::from_millis(100);
/// The time over which unused budget accumulates.
const BURST: Duration = Duration::from_secs(2);

pub(super) struct RecordSchedule {
    recorder: Arc<Recorder>,
    budget: Budget,
    step: Step,
    /// Whether the next record may pause the replica for long, and so takes turns with its peers.
    needs_turn: bool,
}

enum Step {
    Idle { not_before: Time },
    Scheduled { at: Time, applied: Slot },
    AwaitingTurn { retry_at: Time, applied: Slot },
    Recording,
}

impl RecordSchedule {
    pub(super) fn snapshot_cost(&self) -> Duration {
        self.recorder.state().snapshot_cost()
    }

    pub(super) fn wake_at(&self) -> Option<Time> {
        match self.step {
            Step::Scheduled { at, .. } | Step::AwaitingTurn { retry_at: at, .. } => Some(at),
            Step::Idle { .. } | Step::Recording => None,
        }
    }
}

impl Snapshots {
    /// Makes the node record its state.
    pub(crate) fn schedule_records(&mut self, env: &Env, recorder: Arc<Recorder>, budget: Budget) {
        let step = Step::Idle { not_before: Time::ZERO };
        // A turn would wake a quiescent group, and most of those are small.
        let needs_turn = !env.is_hosted;
        self.records = Some(Box::new(RecordSchedule { recorder, budget, step, needs_turn }));
    }

    pub(crate) fn tend_records(&mut self, env: &Env, links: &Links, now: Time) {
        let Some(schedule) = &mut self.records else { return };
        match schedule.step {
            Step::Idle { not_before } if schedule.recorder.is_outdated() => {
                let at = schedule.budget.available_at(BURST, now).max(not_before);
                schedule.budget.spend(OVERHEAD, now);
                schedule.step = Step::Scheduled { at, applied: env.shared.applied() };
            }
            Step::Scheduled { at, applied } if at <= now => {
                self.record_in_turn(env, links, applied, now);
            }
            Step::AwaitingTurn { applied, .. } => self.record_in_turn(env, links, applied, now),
            Step::Idle { .. } | Step::Scheduled { .. } | Step::Recording => {}
        }
    }

    fn record_in_turn(&mut self, env: &Env, links: &Links, applied: Slot, now: Time) {
        let Some(mut schedule) = self.records.take() else { return };
        schedule.step = if !schedule.needs_turn || self.has_snapshot_turn(env, links, now) {
            self.turns.is_recording = schedule.needs_turn;
            env.apply_tx.send(ApplyMsg::Record { is_idle: env.shared.applied() == applied });
            Step::Recording
        } else {
            Step::AwaitingTurn { retry_at: now.after(env.config.heartbeat_interval), applied }
        };
        self.records = Some(schedule);
    }

    pub(crate) fn on_captured(&mut self, pauses_long: bool) {
        self.turns.is_recording = false;
        if let Some(schedule) = &mut self.records {
            schedule.needs_turn = pauses_long;
        }
    }

    pub(crate) fn on_recorded(&mut self, pause: Duration, now: Time) {
        let Some(schedule) = &mut self.records else { return };
        schedule.budget.spend(pause.saturating_sub(OVERHEAD), now);
        schedule.step = Step::Idle { not_before: now.after(INTERVAL) };
    }
}
