//! Carries the `tracing` spans of callers to the state machine.
//!
//! # Invariants
//!
//! - Nothing here allocates unless a caller is in an enabled span.

use std::sync::Arc;

use futures::future::BoxFuture;
use tracing::level_filters::LevelFilter;
use tracing::{Instrument as _, Span};

tokio::task_local! {
    static APPLYING: CommandSpans;
}

/// Returns whether any subscriber exists, at the cost of one load.
#[inline]
pub(crate) fn is_tracing() -> bool {
    LevelFilter::current() != LevelFilter::OFF
}

/// Returns the current span. It is boxed, so that a request without one stays small.
#[inline]
pub(crate) fn caller_span() -> Option<Box<Span>> {
    is_tracing().then(Span::current).filter(|span| !span.is_disabled()).map(Box::new)
}

/// The `tracing` spans in which a batch's commands were sent, by the commands' positions.
///
/// A command has one only on the node that took it, so the state must not depend on it.
#[derive(Clone, Debug)]
pub struct CommandSpans(Option<Arc<[Span]>>);

impl CommandSpans {
    /// Returns the spans of the batch that [`crate::StateMachine::apply`] was called with. Outside
    /// that call there are none.
    #[inline]
    pub fn current() -> Self {
        Self(is_tracing().then(|| APPLYING.try_with(|spans| spans.0.clone()).ok()?).flatten())
    }

    /// Returns the span of the command at `index`.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&Span> {
        self.0.as_ref()?.get(index).filter(|span| !span.is_disabled())
    }

    /// Runs `apply` in the span of the command at `index`, if it has one.
    #[inline]
    pub fn in_scope<T>(&self, index: usize, apply: impl FnOnce() -> T) -> T {
        let _entered = self.get(index).map(Span::enter);
        apply()
    }
}

/// Offers `spans`, one for each command, to `apply`. If they are all the same, it runs in that one.
pub(crate) fn with_spans<'a, T: 'a>(spans: Vec<Span>, apply: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    let common = spans.first().filter(|first| spans.iter().all(|span| span == *first));
    let apply = apply.instrument(common.cloned().unwrap_or_else(Span::none));
    Box::pin(APPLYING.scope(CommandSpans(Some(spans.into())), apply))
}
