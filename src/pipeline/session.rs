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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use paxos_core::ids::{ClientId, RequestNumber, SessionId, SessionTtl, Time};
use paxos_core::value::{Command, CommandKind};

use crate::error::{ClientError, Rejection, Uncertainty};

/// A request's position: which of this incarnation's sessions, and its number there.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Place {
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
    pub(crate) place: Place,
}

impl Numbering {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { numbers: Mutex::new(Numbers::of(0)), below: AtomicU64::new(1) })
    }

    fn numbers(&self) -> MutexGuard<'_, Numbers> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Restarts the numbering for a new session.
    fn begin(&self, session: u32) {
        let mut numbers = self.numbers();
        *numbers = Numbers::of(session);
        self.below.store(numbers.first, Ordering::Relaxed);
    }

    /// Marks requests as never to be sent again.
    pub(crate) fn finish(&self, places: impl IntoIterator<Item = Place>) {
        let mut numbers = self.numbers();
        for Place { session, number } in places {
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
    pub(crate) fn fail(self: &Arc<Self>, place: Place, error: &ClientError) -> Option<Ticket> {
        let lasts = Ticket::is_due(error);
        if !lasts {
            self.finish([place]);
        }
        lasts.then(|| Ticket { numbering: Arc::clone(self), place })
    }
}

impl Ticket {
    /// Returns whether a request that failed with this error keeps its number.
    pub(crate) fn is_due(error: &ClientError) -> bool {
        match error {
            ClientError::Unknown(why) => matches!(
                why,
                Uncertainty::LeaderChanged | Uncertainty::LinkLost | Uncertainty::Skipped
            ),
            ClientError::Rejected(why) => *why == Rejection::SessionUnknown,
            ClientError::ReplyNotKept { .. } => false,
        }
    }

    /// Returns the acknowledged prefix, which is at most this ticket's number.
    pub(crate) fn acknowledged_below(&self) -> RequestNumber {
        let numbers = self.numbering.numbers();
        // Nothing more is acknowledged in a lost session.
        let current = numbers.session == self.place.session;
        RequestNumber::new(if current { numbers.first } else { 0 })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.numbering.finish([self.place]);
    }
}

/// The driver's view of the node's session.
#[derive(Debug)]
pub(crate) struct OwnSession {
    client: ClientId,
    ttl: SessionTtl,
    /// The timeout of an attempt to open the session.
    patience: Duration,
    /// The number of sessions that this incarnation has lost.
    count: u32,
    open: Option<SessionId>,
    /// The time of the last attempt to open it; `None` if one is due now.
    asked_at: Option<Time>,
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
        patience: Duration,
        numbering: &Arc<Numbering>,
    ) -> Self {
        Self {
            client,
            ttl: SessionTtl::from_duration(ttl),
            patience,
            count: 0,
            open: None,
            asked_at: None,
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
    pub(crate) fn leave(&mut self) {
        self.count =
            self.count.checked_add(1).expect("an incarnation never exhausts its session ids");
        (self.open, self.asked_at, self.first) = (None, None, self.next);
        self.next_request = 1;
        self.numbering.begin(self.count);
    }

    /// Returns the position of the next new request.
    pub(crate) fn next_place(&self) -> Place {
        Place { session: self.count, number: self.next_request }
    }

    /// Assigns the next position.
    pub(crate) fn take_place(&mut self) -> Place {
        let place = self.next_place();
        self.next_request += 1;
        place
    }

    /// Assigns the next position, which is acknowledged once the ticket is dropped.
    pub(crate) fn take_ticket(&mut self) -> Ticket {
        Ticket { place: self.take_place(), numbering: Arc::clone(&self.numbering) }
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
    pub(crate) fn ask(&mut self, now: Time) -> Option<(SessionId, SessionTtl)> {
        let due = self.asked_at.is_none_or(|at| now.since(at) >= self.patience);
        if self.open.is_some() || !due {
            return None;
        }
        self.asked_at = Some(now);
        self.next += 1;
        Some((self.id_of(self.next - 1), self.ttl))
    }

    /// Returns the deadline of an attempt made now.
    pub(crate) fn asked_until(&self, now: Time) -> Time {
        now.after(self.patience)
    }

    /// Makes a new attempt due immediately, since the last one may be lost.
    pub(crate) fn ask_again(&mut self) {
        self.asked_at = None;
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

    fn place(session: u32, number: u64) -> Place {
        Place { session, number }
    }

    fn own_session(patience: Duration) -> OwnSession {
        let client = ClientId::new(7);
        OwnSession::new(client, Duration::from_secs(1), patience, &Numbering::new())
    }

    /// **S8** A number is acknowledged only when its request will never be sent again.
    #[test]
    fn numbers_below_the_lowest_in_use_are_acknowledged() {
        let mut session = own_session(Duration::from_secs(1));
        let numbering = Arc::clone(&session.numbering);
        for number in 1..=4 {
            assert_eq!(session.take_place(), place(0, number));
        }
        let below = |session: &OwnSession| session.acknowledged_below().number();
        numbering.finish([place(0, 2), place(0, 4)]);
        assert_eq!(below(&session), 1, "the first is in use");
        let lost = ClientError::Unknown(Uncertainty::LinkLost);
        let first = numbering.fail(place(0, 1), &lost).expect("the request can be retried");
        assert_eq!((below(&session), first.acknowledged_below().number()), (1, 1));
        drop(first);
        assert_eq!(below(&session), 3);
        let late = ClientError::Unknown(Uncertainty::Timeout);
        assert!(numbering.fail(place(0, 3), &late).is_none(), "it is never retried");
        assert_eq!(below(&session), 5);
        assert_eq!(session.next_place(), place(0, 5));
    }

    #[test]
    fn new_session_restarts_numbering_and_old_one_stops_acknowledging() {
        let mut session = own_session(Duration::from_secs(1));
        let numbering = Arc::clone(&session.numbering);
        let (first, second) = (session.take_place(), session.take_place());
        let unknown = ClientError::Rejected(Rejection::SessionUnknown);
        let old = numbering.fail(second, &unknown).expect("the client decides on a retry");
        numbering.finish([first]);
        session.leave();
        assert_eq!(session.take_place(), place(1, 1));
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
        let patience = Duration::from_nanos(10);
        let mut session = own_session(patience);
        let (first, ttl) = session.ask(at(0)).expect("no open is pending");
        assert_eq!(ttl, SessionTtl::from_millis(1000));
        assert_eq!(session.ask(at(9)), None, "the open may still succeed");
        let (second, _) = session.ask(at(10)).expect("the open timed out");
        session.ask_again();
        let (third, _) = session.ask(at(11)).expect("the open may have been lost");
        assert!(first != second && second != third && first != third);
        session.opened(9);
        assert_eq!(session.id(), None, "that id was never requested");
        session.opened(number_in(client, second).expect("the id is this client's"));
        session.opened(number_in(client, third).expect("the id is this client's"));
        assert_eq!(session.id(), Some(second));
        assert_eq!(session.ask(at(1000)), None);
        session.leave();
        session.opened(number_in(client, third).expect("the id is this client's"));
        assert_eq!(session.id(), None, "that open belongs to the old session");
        let (fourth, _) = session.ask(at(1000)).expect("a new session is needed");
        assert_eq!(number_in(client, fourth), Some(4));
        assert_eq!(number_in(ClientId::new(8), fourth), None);
    }
}
