//! The heartbeats between two hosts, and the liveness epoch that they maintain. Does no I/O.
//!
//! Each host contributes a random nonce to the epoch, and replaces it when it has had no echo for
//! an election timeout. See rules Z1 and Z5 in protocol.md.
//!
//! # Invariants
//!
//! - An epoch that either host has seen end never returns, and the other host sees it end too.
//! - The peer learns of every group that stops during an epoch, or the epoch ends.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::{Incarnation, Time};

use crate::base::links::{Link, LinkTime};
use crate::runtime::wire::round_trip::{RoundTrip, SendTimes};
use crate::runtime::wire::settled::Settled;
use crate::runtime::wire::switch_frame::{HostHeartbeat, LinkList, Stopped};
use crate::types::options::timeouts::{Delays, STRETCH_MAX};

/// With more unacknowledged notices of stopped groups than this, ending the epoch is cheaper.
const STOPPED_MAX: usize = 1024;
/// An announced stretch holds for this many of its host's heartbeats.
const STRETCH_HEARTBEATS: u64 = 16;
/// A new link's round trip is known after this many heartbeats.
const MEASURING_HEARTBEATS: u64 = 30;

/// The heartbeat state for one incarnation of a peer host.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Liveness {
    own: Incarnation,
    peer: Incarnation,
    election_timeout: Duration,
    /// The election timeout, stretched for the round trip. Rule E15.
    timeout: Duration,
    round_trip: RoundTrip,
    nonce: u64,
    sequence: u64,
    sent: SendTimes,
    /// The sequence number and nonce of the peer's newest heartbeat, and its arrival time.
    received: (u64, u64, Time),
    /// The send time of the newest heartbeat that the peer has echoed.
    confirmed: Option<Time>,
    /// The sequence number of that heartbeat, or of a later one whose echo came too late.
    echoed: u64,
    /// Whether an echo has been slow since [`Liveness::take_congestion`].
    is_congested: bool,
    /// Whether the current nonce has been part of an epoch.
    is_established: bool,
    /// Stopped replicas, each with the first heartbeat that names it.
    stopped: Vec<(Stopped, u64)>,
    /// Whether the peer understands announcements of a stretch.
    pub(crate) knows_stretch: bool,
    /// The stretch that the peer last announced, and the sequence number of its newest heartbeat then.
    stretch: (u32, u64),
    /// Whether the peer understands lists of links.
    pub(crate) knows_links: bool,
    /// The links in its newest heartbeat.
    pub(crate) links: Option<Arc<[Link]>>,
    /// The exact round trip of that heartbeat's echo, until it is recorded.
    sample: Option<Duration>,
    settled: Settled,
}

impl Liveness {
    pub(crate) fn new(own: Incarnation, peer: Incarnation, timeout: Duration, nonce: u64) -> Self {
        Self {
            own,
            peer,
            election_timeout: timeout,
            timeout,
            round_trip: RoundTrip::default(),
            nonce,
            sequence: 0,
            sent: SendTimes::default(),
            received: (0, 0, Time::ZERO),
            confirmed: None,
            echoed: 0,
            is_congested: false,
            is_established: false,
            stopped: Vec::new(),
            knows_stretch: false,
            stretch: (0, 0),
            knows_links: false,
            links: None,
            sample: None,
            settled: Settled::default(),
        }
    }

    /// Returns the epoch, if the hosts are connected in both directions.
    pub(crate) fn epoch(&self, now: Time) -> Option<u64> {
        self.expiry().filter(|at| now < *at).map(|_| self.nonce ^ self.received.1)
    }

    /// Returns the time at which the epoch ends unless another echo arrives.
    pub(crate) fn expiry(&self) -> Option<Time> {
        self.confirmed.filter(|_| self.is_established).map(|at| at.after(self.timeout))
    }

    /// Returns the last time at which the peer counts as having been alive and connected.
    pub(crate) fn alive_at(&self, now: Time) -> Option<Time> {
        if self.epoch(now).is_some() { Some(self.received.2) } else { self.confirmed }
    }

    pub(crate) fn on_stretch(&mut self, factor: u32) {
        self.stretch = (factor, self.received.0);
    }

    /// Returns the stretch that the peer has recently announced, or zero.
    pub(crate) fn stretch(&self) -> u32 {
        let (factor, sequence) = self.stretch;
        if self.received.0 - sequence < STRETCH_HEARTBEATS { factor } else { 0 }
    }

    pub(crate) fn round_trip(&self, now: Time) -> Duration {
        self.round_trip.get(now)
    }

