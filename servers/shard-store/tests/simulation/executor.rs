//! Runs tasks on one thread, in virtual time and in an order that a seed decides.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use paxos::core::sim::Rng;

/// The host that a task runs on, or `None` for one that no fault affects.
pub(crate) type Owner = Option<usize>;

#[derive(Default)]
struct State {
    now: Duration,
    ids: u64,
    tasks: BTreeMap<u64, (Owner, BoxFuture<'static, ()>)>,
    ready: BTreeSet<u64>,
    timers: BTreeMap<(Duration, u64), Waker>,
    paused_until: BTreeMap<Owner, Duration>,
}

#[derive(Clone, Default)]
pub(crate) struct Executor(Arc<Mutex<State>>);

struct TaskWaker(Weak<Mutex<State>>, u64);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if let Some(state) = self.0.upgrade() {
            Executor(state).state().ready.insert(self.1);
        }
    }
}

impl Executor {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn next_id(&self) -> u64 {
        let mut state = self.state();
        state.ids += 1;
        state.ids
    }

    pub(crate) fn now(&self) -> Duration {
        self.state().now
    }

    pub(crate) fn spawn(&self, owner: Owner, task: impl Future<Output = ()> + Send + 'static) {
        let (id, mut state) = (self.next_id(), self.state());
        state.tasks.insert(id, (owner, Box::pin(task)));
        state.ready.insert(id);
    }

    pub(crate) async fn sleep(&self, span: Duration) {
        let (until, id) = (self.now() + span, self.next_id());
        poll_fn(|cx| {
            let mut state = self.state();
            if state.now >= until {
                return Poll::Ready(());
            }
            state.timers.insert((until, id), cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Drops the tasks of the owners that match.
    pub(crate) fn kill(&self, is_doomed: impl Fn(Owner) -> bool) {
        let tasks = std::mem::take(&mut self.state().tasks);
        let kept = tasks.into_iter().filter(|(_, (owner, _))| !is_doomed(*owner)).collect();
        self.state().tasks = kept;
    }

    pub(crate) fn pause(&self, host: usize, span: Duration) {
        let until = self.now() + span;
        self.state().paused_until.insert(Some(host), until);
    }

    pub(crate) fn run_for(&self, span: Duration, rng: &mut Rng) {
        let end = self.now() + span;
        loop {
            let mut state = self.state();
            if !state.ready.is_empty() {
                let place = rng.below(state.ready.len() as u64) as usize;
                let id = *state.ready.iter().nth(place).expect("a ready task");
                state.ready.remove(&id);
                drop(state);
                self.poll(id);
            } else if let Some(timer) = state.timers.first_entry().filter(|at| at.key().0 <= end) {
                let ((at, _), waker) = timer.remove_entry();
                state.now = at;
                drop(state);
                waker.wake();
            } else {
                state.now = end;
                return;
            }
        }
    }

    fn poll(&self, id: u64) {
        let Some((owner, mut task)) = self.state().tasks.remove(&id) else { return };
        let waker = Waker::from(Arc::new(TaskWaker(Arc::downgrade(&self.0), id)));
        let (now, until) = (self.now(), self.state().paused_until.get(&owner).copied());
        if let Some(until) = until.filter(|until| *until > now) {
            self.state().timers.insert((until, id), waker);
        } else if task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            return;
        }
        self.state().tasks.insert(id, (owner, task));
    }
}
