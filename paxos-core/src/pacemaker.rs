//! The pacemaker: timers, heartbeats, connectivity and leases.
//!
//! It decides when to campaign, step down and retransmit. It owns every timer and the seeded random
//! generator, and affects safety only through leases. See protocol.md §10 and, for quorum
//! connectivity, Ng, Haridi, Carbone, "Omni-Paxos".
//!
//! # Invariants
//!
//! - A peer is connected only if it has echoed a recent heartbeat of this replica (E1).
//! - Election timers have a random part derived from the seed (E6).
//! - A replica defers to a preferred candidate only once (E10), and automatic leadership transfers
//!   back off exponentially (E11).

mod lease;
mod peer_timeouts;
mod quiescence;

use core::time::Duration;
use std::collections::VecDeque;

use crate::ballot::Ballot;
use crate::config::Config;
use crate::ids::{Epoch, Incarnation, Priority, ReplicaId, Slot, Time};
use crate::membership::Membership;
use crate::membership_history::MembershipHistory;
use crate::message::{Connectivity, Echo, Heartbeat};
use crate::pacing::Backoff;
use crate::quorum::VoterSet;
use crate::read::Granted;
pub(crate) use lease::Leases;

/// The replica's timers.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Timer {
    /// Sends a heartbeat.
    Heartbeat,
    /// Starts or abandons a campaign.
    Election,
    /// Retransmits unanswered requests, such as `Prepare` and `Accept`.
    Retransmit,
    /// Fetches committed values, or retries with another peer.
    Fetch,
    /// Cancels a leadership transfer that has not completed.
    Transfer,
    /// Retries or fails pending quorum reads.
    Survey,
}

/// Maximum doublings of the election backoff, for a factor of 8.
const OUTBID_MAX: u32 = 3;

/// Election timeouts that a new leader waits before transferring to a preferred voter.
const YIELD_AFTER: u32 = 4;
/// Maximum doublings of that wait, for a factor of 64.
const YIELDS_MAX: u32 = 6;

/// The deadline of a timer that is not armed.
const NEVER: Time = Time::from_nanos(u64::MAX);

pub(crate) const TIMERS: [Timer; 6] = [
    Timer::Heartbeat,
    Timer::Election,
    Timer::Retransmit,
    Timer::Fetch,
    Timer::Transfer,
    Timer::Survey,
];

/// The contents and arrival time of a peer's newest heartbeat.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct PeerState {
    id: ReplicaId,
    /// Whether the peer votes in any retained membership.
    votes: bool,
    incarnation: Option<Incarnation>,
    sequence: u64,
    heard_at: Option<Time>,
    /// The send time of the newest heartbeat that the peer has echoed.
    echoed: Option<Time>,
    /// Whether the peer has ever echoed a heartbeat of this incarnation.
    has_echoed: bool,
    promised: Option<Ballot>,
    leader: Option<Ballot>,
    connectivity: Connectivity,
    priority: Priority,
    /// The peer's durable committed prefix.
    durable_committed: Slot,
    /// The last slot that the peer accepted under a ballot of this replica.
    voted: Option<(Ballot, Slot)>,
    /// Replaces the election timeout for this peer. Rule E19.
    timeout: Option<Duration>,
}

