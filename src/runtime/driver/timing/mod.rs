//! Measures round trips, votes and transfers, and keeps the driver's timeouts stretched to fit.
//!
//! Elections follow the nearest quorum. The driver's `config` and `options` follow the farthest voter,
//! because approvals, copies and comparisons involve every replica. See rules E15 and E19 in protocol.md.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::config::Config;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::message::{Body, Heartbeat, Message};
use paxos_core::replica::Replica;
use paxos_core::value::Value;

use crate::base::delay::Delay;
use crate::base::links::quorum_time;
use crate::runtime::driver::{Env, Log};
use crate::runtime::status::Slowness;
use crate::runtime::wire::in_transit::LARGE_BYTES;
use crate::runtime::wire::round_trip::{RoundTrip, SendTimes};
use crate::types::options::NodeOptions;
use crate::types::options::timeouts::{Delays, Fixed, STRETCH_MAX, Timeouts};

/// A request whose answer is being timed.
#[derive(Clone, Copy, Debug)]
struct Probe {
    slot: Slot,
    began: Time,
}

#[derive(Debug)]
pub(super) struct Timing {
    timeouts: Timeouts,
    /// With the round trip that a request needs: to the nearest quorum, or to the leader.
    delays: Delays,
    /// The replica's.
    election_timeout: Duration,
    sent: SendTimes,
    /// A hosted group has none, because its host measures them.
    round_trips: BTreeMap<ReplicaId, RoundTrip>,
    /// The round trip to each peer.
    measured: Vec<(Duration, ReplicaId)>,
    /// The longest round trip that [counts](Timing::counts), and its peer.
    farthest: Option<(Duration, ReplicaId)>,
    /// A proposal that no peer has voted for yet.
    proposal: Option<Probe>,
    /// The time to the first vote for the last such proposal of this leadership.
    vote: Option<Duration>,
    /// The same for the recent ones.
    votes: Delay,
    /// The first request for the slot that is being fetched.
    fetch: Option<Probe>,
    transfer: Delay,
    /// Whether a large promise has arrived after its campaign, since a leader was last known.
    has_late_promise: bool,
}

impl Timing {
    pub(super) fn new(config: &Config, options: &NodeOptions) -> Self {
        Self {
            timeouts: Timeouts::new(config, options, Fixed::default()),
            delays: Delays::default(),
            election_timeout: config.election_timeout,
            sent: SendTimes::default(),
            round_trips: BTreeMap::new(),
            measured: Vec::new(),
            farthest: None,
            proposal: None,
            vote: None,
            votes: Delay::default(),
            fetch: None,
            transfer: Delay::default(),
            has_late_promise: false,
        }
    }

    /// Takes the round trips that a hosted group's host has measured.
    pub(super) fn set_round_trips(
        &mut self,
        measured: impl Iterator<Item = (Duration, ReplicaId)>,
    ) {
        self.measured.clear();
        self.measured.extend(measured);
    }

    pub(super) fn set_late_promise(&mut self, has_late_promise: bool) {
        self.has_late_promise = has_late_promise;
    }

    pub(super) fn round_trip_to(&self, peer: ReplicaId) -> Duration {
        let measured = self.measured.iter().find(|(_, id)| *id == peer);
        measured.map_or_default(|(time, _)| *time)
    }

    /// Returns the time for which a peer is waited for.
    pub(super) fn timeout_for(&self, peer: ReplicaId) -> Duration {
        self.timeouts
            .election_timeout(&Delays { round_trip: self.round_trip_to(peer), ..self.delays })
    }

    /// Returns whether a peer can be the farthest. An observer counts only if its link needs a longer
    /// timeout than is configured.
    fn counts(&self, round_trip: Duration, peer: ReplicaId, replica: &Replica) -> bool {
        let Config { heartbeat_interval, election_timeout, .. } = self.timeouts.configured;
        replica.membership().voter_index(peer).is_some()
            || round_trip.saturating_add(heartbeat_interval * 3 / 2) >= election_timeout
    }

    pub(super) fn configured(&self) -> &Config {
        &self.timeouts.configured
    }

