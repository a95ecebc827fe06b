//! The requests that wait for the apply task, which shares them with the driver.
//!
//! A call of the state machine may block that task for any time. The driver then ends these requests
//! by their deadlines.
//!
//! # Invariants
//!
//! - Whoever removes a request from the list answers it and releases its admission.
//! - A read is not begun after its deadline. Once it has begun, only that deadline or a stalled disk
//!   ends it, so that no other node runs it again.

use core::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use paxos_core::ids::{Slot, Time};

use crate::runtime::pipeline::admission::{Admission, Tally};
use crate::runtime::pipeline::reply::{Answers, AnyAnswers, Query, Waiter};
use crate::runtime::pipeline::session::Numbering;
use crate::runtime::pipeline::waiters::{Limit, Waiters, Waiting};
use crate::types::error::{ClientError, Rejection, Uncertainty};

#[derive(Debug)]
pub(crate) struct WaitList {
    pub(crate) waiters: Waiters,
    /// Reads waiting for their read index to be applied.
    reads: BTreeMap<Slot, VecDeque<Waiting>>,
    /// The read whose query the apply task is running.
    running: Option<Waiting>,
    /// The answers that wait for [`WaitList::send_answers`]. `None` before the first.
    answers: Option<Box<dyn AnyAnswers>>,
    /// Their admissions.
    answered: Tally,
    admission: Arc<Admission>,
}

impl WaitList {
    pub(crate) fn new(applied: Slot, numbering: Arc<Numbering>, admission: Arc<Admission>) -> Self {
        Self {
            waiters: Waiters::new(applied, numbering),
            reads: BTreeMap::new(),
            running: None,
            answers: None,
            answered: Tally::new(),
            admission,
        }
    }

    pub(crate) fn add_reads(&mut self, point: Slot, reads: Vec<Waiting>) {
        self.reads.entry(point).or_default().extend(reads);
    }

    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Counts the reads whose read index is applied.
    pub(crate) fn reads_due(&self, applied: Slot) -> usize {
        self.reads.range(..=applied).map(|(_, reads)| reads.len()).sum()
    }

    /// Removes the next read that is due and has not timed out.
    pub(crate) fn next_read(&mut self, applied: Slot, now: Time) -> Option<Waiting> {
        while let Some(mut entry) = self.reads.first_entry()
            && *entry.key() <= applied
        {
            let Some(read) = entry.get_mut().pop_front() else {
                entry.remove();
                continue;
            };
            if read.deadline > now {
                return Some(read);
            }
            reject(read, Rejection::TimedOut, &self.admission);
        }
        None
    }

    /// Keeps a read while its query runs.
    pub(crate) fn begin_query(&mut self, read: Waiting) {
        self.running = Some(read);
    }

    /// Ends the running query, and keeps its answer if the caller still waits. Returns the number of
    /// answers that are kept.
    pub(crate) fn end_query<Q: 'static, A: Send + 'static>(
        &mut self,
        answer: Result<A, ClientError>,
    ) -> usize {
        let answers: &mut dyn Any =
            &mut **self.answers.get_or_insert_with(|| Box::new(Answers::<A>::new()));
        let answers: &mut Answers<A> =
            answers.downcast_mut().expect("a node has one type of answer");

        if let Some(Waiting { waiter, load, .. }) = self.running.take() {
            let Waiter::Query(query) = waiter else { unreachable!("only a query runs") };
            answers.push((Query::<Q, A>::downcast(query).reply_tx, answer));
            self.answered.add(load);
        }
        answers.len()
    }

    pub(crate) fn send_answers(&mut self) {
        if let Some(answers) = &mut self.answers {
            self.answered.release(&self.admission);
            answers.send_all();
        }
    }

    /// Fails the requests that have not begun and have reached `limit`, and drops the reads whose
    /// callers have gone.
    pub(crate) fn sweep(&mut self, now: Time, limit: Limit) {
        self.waiters.sweep_to(limit, now);

        let admission = &self.admission;
        self.reads.retain(|_, reads| {
            for read in core::mem::take(reads) {
                if read.end(limit) > now && !read.waiter.is_gone() {
                    reads.push_back(read);
                } else {
                    reject(read, Rejection::TimedOut, admission);
                }
            }
            !reads.is_empty()
        });
    }

    /// Fails the running query if it has reached `limit`. The state machine's call goes on.
    pub(crate) fn sweep_running(&mut self, now: Time, limit: Limit) {
        if let Some(read) = self.running.take_if(|read| read.end(limit) <= now) {
            reject(read, Rejection::TimedOut, &self.admission);
        }
    }

    /// Returns a time before which no sweep fails a request, unless the list is empty.
    pub(crate) fn first_end(&self) -> Option<Time> {
        let reads = self.reads.values().flatten().chain(&self.running);
        reads.map(|read| read.patience).chain(self.waiters.first_end()).min()
    }

    /// Fails all requests that have not begun.
    pub(crate) fn stop(&mut self) {
        self.waiters.fail_all(&ClientError::Unknown(Uncertainty::Stopped));
        for read in core::mem::take(&mut self.reads).into_values().flatten() {
            reject(read, Rejection::Stopped, &self.admission);
        }
    }

    /// Ends all requests, because neither the apply task nor the driver will.
    pub(crate) fn close(&mut self) {
        self.send_answers();
        self.stop();
        if let Some(read) = self.running.take() {
            reject(read, Rejection::Stopped, &self.admission);
        }
        self.waiters.settle_answered(&self.admission);
    }
}

fn reject(read: Waiting, rejection: Rejection, admission: &Admission) {
    admission.release(read.load.bucket, 1);
    read.waiter.fail(ClientError::Rejected(rejection), None);
}
