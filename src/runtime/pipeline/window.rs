//! Adaptive per-client limit on in-flight bytes under contention.
//!
//! Fair queueing orders only the commands that wait. Commands in flight cannot be overtaken,
//! because the log is one sequence. So the window aims at about one round trip's worth of bytes:
//! less slows a busy client, and more slows all the others. It protects light clients; if all
//! clients are busy it opens up, since a small window would only make small batches.
//!
//! The window follows the round time, as in TCP Vegas. As in BBR, it is periodically reset to
//! measure the shortest round without queueing.
//!
//! # Invariants
//!
//! - A lone client, or one with nothing in flight, is never held back.
//! - Under contention a client's in-flight bytes stay within the window or twice the lightest
//!   client's demand, give or take one command.
//! - The window is at least [`WINDOW_MIN`], and grows only while rounds stay near the shortest.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::{ReplicaId, Time};

use crate::runtime::pipeline::admission::{Admission, BUCKETS};

/// Below this size a slot's fixed cost outweighs the cost of its bytes.
pub(crate) const SMALL_BATCH_BYTES: usize = 64 << 10;

/// The smallest window, in log bytes: one efficient batch. On a fast network every larger batch
/// lengthens the round, so a busy client stays at this window for as long as anyone else writes.
pub(crate) const WINDOW_MIN: usize = SMALL_BATCH_BYTES;

/// A peer forwards for several clients, so it gets this many windows.
const PEER_WINDOWS: usize = 2;

/// The largest window. It exceeds a batch, so it limits nothing.
const WINDOW_MAX: usize = 64 << 20;

/// An owner counts as active for this long after a request.
pub(crate) const RECENT: Duration = Duration::from_secs(1);

/// An owner's demand is measured over this period.
const DEMAND_PERIOD: Duration = Duration::from_millis(250);
/// The shortest round is remeasured after this many rounds, but not before `EPOCH_MIN`.
const EPOCH_ROUNDS: u32 = 256;
const EPOCH_MIN: Duration = Duration::from_secs(2);

/// A local client bucket or a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Owner(usize);

impl Owner {
    pub(crate) fn client(bucket: usize) -> Self {
        Self(bucket)
    }

    pub(crate) fn peer(peer: ReplicaId) -> Self {
        Self(BUCKETS + usize::from(peer.number()) % BUCKETS)
    }
}

#[derive(Debug)]
struct Probe {
    owner: Owner,
    /// The round ends when the owner's completed bytes reach this total.
    through: u64,
    begin: Time,
}

/// The most bytes that an owner has wanted in flight since `since`.
#[derive(Clone, Copy, Debug)]
struct Demand {
    bytes: u64,
    since: Time,
}

/// The window and each owner's in-flight bytes.
#[derive(Debug)]
pub(crate) struct InflightWindow {
    admission: Arc<Admission>,
    /// Total bytes sent, by owner.
    sent_bytes: Vec<u64>,
    /// Total bytes completed, by peer. `admission` counts those of local clients.
    completed_bytes: Vec<u64>,
    /// The most recent requester; `other` is the most recent one besides it.
    last: Option<(Owner, Time)>,
    other: Option<(Owner, Time)>,
    window: usize,
    /// By owner, up to the highest that has sent a request.
    demands: Vec<Option<Demand>>,
    /// A lower bound on the smallest demand of the active owners.
    smallest_demand: u64,
    /// An owner was held back since the last measured round.
    was_limited: bool,
    probe: Option<Probe>,
    shortest: Option<Duration>,
    epoch_began: Time,
}

impl InflightWindow {
    pub(crate) fn new(admission: Arc<Admission>) -> Self {
        Self {
            admission,
            sent_bytes: vec![0; 2 * BUCKETS],
            completed_bytes: vec![0; BUCKETS],
            last: None,
            other: None,
            window: WINDOW_MIN,
            demands: Vec::new(),
            smallest_demand: 0,
            was_limited: false,
            probe: None,
            shortest: None,
            epoch_began: Time::ZERO,
        }
    }

    pub(crate) fn admission(&self) -> &Arc<Admission> {
        &self.admission
    }

    /// Records a request.
    pub(crate) fn on_request(&mut self, owner: Owner, now: Time) {
        if let Some(last) = self.last
            && last.0 != owner
        {
            self.other = Some(last);
        }

        self.last = Some((owner, now));
        if self.demands.len() <= owner.0 {
            self.demands.resize(owner.0 + 1, None);
        }

        let demand = &mut self.demands[owner.0];
        if demand.is_none_or(|demand| now > demand.since.after(DEMAND_PERIOD)) {
            *demand = Some(Demand { bytes: 0, since: now });
            self.smallest_demand = 0;
        }
    }