    /// Starts timing a proposal, unless an earlier one still awaits a vote.
    pub(super) fn on_proposed(&mut self, slot: Slot, now: Time) {
        self.proposal.get_or_insert(Probe { slot, began: now });
    }

    pub(super) fn on_leader_change(&mut self) {
        self.proposal = None;
        self.vote = None;
    }

    pub(super) fn on_fetch(&mut self, slot: Slot, now: Time) {
        if self.fetch.is_none_or(|probe| probe.slot != slot) {
            self.fetch = Some(Probe { slot, began: now });
        }
    }

    fn on_vote(&mut self, last: Slot, now: Time) {
        if let Some(probe) = self.proposal.take_if(|probe| probe.slot <= last) {
            self.vote = Some(now.since(probe.began));
            self.votes.record(now.since(probe.began), now);
        }
    }

    fn on_fetched(&mut self, first: Slot, values: &[Value], now: Time) {
        if let Some(probe) = self.fetch.take_if(|probe| probe.slot == first)
            && values.iter().map(Value::encoded_len).sum::<usize>() >= LARGE_BYTES
        {
            self.transfer.record(now.since(probe.began), now);
        }
    }

    /// Returns the time after which a write of this node's own disk has stalled.
    pub(super) fn disk_stall(&self) -> Duration {
        self.timeouts.disk_stall(self.delays.write)
    }

    pub(super) fn configured_request_timeout(&self) -> Duration {
        self.timeouts.request_timeout(&Delays::default())
    }

    /// Returns the time that even a small command may take.
    pub(super) fn latency(&self) -> Duration {
        (self.delays.round_trip + self.delays.write) * 2
    }

    /// Returns the time in which a link that groups share should answer a large frame. Rule F9.
    pub(super) fn link_delay_max(&self) -> Duration {
        let queueing = self.configured_request_timeout() / 8;
        // The round trip includes the queue, which must not allow itself to grow.
        queueing + self.delays.round_trip.min(queueing) + self.delays.write * 2
    }

    /// Returns the delays that call for a longer election timeout than is configured.
    pub(super) fn slowness(&self) -> Slowness {
        let write = self.delays.write;
        let round_trip = self.farthest.map_or_default(|(time, _)| time);
        let is_slow = |delays| self.timeouts.stretch(&delays) > 1;
        let is_far = is_slow(Delays { round_trip, ..Delays::default() });

        Slowness {
            round_trip: self.farthest.filter(|_| is_far),
            write: is_slow(Delays { write, ..Delays::default() }).then_some(write),
            election_timeout: self.election_timeout,
            link_timeout: self.timeouts.election_timeout(&Delays { round_trip, ..self.delays }),
            is_timeout_fixed: self.timeouts.fixed.election_timeout,
        }
    }
}

/// The timeouts that fit the latest measurements.
pub(super) struct Stretched {
    /// The settings for the farthest voter, and the election timeout along a request's path. `None` if
    /// the replica has refused its own.
    pub(super) config: Option<(Config, Duration)>,
    pub(super) request_timeout: Duration,
}

impl Timing {
    /// Keeps these timeouts from being stretched.
    pub(super) fn keep_fixed(&mut self, env: &Env, fixed: Fixed) {
        self.timeouts = Timeouts::new(&env.config, &env.options, fixed);
    }

    /// Records a heartbeat of a replica that sends each of them, as all but hosted groups do.
    pub(super) fn time_heartbeat(&mut self, replica: &Replica, heartbeat: &Heartbeat, now: Time) {
        let Config { heartbeat_interval, election_timeout, .. } = self.timeouts.configured;
        self.sent.record(heartbeat.sequence, election_timeout.saturating_mul(STRETCH_MAX), now);

        self.round_trips.retain(|peer, _| replica.peers().contains(peer));
        for round_trip in self.round_trips.values_mut() {
            round_trip.on_tick(heartbeat_interval, now);
        }

        let measured = self.round_trips.iter().map(|(peer, time)| (time.get(now), *peer));
        self.measured.clear();
        self.measured.extend(measured);
    }

