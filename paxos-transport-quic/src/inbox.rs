//! The queue of received frames and link events that wait for the host.
//!
//! # Invariants
//!
//! - A frame is queued only between the `Up` and `Down` of its link. Both are decided under the
//!   queue's lock.
//! - A lane's unconsumed frames exceed its [`Credit`] by at most one batch. Its reader then waits,
//!   which applies backpressure to the peer.
//! - The lock is taken once per batch of frames, not once per frame.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::ReplicaId;
use paxos_core::port::TransportEvent;
use tokio::sync::Notify;

use crate::frames::Received;

/// The most refusals queued at once. Further ones are only counted, so unauthenticated peers cannot
/// exhaust memory.
const REFUSALS_MAX: usize = 256;

/// Limits the received bytes of one lane that wait for the host.
#[derive(Debug)]
pub(crate) struct Credit {
    used: AtomicUsize,
    limit: usize,
    freed: Notify,
}

impl Credit {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), limit, freed: Notify::new() })
    }

    /// Waits until the lane is below its limit. Cancel safe. The readers of a superseded connection
    /// and of its successor may both wait.
    pub(crate) async fn wait(&self) {
        loop {
            // Created before the check, so that no wakeup is missed.
            let freed = self.freed.notified();
            if self.used.load(Ordering::Acquire) < self.limit {
                return;
            }
            freed.await;
        }
    }

    fn release(&self, bytes: usize) {
        let before = self.used.fetch_sub(bytes, Ordering::AcqRel);
        if before >= self.limit && before - bytes < self.limit {
            self.freed.notify_waiters();
        }
    }
}

/// Closed when a link ends, to reject its late frames. Shared by the link's successive connections.
#[derive(Debug, Default)]
pub(crate) struct Gate(AtomicBool);

/// Frames of one peer, in order.
#[derive(Debug)]
struct Frames {
    from: ReplicaId,
    rest: <Received as IntoIterator>::IntoIter,
    bytes: usize,
    credit: Arc<Credit>,
}

impl Drop for Frames {
    fn drop(&mut self) {
        self.credit.release(self.bytes);
    }
}

#[derive(Debug)]
enum Item {
    Event(TransportEvent),
    Frames(Frames),
}

#[derive(Debug, Default)]
struct State {
    items: VecDeque<Item>,
    refusals: usize,
    waker: Option<Waker>,
    stopped: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    state: Mutex<State>,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn wake(state: MutexGuard<'_, State>) {
        let mut state = state;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Queues link events in order, and atomically closes the gate `closing`.
    pub(crate) fn push_events(
        &self,
        closing: Option<&Gate>,
        events: impl IntoIterator<Item = TransportEvent>,
    ) {
        let mut state = self.lock();
        if let Some(gate) = closing {
            gate.0.store(true, Ordering::Relaxed);
        }
        state.items.extend(events.into_iter().map(Item::Event));
        Self::wake(state);
    }

    /// Queues a refusal, unless too many are waiting.
    pub(crate) fn push_refused(&self, peer: Option<ReplicaId>, reason: String) {
        let mut state = self.lock();
        if state.refusals < REFUSALS_MAX {
            state.refusals += 1;
            let refused = TransportEvent::Refused { peer, reason };
            state.items.push_back(Item::Event(refused));
            Self::wake(state);
        }
    }

    /// Queues frames. Returns `false`, and drops them, if their link has ended.
    pub(crate) fn push_frames(
        &self,
        gate: &Gate,
        from: ReplicaId,
        frames: Received,
        credit: &Arc<Credit>,
    ) -> bool {
        // An empty frame costs memory as well.
        let bytes = frames.iter().map(|(_, bytes)| bytes.len() + 64).sum();
        credit.used.fetch_add(bytes, Ordering::AcqRel);

        let frames = Frames { from, rest: frames.into_iter(), bytes, credit: Arc::clone(credit) };
        let mut state = self.lock();
        let open = !gate.0.load(Ordering::Relaxed);
        if open {
            state.items.push_back(Item::Frames(frames));
            Self::wake(state);
        }
        open
    }

    /// Ends the queue. Queued events are still delivered, followed by `None`.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();
        state.stopped = true;
        Self::wake(state);
    }
}

/// Ends the queue when dropped.
#[derive(Debug)]
pub(crate) struct StopOnDrop(pub(crate) Arc<Inbox>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// The receiving end of the [`Inbox`], held by the host.
#[derive(Debug)]
pub(crate) struct Outlet {
    inbox: Arc<Inbox>,
    taken: VecDeque<Item>,
    current: Option<Frames>,
}

impl Outlet {
    pub(crate) fn new(inbox: Arc<Inbox>) -> Self {
        Self { inbox, taken: VecDeque::new(), current: None }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        loop {
            if let Some(current) = &mut self.current {
                if let Some((channel, bytes)) = current.rest.next() {
                    let from = current.from;
                    let frame = TransportEvent::Frame { from, channel, bytes };
                    return Poll::Ready(Some(frame));
                }
                self.current = None;
            }

            match self.taken.pop_front() {
                Some(Item::Event(event)) => return Poll::Ready(Some(event)),
                Some(Item::Frames(frames)) => {
                    self.current = Some(frames);
                    continue;
                }
                None => {}
            }

            let mut state = self.inbox.lock();
            if state.items.is_empty() {
                if state.stopped {
                    return Poll::Ready(None);
                }
                match &mut state.waker {
                    Some(waker) => waker.clone_from(cx.waker()),
                    waker @ None => *waker = Some(cx.waker().clone()),
                }
                return Poll::Pending;
            }

            core::mem::swap(&mut state.items, &mut self.taken);
            state.refusals = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use paxos_core::port::Channel;

    use super::*;

    /// A link dialled from both sides has two readers, and one may still hold a batch when the link
    /// ends.
    #[test]
    fn frames_are_rejected_after_link_down() {
        let inbox = Arc::new(Inbox::default());
        let mut outlet = Outlet::new(Arc::clone(&inbox));
        let gate = Gate::default();
        let credit = Credit::new(100);
        let peer = ReplicaId::new(2);
        let frames = || Received::from([(Channel::Core, Bytes::from_static(b"frame"))]);
        assert!(inbox.push_frames(&gate, peer, frames(), &credit));

        let down = TransportEvent::Down { peer, reason: "the link fell".to_owned() };
        inbox.push_events(Some(&gate), [down]);
        assert!(!inbox.push_frames(&gate, peer, frames(), &credit));

        let mut next = || outlet.poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(next(), Poll::Ready(Some(TransportEvent::Frame { .. }))));
        assert!(matches!(next(), Poll::Ready(Some(TransportEvent::Down { .. }))));
        assert!(next().is_pending());
        assert_eq!(credit.used.load(Ordering::Acquire), 0, "refused frames release their credit");
    }
}
