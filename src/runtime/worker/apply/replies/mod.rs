//! The part that answers clients. This file has the replies to applied commands.

mod beside;
mod reads;

use std::collections::VecDeque;
use std::sync::Arc;

use paxos_core::ids::Slot;
use paxos_core::value::Command;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::Span;

use super::Applier;
use crate::equal_states::visibility::{Use, Visible};
use crate::runtime::pipeline::reply::{Failed, ReplySender, Waiter};
use crate::runtime::pipeline::run::{Callers, Retry};
use crate::runtime::pipeline::session::{RequestPosition, opens};
use crate::runtime::pipeline::timeline::{self, Stage};
use crate::runtime::pipeline::wait_list::WaitList;
use crate::runtime::pipeline::waiters::Waiting;
use crate::runtime::worker::dedup::Disposition;
use crate::types::error::{ClientError, Uncertainty};
use crate::types::machine::StateMachine;
use crate::types::request::Applied;

#[derive(Default)]
pub(super) struct Replies {
    /// The session requests answered in the current batch.
    finished: Vec<RequestPosition>,
}

/// What became of a command of this node's clients.
struct Outcome<R> {
    slot: Slot,
    disposition: Disposition,
    reply: Option<R>,
    group: Option<Vec<R>>,
}

/// The outcomes that may not leave yet, oldest first. Present for as long as new ones must wait too.
/// Their callers stay on the waiting list, where they can time out.
pub(super) struct Held<R>(Option<VecDeque<(Command, Outcome<R>)>>);

impl<R> Default for Held<R> {
    fn default() -> Self {
        Self(None)
    }
}

impl<R> Held<R> {
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.0.is_some()
    }
}

/// Returns whether some replies must wait.
#[inline]
fn is_limited(visible: Visible) -> bool {
    visible != Visible::ALL && !matches!(visible, Visible::Refuse(_))
}

impl<M: StateMachine> Applier<M> {
    /// Returns a span for each of the `count` commands that the state machine gets, unless none of
    /// them was sent in one. Notes in the timelines of their callers that it gets them now.
    pub(super) fn begin_commands(
        &self,
        batch: &paxos_core::value::Batch,
        groups: &[usize],
        count: usize,
    ) -> Option<Vec<Span>> {
        let mut spans: Option<Vec<Span>> = None;
        let mut groups = groups.iter().copied();
        let mut first = 0;
        let list = self.inbox.shared.wait_list();
        for (command, disposition) in batch.commands().iter().zip(self.dedup.dispositions()) {
            if *disposition != Disposition::Apply {
                continue;
            }

            let len = if command.is_group { groups.next().unwrap_or_default() } else { 1 };
            if command.client == self.client
                && let Some(callers) = list.waiters.callers(command.request.number())
            {
                if timeline::may_be_on() {
                    callers.timelines().for_each(|timeline| timeline.enter(Stage::Applying));
                }
                for index in 0..len {
                    let Some(span) = callers.span(index) else { continue };
                    let spans = spans.get_or_insert_with(|| vec![Span::none(); count]);
                    spans[first + index].clone_from(span);
                }
            }
            first += len;
        }
        spans
    }

    /// Caches the replies for retries, and answers the local clients whose commands were in the
    /// batch.
    pub(super) fn answer(
        &mut self,
        slot: Slot,
        batch: &paxos_core::value::Batch,
        replies: Vec<M::Reply>,
        groups: Vec<usize>,
    ) {
        let mut replies = replies.into_iter();
        let mut groups = groups.into_iter();
        let shared = Arc::clone(&self.inbox.shared);
        let visible = shared.visibility.decide(Use::Reply);
        let is_held = is_limited(visible) || self.machine.held.is_active();
        let mut list = shared.wait_list();
        for (index, command) in batch.commands().iter().enumerate() {
            let disposition = self.dedup.dispositions()[index];
            let mut reply = None;
            let mut group = None;
            if matches!(visible, Visible::Refuse(_)) {
                // The reply may be wrong, so the client gets `ReplyNotKept`. Rule H12.
            } else if disposition == Disposition::Apply && command.is_group {
                let count = groups.next().unwrap_or_default();
                let replies = replies.by_ref().take(count).collect::<Vec<_>>();
                self.dedup.keep(command, &replies);
                group = Some(replies);
            } else if disposition == Disposition::Apply {
                reply = replies.next();
                reply.as_ref().inspect(|reply| self.dedup.keep(command, *reply));
            }

            if command.client != self.client {
                continue;
            }

            if let Some(number) = opens(command, self.client) {
                self.inbox.shared.session_opened(number);
            }

            let outcome = Outcome { slot, disposition, reply, group };
            if is_held {
                self.machine.held.0.get_or_insert_default().push_back((command.clone(), outcome));
            } else {
                self.deliver(&mut list, command, outcome);
            }
        }

        self.finish_delivery(&mut list);
    }