    /// Completes the measurement that a peer's message answers, if there is one.
    pub(super) fn time_answer(&mut self, env: &Env, from: ReplicaId, message: &Message, now: Time) {
        if let Body::Accepted(accepted) = &message.body {
            self.on_vote(accepted.last, now);
        } else if let Body::Fetched(fetched) = &message.body {
            self.on_fetched(fetched.first, &fetched.values, now);
        } else if let Body::Heartbeat(heartbeat) = &message.body
            && !env.is_hosted
            && let Some(echo) = heartbeat.echoes.iter().find(|echo| echo.peer == env.id)
            && echo.incarnation == env.incarnation
        {
            self.round_trips.entry(from).or_default().on_echo(echo.sequence, &self.sent, now);
        }
    }

    /// Fits the timeouts to the measurements. Call it before the replica's timers run.
    pub(super) fn stretch_timeouts(
        &mut self,
        env: &Env,
        replica: &mut Replica,
        log: &Log,
        now: Time,
    ) -> Stretched {
        let write = env.shared.meters.write_time.get();
        let vote = env.leads.then(|| self.vote_time(replica, log, write, now));
        let transfer = self.transfer.get(now);
        let with = |round_trip| Delays { round_trip, write, vote, transfer };

        for &(round_trip, peer) in &self.measured {
            replica.set_peer_timeout(peer, self.timeouts.election_timeout(&with(round_trip)));
        }
        let measured = self.measured.iter().copied();
        let farthest = measured.filter(|(time, id)| self.counts(*time, *id, replica)).max();
        let to_all = farthest.map_or_default(|(time, _)| time);
        let to_quorum = self.round_trip_to_quorum(env, replica, now).unwrap_or(to_all);
        let to_leader = env.leader.map(|ballot| self.round_trip_to(ballot.leader()));
        let delays = with(to_quorum.max(to_leader.unwrap_or_default()));

        let for_all = self.timeouts.config(&with(to_all));
        let for_quorum = self.timeouts.config(&with(to_quorum));
        let for_request = self.timeouts.election_timeout(&delays);
        // It limits a campaign (E12), and a new one would need the same promises again. Rule E22.
        let disk_stall = if self.has_late_promise {
            self.timeouts.disk_stall(Duration::MAX)
        } else {
            for_quorum.disk_stall
        };
        let config = Config {
            disk_stall,
            fetch_timeout: for_all.fetch_timeout,
            quorum_read_timeout: for_all.quorum_read_timeout,
            ..for_quorum
        };
        let network = Delays { round_trip: to_quorum, ..Delays::default() };
        replica.set_vouching_timeout(self.timeouts.election_timeout(&network));
        let is_set = replica.set_timeouts(&config).is_ok();
        if is_set {
            self.election_timeout = config.election_timeout;
        }
        self.farthest = farthest;
        self.delays = delays;

        Stretched {
            config: is_set.then_some((for_all, for_request)),
            request_timeout: self.timeouts.request_timeout(&with(to_all)),
        }
    }

    /// Returns the round trip to the nearest connected voters that can elect a leader and commit.
    fn round_trip_to_quorum(&self, env: &Env, replica: &Replica, now: Time) -> Option<Duration> {
        let membership = replica.membership();
        let quorums = membership.quorums();
        let is_quorum = |set| quorums.is_prepare_quorum(set) && quorums.is_accept_quorum(set);
        quorum_time(membership, is_quorum, |id| {
            let answers = id == env.id || replica.is_connected(id, now);
            answers.then(|| self.round_trip_to(id))
        })
    }

    /// Returns the time that the fastest other voter needs for a vote, as far as this leader knows.
    fn vote_time(&self, replica: &Replica, log: &Log, write: Duration, now: Time) -> Duration {
        if replica.membership().voters().len() == 1 {
            // Nobody could take over.
            return write.max(log.disk().waited(now));
        }

        let waited = self.proposal.map(|probe| now.since(probe.began));
        let measured = self.vote.unwrap_or(write).max(self.votes.get(now));
        measured.max(waited.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests;
