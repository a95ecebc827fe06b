//! [`Caller`]: one way to send a request.

use core::error::Error;
use core::fmt;
use std::sync::Arc;

use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use tokio::runtime::Handle;

pub(super) type Outcome = Result<Answer, Box<dyn Error + Send + Sync>>;

/// What a successful call completed. Writes and reads are reported apart.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Answer {
    /// This many commands.
    Writes(u32),
    /// This many reads.
    Reads(u32),
}

/// Sends requests through a node, a connection or any other handle. Clones share the handle.
///
/// ```
/// use paxos::bench::{Answer, Caller};
///
/// fn mostly_reads<A: paxos::App<Command = u64>>(node: paxos::AppNode<A>) -> Caller {
///     Caller::new(node, |node, number| async move {
///         match number % 10 {
///             0 => node.execute(number).await.map(|_| Answer::Writes(1)),
///             _ => node.read(|_state| Answer::Reads(1)).await,
///         }
///     })
/// }
/// ```
#[derive(Clone)]
pub struct Caller {
    pub(super) call: Arc<dyn Fn(u64) -> BoxFuture<'static, Outcome> + Send + Sync>,
    pub(super) runtime: Option<Handle>,
}

impl Caller {
    /// Creates a caller. `call` gets the handle and the request's number, and must end in time:
    /// a run waits for all of its calls.
    pub fn new<H, F, E>(handle: H, call: impl Fn(Arc<H>, u64) -> F + Send + Sync + 'static) -> Self
    where
        H: Send + Sync + 'static,
        F: Future<Output = Result<Answer, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        let handle = Arc::new(handle);
        Self {
            call: Arc::new(move |number| Box::pin(call(Arc::clone(&handle), number).err_into())),
            runtime: None,
        }
    }

    /// Runs the calls on `runtime`, instead of on the one that starts the load.
    #[must_use]
    pub fn on(self, runtime: Handle) -> Self {
        Self { runtime: Some(runtime), ..self }
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").finish_non_exhaustive()
    }
}