    /// Call it after each slot. It ends the requests that were proposed in that slot, and lost it.
    #[inline]
    pub(super) fn settle(&mut self, slot: Slot) {
        let visible = self.inbox.shared.visibility.decide(Use::Reply);
        if self.machine.held.is_active() || is_limited(visible) {
            self.release_held();
            // After a panic, the driver asks for the comparison.
            self.inbox.shared.wake();
        } else {
            self.inbox.with_list(|list| list.waiters.settle(slot));
        }
    }

    /// Delivers the held outcomes that need not wait any longer.
    #[cold]
    pub(super) fn release_held(&mut self) {
        let shared = Arc::clone(&self.inbox.shared);
        // A refusal leaves them held. `ReplyNotKept` would claim an effect that a skip may have
        // undone, and after the repair their callers retry and get the right reply.
        let Visible::Through(limit) = shared.visibility.decide(Use::Reply) else { return };
        let through = limit.min(self.applied);
        let mut held = self.machine.held.0.take().unwrap_or_default();
        let count = held.partition_point(|(_, outcome)| outcome.slot <= through);
        let mut list = shared.wait_list();
        for (command, outcome) in held.drain(..count) {
            self.deliver(&mut list, &command, outcome);
        }

        self.machine.held.0 = (limit < Slot::MAX).then_some(held);
        list.waiters.settle(through);
        self.finish_delivery(&mut list);
    }

    #[inline]
    fn deliver(&mut self, list: &mut WaitList, command: &Command, outcome: Outcome<M::Reply>) {
        let Outcome { slot, disposition, reply, group } = outcome;
        // The request may have timed out.
        let waiting = match list.waiters.take(command.request.number()) {
            None => return,
            Some(Callers::One(waiting)) => waiting,
            Some(run) => {
                let cached_reply = || self.cached_reply(command, disposition, slot);
                self.reply_to_run(run, group.map_or_else(cached_reply, Ok), slot);
                return;
            }
        };

        let position = waiting.position;
        match waiting.waiter {
            Waiter::Command(reply_tx) => {
                self.reply(reply_tx, reply, command, disposition, slot, position);
            }
            Waiter::Group(reply_tx) => {
                self.reply(reply_tx, group, command, disposition, slot, position);
            }
            Waiter::Session(reply_tx, _) => drop(reply_tx.send(Ok(slot))),
            Waiter::Query(_) => unreachable!("only commands are numbered"),
        }
    }

    fn finish_delivery(&mut self, list: &mut WaitList) {
        if !self.replies.finished.is_empty() {
            self.inbox.shared.numbering.finish(self.replies.finished.drain(..));
        }
        self.inbox.release(list);
    }

    fn cached_reply<T: Serialize + DeserializeOwned>(
        &self,
        command: &Command,
        disposition: Disposition,
        slot: Slot,
    ) -> Result<T, ClientError> {
        match self.dedup.cached_reply(command, disposition, slot) {
            // This may be a command that was undone.
            Err(ClientError::ReplyNotKept { .. }) if self.guard.has_panicked() => {
                Err(ClientError::Unknown(Uncertainty::SessionLost))
            }
            outcome => outcome,
        }
    }

    /// Sends a client the new reply, or else the cached outcome of an earlier attempt.
    fn reply<T: Serialize + DeserializeOwned + 'static>(
        &mut self,
        reply_tx: ReplySender,
        reply: Option<T>,
        command: &Command,
        disposition: Disposition,
        slot: Slot,
        position: Option<RequestPosition>,
    ) {
        let outcome = match reply {
            Some(reply) => Ok(reply),
            None => self.cached_reply(command, disposition, slot),
        };

        reply_tx.send(match outcome {
            Ok(reply) => {
                self.replies.finished.extend(position);
                Ok(Applied { slot, reply })
            }
            Err(error) => {
                let numbering = &self.inbox.shared.numbering;
                let ticket = position.and_then(|position| numbering.fail(position, &error));
                Err(Failed { error, retry: ticket.map(Retry::Alone) })
            }
        });
    }

    /// Sends each caller in a run its own reply, or all of them the error.
    fn reply_to_run(
        &self,
        callers: Callers,
        replies: Result<Vec<M::Reply>, ClientError>,
        slot: Slot,
    ) {
        match (callers, replies) {
            (callers, Err(error)) => callers.fail(&error, &self.inbox.shared.numbering),
            (Callers::Run(_, members), Ok(replies)) => {
                for (member, reply) in members.into_iter().zip(replies) {
                    if let Some(Waiting { waiter: Waiter::Command(reply_tx), .. }) = member {
                        reply_tx.send(Ok(Applied { slot, reply }));
                    }
                }
            }
            (Callers::One(_), Ok(_)) => unreachable!("a lone caller is not a run"),
        }
    }
}
