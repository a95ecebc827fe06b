//! One peer's queues and link, and the rule for choosing between two connections.
//!
//! # Invariants
//!
//! - There is at most one link at a time, with a `Down` between two `Up` events.
//! - Both sides choose the same connection. Of two dialled simultaneously, the one dialled by the
//!   greater id wins; otherwise the newer one does.
//! - A newer incarnation replaces an older one immediately, and an older one is refused.
//! - After a simultaneous dial or a move, the winner continues the same link, with no event and no
//!   loss of queued frames. Any other new connection ends the link and starts a new one.

use core::time::Duration;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::membership::KeyPin;
use paxos_core::port::{Lane, TransportEvent};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use crate::close::Close;
use crate::connection::Connection;
use crate::inbox::{Credit, Gate, Inbox};
use crate::limits::Limits;
use crate::queue::{LaneQueue, Overflow};
use crate::wire::{Code, Hello, lane_index};

/// How long a superseded connection may still deliver frames in flight.
pub(crate) const SUPERSEDED_GRACE: Duration = Duration::from_millis(250);

/// A connection that has completed the Hello handshake.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) connection: Connection,
    pub(crate) hello: Hello,
    /// The authenticated key, or `None` without TLS.
    pub(crate) pin: Option<KeyPin>,
    pub(crate) dialled_by: ReplicaId,
}

#[derive(Debug)]
pub(crate) struct Link {
    /// Identifies the connection, and owns the control and log queues.
    pub(crate) connection_number: u64,
    /// Identifies the link across connections, and owns the bulk queue.
    pub(crate) number: u64,
    pub(crate) connection: Connection,
    pub(crate) incarnation: Incarnation,
    /// The authenticated key, or `None` without TLS.
    pub(crate) pin: Option<KeyPin>,
    pub(crate) dialled_by: ReplicaId,
    pub(crate) gate: Arc<Gate>,
    pub(crate) bulk_in: Option<Connection>,
    /// The bulk send task, and its connection if it has one.
    pub(crate) bulk_out: Option<AbortHandle>,
    pub(crate) bulk_to: Option<Connection>,
    /// The connections that a move has replaced, and that may still have frames in flight.
    pub(crate) draining: Vec<Connection>,
    installed: Instant,
}

impl Link {
    /// Continues `old` on this link's connection, and returns the connection that it had.
    fn take_over(&mut self, old: Self) -> Connection {
        self.number = old.number;
        self.gate = old.gate;
        self.bulk_in = old.bulk_in;
        self.bulk_out = old.bulk_out;
        self.bulk_to = old.bulk_to;
        self.draining = old.draining;
        old.connection
    }

    /// Closes a connection that a move has replaced, once its frames have had time to arrive. The
    /// dialling side sends on it until its Hello is answered, which may take a handshake timeout.
    pub(crate) fn drain(&mut self, connection: Connection, limits: &Limits) {
        self.draining.retain(|earlier| earlier.close_reason().is_none());
        self.draining.push(connection.clone());
        close_after(connection, limits.handshake_timeout * 2);
    }
}

/// The result of installing a candidate.
#[derive(Debug)]
pub(crate) struct Installed {
    pub(crate) connection_number: u64,
    pub(crate) gate: Arc<Gate>,
    /// The link number, if this started a new link.
    pub(crate) new_link: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) id: ReplicaId,
    queues: [Mutex<LaneQueue>; 3],
    pub(crate) credits: [Arc<Credit>; 3],
    link: Mutex<Option<Link>>,
    linked: watch::Sender<bool>,
    dialling: watch::Sender<bool>,
    /// Wakes the dialer of a transport that dials only on request.
    pub(crate) dial_requested: Notify,
    /// Whether this side has the greater id, and is moving the link.
    pub(crate) has_precedence: AtomicBool,
    /// Whether the last link ended because the peer shut down.
    shut_down: AtomicBool,
    /// The largest frame that both sides accept.
    frame_max: AtomicU32,
    /// Counts frames that were queued when a link ended.
    dropped: Arc<AtomicU64>,
}

impl Peer {
    pub(crate) fn new(id: ReplicaId, limits: &Limits, dropped: Arc<AtomicU64>) -> Arc<Self> {
        let queue =
            |overflow, bytes| Mutex::new(LaneQueue::new(overflow, bytes, limits.lane_frames_max));
        let credit = || Credit::new(limits.receive_bytes_max);
        Arc::new(Self {
            id,
            queues: [
                queue(Overflow::DropOldest, limits.control_bytes_max),
                queue(Overflow::RefuseNewest, limits.log_bytes_max),
                queue(Overflow::RefuseNewest, limits.bulk_bytes_max),
            ],
            credits: [credit(), credit(), credit()],
            link: Mutex::new(None),
            linked: watch::Sender::new(false),
            dialling: watch::Sender::new(false),
            dial_requested: Notify::new(),
            has_precedence: AtomicBool::new(false),
            shut_down: AtomicBool::new(false),
            frame_max: AtomicU32::new(0),
            dropped,
        })
    }

