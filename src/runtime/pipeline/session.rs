//! The node's own session, in which commands can be retried without being applied twice.
//!
//! # Invariants
//!
//! - A request keeps its number across retries. Numbers are assigned in order of first sending, so
//!   the session table holds few runs.
//! - The acknowledged prefix is below every request that may still be sent.
//! - No request is sent in a session before this node has applied its opening.
//! - Each session id is opened by one command. If that command's outcome is unknown, the node opens
//!   another id.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{ClientId, RequestNumber, SessionId, SessionTtl, Time};
use paxos_core::value::{Command, CommandKind};

use crate::types::error::{ClientError, Rejection, Uncertainty};

/// A request's position: which of this incarnation's sessions, and its number there.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct RequestPosition {
    pub(crate) session: u32,
    pub(crate) number: u64,
}

/// Tracks which requests will never be sent again.
#[derive(Debug)]
pub(crate) struct Numbering {
    numbers: Mutex<Numbers>,
    /// The lowest number still in use.
    below: AtomicU64,
}

/// One completion flag per number from `first` on. Later numbers are not complete.
#[derive(Debug)]
struct Numbers {
    session: u32,
    first: u64,
    done: VecDeque<bool>,
}

impl Numbers {
    fn of(session: u32) -> Self {
        Self { session, first: 1, done: VecDeque::new() }
    }
}

/// Keeps a request number unacknowledged, so that it can be retried, until it is dropped.
#[derive(Debug)]
pub(crate) struct Ticket {
    numbering: Arc<Numbering>,
    pub(crate) position: RequestPosition,
}

impl Numbering {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { numbers: Mutex::new(Numbers::of(0)), below: AtomicU64::new(1) })
    }

    fn numbers(&self) -> MutexGuard<'_, Numbers> {
        self.numbers.lock()
    }

    /// Restarts the numbering for a new session.
    fn begin(&self, session: u32) {
        let mut numbers = self.numbers();
        *numbers = Numbers::of(session);
        self.below.store(numbers.first, Ordering::Relaxed);
    }

    /// Marks requests as never to be sent again.
    pub(crate) fn finish(&self, positions: impl IntoIterator<Item = RequestPosition>) {
        let mut numbers = self.numbers();
        for RequestPosition { session, number } in positions {
            if session != numbers.session {
                continue;
            }
            let offset = (number - numbers.first) as usize;
            if offset >= numbers.done.len() {
                numbers.done.resize(offset + 1, false);
            }
            numbers.done[offset] = true;
        }

        while numbers.done.front() == Some(&true) {
            numbers.done.pop_front();
            numbers.first += 1;
        }
        self.below.store(numbers.first, Ordering::Relaxed);
    }

    /// Handles a failed request. Returns a ticket if it can be retried with the same number, or if
    /// its client must report the session as lost.
    pub(crate) fn fail(
        self: &Arc<Self>,
        position: RequestPosition,
        error: &ClientError,
    ) -> Option<Ticket> {
        let keeps_number = Ticket::is_kept_after(error);
        if !keeps_number {
            self.finish([position]);
        }
        keeps_number.then(|| Ticket { numbering: Arc::clone(self), position })
    }
}

impl Ticket {
    /// Returns whether a request that failed with this error keeps its number.
    pub(crate) fn is_kept_after(error: &ClientError) -> bool {
        match error {
            ClientError::Unknown(reason) => matches!(
                reason,
                Uncertainty::LeaderChanged | Uncertainty::LinkLost | Uncertainty::Skipped
            ),
            ClientError::Rejected(reason) => *reason == Rejection::SessionUnknown,
            ClientError::ReplyNotKept { .. } | ClientError::PartlyApplied { .. } => false,
        }
    }

    /// Returns the acknowledged prefix, which is at most this ticket's number.
    pub(crate) fn acknowledged_below(&self) -> RequestNumber {
        let numbers = self.numbering.numbers();
        // Nothing more is acknowledged in a lost session.
        let current = numbers.session == self.position.session;
        RequestNumber::new(if current { numbers.first } else { 0 })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.numbering.finish([self.position]);
    }
}

