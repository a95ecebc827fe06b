//! The session and rebalance timers of one leadership. They are not replicated, so a new coordinator gives
//! every member its full timeouts.

use std::collections::HashMap;
use std::time::Duration;

use super::membership::{Membership, Phase, Stage};
use super::state::{Change, ConsumerGroups};

/// The most time that one step counts. A coordinator that was paused could hear no heartbeats.
const STEP_MAX: Duration = Duration::from_millis(500);

/// The timers of the groups that have members.
#[derive(Debug, Default)]
pub struct Timers {
    groups: HashMap<String, GroupTimers>,
}

#[derive(Debug, Default)]
struct GroupTimers {
    stage: Stage,
    time_in_stage: Duration,
    /// How long each member has been silent.
    silences: HashMap<String, Duration>,
}

impl Timers {
    /// Restarts a member's session timer.
    pub fn touch(&mut self, group: &str, member_id: &str) {
        let timers = self.groups.get_mut(group);
        if let Some(silence) = timers.and_then(|timers| timers.silences.get_mut(member_id)) {
            *silence = Duration::ZERO;
        }
    }

    /// Lets time pass, and returns a change for each group in which a timer has run out.
    pub fn advance(&mut self, state: &ConsumerGroups, elapsed: Duration) -> Vec<(String, Change)> {
        let step = elapsed.min(STEP_MAX);
        self.groups.retain(|name, _| state.membership(name).is_some_and(|group| !group.is_empty()));

        let mut changes = Vec::new();
        for (name, membership) in state.memberships().filter(|(_, group)| !group.is_empty()) {
            let timers = self.groups.entry(name.clone()).or_default();
            let expired = timers.advance_sessions(membership, step);
            let overdue = timers.advance_stage(membership, step);
            if !expired.is_empty() || overdue.is_some() {
                changes.push((name.clone(), Change::TimeOut { expired, overdue }));
            }
        }
        changes
    }
}

impl GroupTimers {
    fn advance_sessions(&mut self, membership: &Membership, step: Duration) -> Vec<String> {
        self.silences.retain(|id, _| membership.members.contains_key(id));

        let mut expired = Vec::new();
        for (id, member) in &membership.members {
            let Some(silence) = self.silences.get_mut(id) else {
                self.silences.insert(id.clone(), Duration::ZERO);
                continue;
            };
            // The member may have been heard at the very end of the first step that was counted.
            if silence.as_millis() > member.profile.session_timeout_ms.into() {
                expired.push(id.clone());
            }
            *silence += step;
        }
        expired
    }

    fn advance_stage(&mut self, membership: &Membership, step: Duration) -> Option<Stage> {
        let stage @ (_, phase) = membership.stage();
        if stage != self.stage || phase == Phase::Stable {
            self.stage = stage;
            self.time_in_stage = Duration::ZERO;
            return None;
        }

        self.time_in_stage += step;
        let timeouts =
            membership.members.values().map(|member| member.profile.rebalance_timeout_ms);
        let is_overdue = self.time_in_stage.as_millis() > timeouts.max()?.into();
        (is_overdue && membership.can_end_stage()).then_some(stage)
    }
}
