//! Lets the replicas of an app take turns at automatic snapshots and long records, because encoding
//! pauses a replica.
//!
//! The leader keeps the queue. Only latency depends on it: a replica goes ahead without a turn if it
//! has no leader that gives turns, or has waited too long.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot, Time};

use super::Snapshots;
use crate::equal_states::audit::{AuditFrame, TurnFrame};
use crate::runtime::driver::links::upgrade::AUDITS;
use crate::runtime::driver::{Env, Links};

/// The longest wait for a turn. The log grows meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A request that is not repeated within this many election timeouts is dropped.
const REQUEST_TIMEOUTS: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Turns {
    own: Option<Request>,
    /// As leader, the requesters with the times of their last requests. The first has the turn.
    queue: Vec<(ReplicaId, Time)>,
    /// Whether the apply task has yet to return an image.
    pub(super) is_encoding: bool,
    /// Whether it has yet to serialize a record in this turn.
    pub(super) is_recording: bool,
}

/// This replica's request for a turn.
#[derive(Debug)]
struct Request {
    since: Time,
    repeat_at: Time,
    /// Whether a snapshot was due in this step.
    is_due: bool,
    is_granted: bool,
}

impl Turns {
    pub(super) fn is_busy(&self) -> bool {
        self.own.is_some()
    }
}

impl Snapshots {
    /// Returns the leader, if both it and this replica take turns.
    fn turn_keeper(env: &Env, links: &Links) -> Option<ReplicaId> {
        env.audit_subject()?;
        let leader = env.leader?.leader();
        (leader == env.id || links.releases().knows(leader, AUDITS)).then_some(leader)
    }

    /// Returns whether a snapshot that is due may begin. Call it in every step until it does.
    pub(super) fn has_snapshot_turn(&mut self, env: &Env, links: &Links, now: Time) -> bool {
        if Self::turn_keeper(env, links).is_none() {
            return true;
        }

        let new = Request { since: now, repeat_at: now, is_due: true, is_granted: false };
        let request = self.turns.own.get_or_insert(new);
        request.is_due = true;
        request.is_granted || now.since(request.since) >= WAIT_MAX
    }

    /// Repeats or withdraws this replica's request. Heartbeats drive the repetition.
    pub(super) fn tend_snapshot_turn(&mut self, env: &Env, links: &mut Links, now: Time) {
        let Some(request) = &mut self.turns.own else { return };
        let is_paused = self.turns.is_encoding || self.turns.is_recording;
        let frame = if !core::mem::take(&mut request.is_due) && !is_paused {
            self.turns.own = None;
            TurnFrame::Release
        } else if request.repeat_at <= now {
            request.repeat_at = now.after(env.config.heartbeat_interval);
            TurnFrame::Request
        } else {
            return;
        };

        if let Some(leader) = Self::turn_keeper(env, links) {
            self.send_turn(env, links, leader, frame);
        }
    }

    /// Ends this replica's turn, so that it queues again even if another snapshot is due at once.
    pub(super) fn end_snapshot_turn(&mut self, env: &Env, links: &mut Links, now: Time) {
        self.turns.is_encoding = false;
        self.tend_snapshot_turn(env, links, now);
    }

    pub(crate) fn on_turn_frame(
        &mut self,
        env: &Env,
        links: &mut Links,
        from: ReplicaId,
        frame: TurnFrame,
    ) {
        let now = env.clock.now();
        let lifetime = env.config.election_timeout * REQUEST_TIMEOUTS;
        let queue = &mut self.turns.queue;
        queue.retain(|(_, at)| now.since(*at) < lifetime);

        match frame {
            TurnFrame::Request => match queue.iter_mut().find(|(id, _)| *id == from) {
                Some((_, at)) => *at = now,
                None => queue.push((from, now)),
            },
            TurnFrame::Release => queue.retain(|(id, _)| *id != from),
            TurnFrame::Grant => {
                self.turns.own.iter_mut().for_each(|request| request.is_granted = true);
                // The leader's own grant may come at the end of a step.
                return env.shared.wake();
            }
        }

        if let Some(&(first, _)) = queue.first()
            && (first == from || frame == TurnFrame::Release)
        {
            self.send_turn(env, links, first, TurnFrame::Grant);
        }
    }

    fn send_turn(&mut self, env: &Env, links: &mut Links, to: ReplicaId, frame: TurnFrame) {
        if to == env.id {
            self.on_turn_frame(env, links, to, frame);
        } else {
            links.send_audit_frame(env, to, Slot::ZERO, AuditFrame::Turn(frame));
        }
    }
}
