//! Answers the reads that have become due.

use std::sync::Arc;

use paxos_core::ids::Time;
use tracing::{Instrument as _, Span};

use super::super::rare::Rare;
use super::Applier;
use super::beside::ReadsBeside;
use crate::equal_states::visibility::{Use, Visible};
use crate::runtime::pipeline::reply::{Query, Waiter, panic_in_query};
use crate::runtime::pipeline::timeline::Stage;
use crate::runtime::pipeline::waiters::Waiting;
use crate::types::error::{ClientError, Rejection, StopReason};
use crate::types::machine::StateMachine;

/// So many answers are sent together. Their callers then run on another thread, beside the next queries.
const ANSWERS_MAX: usize = 32;

impl<M: StateMachine> Applier<M> {
    /// Answers the reads whose read index is applied. Rule R4.
    ///
    /// Handles only as many as are due now, so that a stream of reads cannot starve commands.
    pub(in super::super) async fn answer_reads(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        let visible = self.inbox.shared.visibility.decide(Use::Read);
        if visible == Visible::Wait {
            return Ok(());
        }

        self.inbox.begin_read_pass(slot);
        let due = self.inbox.shared.wait_list().reads_due(slot);
        // This loop never waits for reads of tables, so they all see one state. Only while that is
        // not agreed do the stale ones have a fate of their own.
        let mut beside = [(Use::Read, None), (Use::StaleRead, None)];
        let mut now = self.inbox.clock.now();

        for _ in 0..due {
            // Take one at a time, so that timeouts and shutdown still reach the others.
            let next = self.inbox.shared.wait_list().next_read(slot, now);
            let Some(read) = next else { break };

            // The callers of a round are about to borrow the state.
            if matches!(read.waiter, Waiter::Session(..)) {
                self.lend_state();
            }
            let Some(read) = self.unless_trivial(read) else { continue };
            read.waiter.enter(Stage::Applying);
            if let Some(tables) = M::hooks().tables {
                let is_apart = visible != Visible::ALL && read.waiter.is_stale();
                let new =
                    || ReadsBeside::new((tables.query_beside)(&self.machine), &self.inbox, due);
                let reads = beside[usize::from(is_apart)].1.get_or_insert_with(new);
                reads.push(read, |query, span| (tables.query_in_span)(&self.machine, query, span));
            } else {
                self.run_query(read, now).await;
                now = self.inbox.clock.now();
            }
        }

        self.lend_state();
        self.inbox.has_reads = self.inbox.with_list(|list| {
            list.send_answers();
            list.has_reads()
        });
        self.inbox.may_have_woken |= due > 0;

        for (usage, reads) in beside {
            if let Some(reads) = reads {
                reads.start(usage, slot);
            }
        }
        self.inbox.advance_read_pass(due);
        Ok(())
    }

    /// Answers a read that needs no call of the state machine, or else returns it.
    fn unless_trivial(&mut self, read: Waiting) -> Option<Waiting> {
        let shared = &self.inbox.shared;
        match read.waiter {
            Waiter::Query(ref query) => {
                if !query.is_gone() && !shared.visibility.refuses(Use::Reply) {
                    return Some(read);
                }
                shared.reject(read, ClientError::Rejected(Rejection::Diverged));
            }
            Waiter::Session(barrier, _) => {
                shared.admission.release(read.load.bucket, 1);
                // The caller may have stopped waiting.
                let _ = barrier.send(Ok(self.applied));
            }
            Waiter::Command(_) | Waiter::Group(_) => unreachable!("a command is not a read"),
        }

        self.inbox.may_have_woken = true;
        None
    }

    /// Runs a query on this task. Its caller stays on the waiting list, where it can time out.
    ///
    /// Answers are sent together, because a caller that was woken between two queries could be held up
    /// by the second, and passing it to another thread has a cost.
    async fn run_query(&mut self, mut read: Waiting, mut began: Time) {
        let Waiter::Query(asked) = &mut read.waiter else { unreachable!("the read has a query") };
        let asked = Query::<M::Query, M::Answer>::downcast_mut(&mut **asked);
        let mut query = asked.query.take().expect("a query runs once");
        let span = asked.span.take();
        let followers = asked.followers.take().inspect(|followers| followers.begin());
        self.inbox.shared.wait_list().begin_query(read);
        if !self.try_withhold_state() {
            let _cannot_fail = self.do_rare(Rare::Readers).await;
        }

        let (answer, is_slice_over) = loop {
            let mut answering = self.machine.query(query);
            if let Some(span) = &span {
                answering = Box::pin(answering.instrument(Span::clone(span)));
            }
            let answered = self.inbox.drive_from(began, answering).await;
            let answered = answered.map_err(|what| panic_in_query(self.applied, &what));

            let refusal = Err(ClientError::Rejected(Rejection::Diverged));
            let answer =
                if self.inbox.shared.visibility.refuses(Use::Reply) { refusal } else { answered };
            let ended = self.inbox.clock.now();
            self.inbox.shared.meters.apply_time.on_query(began, ended);
            let is_slice_over = self.inbox.is_slice_over(ended);

            // Nobody waits for the rest if the caller has dropped its reference.
            let awaited = followers.as_ref().filter(|followers| Arc::strong_count(followers) > 1);
            let Some(followers) = awaited else { break (answer, is_slice_over) };
            match followers.advance(answer) {
                Ok(next) => query = next,
                Err(last) => break (last, is_slice_over),
            }
            began = ended;
            // No caller has been woken since the last query.
            self.inbox.may_have_woken = false;
            if is_slice_over {
                self.inbox.yield_now().await;
                began = self.inbox.clock.now();
            }
        };

        self.inbox.may_have_woken = self.inbox.with_list(|list| {
            let kept = list.end_query::<M::Query, _>(answer);
            let is_sending = kept >= ANSWERS_MAX || is_slice_over || followers.is_some();
            if is_sending {
                list.send_answers();
            }
            is_sending
        });

        if is_slice_over {
            // A query may never yield by itself.
            self.inbox.yield_now().await;
        }
    }
}
