//! Runs a closure on a state in memory, on the caller's task if that is safe. Rules R15 and R16.

use core::any::{Any, TypeId};
use core::future::poll_fn;
use core::task::Poll;
use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind};

use paxos_core::ids::{Slot, Time};
use paxos_env::time;

use super::Client;
use crate::base::priority::release_woken_task;
use crate::equal_states::visibility::{Use, Visible};
use crate::low_level::node::retry::Attempt;
use crate::runtime::pipeline::direct_reads::{Borrowed, DirectReads, Site};
use crate::runtime::pipeline::queue::RequestKind;
use crate::runtime::pipeline::reply::{Waiter, panic_in_query};
use crate::runtime::pipeline::timeline::{Stage, Timeline};
use crate::runtime::shared::Closing;
use crate::types::error::{ClientError, Rejection, panic_message};
use crate::types::machine::StateMachine;
use crate::types::request::Consistency;

/// The apply task or another reader usually needs the state for microseconds. Without a second
/// and third try, each slot would send a whole round of readers to the queue.
const TRIES: usize = 3;

/// Where a read runs.
pub(crate) enum Place<'a> {
    Here(Borrowed<'a>),
    /// On the apply task, with what is left to ensure, and by this deadline.
    Queue(Consistency, Time),
}

/// Yields on any executor. Tokio's own yields and budgets need its scheduler to get control.
fn yield_now() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |cx| {
        if core::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Returns the result of `read`, and the time that it took.
pub(crate) fn timed<T>(read: impl FnOnce() -> T) -> (T, Duration) {
    #[cfg(feature = "sim")]
    let spent_before = paxos_env::cost::spent();
    let began = time::now();
    let result = read();
    let took = time::since(began);
    #[cfg(feature = "sim")]
    let took = took + paxos_env::cost::spent().saturating_sub(spent_before);
    (result, took)
}

impl<M: StateMachine> Client<M> {
    /// Returns what is known of a type of closure, if this node lends its state.
    pub(crate) fn site(&self, closure: TypeId) -> Option<&Site> {
        Some(self.shared.direct_reads()?.site(closure))
    }

    /// Waits until a read may run here, or declines.
    pub(crate) async fn place_read(
        &self,
        site: &Site,
        mut consistency: Consistency,
        timeline: &Timeline,
    ) -> Result<Place<'_>, ClientError> {
        let now = self.shared.clock.now();
        let deadline = self.deadline_after(now);
        // A closure may use the node's runtime, for example to spawn a task.
        let is_direct = site.is_quick()
            && self.shared.closing() == Closing::No
            && self.shared.home.is_current();
        let Some(direct) = self.shared.direct_reads().filter(|_| is_direct) else {
            return Ok(Place::Queue(consistency, deadline));
        };

        let is_linearizable = consistency == Consistency::Linearizable;
        let mut index = match consistency {
            Consistency::AtLeast(slot) => Some(slot),
            Consistency::Stale { lag_max } => direct.recent_index(lag_max, now),
            Consistency::Linearizable | Consistency::Quorum => None,
        };

        // Any other read joins a round only to let the runtime's queues drain.
        let has_round = is_linearizable || (index.is_some() && direct.has_backlog());
        let mut is_counted = false;
        if has_round {
            match self.await_round(direct, is_linearizable, deadline, timeline).await {
                Ok((slot, has_joined)) => {
                    is_counted = !has_joined;
                    if is_linearizable {
                        consistency = Consistency::AtLeast(slot);
                        index = Some(slot);
                    }
                }
                Err(error) if self.shared.clock.now() >= deadline => return Err(error),
                // The round may have had an earlier deadline. If not, the queue has the same error.
                Err(_) => index = None,
            }
        }

        if let Some(index) = index {
            for tried in 0..TRIES {
                // A loop of stale reads awaits nothing else, and would starve other tasks.
                if tried > 0 || !has_round {
                    yield_now().await;
                }
                // Another reader of the round may have found the closure slow.
                let may_read = || site.is_quick() && self.may_read(direct, index);
                if let Some(state) = direct.borrow().filter(|_| may_read()) {
                    if has_round {
                        timeline.enter(Stage::Applying);
                    } else {
                        timeline.begin_attempt(Stage::Applying);
                    }
                    self.shared.meters.reads.add((!is_counted).into());
                    return Ok(Place::Here(state));
                }
            }
        }
        Ok(Place::Queue(consistency, deadline))
    }

    /// Returns an applied slot, and whether the round was another reader's. The slot of a linearizable
    /// round includes every command acknowledged before this call.
    async fn await_round(
        &self,
        direct: &DirectReads,
        is_linearizable: bool,
        deadline: Time,
        timeline: &Timeline,
    ) -> Result<(Slot, bool), ClientError> {
        // Without a leader, readers would otherwise pile up until their deadlines.
        let seat = direct.take_seat(self.shared.admission.permits());
        let _seat = seat.ok_or(ClientError::Rejected(Rejection::Busy))?;

        let (stage, consistency) = if is_linearizable {
            (Stage::Replicating, Consistency::Linearizable)
        } else {
            (Stage::Queued, Consistency::AtLeast(Slot::ZERO))
        };
        timeline.begin_attempt(stage);
        let (outcome, has_joined) = direct.join_round(is_linearizable, deadline, |outcome_tx| {
            let kind = RequestKind::Read(consistency);
            let waiter = Waiter::Session(outcome_tx, Timeline::default());
            self.enqueue(kind, deadline, waiter, Attempt::First)
        })?;
        let slot = outcome.await.unwrap_or(Err(ClientError::Rejected(Rejection::Stopped)))?;
        Ok((slot, has_joined))
    }

    /// Call it while the state is borrowed. Whatever must wait or be refused is left to the queue.
    fn may_read(&self, direct: &DirectReads, index: Slot) -> bool {
        let shared = &self.shared;
        let is_shown = |usage| shared.visibility.decide(usage) == Visible::ALL;
        shared.applied() >= index
            && direct.is_verified()
            && shared.closing() != Closing::AtOnce
            && is_shown(Use::Request)
            && is_shown(Use::Read)
    }

    /// Runs a read for which [`Client::place_read`] has borrowed the state.
    #[cfg_attr(not(feature = "sim"), allow(clippy::unused_async, reason = "a simulation waits"))]
    pub(crate) async fn read_here<T>(
        &self,
        site: Option<&Site>,
        state: Borrowed<'_>,
        read: impl FnOnce(&dyn Any) -> T,
    ) -> Result<T, ClientError> {
        let lent = state.state();
        let run = || timed(|| catch_unwind(AssertUnwindSafe(|| read(lent))));
        // The loan lasts for as long as a real thread would be blocked.
        #[cfg(feature = "sim")]
        let (result, took) = if paxos_env::is_simulated() {
            crate::base::cost::run_and_pay(run).await
        } else {
            run()
        };
        #[cfg(not(feature = "sim"))]
        let (result, took) = run();

        let result = match result {
            Err(panic) => Err(panic_in_query(self.shared.applied(), &panic_message(&*panic))),
            Ok(_) if self.shared.visibility.refuses(Use::Reply) => {
                Err(ClientError::Rejected(Rejection::Diverged))
            }
            Ok(value) => Ok(value),
        };
        drop(state);

        // The caller may go on to compute for long, with the apply task queued on its thread.
        if self.shared.direct_reads().is_some_and(DirectReads::is_awaited) {
            release_woken_task();
        }

        site.inspect(|site| site.on_run(took));
        self.shared.meters.apply_time.on_query(Time::ZERO, Time::ZERO.after(took));
        result
    }
}
