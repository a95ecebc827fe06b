//! Lets a handle be called from any thread or executor.
//!
//! # Invariants
//!
//! - The tasks of a node run on its *home runtime*, in which it was opened.
//! - A call from elsewhere takes its timers and sockets from a runtime that is never dropped. The
//!   caller's runtime may have none, and those of the home runtime panic once it has shut down.

use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::sync::OnceLock;

use tokio::runtime::{Builder, EnterGuard, Handle, Runtime};
use tokio::time::{Sleep, sleep};

/// The runtime in which a node or a client was opened. The default stands for any runtime.
#[derive(Clone, Debug, Default)]
pub(crate) struct HomeRuntime(Option<Handle>);

impl HomeRuntime {
    pub(crate) fn current() -> Self {
        // Each simulated process must keep to its own clock.
        Self(Handle::try_current().ok().filter(|_| !paxos_env::is_simulated()))
    }

    /// Makes this thread spawn its tasks on the home runtime, until the guard is dropped.
    pub(crate) fn enter(&self) -> Option<EnterGuard<'_>> {
        self.0.as_ref().map(Handle::enter)
    }

    /// Runs a call that starts tasks of the node.
    pub(crate) fn start<F: Future>(&self, call: F) -> InRuntime<'_, Pin<Box<F>>> {
        InRuntime { home: self, enter: Self::enter, call: Box::pin(call) }
    }

    /// Runs a call that needs timers, sockets or tasks only for itself.
    pub(crate) fn call<F: Future>(&self, call: F) -> InRuntime<'_, Pin<Box<F>>> {
        self.call_pinned(Box::pin(call))
    }

    /// Like [`HomeRuntime::call`], without an allocation.
    pub(crate) fn call_pinned<F: Future + Unpin>(&self, call: F) -> InRuntime<'_, F> {
        InRuntime { home: self, enter: Self::enter_for_call, call }
    }

    /// Creates a timer or a task of one call. Any executor can then await it.
    pub(crate) fn create<T>(&self, create: impl FnOnce() -> T) -> T {
        let _entered = self.enter_for_call();
        create()
    }

    pub(crate) fn sleep(&self, duration: Duration) -> Sleep {
        self.create(|| sleep(duration))
    }

    #[inline]
    pub(crate) fn is_current(&self) -> bool {
        let is_home =
            |current: Handle| self.0.as_ref().is_none_or(|home| home.id() == current.id());
        Handle::try_current().is_ok_and(is_home)
    }

    fn enter_for_call(&self) -> Option<EnterGuard<'_>> {
        if self.is_current() {
            return None;
        }
        runtime_for_calls().or(self.0.as_ref()).map(Handle::enter)
    }
}

/// Starts the runtime at its first use. Returns `None` if the process cannot start it now.
fn runtime_for_calls() -> Option<&'static Handle> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if RUNTIME.get().is_none() {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("paxos-calls").enable_all();
        if let Err(unused) = RUNTIME.set(builder.build().ok()?) {
            unused.shutdown_background();
        }
    }
    RUNTIME.get().map(Runtime::handle)
}

/// A future that enters a runtime for each poll.
pub(crate) struct InRuntime<'a, F> {
    home: &'a HomeRuntime,
    enter: fn(&HomeRuntime) -> Option<EnterGuard<'_>>,
    call: F,
}

impl<F: Future + Unpin> Future for InRuntime<'_, F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let _entered = (self.enter)(self.home);
        Pin::new(&mut self.call).poll(cx)
    }
}
