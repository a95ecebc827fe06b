//! Reserves memory for large requests and replies, for as long as their calls need it.
//!
//! # Invariants
//!
//! - A read that waits for memory holds neither entries nor memory, so waiters cannot deadlock.
//! - A request never waits: its unread bytes would block the other calls of its connection.
//! - A client that does not read its reply loses it once others wait.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use http::Response;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use crate::api::fault;
use crate::config::options::Options;
use crate::memory::Limit;
use crate::store::ReadLimits;

/// The bytes for one permit. Smaller requests need none.
const UNIT_BYTES: u64 = 4 << 10;
/// Smaller replies need no reservation.
const REPLY_BYTES_MIN: usize = 128 << 10;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

tokio::task_local! {
    static CALL: RefCell<Call>;
}

/// The memory for the calls of one member.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: Limit,
    requests: Arc<Semaphore>,
    replies: Arc<Semaphore>,
    /// Each read that waits holds a clone.
    waiters: Arc<()>,
    stall_timeout: Duration,
}

struct Call {
    requests: Vec<OwnedSemaphorePermit>,
    reply: Reservation,
}

/// The memory for one reply.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    permit: Option<OwnedSemaphorePermit>,
}

fn units(bytes: u64) -> u32 {
    u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX)
}

impl Budget {
    pub(crate) fn new(options: &Options) -> Arc<Self> {
        let limit = options.memory.unwrap_or(Limit::new(u64::MAX, false));
        let semaphore = |bytes| Arc::new(Semaphore::new(units(bytes) as usize));
        // The largest request fits, as JSON and converted.
        let requests = semaphore(limit.queue().max(3 * options.message_bytes_max() as u64));
        Arc::new(Self {
            limit,
            requests,
            replies: semaphore(limit.replies()),
            waiters: Arc::default(),
            stall_timeout: STALL_TIMEOUT,
        })
    }

    /// Runs a call, and keeps what it reserves for its reply until that is sent.
    pub(crate) fn meter(
        self: Arc<Self>,
        answer: impl Future<Output = Response<Body>>,
    ) -> impl Future<Output = Response<Body>> {
        let reply = Reservation { budget: self, permit: None };
        let attach =
            |response: Response<Body>| match CALL.with(|call| call.borrow_mut().reply.take()) {
                Reservation { permit: None, .. } => response,
                reservation => response.map(|body| reservation.send(body)),
            };
        let call = RefCell::new(Call { requests: Vec::new(), reply });
        CALL.scope(call, futures::FutureExt::map(answer, attach))
    }

    /// Returns an empty reservation for the reply of the current call.
    pub(crate) fn reservation(self: &Arc<Self>) -> Reservation {
        CALL.try_with(|call| call.borrow_mut().reply.take())
            .unwrap_or_else(|_| Reservation { budget: Arc::clone(self), permit: None })
    }
}

/// Reserves memory for the current call's request, until the call has its response.
pub(crate) fn admit_request(bytes: usize) -> Result<(), Status> {
    let units = units(bytes as u64);
    if units == 0 {
        return Ok(());
    }

    let reserve = |call: &RefCell<Call>| {
        let mut call = call.borrow_mut();
        let permit = Arc::clone(&call.reply.budget.requests).try_acquire_many_owned(units);
        call.requests.push(permit.map_err(|_| fault::busy())?);
        Ok(())
    };
    // A stream takes its later requests one at a time.
    CALL.try_with(reserve).unwrap_or(Ok(()))
}

impl Reservation {
    fn take(&mut self) -> Self {
        Self { budget: Arc::clone(&self.budget), permit: self.permit.take() }
    }

    /// Returns the size of the largest result that can be sent, beside `db_bytes` of data.
    pub(crate) fn limits(&self, db_bytes: u64) -> ReadLimits {
        let limit = self.budget.limit;
        ReadLimits { bytes: limit.one_reply(db_bytes) as usize, entries: limit.entries_max() }
    }

    /// A result that is larger than the budget takes all of it.
    fn units(&self, bytes: usize) -> u32 {
        units((bytes as u64).min(self.budget.limit.replies()))
    }