/// The driver's view of the node's session.
#[derive(Debug)]
pub(crate) struct OwnSession {
    client: ClientId,
    ttl: SessionTtl,
    /// The timeout of an attempt to open the session.
    pub(crate) open_timeout: Duration,
    /// The number of sessions that this incarnation has lost.
    count: u32,
    open: Option<SessionId>,
    /// The time of the last attempt to open it; `None` if one is due now.
    open_requested_at: Option<Time>,
    /// The ids in `first..next` have been requested for the current session.
    first: u64,
    next: u64,
    /// The next request number.
    next_request: u64,
    numbering: Arc<Numbering>,
}

impl OwnSession {
    pub(crate) fn new(
        client: ClientId,
        ttl: Duration,
        open_timeout: Duration,
        numbering: &Arc<Numbering>,
    ) -> Self {
        Self {
            client,
            ttl: SessionTtl::from_duration(ttl),
            open_timeout,
            count: 0,
            open: None,
            open_requested_at: None,
            first: 1,
            next: 1,
            next_request: 1,
            numbering: Arc::clone(numbering),
        }
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Abandons a lost session. The next one starts with new numbers.
    pub(crate) fn abandon(&mut self) {
        self.count =
            self.count.checked_add(1).expect("an incarnation never exhausts its session ids");
        self.open = None;
        self.open_requested_at = None;
        self.first = self.next;
        self.next_request = 1;
        self.numbering.begin(self.count);
    }

    /// Returns the position of the next new request.
    pub(crate) fn next_position(&self) -> RequestPosition {
        RequestPosition { session: self.count, number: self.next_request }
    }

    /// Assigns the next position.
    pub(crate) fn take_position(&mut self) -> RequestPosition {
        let position = self.next_position();
        self.next_request += 1;
        position
    }

    /// Assigns the next position, which is acknowledged once the ticket is dropped.
    pub(crate) fn take_ticket(&mut self) -> Ticket {
        Ticket { position: self.take_position(), numbering: Arc::clone(&self.numbering) }
    }

    /// Returns the acknowledged prefix, which is at most the lowest number in use.
    pub(crate) fn acknowledged_below(&self) -> RequestNumber {
        RequestNumber::new(self.numbering.below.load(Ordering::Relaxed))
    }

    /// Returns the session's id, once it is open.
    pub(crate) fn id(&self) -> Option<SessionId> {
        self.open
    }

    /// Returns a new id to open, if an attempt is due.
    pub(crate) fn begin_open(&mut self, now: Time) -> Option<(SessionId, SessionTtl)> {
        let due = self.open_requested_at.is_none_or(|at| now.since(at) >= self.open_timeout);
        if self.open.is_some() || !due {
            return None;
        }
        self.open_requested_at = Some(now);
        self.next += 1;
        Some((self.id_of(self.next - 1), self.ttl))
    }

    /// Returns the deadline of an attempt made now.
    pub(crate) fn open_deadline(&self, now: Time) -> Time {
        now.after(self.open_timeout)
    }

    /// Makes a new attempt due immediately, since the last one may be lost.
    pub(crate) fn retry_open(&mut self) {
        self.open_requested_at = None;
    }

    /// Records that the log opened the own session with this number.
    pub(crate) fn opened(&mut self, number: u64) {
        if self.open.is_none() && (self.first..self.next).contains(&number) {
            self.open = Some(self.id_of(number));
        }
    }

    fn id_of(&self, number: u64) -> SessionId {
        SessionId::new(u128::from(self.client.number()) << 64 | u128::from(number))
    }
}

/// Returns the session's number, if it belongs to this client id.
fn number_in(client: ClientId, session: SessionId) -> Option<u64> {
    let bits = session.bits();
    ((bits >> 64) as u64 == client.number()).then_some(bits as u64)
}

/// Returns the number of the own session that a command opens, if any.
pub(crate) fn opens(command: &Command, client: ClientId) -> Option<u64> {
    if let CommandKind::OpenSession { session, .. } = command.kind
        && command.client == client
    {
        return number_in(client, session);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(nanos: u64) -> Time {
        Time::from_nanos(nanos)
    }

    fn position(session: u32, number: u64) -> RequestPosition {
        RequestPosition { session, number }
    }

    fn own_session(open_timeout: Duration) -> OwnSession {
        let client = ClientId::new(7);
        OwnSession::new(client, Duration::from_secs(1), open_timeout, &Numbering::new())
    }

    /// **S8** A number is acknowledged only when its request will never be sent again.
    #[test]
    fn numbers_below_the_lowest_in_use_are_acknowledged() {
        let mut session = own_session(Duration::from_secs(1));
        let numbering = Arc::clone(&session.numbering);
        for number in 1..=4 {
            assert_eq!(session.take_position(), position(0, number));
        }

        let below = |session: &OwnSession| session.acknowledged_below().number();
        numbering.finish([position(0, 2), position(0, 4)]);
        assert_eq!(below(&session), 1, "the first is in use");

        let lost = ClientError::Unknown(Uncertainty::LinkLost);
        let first = numbering.fail(position(0, 1), &lost).expect("the request can be retried");
        assert_eq!((below(&session), first.acknowledged_below().number()), (1, 1));
        drop(first);
        assert_eq!(below(&session), 3);

        let late = ClientError::Unknown(Uncertainty::Timeout);
        assert!(numbering.fail(position(0, 3), &late).is_none(), "it is never retried");
        assert_eq!(below(&session), 5);
        assert_eq!(session.next_position(), position(0, 5));
    }

    #[test]
    fn new_session_restarts_numbering_and_old_one_stops_acknowledging() {
        let mut session = own_session(Duration::from_secs(1));
        let numbering = Arc::clone(&session.numbering);
        let first = session.take_position();
        let second = session.take_position();
        let unknown = ClientError::Rejected(Rejection::SessionUnknown);
        let old = numbering.fail(second, &unknown).expect("the client decides on a retry");
        numbering.finish([first]);
        session.abandon();
        assert_eq!(session.take_position(), position(1, 1));
        assert_eq!(old.acknowledged_below(), RequestNumber::default());

        drop(old);
        assert_eq!(session.acknowledged_below(), RequestNumber::new(1));
    }

    /// **S6** A session id is opened by a single command. A client that does not know the outcome
    /// of that command opens another id, and it sends nothing in a session until it knows that the
    /// session is open.
    #[test]
    fn each_session_id_is_requested_once_and_any_opened_one_is_used() {
        let client = ClientId::new(7);
        let open_timeout = Duration::from_nanos(10);
        let mut session = own_session(open_timeout);
        let (first, ttl) = session.begin_open(at(0)).expect("no open is pending");
        assert_eq!(ttl, SessionTtl::from_millis(1000));
        assert_eq!(session.begin_open(at(9)), None, "the open may still succeed");

        let (second, _) = session.begin_open(at(10)).expect("the open timed out");
        session.retry_open();
        let (third, _) = session.begin_open(at(11)).expect("the open may have been lost");
        assert!(first != second && second != third && first != third);

        session.opened(9);
        assert_eq!(session.id(), None, "that id was never requested");
        session.opened(number_in(client, second).expect("the id is this client's"));
        session.opened(number_in(client, third).expect("the id is this client's"));
        assert_eq!(session.id(), Some(second));
        assert_eq!(session.begin_open(at(1000)), None);

        session.abandon();
        session.opened(number_in(client, third).expect("the id is this client's"));
        assert_eq!(session.id(), None, "that open belongs to the old session");

        let (fourth, _) = session.begin_open(at(1000)).expect("a new session is needed");
        assert_eq!(number_in(client, fourth), Some(4));
        assert_eq!(number_in(ClientId::new(8), fourth), None);
    }
}
