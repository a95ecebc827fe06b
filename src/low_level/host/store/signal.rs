//! Wakes the store's idle workers: threads in a real process, and tasks in a simulated one.

use core::time::Duration;

use parking_lot::{Condvar, MutexGuard};

#[derive(Default)]
pub(super) struct Signal {
    threads: Condvar,
    #[cfg(feature = "sim")]
    tasks: tokio::sync::Notify,
}

impl Signal {
    pub(super) fn notify_all(&self) {
        #[cfg(feature = "sim")]
        if paxos_env::is_simulated() {
            return self.tasks.notify_waiters();
        }

        self.threads.notify_all();
    }

    /// Blocks until a notification or the timeout, with `guard` unlocked.
    pub(super) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Option<Duration>) {
        let Some(timeout) = timeout else { return self.threads.wait(guard) };
        self.threads.wait_for(guard, timeout);
    }

    /// Like [`Signal::wait`]. It needs no lock, because a simulated process has only one thread.
    #[cfg(feature = "sim")]
    pub(super) async fn wait_as_task(&self, timeout: Option<Duration>) {
        let Some(timeout) = timeout else { return self.tasks.notified().await };
        let _notified = tokio::time::timeout(timeout, self.tasks.notified()).await;
    }
}