    /// Covers a result of this size, unless that means waiting.
    pub(crate) fn try_cover(&mut self, bytes: usize) -> bool {
        // The result may have grown a little while the read waited for its turn.
        let held = self.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if bytes < REPLY_BYTES_MIN || self.units(bytes) as usize <= held + held / 4 {
            return true;
        }

        self.permit = None;
        self.permit =
            Arc::clone(&self.budget.replies).try_acquire_many_owned(self.units(bytes)).ok();
        self.permit.is_some()
    }

    /// Waits in line until an empty reservation covers a result of this size.
    pub(crate) async fn cover(&mut self, bytes: usize) -> Result<(), Status> {
        let _waiting = Arc::clone(&self.budget.waiters);
        let acquire = Arc::clone(&self.budget.replies).acquire_many_owned(self.units(bytes));
        self.permit = timeout(WAIT_TIMEOUT, acquire).await.map_err(|_| fault::busy())?.ok();
        Ok(())
    }

    /// Keeps the memory until the current call's reply has been sent.
    pub(crate) fn keep(self) {
        // Outside a call, the result is not encoded.
        let _kept = CALL.try_with(|call| call.borrow_mut().reply = self);
    }

    /// Hands `body` to the connection from a task, so that the rest of it can be freed at any time.
    fn send(self, body: Body) -> Body {
        let (frames_tx, mut frames_rx) = mpsc::channel(2);
        let sending = tokio::spawn(async move { self.forward(body, frames_tx).await });

        let failure = stream::once(sending)
            .filter_map(async |sent| sent.unwrap_or_else(|_| Err(fault::stopped())).err().map(Err));
        let frames = stream::poll_fn(move |context| frames_rx.poll_recv(context));
        Body::new(StreamBody::new(frames.map(Ok).chain(failure)))
    }

    async fn forward(
        &self,
        mut body: Body,
        frames_tx: mpsc::Sender<Frame<Bytes>>,
    ) -> Result<(), Status> {
        while let Some(frame) = body.frame().await {
            self.room(&frames_tx).await?.send(frame?);
        }
        Ok(())
    }

    async fn room<'a, T>(
        &self,
        sender: &'a mpsc::Sender<T>,
    ) -> Result<mpsc::Permit<'a, T>, Status> {
        loop {
            match timeout(self.budget.stall_timeout, sender.reserve()).await {
                Ok(room) => return room.map_err(|_| Status::cancelled("the client has left")),
                Err(_) if Arc::strong_count(&self.budget.waiters) > 1 => return Err(fault::busy()),
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget() -> Arc<Budget> {
        Budget::new(&Options { memory: Some(Limit::new(64 << 20, true)), ..Options::default() })
    }

    #[tokio::test]
    async fn unread_reply_keeps_its_memory_until_another_read_waits() {
        const BYTES: usize = 4 << 20;
        let mut budget = budget();
        Arc::get_mut(&mut budget).expect("it is new").stall_timeout = Duration::from_millis(10);
        let answer = async {
            let mut reservation = budget.reservation();
            assert!(reservation.try_cover(BYTES));
            reservation.keep();
            let frames =
                stream::iter(0..10).map(|_| Ok::<_, Status>(Frame::data(Bytes::from("x"))));
            Response::new(Body::new(StreamBody::new(frames)))
        };
        let unread = Arc::clone(&budget).meter(answer).await;

        tokio::time::sleep(5 * budget.stall_timeout).await;
        assert!(!budget.reservation().try_cover(BYTES));
        assert!(budget.reservation().try_cover(1000), "small reads do not wait");

        assert!(budget.reservation().cover(BYTES).await.is_ok());
        assert!(unread.into_body().collect().await.is_err());
    }

    #[tokio::test]
    async fn requests_over_the_budget_are_refused_until_calls_end() {
        let budget = budget();
        for _ in 0..2 {
            let answer = async {
                assert_eq!((0..20).filter(|_| admit_request(1 << 20).is_ok()).count(), 12);
                assert!(admit_request(100).is_ok());
                Response::new(Body::empty())
            };
            Arc::clone(&budget).meter(answer).await;
        }
    }
}
