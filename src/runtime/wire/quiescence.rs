//! The agreement between two replicas of a group to stop repeating their heartbeats. Does no I/O.
//!
//! A heartbeat *stands* once its receiver has accepted an offer for it. The receiver then counts it
//! as repeated for as long as the hosts' liveness epoch lasts. See rules Z3, Z4 and Z14 in
//! protocol.md.
//!
//! A write moves only the slots of a heartbeat. The new slots are sent once and are not
//! acknowledged, because each side can see a loss: it waits until the other reports the slots that
//! it has committed itself.
//!
//! # Invariants
//!
//! - A replica withholds its heartbeat from a reachable peer only if the same heartbeat stands
//!   there and the peer holds its slots, or the peer's host does not run the group.
//! - A new epoch ends the agreement, and so does any change of a heartbeat but a move.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, Time};
use paxos_core::message::Heartbeat;

use crate::runtime::wire::switch_frame::Offer;

/// The number of times that a heartbeat is repeated before it is offered.
const REPEATS_MIN: u64 = 2;

/// The liveness of a peer's host, as the local host sees it.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Reach {
    /// The peer is linked and sends no host heartbeats, so the group's own are always needed.
    pub(crate) is_plain_node: bool,
    /// The liveness epoch. `None` if the host is unreachable or has stopped the group.
    pub(crate) epoch: Option<u64>,
    /// The peer's incarnation, and the last time at which it was alive and connected.
    pub(crate) alive: Option<(Incarnation, Time)>,
    /// The stretch that the host last announced, or zero.
    pub(crate) stretch: u32,
    pub(crate) round_trip: Duration,
}

/// The newest heartbeat of a replica, and how long it has been the same.
#[derive(Debug)]
pub(crate) struct Newest {
    /// Without its echoes.
    pub(crate) heartbeat: Heartbeat,
    /// The sequence number of the first heartbeat with these contents, apart from moves.
    since: u64,
    /// Whether it differs from the one before by a move.
    pub(crate) has_moved: bool,
}

impl Newest {
    /// Records the next heartbeat in `newest`. Returns whether its contents have changed. With
    /// `may_move`, a change of the slots alone is a *move*, and does not count. Rule Z14.
    pub(crate) fn record(newest: &mut Option<Self>, next: &Heartbeat, may_move: bool) -> bool {
        let heartbeat = Heartbeat { echoes: Vec::new(), ..*next };
        if let Some(Self { heartbeat: last, has_moved, .. }) = newest {
            let Heartbeat { sequence, committed, durable, held, .. } = *next;
            *has_moved = [last.committed, last.durable, last.held] != [committed, durable, held];
            *last = Heartbeat { sequence, committed, durable, held, echoes: Vec::new(), ..*last };

            // A vote that stays open needs real heartbeats: the leader's replace a lost Commit, and
            // a follower's echo lets reads pass a slot that cannot be chosen (R14).
            let is_move = may_move && durable <= committed;
            if *last == heartbeat && (is_move || !*has_moved) {
                return false;
            }
        }

        *newest = Some(Self { heartbeat, since: next.sequence, has_moved: false });
        true
    }

    pub(crate) fn is_stable(&self) -> bool {
        self.heartbeat.sequence >= self.since + REPEATS_MIN
    }
}

/// The frames to send to a peer when a heartbeat is due.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Due {
    Nothing,
    Heartbeat,
    HeartbeatAndOffer(Offer),
}

/// One replica's side of the agreement with one peer.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Agreement {
    reach: Reach,
    incarnation: Option<Incarnation>,
    theirs: Option<Newest>,
    /// The peer's heartbeat stands here.
    stands: bool,
    /// This replica's heartbeat stands at the peer.
    is_accepted: bool,
    /// The peer's host does not run the group.
    is_absent: bool,
    owes_reply: bool,
}

impl Agreement {
    /// Returns whether the peer is known to be a host of many groups.
    fn is_host(&self) -> bool {
        !self.reach.is_plain_node
    }

    /// Returns whether each replica's heartbeat stands at the other.
    pub(crate) fn is_standing(&self) -> bool {
        self.stands && self.is_accepted && !self.owes_reply
    }