/// Timer and heartbeat state.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Pacemaker {
    heartbeat_interval: Duration,
    election_timeout: Duration,
    /// Replaces the election timeout in [`Pacemaker::vouches_for`].
    vouching_timeout: Option<Duration>,
    election_jitter: Duration,
    retransmit_interval: Duration,
    fetch_timeout: Duration,
    disk_stall: Duration,
    own: ReplicaId,
    incarnation: Incarnation,
    priority: Priority,
    deadlines: [Time; TIMERS.len()],
    /// The scheduled time of the last or next heartbeat.
    beat: Time,
    sequence: u64,
    /// Send times of the heartbeats whose echo would still count, newest first.
    sent: VecDeque<Time>,
    peers: Vec<PeerState>,
    /// The ballots of peers that claim to lead and to reach a quorum, with the time of each claim.
    claims: Vec<(Ballot, Time)>,
    /// The highest ballot seen. The next campaign uses a higher one.
    seen: Option<Ballot>,
    /// The highest ballot whose promise was withheld because of a lease grant.
    withheld: Option<Ballot>,
    /// The time at which the last campaign started or made progress.
    campaigned_at: Time,
    /// The time that the disk took to write that campaign's promise.
    wrote_in: Duration,
    /// Consecutive attempts to lead that were outbid.
    outbid: u32,
    /// Whether this replica has deferred to a preferred candidate since it last heard a leader.
    deferred: bool,
    /// Automatic leadership transfers in quick succession.
    yields: u32,
    /// The time of the last automatic transfer, and the start of the wait for the next.
    yielded_at: Option<Time>,
    yield_from: Time,
    random: u64,
    leases: Leases,
}

impl Pacemaker {
    pub(crate) fn new(
        config: &Config,
        history: &MembershipHistory,
        own: ReplicaId,
        incarnation: Incarnation,
        seed: u64,
        now: Time,
    ) -> Self {
        let mut pacemaker = Self {
            heartbeat_interval: config.heartbeat_interval,
            election_timeout: config.election_timeout,
            vouching_timeout: None,
            election_jitter: config.election_jitter,
            retransmit_interval: config.retransmit_interval,
            fetch_timeout: config.fetch_timeout,
            disk_stall: config.disk_stall,
            own,
            incarnation,
            priority: config.priority,
            deadlines: [NEVER; TIMERS.len()],
            beat: now,
            sequence: 0,
            sent: VecDeque::new(),
            peers: Vec::new(),
            claims: Vec::new(),
            seen: None,
            withheld: None,
            campaigned_at: now,
            wrote_in: Duration::ZERO,
            outbid: 0,
            deferred: false,
            yields: 0,
            yielded_at: None,
            yield_from: now,
            random: seed,
            leases: Leases::new(history.longest_lease(), now),
        };

        pacemaker.set_peers(&history.peers(own), history);
        pacemaker.arm_at(Timer::Heartbeat, now);
        pacemaker.arm_election(now);

        if history.newest().voters().len() == 1 {
            // A sole voter need not wait for a leader.
            pacemaker.arm_at(Timer::Election, now);
        }
        pacemaker
    }

    /// Replaces the peers, keeping the state of those that remain.
    pub(crate) fn set_peers(&mut self, peers: &[ReplicaId], history: &MembershipHistory) {
        self.leases.set_duration(history.longest_lease());
        let mut known = core::mem::take(&mut self.peers);
        let state = |id: &ReplicaId| {
            let votes = history.is_voter(*id);
            match known.iter().position(|peer| peer.id == *id) {
                Some(place) => PeerState { votes, ..known.swap_remove(place) },
                None => PeerState {
                    id: *id,
                    votes,
                    incarnation: None,
                    sequence: 0,
                    heard_at: None,
                    echoed: None,
                    has_echoed: false,
                    promised: None,
                    leader: None,
                    connectivity: Connectivity::Partial,
                    priority: Priority::default(),
                    durable_committed: Slot::ZERO,
                    voted: None,
                    timeout: None,
                },
            }
        };
        self.peers = peers.iter().map(state).collect();
        self.claims.retain(|(ballot, _)| peers.contains(&ballot.leader()));
    }

    // --- timers

    pub(crate) fn set_timeouts(&mut self, config: &Config) {
        self.election_timeout = config.election_timeout;
        self.election_jitter = config.election_jitter;
        self.retransmit_interval = config.retransmit_interval;
        self.fetch_timeout = config.fetch_timeout;
        self.disk_stall = config.disk_stall;
    }