    /// Returns whether the link is new and heartbeats arrive, so the timeout may yet be stretched.
    pub(crate) fn is_being_measured(&self, now: Time) -> bool {
        self.sequence < MEASURING_HEARTBEATS && now.since(self.received.2) < self.timeout / 2
    }

    /// Returns whether the link is too new to have had an echo.
    pub(crate) fn awaits_first_echo(&self) -> bool {
        self.confirmed.is_none() && self.sequence < MEASURING_HEARTBEATS
    }

    /// Measures the round trip, and stretches the timeout for it unless that is fixed. Call it once
    /// per heartbeat `interval`.
    pub(crate) fn measure(&mut self, interval: Duration, is_timeout_fixed: bool, now: Time) {
        self.round_trip.on_tick(interval, now);
        if is_timeout_fixed {
            return;
        }

        // A longer timeout must not bring back an epoch that has expired.
        self.expire(now);
        let delays = Delays { round_trip: self.round_trip(now), ..Delays::default() };
        self.timeout = self.election_timeout * delays.stretch(self.election_timeout, interval);
    }

    /// Updates and returns the settled round trip. Call it once per heartbeat interval.
    pub(crate) fn settle(&mut self, traffic_bytes: u64, now: Time) -> Option<LinkTime> {
        match self.sample.take() {
            Some(sample) => self.settled.record(sample, traffic_bytes, now),
            None => self.settled.miss(),
        }
        self.settled.get()
    }

    /// Returns the list of this host's `links` for the next heartbeat, if the peer understands it.
    pub(crate) fn list(&self, links: &Arc<[Link]>, now: Time) -> Option<LinkList> {
        let held = now.since(self.received.2);
        self.knows_links.then(|| LinkList { held, links: Arc::clone(links) })
    }

    /// Ends the epoch.
    pub(crate) fn end(&mut self) {
        // A full-period generator, so a nonce is never repeated.
        self.nonce = self.nonce.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        self.is_established = false;
        self.stopped.clear();
    }

    /// Ends the epoch if no echo has arrived in time.
    pub(crate) fn expire(&mut self, now: Time) {
        if self.expiry().is_some_and(|at| at <= now) {
            self.end();
        }
    }

    /// Tells the peer that a group has stopped here.
    pub(crate) fn on_group_stopped(&mut self, notice: Stopped) {
        if self.stopped.len() < STOPPED_MAX {
            self.stopped.push((notice, self.sequence + 1));
        } else {
            self.end();
        }
    }

    /// Returns whether an echo has taken more than half an election timeout, or has followed the end
    /// of an epoch, since the last call. A peer that is down sends no new echo, so it does not count.
    pub(crate) fn take_congestion(&mut self) -> bool {
        core::mem::take(&mut self.is_congested)
    }

    pub(crate) fn next_heartbeat(&mut self, now: Time) -> HostHeartbeat {
        self.expire(now);
        self.sequence += 1;
        self.sent.record(self.sequence, self.election_timeout.saturating_mul(STRETCH_MAX), now);

        let stopped = self.stopped.iter().map(|(notice, _)| *notice).collect();
        let sequence = self.sequence;
        let echo = (self.peer, self.received.0);
        let nonce = self.nonce;
        HostHeartbeat { sequence, echo, nonce, stopped, list: None }
    }

