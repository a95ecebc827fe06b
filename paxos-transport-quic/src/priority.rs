//! Keeps the tasks that carry heartbeats running while an application floods the tokio runtime.
//!
//! Tokio has no priorities, so a woken task can wait behind any number of others. One thread per
//! process looks for tasks that have waited too long. It polls each of them whenever it is woken,
//! until the runtime reaches it. The runtime's workers still drive the sockets and timers.
//!
//! # Invariants
//!
//! - Every wake-up also reaches the runtime, so no task depends on the thread for progress.
//! - A future is dropped when it ends or with its tokio task, as it would be otherwise.

use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, LazyLock, Weak};
use std::task::Wake;
use std::thread;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};

const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The interval while no runtime has many tasks.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A task is late once this many checks have found it waiting for the runtime.
const LATE_CHECKS: u32 = 2;
/// A runtime with at most this many tasks has no long queue.
const FEW_TASKS: usize = 256;

type BoxFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// `None` if the thread could not be started.
static MONITOR: LazyLock<Option<Monitor>> = LazyLock::new(Monitor::start);

/// Wraps a task of the current runtime, so that it does not wait behind an application's tasks. The
/// task must not block, because it may be polled on a thread that all such tasks share.
///
/// This has no effect on a current-thread runtime.
pub fn prioritized(
    future: impl Future<Output = ()> + Send + 'static,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    register(Box::pin(future))
}

fn register(future: BoxFuture) -> BoxFuture {
    if let Ok(runtime) = Handle::try_current()
        && runtime.runtime_flavor() == RuntimeFlavor::MultiThread
        && let Some(monitor) = &*MONITOR
    {
        let state = State { waker: None, checks: Some(0), is_queued: false };
        let task =
            Arc::new(Task { runtime, future: Mutex::new(Some(future)), state: state.into() });
        monitor.new_tasks.lock().push(Arc::downgrade(&task));
        return Box::pin(OnRuntime { waker: Waker::from(Arc::clone(&task)), task });
    }
    future
}

struct Task {
    runtime: Handle,
    /// `None` once it has ended.
    future: Mutex<Option<BoxFuture>>,
    state: Mutex<State>,
}

struct State {
    /// Wakes the tokio task.
    waker: Option<Waker>,
    /// The number of checks since the tokio task was woken, or `None` if it has run since.
    checks: Option<u32>,
    /// Whether the task is in the thread's queue.
    is_queued: bool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let is_late = *state.checks.get_or_insert(0) >= LATE_CHECKS;
        let must_queue = is_late && !core::mem::replace(&mut state.is_queued, true);
        let waker = state.waker.take();
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
        if must_queue && let Some(monitor) = &*MONITOR {
            // The thread never ends.
            let _ = monitor.late_tx.send(Arc::clone(self));
        }
    }
}

impl Task {
    /// Counts a check, and returns whether the task has just become late.
    fn becomes_late(&self) -> bool {
        let mut state = self.state.lock();
        state.checks = state.checks.map(|checks| checks.saturating_add(1));
        state.checks == Some(LATE_CHECKS)
    }

    fn poll_off_runtime(self: &Arc<Self>) {
        self.state.lock().is_queued = false;
        let Some(mut future) = self.future.try_lock() else {
            // A worker is polling it. If it was woken meanwhile, it can become late again.
            let mut state = self.state.lock();
            state.checks = state.checks.map(|_| 0);
            return;
        };

        // `block_on` gives the future the runtime's context and a cooperative budget.
        let waker = Waker::from(Arc::clone(self));
        self.runtime.block_on(poll_fn(|_| {
            let ended = future.take_if(|future| {
                let poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
                !catch_unwind(AssertUnwindSafe(poll)).is_ok_and(|poll| poll.is_pending())
            });
            if ended.is_some() {
                waker.wake_by_ref();
            }
            Poll::Ready(())
        }));
    }
}

/// The future that the runtime polls.
struct OnRuntime {
    task: Arc<Task>,
    waker: Waker,
}

impl Future for OnRuntime {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.task.state.lock();
        state.waker = Some(cx.waker().clone());
        state.checks = None;
        drop(state);

        let mut future = self.task.future.lock();
        future.take_if(|future| {
            future.as_mut().poll(&mut Context::from_waker(&self.waker)).is_ready()
        });
        if future.is_none() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for OnRuntime {
    fn drop(&mut self) {
        self.task.future.lock().take();
    }
}

/// The inputs of the thread.
struct Monitor {
    /// Not a channel, so that spawning a task does not wake the thread.
    new_tasks: Arc<Mutex<Vec<Weak<Task>>>>,
    late_tx: Sender<Arc<Task>>,
}

impl Monitor {
    fn start() -> Option<Self> {
        let (late_tx, late_rx) = mpsc::channel();
        let monitor = Self { new_tasks: Arc::default(), late_tx };
        let new_tasks = Arc::clone(&monitor.new_tasks);

        #[expect(clippy::disallowed_methods, reason = "simulated runtimes have no monitor")]
        let builder = thread::Builder::new().name("paxos-priority".to_owned());
        if let Err(error) = builder.spawn(move || run(&new_tasks, &late_rx)) {
            tracing::warn!(%error, "cannot start a thread: overload may delay heartbeats");
            return None;
        }
        Some(monitor)
    }
}

fn run(new_tasks: &Mutex<Vec<Weak<Task>>>, late_rx: &Receiver<Arc<Task>>) {
    let mut tasks = Vec::new();
    loop {
        tasks.append(&mut new_tasks.lock());
        tasks.retain(|task| task.strong_count() > 0);

        let mut interval = IDLE_CHECK_INTERVAL;
        for task in tasks.iter().filter_map(Weak::upgrade) {
            if task.runtime.metrics().num_alive_tasks() > FEW_TASKS {
                interval = CHECK_INTERVAL;
                if task.becomes_late() {
                    task.poll_off_runtime();
                }
            }
        }

        let next_check = paxos_env::time::now() + interval;
        while let Some(remaining) = next_check.checked_duration_since(paxos_env::time::now())
            && let Ok(task) = late_rx.recv_timeout(remaining)
        {
            task.poll_off_runtime();
        }
    }
}