    /// Returns whether the owner may send this many more bytes.
    #[inline]
    pub(crate) fn has_room(&mut self, owner: Owner, bytes: usize, now: Time) -> bool {
        if !self.is_contended(owner, now) {
            return true;
        }

        let in_flight = self.in_flight(owner);
        let window = if owner.0 < BUCKETS { self.window } else { self.window * PEER_WINDOWS };
        let wanted = in_flight + bytes as u64;
        if let Some(Some(demand)) = self.demands.get_mut(owner.0) {
            demand.bytes = demand.bytes.max(wanted);
        }

        let has_room = in_flight == 0 || wanted <= (window as u64).max(2 * self.smallest_demand);
        self.was_limited |= !has_room;
        has_room
    }

    /// Counts bytes as in flight.
    pub(crate) fn take(&mut self, owner: Owner, bytes: usize, now: Time) {
        self.sent_bytes[owner.0] += bytes as u64;
        if self.probe.is_none() && self.is_contended(owner, now) {
            self.probe = Some(Probe { owner, through: self.sent_bytes[owner.0], begin: now });
        }
    }

    /// Counts a peer's bytes as completed or refused.
    pub(crate) fn complete_for_peer(&mut self, peer: ReplicaId, bytes: u64) {
        let Owner(index) = Owner::peer(peer);
        self.completed_bytes[index - BUCKETS] += bytes;
    }

    /// Counts all peers' bytes as completed.
    pub(crate) fn forget_peers(&mut self) {
        self.completed_bytes.copy_from_slice(&self.sent_bytes[BUCKETS..]);
    }

    /// If the measured round has ended, adapts the window to its duration.
    pub(crate) fn measure(&mut self, now: Time) {
        let Some(probe) = &self.probe else { return };
        if self.completed_bytes(probe.owner) < probe.through {
            return;
        }

        let round = now.since(probe.begin);
        self.probe = None;

        let epoch_duration = EPOCH_MIN.max(self.shortest.unwrap_or_default() * EPOCH_ROUNDS);
        if now.since(self.epoch_began) >= epoch_duration {
            self.epoch_began = now;
            self.window = WINDOW_MIN;
            self.shortest = None;
        }

        let shortest = self.shortest.map_or(round, |shortest| shortest.min(round));
        self.shortest = Some(shortest);
        if round > shortest + shortest / 2 {
            self.window = (self.window - self.window / 4).max(WINDOW_MIN);
        } else if self.was_limited {
            self.window = (self.window + self.window / 4).min(WINDOW_MAX);
        }

        if core::mem::take(&mut self.was_limited) {
            let recent = self
                .demands
                .iter()
                .flatten()
                .filter(|demand| now.since(demand.since) <= RECENT + DEMAND_PERIOD);
            self.smallest_demand = recent.map(|demand| demand.bytes).min().unwrap_or_default();
        }
    }

    fn is_contended(&self, owner: Owner, now: Time) -> bool {
        let others =
            if self.last.is_some_and(|last| last.0 == owner) { self.other } else { self.last };
        others.is_some_and(|(_, at)| now <= at.after(RECENT))
    }

    fn in_flight(&self, owner: Owner) -> u64 {
        // Saturate: requests that failed before they were numbered were never counted as sent.
        self.sent_bytes[owner.0].saturating_sub(self.completed_bytes(owner))
    }

