//! Answers clients: the replies to applied commands, and the reads that have become due.

use core::time::Duration;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::Slot;
use paxos_core::value::Command;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Applier;
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::pipeline::reply::{AnswerSender, Failed, Query, ReplySender, Waiter};
use crate::runtime::pipeline::run::{Callers, Retry};
use crate::runtime::pipeline::session::{RequestPosition, opens};
use crate::runtime::pipeline::waiters::Waiting;
use crate::runtime::shared::Shared;
use crate::runtime::worker::dedup::Disposition;
use crate::types::error::{ClientError, Rejection, StopReason};
use crate::types::machine::{QueryFailure, StateMachine};
use crate::types::request::Applied;

impl<M: StateMachine> Applier<M> {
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
        let is_diverged = self.inbox.shared.is_diverged();
        for (index, command) in batch.commands().iter().enumerate() {
            let disposition = self.dedup.dispositions()[index];
            let mut reply = None;
            let mut group = None;
            if is_diverged {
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

            // The request may have timed out.
            let waiting = match self.inbox.waiters.take(command.request.number()) {
                None => continue,
                Some(Callers::One(waiting)) => waiting,
                Some(run) => {
                    let cached_reply = || self.dedup.cached_reply(command, disposition, slot);
                    self.reply_to_run(run, group.map_or_else(cached_reply, Ok), slot);
                    continue;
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
                Waiter::Session(reply_tx) => drop(reply_tx.send(Ok(slot))),
                Waiter::Query(_) => unreachable!("only commands are numbered"),
            }
        }

        if !self.finished.is_empty() {
            self.inbox.shared.numbering.finish(self.finished.drain(..));
        }
        self.inbox.release();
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
            None => self.dedup.cached_reply(command, disposition, slot),
        };

        reply_tx.send(match outcome {
            Ok(reply) => {
                self.finished.extend(position);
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

    /// Answers the reads whose read index is applied. Rule R4.
    ///
    /// Handles only as many as are due now, so that a stream of reads cannot starve commands.
    pub(super) async fn answer_reads(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        // Rules H15, H18 and N13.
        if slot < self.recorded_slot || self.holds_reads() || self.inbox.shared.is_incomplete() {
            return Ok(());
        }

        self.inbox.begin_read_pass(slot);
        let due = self.inbox.reads_due(slot);
        for _ in 0..due {
            // Take one at a time, so that timeouts and shutdown still reach the others.
            let Some(read) = self.inbox.next_read(slot) else { break };
            let permit = Permit(Arc::clone(&self.inbox.shared), read.load.bucket);

            let Query { query, reply_tx } = match read.waiter {
                Waiter::Query(query) => Query::<M::Query, M::Answer>::downcast(query),
                Waiter::Session(barrier) => {
                    drop(permit);
                    // The caller may have stopped waiting.
                    let _ = barrier.send(Ok(slot));
                    continue;
                }
                Waiter::Command(_) | Waiter::Group(_) => unreachable!("a command is not a read"),
            };
            if reply_tx.is_closed() {
                continue;
            }

            if self.inbox.shared.is_diverged() || self.inbox.shared.is_damaged() {
                // The caller may have stopped waiting.
                let _ = reply_tx.send(Err(ClientError::Rejected(Rejection::Diverged)));
                continue;
            }

            if let Some(answering) = self.machine.query_beside(&query) {
                let time_left = read.deadline.since(self.inbox.clock.now());
                spawn(answer_beside(answering, time_left, reply_tx, permit).boxed());
                continue;
            }

            drop(permit);
            let answered = self.inbox.drive(self.machine.query(query)).await;
            let answered = answered.map_err(|what| {
                // A query changes no state, so the node keeps running. Otherwise a client that
                // retried on each node would stop them all.
                tracing::error!(
                    slot = slot.number(),
                    %what,
                    "the state machine panicked in a query"
                );
                ClientError::Rejected(Rejection::Answer(format!(
                    "the state machine panicked: {what}"
                )))
            });

            // The query itself may have found the damage. Rule X6.
            let refusal = Err(ClientError::Rejected(Rejection::Diverged));
            // The caller may have stopped waiting.
            let _ = reply_tx.send(if self.inbox.shared.is_damaged() { refusal } else { answered });
            // A query may never yield by itself.
            self.inbox.yield_now().await;
        }

        self.inbox.advance_read_pass(due);
        Ok(())
    }
}

/// A read's admission. Queries that run beside the apply task keep it, which limits their number.
struct Permit(Arc<Shared>, ClientBucket);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.admission.release(self.1, 1);
    }
}

/// Not generic, so that tokio's task code is compiled once.
fn spawn(task: BoxFuture<'static, ()>) {
    tokio::spawn(task);
}

async fn answer_beside<T>(
    answering: BoxFuture<'static, Result<T, QueryFailure>>,
    time_left: Duration,
    mut reply_tx: AnswerSender<T>,
    permit: Permit,
) {
    let answered = tokio::select! {
        biased;
        () = reply_tx.closed() => return,
        answered = answering => answered.map_err(Rejection::from),
        () = tokio::time::sleep(time_left) => Err(Rejection::TimedOut),
    };
    let answered = if permit.0.is_damaged() { Err(Rejection::Diverged) } else { answered };
    drop(permit);

    // The caller may have stopped waiting.
    let _ = reply_tx.send(answered.map_err(ClientError::Rejected));
}