    /// Returns the earliest deadline.
    #[inline]
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.deadlines.into_iter().min().filter(|earliest| *earliest < NEVER)
    }

    fn deadline(&self, timer: Timer) -> Option<Time> {
        Some(self.deadlines[timer as usize]).filter(|deadline| *deadline < NEVER)
    }

    pub(crate) fn is_armed(&self, timer: Timer) -> bool {
        self.deadline(timer).is_some()
    }

    /// Returns whether a timer is due, and disarms it if so.
    pub(crate) fn take_due(&mut self, timer: Timer, now: Time) -> bool {
        let due = self.deadline(timer).is_some_and(|deadline| deadline <= now);
        if due {
            self.disarm(timer);
        }
        due
    }

    fn arm_at(&mut self, timer: Timer, at: Time) {
        self.deadlines[timer as usize] = at;
    }

    pub(crate) fn disarm(&mut self, timer: Timer) {
        self.deadlines[timer as usize] = NEVER;
    }

    /// Schedules the next heartbeat on a fixed cadence, so that late timers do not add up to drift.
    pub(crate) fn arm_heartbeat(&mut self, now: Time) {
        let on_beat = self.beat.after(self.heartbeat_interval);
        let rang = self.beat <= now && now < on_beat;
        self.beat = if rang { on_beat } else { now.after(self.heartbeat_interval) };
        self.arm_at(Timer::Heartbeat, self.beat);
    }

    /// Arms the election timer with a random delay, or voters that lose a leader together would
    /// keep outbidding each other (E6).
    pub(crate) fn arm_election(&mut self, now: Time) {
        self.arm_election_after(self.election_timeout, now);
    }

    fn arm_election_after(&mut self, timeout: Duration, now: Time) {
        let delay = timeout.max(self.election_timeout) + self.draw(self.election_jitter);
        self.arm_at(Timer::Election, now.after(delay));
    }

    /// Brings the election timer forward because no leader is known.
    pub(crate) fn hasten_election(&mut self, now: Time) {
        // After being outbid, back off over a range that doubles each time and is long enough for a
        // disk to write a promise.
        let doubled = |first| Backoff::with_doublings(first, OUTBID_MAX).pause_after(self.outbid);
        let written = if self.outbid > 0 { doubled(self.wrote_in) } else { Duration::ZERO };
        let range = doubled(self.election_jitter.max(self.heartbeat_interval));
        let range = range.max(written.min(self.disk_stall * 2));
        let delay = self.heartbeat_interval + self.draw(range);
        let at = now.after(delay);
        if self.deadline(Timer::Election).is_none_or(|armed| at < armed) {
            self.arm_at(Timer::Election, at);
        }
    }

    /// Lets a voter that has a higher priority or is far ahead campaign first, once. Returns
    /// whether this replica defers. Rule E10.
    pub(crate) fn give_precedence(
        &mut self,
        now: Time,
        is_far_ahead: impl Fn(ReplicaId) -> bool,
    ) -> bool {
        let goes_first = |peer: &PeerState| peer.priority > self.priority || is_far_ahead(peer.id);
        let preferred = !self.deferred && self.eligible_voters(now).any(goes_first);
        if preferred {
            self.deferred = true;
            self.arm_at(Timer::Election, now.after(self.election_jitter));
        }
        preferred
    }

    pub(crate) fn arm_transfer(&mut self, to: ReplicaId, now: Time) {
        self.arm_at(Timer::Transfer, now.after(self.timeout_for(to).max(self.election_timeout)));
    }

    /// Returns whether half of the transfer timeout has passed, after which the leader stops
    /// waiting for in-flight slots.
    pub(crate) fn transfer_is_urgent(&self, now: Time) -> bool {
        let due = self.deadline(Timer::Transfer);
        due.is_some_and(|due| due.since(now) <= self.election_timeout / 2)
    }

    /// Returns the time that a leader waits before an automatic transfer.
    fn yield_after(&self, timeout: Duration) -> Duration {
        let first = timeout.max(self.election_timeout) * YIELD_AFTER;
        Backoff::with_doublings(first, YIELDS_MAX).pause_after(self.yields)
    }

    /// Schedules the first automatic transfer of a new leader. Resets the backoff unless the last
    /// transfer was recent.
    pub(crate) fn begin_leadership(&mut self, now: Time) {
        let long_ago = now.before(self.yield_after(self.longest_timeout(self.peers.iter())) * 2);
        if self.yielded_at.is_none_or(|at| at < long_ago) {
            self.yields = 0;
        }
        self.yield_from = now;
    }

    /// Returns whether an automatic transfer may start. Rule E11.
    pub(crate) fn may_yield(&self, to: ReplicaId, now: Time) -> bool {
        self.yield_from.after(self.yield_after(self.timeout_for(to))) <= now
    }

    /// Records an automatic transfer and doubles the wait for the next, whether or not it succeeds.
    pub(crate) fn note_yield(&mut self, now: Time) {
        self.yielded_at = Some(now);
        self.yields = self.yields.saturating_add(1);
        self.yield_from = now;
    }

    pub(crate) fn arm_retransmit(&mut self, now: Time) {
        self.arm_at(Timer::Retransmit, now.after(self.retransmit_interval));
    }

    /// Arms the quorum read timer for the next retransmission or for `due`, whichever is earlier.
    pub(crate) fn arm_survey(&mut self, due: Time, now: Time) {
        self.arm_at(Timer::Survey, due.min(now.after(self.retransmit_interval)));
    }

    /// Records that a campaign started or made progress.
    pub(crate) fn note_campaign(&mut self, now: Time) {
        self.campaigned_at = now;
    }

    /// Records that the current campaign's own promise is durable.
    pub(crate) fn note_written(&mut self, now: Time) {
        // Anything longer was a pause, or a disk too slow to take part in elections.
        self.wrote_in = now.since(self.campaigned_at).min(self.disk_stall);
    }

    /// Returns the time since the campaign started or last made progress.
    pub(crate) fn campaigned_since(&self, now: Time) -> Duration {
        now.since(self.campaigned_at)
    }

    /// Records that another candidate outbid this one.
    pub(crate) fn note_outbid(&mut self) {
        self.outbid = self.outbid.saturating_add(1);
    }

    /// Resets the election backoff because there is a working leader.
    pub(crate) fn reset_backoff(&mut self) {
        self.outbid = 0;
        self.wrote_in = Duration::ZERO;
        self.deferred = false;
    }

    /// Gives in-flight values half a heartbeat interval to arrive before fetching them.
    pub(crate) fn arm_fetch_soon(&mut self, now: Time) {
        self.arm_at(Timer::Fetch, now.after(self.heartbeat_interval / 2));
    }

    pub(crate) fn arm_fetch_again(&mut self, now: Time) {
        self.arm_at(Timer::Fetch, now.after(self.fetch_timeout));
    }

    /// Returns whether the heartbeat is overdue by more than an election timeout. The process was
    /// then paused, and its view of the peers is stale, if it has any. Rule E5.
    pub(crate) fn was_paused(&self, now: Time) -> bool {
        let is_overdue = |due| now.since(due) > self.election_timeout;
        self.deadline(Timer::Heartbeat).is_some_and(is_overdue) && !self.peers.is_empty()
    }

    /// Returns a random duration below `bound`, using splitmix64 (Steele, Lea, Flood).
    fn draw(&mut self, bound: Duration) -> Duration {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.random;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        let nanos = bound.as_nanos().min(u128::from(u64::MAX)) as u64;
        Duration::from_nanos(bits % nanos.max(1))
    }

    // --- heartbeats

    /// Returns the sequence number and echoes of the next heartbeat.
    pub(crate) fn next_heartbeat(&mut self, now: Time) -> (u64, Vec<Echo>) {
        self.sequence += 1;
        self.sent.push_front(now);

        let recently = now.before(self.longest_timeout(self.peers.iter()));
        while self.sent.back().is_some_and(|at| *at < recently) {
            self.sent.pop_back();
        }

        let mut echoes = Vec::with_capacity(self.peers.len());
        echoes.extend(self.peers.iter().filter_map(|peer| {
            Some(Echo { peer: peer.id, incarnation: peer.incarnation?, sequence: peer.sequence })
        }));
        (self.sequence, echoes)
    }

    /// Records a peer's heartbeat. Returns false if it is not newer than the last one.
    pub(crate) fn on_heartbeat(
        &mut self,
        from: ReplicaId,
        incarnation: Incarnation,
        heartbeat: &Heartbeat,
        now: Time,
    ) -> bool {
        self.see(heartbeat.promised);
        self.leases.on_released(from, heartbeat.released);

        let echoed = self.echo_in(heartbeat).and_then(|sequence| self.sent_at(sequence));

        let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == from) else {
            return false;
        };
        if peer.incarnation == Some(incarnation) && heartbeat.sequence <= peer.sequence {
            return false;
        }

        if peer.incarnation != Some(incarnation) {
            peer.echoed = None;
        }

        peer.incarnation = Some(incarnation);
        peer.sequence = heartbeat.sequence;
        peer.heard_at = Some(now);
        peer.echoed = peer.echoed.max(echoed);
        peer.has_echoed |= echoed.is_some();
        peer.promised = heartbeat.promised;
        peer.leader = heartbeat.leader;
        peer.connectivity = heartbeat.connectivity;
        peer.priority = heartbeat.priority;
        peer.durable_committed = heartbeat.held;
        self.claims.retain(|(ballot, _)| ballot.leader() != from);

        if let Some(ballot) = heartbeat.leader
            && ballot.leader() == from
            && heartbeat.connectivity == Connectivity::Quorum
        {
            self.claims.push((ballot, now));
        }
        true
    }

    /// Returns the sequence number of this incarnation's heartbeat that a peer's heartbeat echoes.
    pub(crate) fn echo_in(&self, heartbeat: &Heartbeat) -> Option<u64> {
        let mut echoes = heartbeat.echoes.iter();
        let echo =
            echoes.find(|echo| echo.peer == self.own && echo.incarnation == self.incarnation)?;
        Some(echo.sequence)
    }

    /// Returns whether a peer has accepted this incarnation under rules D5 and D7.
    pub(crate) fn is_recognized_by(&self, id: ReplicaId) -> bool {
        self.peers.iter().any(|peer| peer.id == id && peer.has_echoed)
    }

    /// Returns the sequence number of this replica's newest heartbeat.
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns the send time of a heartbeat, if it is recent.
    fn sent_at(&self, sequence: u64) -> Option<Time> {
        let since = usize::try_from(self.sequence.checked_sub(sequence)?).ok()?;
        self.sent.get(since).copied()
    }

    /// Records a ballot seen in a message.
    pub(crate) fn see(&mut self, ballot: Option<Ballot>) {
        self.seen = self.seen.max(ballot);
    }

    pub(crate) fn seen(&self) -> Option<Ballot> {
        self.seen
    }

    // --- leases

    /// Returns the lease state relative to `now`, for state comparison.
    pub(crate) fn leases(&self, now: Time) -> Leases {
        self.leases.normalized(now)
    }

    /// Returns whether any retained membership has leases.
    pub(crate) fn has_leases(&self) -> bool {
        self.leases.are_granted()
    }

    /// Records that this leader started a `Confirm` round.
    pub(crate) fn on_round_asked(&mut self, round: u64, now: Time) {
        self.leases.on_asked(round, now);
    }

    /// Returns whether the lease needs a renewal round even without reads.
    pub(crate) fn wants_renewal(&self, now: Time) -> bool {
        self.leases.wants_renewal(self.heartbeat_interval, now)
    }

    /// Records a lease that an accept quorum granted by confirming `round`.
    pub(crate) fn on_lease_granted(&mut self, granted: Granted, round: u64) {
        self.leases.on_granted(granted, round);
    }

    /// Returns the expiry of the lease granted by the voters of epoch `by`.
    pub(crate) fn lease_until(&self, by: Epoch) -> Option<Time> {
        self.leases.held_until(by)
    }

    /// Releases the lease. The next heartbeat announces this. Rule R8.
    pub(crate) fn release_lease(&mut self) {
        self.leases.release();
    }

    /// Returns the highest round whose grants this replica has released.
    pub(crate) fn released(&self) -> u64 {
        self.leases.released()
    }

    /// Records that a peer released the grants of its rounds up to `through`.
    pub(crate) fn on_released(&mut self, by: ReplicaId, through: u64) {
        self.leases.on_released(by, through);
    }

    /// Grants a lease to the leader of `ballot`, if allowed. Returns whether the round may be
    /// confirmed.
    pub(crate) fn grant_lease(&mut self, ballot: Ballot, round: u64, now: Time) -> bool {
        self.leases.grant(ballot, round, now)
    }

    /// Returns whether a lease grant forbids a promise to this candidate.
    pub(crate) fn withholds_from(&self, candidate: ReplicaId, now: Time) -> bool {
        self.leases.withheld_until(candidate, now).is_some()
    }

    /// Records that a promise of `ballot` was withheld because of a lease grant.
    pub(crate) fn withhold(&mut self, ballot: Ballot) {
        self.withheld = self.withheld.max(Some(ballot));
    }

    /// Returns the highest ballot whose promise was withheld.
    pub(crate) fn withheld(&self) -> Option<Ballot> {
        self.withheld
    }

    /// Schedules a campaign for soon after this replica's grants expire.
    pub(crate) fn arm_election_after_grants(&mut self, now: Time) {
        let until = self.leases.withheld_until(self.own, now).unwrap_or(now);
        // Add jitter, because other replicas may be waiting for the same expiry.
        let at = until.after(self.draw(self.election_jitter.max(self.heartbeat_interval)));
        self.arm_at(Timer::Election, at);
    }

    // --- connectivity and leader detection

    fn is_recent(&self, peer: &PeerState, at: Option<Time>, now: Time) -> bool {
        at.is_some_and(|at| at >= now.before(self.timeout_of(peer)))
    }

    /// Returns the peers that are connected in both directions. Rule E1.
    fn connected(&self, now: Time) -> impl Iterator<Item = &PeerState> {
        self.peers.iter().filter(move |peer| self.is_recent(peer, peer.echoed, now))
    }

    pub(crate) fn connected_peers(&self, now: Time) -> Vec<ReplicaId> {
        self.connected(now).map(|peer| peer.id).collect()
    }

    pub(crate) fn is_connected(&self, id: ReplicaId, now: Time) -> bool {
        self.connected(now).any(|peer| peer.id == id)
    }

    /// Returns whether a connected peer reports that it has promised `ballot`, durably or not.
    pub(crate) fn says_promised(&self, id: ReplicaId, ballot: Ballot, now: Time) -> bool {
        self.connected(now).any(|peer| peer.id == id && peer.promised == Some(ballot))
    }

    /// Returns the connected voters that report reaching a quorum.
    fn eligible_voters(&self, now: Time) -> impl Iterator<Item = &PeerState> {
        self.connected(now).filter(move |peer| {
            peer.votes
                && self.is_recent(peer, peer.heard_at, now)
                && peer.connectivity == Connectivity::Quorum
        })
    }

    pub(crate) fn can_lead(&self, id: ReplicaId, now: Time) -> bool {
        self.eligible_voters(now).any(|peer| peer.id == id)
    }

    /// Returns the connected voters that could lead, with their priorities.
    pub(crate) fn transfer_candidates(
        &self,
        now: Time,
    ) -> impl Iterator<Item = (Priority, ReplicaId)> {
        self.eligible_voters(now).map(|peer| (peer.priority, peer.id))
    }

    /// Records that a voter accepted `slot` under a ballot of this replica.
    pub(crate) fn note_vote(&mut self, id: ReplicaId, ballot: Ballot, slot: Slot) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.voted = peer.voted.max(Some((ballot, slot)));
        }
    }

    pub(crate) fn voted(&self, id: ReplicaId) -> Option<(Ballot, Slot)> {
        self.peers.iter().find(|peer| peer.id == id)?.voted
    }

    /// Returns the durable committed prefix that a peer last reported.
    pub(crate) fn durable_committed(&self, id: ReplicaId) -> Slot {
        self.peers
            .iter()
            .find(|peer| peer.id == id)
            .map_or(Slot::ZERO, |peer| peer.durable_committed)
    }

    /// Returns every peer's durable committed prefix, for state comparison.
    pub(crate) fn peers_durable_committed(&self) -> Vec<(ReplicaId, Slot)> {
        self.peers.iter().map(|peer| (peer.id, peer.durable_committed)).collect()
    }

    pub(crate) fn priority(&self) -> Priority {
        self.priority
    }

    /// Returns whether a heartbeat from the peer arrived recently.
    pub(crate) fn hears(&self, id: ReplicaId, now: Time) -> bool {
        self.peers.iter().any(|peer| peer.id == id && self.is_recent(peer, peer.heard_at, now))
    }

    /// Returns whether this replica and its connected peers form both kinds of quorum. Rule E2.
    pub(crate) fn reaches(&self, membership: &Membership, now: Time) -> bool {
        let mut reached = VoterSet::EMPTY;
        for id in self.connected(now).map(|peer| peer.id).chain([self.own]) {
            if let Some(voter) = membership.voter_index(id) {
                reached.insert(voter);
            }
        }

        let quorums = membership.quorums();
        quorums.is_prepare_quorum(reached) && quorums.is_accept_quorum(reached)
    }

    /// Returns the highest ballot of a quorum-connected leader heard directly and recently.
    pub(crate) fn heard_leader(&self, now: Time) -> Option<Ballot> {
        self.leader_within(now, |timeout| timeout)
    }

    /// Returns the leader to name in heartbeats: one heard recently enough that it will not time
    /// out before the next heartbeat.
    pub(crate) fn vouches_for(&self, now: Time) -> Option<Ballot> {
        let limit = self.vouching_timeout.unwrap_or(self.election_timeout);
        self.leader_within(now, |timeout| {
            timeout.min(limit).saturating_sub(self.heartbeat_interval)
        })
    }

    /// `age_max` gives the age up to which a claim counts, from the timeout for its sender.
    fn leader_within(&self, now: Time, age_max: impl Fn(Duration) -> Duration) -> Option<Ballot> {
        let recently = |ballot: &Ballot| now.before(age_max(self.timeout_for(ballot.leader())));
        let recent = self.claims.iter().filter(|(ballot, at)| *at >= recently(ballot));
        recent.map(|(ballot, _)| *ballot).max()
    }

    /// Returns whether a connected peer names a third replica as leader, and that replica has not
    /// denied it. A peer beyond the nearest quorum notices a failure too late to count.
    pub(crate) fn is_vouched(&self, now: Time) -> bool {
        self.connected(now).any(|peer| {
            self.is_recent(peer, peer.heard_at, now)
                && self.timeout_of(peer) <= self.election_timeout
                && peer.leader.is_some_and(|ballot| {
                    ballot.leader() != peer.id
                        && ballot.leader() != self.own
                        && !self.denies(ballot, now)
                })
        })
    }

    /// Returns whether the owner of `ballot` recently reported that it does not lead or reaches no
    /// quorum.
    fn denies(&self, ballot: Ballot, now: Time) -> bool {
        self.peers.iter().any(|peer| {
            peer.id == ballot.leader()
                && self.is_recent(peer, peer.heard_at, now)
                && (peer.leader != Some(ballot) || peer.connectivity == Connectivity::Partial)
        })
    }

    /// Returns the commit watermark in a heartbeat, if its sender is the leader.
    pub(crate) fn watermark(from: ReplicaId, heartbeat: &Heartbeat) -> Option<(Ballot, Slot)> {
        let ballot = heartbeat.leader.filter(|ballot| ballot.leader() == from)?;
        Some((ballot, heartbeat.committed))
    }
}

#[cfg(test)]
mod tests;