    /// Returns whether the peer's last heartbeat has named another leader, or none.
    pub(crate) fn misses_leader(&self, leader: Option<Ballot>) -> bool {
        self.theirs.as_ref().is_some_and(|theirs| theirs.heartbeat.leader != leader)
    }

    /// Returns whether neither replica needs the other's heartbeats.
    pub(crate) fn is_complete(&self, own: &Newest) -> bool {
        let holds_slots = |theirs: &Newest| theirs.heartbeat.held >= own.heartbeat.committed;
        self.is_standing() && self.theirs.as_ref().is_some_and(holds_slots)
    }

    /// Returns whether heartbeats to the peer are pointless.
    pub(crate) fn is_gone(&self) -> bool {
        self.is_absent || self.is_host() && self.reach.epoch.is_none()
    }

    /// Records the state of the peer's host. Returns the time at which the peer's heartbeat counts
    /// as repeated, if that has advanced.
    ///
    /// A heartbeat is renewed one last time when its epoch ends. If the hosts are already connected
    /// again by then, the replicas have an election timeout to exchange new ones.
    pub(crate) fn on_reach(&mut self, reach: Reach) -> Option<(Incarnation, Time)> {
        let before = core::mem::replace(&mut self.reach, reach);
        let renewal = reach.alive.filter(|_| self.stands && reach.alive != before.alive);
        if reach.epoch != before.epoch {
            self.stands = false;
            self.is_accepted = false;
            self.is_absent = false;
        }
        renewal
    }

    /// Records that this replica's heartbeat has changed.
    pub(crate) fn on_own_change(&mut self) {
        self.is_accepted = false;
        self.is_absent = false;
    }

    pub(crate) fn on_heartbeat(&mut self, incarnation: Incarnation, heartbeat: &Heartbeat) {
        if self.incarnation.replace(incarnation) != Some(incarnation) {
            self.theirs = None;
        }

        let is_new = |theirs: &Newest| heartbeat.sequence > theirs.heartbeat.sequence;
        if self.theirs.as_ref().is_none_or(is_new) {
            // Whatever the peer's release: it may know this one's before its own is known here.
            self.stands &= !Newest::record(&mut self.theirs, heartbeat, true);
            self.is_absent = false;
        }
    }

    /// Accepts an offer, if it is for the newest heartbeat that the replica has `handled`.
    pub(crate) fn on_offer(
        &mut self,
        origin: Incarnation,
        offer: Offer,
        handled: Option<(Incarnation, u64)>,
        own: &Newest,
    ) {
        let received = self.theirs.as_ref().map(|theirs| theirs.heartbeat.sequence);
        let offered = Some((origin, offer.sequence));
        if self.reach.epoch != Some(offer.epoch) {
            return;
        }

        // Without an echo the replica has not handled it, but then the peer needs a heartbeat too.
        self.owes_reply |= offer.wants_reply;
        if handled == offered && self.incarnation.zip(received) == offered {
            self.stands = true;
            self.is_absent = false;
            self.is_accepted = offer.accepted >= own.since;
        }
    }

    /// Handles the reply of a host that does not run the group.
    pub(crate) fn on_absent(&mut self, epoch: u64, sequence: u64, own: &Newest) {
        self.is_absent |= self.reach.epoch == Some(epoch) && sequence >= own.since && !self.stands;
    }

    /// Decides what to send to the peer now that `own` is due.
    pub(crate) fn on_due(&mut self, own: &Newest, is_idle: bool) -> Due {
        let may_offer = is_idle && own.is_stable();
        if own.has_moved && self.is_standing() {
            return Due::Heartbeat;
        }
        if self.is_complete(own) || may_offer && self.is_gone() {
            return Due::Nothing;
        }

        let Some(epoch) = self.reach.epoch.filter(|_| may_offer) else { return Due::Heartbeat };
        self.owes_reply = false;

        let standing = self.theirs.as_ref().filter(|_| self.stands);
        Due::HeartbeatAndOffer(Offer {
            epoch,
            sequence: own.heartbeat.sequence,
            accepted: standing.map_or(0, |theirs| theirs.heartbeat.sequence),
            wants_reply: !self.is_complete(own),
        })
    }
}

#[cfg(test)]
mod tests;