    pub(crate) fn queue(&self, lane: Lane) -> MutexGuard<'_, LaneQueue> {
        self.queues[lane_index(lane)].lock()
    }

    pub(crate) fn link(&self) -> MutexGuard<'_, Option<Link>> {
        self.link.lock()
    }

    pub(crate) fn frame_max(&self) -> usize {
        self.frame_max.load(Ordering::Relaxed) as usize
    }

    /// Subscribes to whether a link exists.
    pub(crate) fn watch(&self) -> watch::Receiver<bool> {
        self.linked.subscribe()
    }

    /// Records whether this side is currently dialling.
    pub(crate) fn set_dialling(&self, dialling: bool) {
        self.dialling.send_replace(dialling);
    }

    /// Waits until this side is not dialling. Cancel safe.
    pub(crate) async fn dialled(&self) {
        let mut dialling = self.dialling.subscribe();
        // `self` owns the sender, so waiting cannot fail.
        let _ = dialling.wait_for(|dialling| !dialling).await;
    }

    /// Returns whether the peer has shut down since the last call.
    pub(crate) fn take_shut_down(&self) -> bool {
        self.shut_down.swap(false, Ordering::Relaxed)
    }

    /// Returns the gate of the link to this incarnation, if there is one.
    pub(crate) fn gate(&self, incarnation: Incarnation) -> Option<Arc<Gate>> {
        let slot = self.link();
        let link = slot.as_ref().filter(|link| link.incarnation == incarnation);
        link.map(|link| Arc::clone(&link.gate))
    }

    /// Returns whether the candidate continues the current link after a simultaneous dial or a
    /// move. Fails if the current connection wins.
    fn is_same_link(
        &self,
        slot: Option<&Link>,
        candidate: &Candidate,
        limits: &Limits,
    ) -> Result<bool, Close> {
        let incarnation = candidate.hello.incarnation;
        match slot {
            None => Ok(false),
            Some(link) if incarnation < link.incarnation => Err(Close::ours(
                Code::Incarnation,
                format!(
                    "{} is linked with incarnation {} already; incarnation {incarnation} is an \
                     earlier run, or a second process on a copy of its directory: stop one",
                    self.id, link.incarnation
                ),
            )),
            Some(link) if incarnation > link.incarnation => Ok(false),
            Some(_) if candidate.hello.moves_link() => {
                if candidate.dialled_by == self.id && self.has_precedence.load(Ordering::Relaxed) {
                    return Err(Close::ours(Code::Superseded, "the link is being moved already"));
                }
                Ok(true)
            }
            Some(link) => {
                // Both were dialled before either side could know of the other's connection.
                let at_once = link.dialled_by != candidate.dialled_by
                    && paxos_env::time::since(link.installed) < limits.handshake_timeout * 2;
                if at_once
                    && link.connection.close_reason().is_none()
                    && link.dialled_by > candidate.dialled_by
                {
                    return Err(Close::ours(
                        Code::Superseded,
                        "the existing connection takes precedence",
                    ));
                }

                Ok(at_once)
            }
        }
    }

    /// Makes the candidate the link's connection, or returns why not. `numbers` yields unique
    /// numbers.
    pub(crate) fn install(
        &self,
        candidate: Candidate,
        limits: &Limits,
        inbox: &Inbox,
        mut numbers: impl FnMut() -> u64,
    ) -> Result<Installed, Close> {
        let mut slot = self.link();
        let same_link = self.is_same_link(slot.as_ref(), &candidate, limits)?;
        let connection_number = numbers();
        let incarnation = candidate.hello.incarnation;
        self.frame_max
            .store(limits.frame_bytes_max.min(candidate.hello.frame_max), Ordering::Relaxed);

        let mut link = Link {
            connection_number,
            number: connection_number,
            connection: candidate.connection,
            incarnation,
            pin: candidate.pin,
            dialled_by: candidate.dialled_by,
            gate: Arc::default(),
            bulk_in: None,
            bulk_out: None,
            bulk_to: None,
            draining: Vec::new(),
            installed: paxos_env::time::now(),
        };

        let old = slot.take();
        let mut events = Vec::with_capacity(2);
        let mut closing = None;
        match old {
            Some(old) if same_link => {
                let replaced = link.take_over(old);
                if candidate.hello.moves_link() {
                    link.drain(replaced, limits);
                } else {
                    retire(replaced);
                }
            }
            old => {
                if let Some(old) = old {
                    let reason = if old.incarnation == incarnation {
                        "the peer lost the link and reconnected".to_owned()
                    } else {
                        format!("incarnation {incarnation} replaced it")
                    };
                    closing = Some(self.end(old, Code::Superseded, &reason));
                    events.push(self.down(reason));
                }

                self.queue(Lane::Bulk).open(link.number);
                events.push(TransportEvent::Up { peer: self.id, incarnation });
            }
        }

        // Open the queues first, so that the host can send as soon as it sees `Up`.
        for lane in [Lane::Control, Lane::Log] {
            self.queue(lane).open(connection_number);
        }

        inbox.push_events(closing.as_deref(), events);
        tracing::debug!(peer = %self.id, %incarnation, same_link, "connection installed");

        let installed = Installed {
            connection_number,
            gate: Arc::clone(&link.gate),
            new_link: (!same_link).then_some(link.number),
        };

        *slot = Some(link);
        self.linked.send_replace(true);
        Ok(installed)
    }

    /// Ends the link if `connection_number` is still its connection, and returns whether it was.
    pub(crate) fn lost(&self, connection_number: u64, close: &Close, inbox: &Inbox) -> bool {
        let mut slot = self.link();
        match slot.take() {
            Some(link) if link.connection_number == connection_number => {
                let code = close.code.unwrap_or(Code::Shutdown);
                let gate = self.end(link, code, &close.text);
                tracing::debug!(peer = %self.id, reason = %close.text, "connection lost");
                inbox.push_events(Some(&gate), [self.down(close.text.clone())]);
                let shut_down = close.by_peer && close.code == Some(Code::Shutdown);
                self.shut_down.store(shut_down, Ordering::Relaxed);
                self.linked.send_replace(false);
                true
            }
            other => {
                *slot = other;
                false
            }
        }
    }

    /// Ends the current link if `condition` holds for it.
    pub(crate) fn cut(&self, close: &Close, inbox: &Inbox, condition: impl FnOnce(&Link) -> bool) {
        let number = match &*self.link() {
            Some(link) if condition(link) => link.connection_number,
            Some(_) | None => return,
        };
        self.lost(number, close, inbox);
    }

    /// Closes the bulk and draining connections whose key is no longer valid.
    pub(crate) fn cut_bulk(&self, close: &Close, is_known: impl Fn(Option<&KeyPin>) -> bool) {
        let mut slot = self.link();
        let Some(link) = &mut *slot else { return };
        for place in [&mut link.bulk_in, &mut link.bulk_to] {
            let unknown = |connection: &mut Connection| !is_known(connection.key().as_ref());
            if let Some(connection) = place.take_if(unknown) {
                connection.close(close.code.unwrap_or(Code::Protocol), &close.text);
            }
        }
        for connection in link.draining.iter().filter(|old| !is_known(old.key().as_ref())) {
            connection.close(close.code.unwrap_or(Code::Protocol), &close.text);
        }
    }

    fn down(&self, reason: String) -> TransportEvent {
        TransportEvent::Down { peer: self.id, reason }
    }

    /// Closes a link's queues and connections. Returns its gate, to be closed with the `Down`
    /// event.
    fn end(&self, link: Link, code: Code, text: &str) -> Arc<Gate> {
        for lane in [Lane::Control, Lane::Log, Lane::Bulk] {
            let lost = self.queue(lane).close();
            if lost > 0 {
                self.dropped.fetch_add(lost as u64, Ordering::Relaxed);
                tracing::debug!(peer = %self.id, ?lane, lost, "queued frames dropped");
            }
        }

        link.connection.close(code, text);
        for connection in link.bulk_in.iter().chain(&link.draining) {
            connection.close(code, text);
        }
        if let Some(task) = link.bulk_out {
            task.abort();
        }
        link.gate
    }
}

/// Closes a superseded connection after a grace period for frames in flight.
pub(crate) fn retire(connection: Connection) {
    close_after(connection, SUPERSEDED_GRACE);
}

fn close_after(connection: Connection, grace: Duration) {
    tracing::debug!(remote = %connection.remote_address(), "connection superseded");
    tokio::spawn(async move {
        tokio::time::sleep(grace).await;
        connection.close(Code::Superseded, "superseded by another connection");
    });
}
