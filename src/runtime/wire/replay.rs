//! Decodes and applies commands that are already in the log.
//!
//! The nesting limit cannot refuse these: they are chosen, perhaps under a higher limit or none. A
//! command that exceeds the default limit is handled on a temporary thread with a large stack.

use core::future::poll_fn;
use core::task::Context;
use std::{panic, thread};

use futures::FutureExt;
use futures::future::BoxFuture;
use paxos_core::value::Command;
use tokio::runtime::Handle;

use crate::runtime::wire::payload;
use crate::types::capacity::mapping_limit;
use crate::types::codec::{CodecError, CommandCodec, DEFAULT_NESTING_MAX};

/// Address space only: the system commits the pages that are used.
const LARGE_STACK_BYTES: usize = 256 << 20;
const LARGE_STACK_BYTES_MIN: usize = 16 << 20;

/// Returns the size of a large stack. `RLIMIT_DATA` and `RLIMIT_AS` count all of it, so that a few
/// stacks of the full size would leave nothing for the heap.
pub(crate) fn large_stack_bytes() -> usize {
    let share = mapping_limit().map_or(usize::MAX, |bytes| bytes as usize / 32);
    share.clamp(LARGE_STACK_BYTES_MIN, LARGE_STACK_BYTES)
}

/// The stack that a command needs.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Stack {
    Normal,
    Large,
}

/// The type of [`decode`], for callers that cannot require `C: Send`.
pub(crate) type Decode<C> =
    fn(&dyn CommandCodec<C>, &Command, &mut Vec<C>) -> Result<Stack, CodecError>;

/// Appends the state machine commands that `command` carries to `into`.
pub(crate) fn decode<C: Send + 'static>(
    codec: &dyn CommandCodec<C>,
    command: &Command,
    into: &mut Vec<C>,
) -> Result<Stack, CodecError> {
    let mut stack = Stack::Normal;
    for part in payload::parts(&command.payload, command.is_group) {
        let part = part?;
        let decoded = codec.decode(part.with_nesting_max(DEFAULT_NESTING_MAX)).or_else(|_| {
            stack = Stack::Large;
            on_large_stack(|| codec.decode(part))
        });
        into.push(decoded?);
    }
    Ok(stack)
}

impl Stack {
    /// Polls `work` on this stack. A state machine recurses over a command too, if only to drop it.
    pub(crate) fn run<'a, T: Send + 'a>(self, mut work: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        if self == Self::Normal {
            return work;
        }

        poll_fn(move |cx| {
            let waker = cx.waker();
            on_large_stack(|| work.poll_unpin(&mut Context::from_waker(waker)))
        })
        .boxed()
    }
}

/// Runs `work` within the current runtime, if any, and waits for it. Uses the current stack if the
/// system refuses a thread.
#[expect(clippy::disallowed_methods, reason = "a simulated process returns early")]
fn on_large_stack<T: Send>(mut work: impl FnMut() -> T + Send) -> T {
    if paxos_env::is_simulated() {
        return work();
    }

    let runtime = Handle::try_current().ok();
    let joined = thread::scope(|scope| {
        let builder = thread::Builder::new().name("paxos-deep-command".to_owned());
        let thread = builder.stack_size(large_stack_bytes()).spawn_scoped(scope, || {
            let _entered = runtime.as_ref().map(Handle::enter);
            work()
        });
        thread.map(thread::ScopedJoinHandle::join)
    });

    match joined {
        Ok(result) => result.unwrap_or_else(|payload| panic::resume_unwind(payload)),
        Err(error) => {
            tracing::warn!(%error, "cannot start a thread for a deeply nested command");
            work()
        }
    }
}