    /// Records a heartbeat of the peer, unless a newer one has arrived or it was meant for an
    /// earlier incarnation of this host, for which the peer counted separately.
    pub(crate) fn on_heartbeat(&mut self, heartbeat: &HostHeartbeat, now: Time) {
        self.expire(now);
        let (incarnation, echoed) = heartbeat.echo;
        if incarnation != self.own || heartbeat.sequence <= self.received.0 {
            return;
        }

        self.received = (heartbeat.sequence, heartbeat.nonce, now);
        self.round_trip.on_echo(echoed, &self.sent, now);
        let sent = self.sent.of(echoed);
        if let Some(list) = &heartbeat.list {
            self.knows_links = true;
            self.links = Some(Arc::clone(&list.links));
            self.sample = sent.map(|at| now.since(at).saturating_sub(list.held));
        }
        if echoed > self.echoed {
            self.echoed = echoed;
            self.is_congested |= sent.is_none_or(|at| now.since(at) > self.timeout / 2);
        }

        if let Some(at) = sent.filter(|at| now < at.after(self.timeout)) {
            self.is_congested |= !self.is_established && self.confirmed.is_some();
            self.confirmed = self.confirmed.max(Some(at));
            self.is_established = true;
            self.stopped.retain(|(_, first)| *first > echoed);
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::GroupId;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    fn at(millis: u64) -> Time {
        Time::ZERO.after(Duration::from_millis(millis))
    }

    fn exchange(one: &mut Liveness, other: &mut Liveness, now: Time) {
        let first = one.next_heartbeat(now);
        let second = other.next_heartbeat(now);
        one.on_heartbeat(&second, now);
        other.on_heartbeat(&first, now);
    }

    /// Returns two hosts that have been in an epoch since 100 ms.
    fn connected() -> (Liveness, Liveness) {
        let a = Incarnation::from_bits(1);
        let b = Incarnation::from_bits(2);
        let mut one = Liveness::new(a, b, TIMEOUT, 11);
        let mut other = Liveness::new(b, a, TIMEOUT, 222);
        exchange(&mut one, &mut other, at(0));
        assert_eq!(one.epoch(at(0)), None, "nothing has been echoed yet");

        exchange(&mut one, &mut other, at(100));
        assert!(one.epoch(at(100)).is_some());
        assert_eq!(one.epoch(at(100)), other.epoch(at(100)));
        (one, other)
    }

    #[test]
    fn one_way_cut_ends_the_epoch_on_both_hosts_and_healing_starts_another() {
        let (mut one, mut other) = connected();
        let first = one.epoch(at(100));
        for millis in (200..=700).step_by(100) {
            other.on_heartbeat(&one.next_heartbeat(at(millis)), at(millis));
            other.next_heartbeat(at(millis));
        }

        assert_eq!((one.epoch(at(700)), other.epoch(at(700))), (None, None));
        assert_eq!(other.alive_at(at(700)), Some(at(100)));
        exchange(&mut one, &mut other, at(800));
        exchange(&mut one, &mut other, at(900));
        assert_eq!(one.epoch(at(900)), other.epoch(at(900)));
        assert!(one.epoch(at(900)).is_some_and(|epoch| Some(epoch) != first));
    }

    #[test]
    fn late_echo_does_not_revive_an_expired_epoch() {
        let (mut one, mut other) = connected();
        let first = one.epoch(at(100));
        other.on_heartbeat(&one.next_heartbeat(at(400)), at(400));
        let late = other.next_heartbeat(at(450));
        assert_eq!(one.epoch(at(550)), None);
        one.on_heartbeat(&late, at(600));
        assert!(one.epoch(at(600)).is_some_and(|epoch| Some(epoch) != first));
    }

    /// A transport may carry a frame on the new link before its sender has seen that link come up.
    #[test]
    fn heartbeat_for_an_earlier_incarnation_does_not_delay_the_next_epoch() {
        let (mut one, _) = connected();
        let a = Incarnation::from_bits(1);
        let restarted = Incarnation::from_bits(3);
        let mut other = Liveness::new(restarted, a, TIMEOUT, 333);
        other.on_heartbeat(&one.next_heartbeat(at(200)), at(200));

        let mut one = Liveness::new(a, restarted, TIMEOUT, 44);
        exchange(&mut one, &mut other, at(300));
        exchange(&mut one, &mut other, at(400));
        assert!(one.epoch(at(400)).is_some() && one.epoch(at(400)) == other.epoch(at(400)));
    }

    #[test]
    fn only_a_new_and_slow_echo_signals_congestion() {
        let (mut one, mut other) = connected();
        assert!(!one.take_congestion());
        one.on_heartbeat(&other.next_heartbeat(at(400)), at(400));
        assert!(one.take_congestion(), "the echo of the heartbeat at 100 ms took 300 ms");
        one.on_heartbeat(&other.next_heartbeat(at(500)), at(500));
        assert!(!one.take_congestion());
    }

    #[test]
    fn stopped_group_is_repeated_until_it_is_echoed() {
        let (mut one, mut other) = connected();
        let group = GroupId::new(7);
        let notice = Stopped { group, returned: None };
        one.on_group_stopped(notice);
        assert_eq!(one.next_heartbeat(at(150)).stopped, [notice]);
        one.on_heartbeat(&other.next_heartbeat(at(150)), at(150));

        let repeated = one.next_heartbeat(at(200));
        assert_eq!(repeated.stopped, [notice]);
        other.on_heartbeat(&repeated, at(200));
        one.on_heartbeat(&other.next_heartbeat(at(250)), at(250));
        assert_eq!(one.next_heartbeat(at(300)).stopped, []);
    }

    #[test]
    fn too_many_stopped_groups_end_the_epoch() {
        let (mut one, _) = connected();
        (0..=STOPPED_MAX as u64).for_each(|id| {
            one.on_group_stopped(Stopped { group: GroupId::new(id), returned: None });
        });
        assert_eq!(one.epoch(at(100)), None);
    }
}
