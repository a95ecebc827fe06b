//! Tests of a command's channel, and a waiter with a name for the tests of the queues.

use core::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;

use futures::FutureExt as _;

use super::*;
use crate::types::error::Rejection;

struct Named {
    name: u32,
    is_gone: bool,
    on_failure: Box<dyn FnOnce(Failed) + Send>,
}

impl AnyQuery for Named {
    fn mark_stale(&mut self) {}

    fn is_stale(&self) -> bool {
        false
    }

    fn fail(self: Box<Self>, failed: Failed) {
        (self.on_failure)(failed);
    }

    fn is_gone(&self) -> bool {
        self.is_gone
    }

    fn timeline(&self) -> Option<&Timeline> {
        None
    }
}

impl Waiter {
    pub(crate) fn named(name: u32) -> Self {
        Self::observed(name, drop)
    }

    pub(crate) fn observed(name: u32, on_failure: impl FnOnce(Failed) + Send + 'static) -> Self {
        Self::Query(Box::new(Named { name, is_gone: false, on_failure: Box::new(on_failure) }))
    }

    /// Returns a waiter whose caller has stopped waiting.
    pub(crate) fn gone(name: u32) -> Self {
        Self::Query(Box::new(Named { name, is_gone: true, on_failure: Box::new(drop) }))
    }

    pub(crate) fn name(&self) -> u32 {
        let Self::Query(query) = self else { panic!("{self:?} has no name") };
        let query: &dyn Any = &**query;
        query.downcast_ref::<Named>().expect("the waiter has a name").name
    }
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns a waker, and a function that returns how often it was woken.
pub(crate) fn counting_waker() -> (Waker, impl Fn() -> usize) {
    let count = Arc::new(Wakes::default());
    (Arc::clone(&count).into(), move || count.0.load(Ordering::Relaxed))
}

/// Returns the outcome, if it has been sent.
pub(crate) fn try_recv<T>(
    receiver: &mut ReplyReceiver<T>,
) -> Option<Result<Applied<T>, ClientError>> {
    let outcome = coop::unconstrained(receiver).now_or_never()?;
    Some(outcome.map_err(|failed| failed.error))
}

const APPLIED: Applied<u8> = Applied { slot: Slot::FIRST, reply: 7 };

#[test]
fn reply_wakes_only_the_task_that_polled_last() {
    let (reply_tx, mut reply_rx) = channel::<u8>(Timeline::default());
    let (first, first_count) = counting_waker();
    let (last, last_count) = counting_waker();
    for waker in [&first, &last] {
        assert!(reply_rx.poll_unpin(&mut Context::from_waker(waker)).is_pending());
    }

    reply_tx.send(Ok(APPLIED));
    assert_eq!((first_count(), last_count()), (0, 1));
    assert_eq!(try_recv(&mut reply_rx), Some(Ok(APPLIED)));
}

#[test]
fn error_is_not_replaced_when_the_sender_is_dropped() {
    let (reply_tx, mut reply_rx) = channel::<u8>(Timeline::default());
    let busy = ClientError::Rejected(Rejection::Busy);
    Waiter::Command(reply_tx).fail(busy.clone(), None);
    assert_eq!(try_recv(&mut reply_rx), Some(Err(busy)));
}

#[test]
fn caller_that_has_gone_is_noticed_and_not_woken() {
    let (reply_tx, mut reply_rx) = channel::<u8>(Timeline::default());
    let (waker, count) = counting_waker();
    assert!(reply_rx.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
    assert!(!reply_tx.is_closed());

    drop(reply_rx);
    assert!(reply_tx.is_closed());
    reply_tx.send(Ok(APPLIED));
    assert_eq!(count(), 0);
}
