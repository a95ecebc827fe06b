//! Keeps a state machine that blocks its thread from stalling the other groups.
//!
//! Apply tasks share the runtime's threads. One that keeps its thread for too long, repeatedly, is
//! moved to one of tokio's blocking threads until it has been quick for a while.

use core::future::poll_fn;
use core::task::Poll;
use core::time::Duration;
use std::sync::Arc;

use futures::future::BoxFuture;
use paxos_env::time;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};

/// The number of apply tasks that can have a thread of their own at once. Further slow ones take
/// turns with them.
pub(super) const SLOW_THREADS_MAX: usize = 32;

/// A poll that takes longer than this is slow. One may be the operating system's doing, so a task
/// moves only after `SLOW_POLLS_MAX` of them in close succession.
const SLOW_POLL: Duration = Duration::from_millis(20);
const SLOW_POLLS_MAX: u32 = 3;
/// This many quick polls in a row end that succession. A few precede each call, for its messages.
const QUICK_POLLS_MAX: u32 = 8;
/// The time slice on a blocking thread. A task with no slow poll in it returns to the runtime.
const TURN: Duration = Duration::from_secs(1);

/// An apply task. It is boxed, so that this module is compiled once.
type Task = BoxFuture<'static, ()>;

/// Polls `task` until it ends, which gives `true`, or `is_over` after the duration of a poll.
async fn poll_until(task: &mut Task, mut is_over: impl FnMut(Duration) -> bool) -> bool {
    poll_fn(|cx| {
        let begin = time::now();
        match task.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(true),
            Poll::Pending if is_over(time::since(begin)) => Poll::Ready(false),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Runs `task` on the runtime while it is quick, and on one of `threads` while it is slow.
pub(super) fn isolated(mut task: Task, threads: Arc<Semaphore>) -> Task {
    Box::pin(async move {
        let mut slow_polls = 0_u32;
        loop {
            let mut quick_polls = 0_u32;
            let has_ended = poll_until(&mut task, |took| {
                if took > SLOW_POLL {
                    slow_polls += 1;
                    quick_polls = 0;
                } else if quick_polls < QUICK_POLLS_MAX {
                    quick_polls += 1;
                } else {
                    slow_polls = 0;
                }
                slow_polls >= SLOW_POLLS_MAX
            });
            if has_ended.await {
                return;
            }
            let Some(quick) = Box::pin(run_aside(task, &threads)).await else { return };

            // It goes back after a single slow poll, if that comes soon.
            task = quick;
            slow_polls = SLOW_POLLS_MAX - 1;
        }
    })
}

/// Runs `task` on blocking threads until a whole turn had no slow poll. Returns it unless it ended.
async fn run_aside(mut task: Task, threads: &Arc<Semaphore>) -> Option<Task> {
    tracing::debug!("the state machine blocks its thread: moved it to a separate one");
    loop {
        let permit = Arc::clone(threads).acquire_owned().await.ok()?;
        // Dropping this ends the turn, also when the runtime shuts down.
        let (turn_guard, dropped) = oneshot::channel::<()>();
        let runtime = Handle::current();

        #[expect(clippy::disallowed_methods, reason = "no poll is slow in simulated time")]
        let turn = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let mut was_slow = false;
            let polling = poll_until(&mut task, |took| {
                was_slow |= took > SLOW_POLL;
                false
            });
            let has_ended = runtime.block_on(async {
                tokio::select! {
                    _ = polling => true,
                    _ = dropped => false,
                }
            });
            (!has_ended).then_some((task, was_slow))
        });
        tokio::pin!(turn);

        let outcome = tokio::select! {
            outcome = &mut turn => outcome,
            () = tokio::time::sleep(TURN) => {
                drop(turn_guard);
                turn.await
            }
        };

        let (returned, was_slow) = outcome.ok()??;
        if !was_slow {
            return Some(returned);
        }
        task = returned;
    }
}
