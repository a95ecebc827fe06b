//! Polls a user's code on threads that may block.
//!
//! On a worker of the node's runtime, one blocking call would stop the timers and heartbeats. One
//! thread for all conversations would let a call that waits for a dead peer cut off the living ones.
//! So each poll takes any idle thread of a pool, and a blocked one holds up only its own job.
//!
//! # Invariants
//!
//! - A job occupies at most one thread.
//! - Nothing waits for a job, not even the end of the process.

use core::task::{Context, Waker};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Wake;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

/// The most threads in a pool. A new one starts only while all others are busy.
const THREADS_MAX: usize = 128;

/// Only its blocking pool is used. That of the node's runtime would not do, because dropping a
/// runtime waits for the pool, and the node's own disk work needs it.
pub(super) type Pool = LazyLock<Runtime>;

/// There are two, so that answers to many clients which have vanished cannot hold up the members.
pub(super) static TO_DIALLED: Pool = LazyLock::new(new_pool);
pub(super) static TO_CALLERS: Pool = LazyLock::new(new_pool);

fn new_pool() -> Runtime {
    let mut builder = Builder::new_current_thread();
    builder.max_blocking_threads(THREADS_MAX).thread_name("paxos-carrier");
    builder.build().expect("a runtime without drivers opens nothing")
}

type Poller = Box<dyn FnMut(&mut Context<'_>) + Send>;

/// A function that is called after each wake-up. Dropping the job drops the function, at once unless
/// that is running.
pub(super) struct Job(Arc<Task>);

struct Task {
    /// The runtime whose timers and sockets the function uses.
    runtime: Handle,
    pool: &'static Pool,
    /// A simulated process has no other threads.
    is_simulated: bool,
    poller: Mutex<Option<Poller>>,
    /// The wake-ups that no finished call has covered. The one that raises it from zero takes a thread.
    wakes: AtomicUsize,
    is_dropped: AtomicBool,
}

impl Job {
    pub(super) fn new(runtime: Handle, pool: &'static Pool, poller: Poller) -> Self {
        Self(Arc::new(Task {
            runtime,
            pool,
            is_simulated: paxos_env::is_simulated(),
            poller: Mutex::new(Some(poller)),
            wakes: AtomicUsize::new(0),
            is_dropped: AtomicBool::new(false),
        }))
    }

    pub(super) fn wake(&self) {
        self.0.wake_by_ref();
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::SeqCst);
        match self.0.poller.try_lock() {
            Some(mut poller) => *poller = None,
            None => self.wake(),
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if self.wakes.fetch_add(1, Ordering::SeqCst) > 0 {
            return;
        }

        if self.is_simulated {
            self.runtime.clone().spawn(async move { self.run() });
        } else {
            let pool = self.pool;
            #[expect(clippy::disallowed_methods, reason = "a simulated process spawns a task")]
            pool.spawn_blocking(move || self.run());
        }
    }
}

impl Task {
    fn run(self: &Arc<Self>) {
        let _context = self.runtime.enter();
        let waker = Waker::from(Arc::clone(self));
        let mut covered = self.wakes.load(Ordering::SeqCst);
        while covered > 0 {
            let mut poller = self.poller.lock();
            if self.is_dropped.load(Ordering::SeqCst) {
                *poller = None;
            }
            if let Some(poll) = &mut *poller {
                poll(&mut Context::from_waker(&waker));
            }
            drop(poller);
            covered = self.wakes.fetch_sub(covered, Ordering::SeqCst) - covered;
        }
    }
}