    fn completed_bytes(&self, Owner(index): Owner) -> u64 {
        if index < BUCKETS {
            self.admission.completed_bytes(index)
        } else {
            self.completed_bytes[index - BUCKETS]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::pipeline::admission::ClientBucket;

    const MILLI: Duration = Duration::from_millis(1);
    const A: Owner = Owner(1);
    const B: Owner = Owner(2);

    fn limits() -> InflightWindow {
        InflightWindow::new(Arc::new(Admission::new(100)))
    }

    fn at(millis: u32) -> Time {
        // The first epoch ends immediately.
        Time::ZERO.after(EPOCH_MIN + MILLI * millis)
    }

    /// Runs one round with a full window, and returns the bytes sent.
    fn round(limits: &mut InflightWindow, begin: Time, takes: Duration) -> usize {
        let mut bytes = 0;
        limits.on_request(B, begin);
        limits.on_request(A, begin);

        while bytes < WINDOW_MAX && limits.has_room(A, 64, begin) {
            limits.take(A, 64, begin);
            bytes += 64;
        }

        limits.measure(begin);
        assert!(!limits.has_room(A, 64, begin), "no command completed");
        limits.admission.complete_bytes(ClientBucket::of(1), bytes as u64);
        limits.measure(begin.after(takes));
        bytes
    }

    #[test]
    fn lone_client_is_unlimited_and_contention_expires() {
        let mut limits = limits();
        limits.on_request(A, at(0));
        limits.take(A, WINDOW_MAX, at(0));
        assert!(limits.has_room(A, WINDOW_MAX, at(0)));

        limits.on_request(B, at(1));
        assert!(!limits.has_room(A, 1, at(1)), "both clients are active");
        assert!(limits.has_room(B, WINDOW_MAX, at(1)), "B has nothing in flight");

        limits.on_request(A, at(2));
        assert!(!limits.has_room(A, 1, at(1).after(RECENT)));
        assert!(limits.has_room(A, 1, at(2).after(RECENT)), "B has gone idle");
    }

    #[test]
    fn window_grows_with_short_rounds_and_shrinks_with_long_ones() {
        let mut limits = limits();
        let mut window = WINDOW_MIN;
        for step in 0..20 {
            assert_eq!(round(&mut limits, at(2 * step), MILLI), window / 64 * 64);
            window += window / 4;
            assert_eq!(limits.window, window);
        }

        round(&mut limits, at(100), MILLI * 3 / 2);
        assert!(limits.window > window, "the round was only slightly slower");
        for step in 0..20 {
            round(&mut limits, at(200 + 20 * step), MILLI * 2);
        }
        assert_eq!(limits.window, WINDOW_MIN, "the window stops at its minimum");
    }

    #[test]
    fn heavy_clients_are_unthrottled_until_light_client_arrives() {
        const MUCH: usize = 32 * WINDOW_MIN;
        let mut limits = limits();

        // Later rounds are much slower than the first, so the window stays at its minimum.
        let mut round = |step: u32, wants: &[usize]| {
            let begin = at(10 * step);
            let mut had = vec![0; wants.len()];
            (0..wants.len()).for_each(|bucket| limits.on_request(Owner(bucket), begin));

            for (bucket, had) in had.iter_mut().enumerate() {
                while *had < wants[bucket] && limits.has_room(Owner(bucket), 64, begin) {
                    limits.take(Owner(bucket), 64, begin);
                    *had += 64;
                }
                limits.admission.complete_bytes(ClientBucket::of(bucket as u64), *had as u64);
            }

            limits.measure(begin.after(MILLI * (1 + step).min(9)));
            had
        };
        assert_eq!(round(0, &[MUCH, MUCH]), [WINDOW_MIN; 2]);

        (1..6).for_each(|step| drop(round(step, &[MUCH, MUCH])));
        assert_eq!(round(6, &[MUCH, MUCH]), [MUCH; 2]);
        for step in 7..60 {
            assert_eq!(round(step, &[MUCH, MUCH, 64]), [WINDOW_MIN, WINDOW_MIN, 64]);
        }
    }

    #[test]
    fn unused_window_does_not_grow() {
        let mut limits = limits();
        for step in 0..10 {
            limits.on_request(B, at(step));
            limits.on_request(A, at(step));
            assert!(limits.has_room(A, 64, at(step)));
            limits.take(A, 64, at(step));
            limits.admission.complete_bytes(ClientBucket::of(1), 64);
            limits.measure(at(step + 1));
        }
        assert_eq!(limits.window, WINDOW_MIN);
    }

    #[test]
    fn minimum_round_time_is_remeasured_at_low_load() {
        let mut limits = limits();
        for step in 0..10 {
            round(&mut limits, at(2 * step), MILLI);
        }
        assert!(limits.window > 4 * WINDOW_MIN);

        // The round trip has become permanently longer.
        let later = at(20).after(EPOCH_MIN);
        round(&mut limits, later, MILLI * 50);
        assert_eq!(
            (limits.window, limits.shortest),
            (WINDOW_MIN + WINDOW_MIN / 4, Some(MILLI * 50))
        );

        round(&mut limits, later.after(MILLI * 100), MILLI * 50);
        assert!(
            limits.window > WINDOW_MIN + WINDOW_MIN / 4,
            "the slow round trip is the new baseline"
        );
    }

    #[test]
    fn peer_windows_reset_when_leadership_ends() {
        let mut limits = limits();
        let peer = ReplicaId::new(1);
        let bytes = PEER_WINDOWS * WINDOW_MIN;
        let owner = Owner::peer(peer);
        assert_ne!(owner, A);

        limits.on_request(A, at(0));
        limits.on_request(owner, at(0));
        assert!(limits.has_room(owner, bytes, at(0)));
        limits.take(owner, bytes, at(0));
        assert!(!limits.has_room(owner, 1, at(0)));

        limits.complete_for_peer(peer, bytes as u64);
        assert!(limits.has_room(owner, bytes, at(0)));
        limits.take(owner, bytes, at(0));
        limits.forget_peers();
        assert!(limits.has_room(owner, bytes, at(0)));
    }
}
