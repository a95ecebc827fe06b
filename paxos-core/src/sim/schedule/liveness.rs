//! The liveness phase of a random run: heals a core of the cluster, leaves the rest faulty forever,
//! and requires progress within fixed limits.
//!
//! Healing every fault would hide a replica that disrupts the others indefinitely. The design
//! follows the liveness mode of `TigerBeetle`'s simulator.
//!
//! # Invariants
//!
//! - The core is up, fully connected, and contains a prepare and an accept quorum.
//! - No replica outside the core has two-way links to enough voters to lead.
//! - The set of faults does not change during this phase.

use core::time::Duration;

use bytes::Bytes;

use super::portfolio::{draw_link_quality, log_uniform};
use crate::ballot::Ballot;
use crate::ids::{ClientId, Priority, ReplicaId, RequestNumber, Slot, Time};
use crate::message::Connectivity;
use crate::quorum::VoterSet;
use crate::sim::check::Invariant;
use crate::sim::cluster::Cluster;
use crate::sim::cluster::host::Process;
use crate::sim::env::kind::Kind;
use crate::sim::env::network::{Flap, LinkQuality};
use crate::sim::env::rng::Rng;
use crate::sim::fault::inject::{ids_of, index_of};
use crate::sim::fault::{FaultAction, Target, Trigger, TriggeredFault};
use crate::value::Command;

/// The client that probes whether the cluster is serving again.
pub(crate) const PROBE: ClientId = ClientId::new(1_000_000);
/// Election timeouts within which a leader in the core must commit a new command: one to detect the
/// loss of the old leader, and up to three campaigns (invariants L1 and L9).
pub const SERVE_WITHIN: u32 = 4;
/// Election timeouts within which earlier client requests must be resolved: two elections, plus
/// time to fetch missing values (invariant L2).
pub(crate) const RESOLVE_WITHIN: u32 = 10;
/// Election timeouts within which all core members must catch up, on top of the time that clients
/// need.
pub(crate) const CONVERGE_WITHIN: u32 = 40;
/// Length of the idle phase in election timeouts, in one run of twenty. The leader must not change,
/// and nothing may stay in flight (invariant L3).
const IDLE: u32 = 20;
/// Maximum length of the idle phase in the other runs. An idle cluster reveals few bugs and would
/// otherwise take half of the events.
const SHORT_IDLE: u32 = 3;
/// The slowest and the fastest clock of the core, in millionths of the true speed.
pub(super) const CLOCKS: (u64, u64) = (900_000, 1_100_000);

/// The permanent fault of a replica outside the core.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum OutsiderFault {
    /// It runs, but its links are cut, one-way, lossy or flapping.
    Remote,
    /// It is down.
    Down,
    /// It is paused.
    Paused,
    /// Its clock is frozen, but it still answers.
    Frozen,
    /// It crashes whenever it sends a heartbeat.
    Crashing,
}

const OUTSIDER_FAULTS: [OutsiderFault; 8] = [
    OutsiderFault::Remote,
    OutsiderFault::Remote,
    OutsiderFault::Remote,
    OutsiderFault::Remote,
    OutsiderFault::Down,
    OutsiderFault::Paused,
    OutsiderFault::Frozen,
    OutsiderFault::Crashing,
];

/// A set of replicas that can serve without the others.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Core {
    pub(crate) members: VoterSet,
    /// The core's longest election timeout including jitter, in true time.
    pub(super) timeout: Duration,
}

impl Core {
    pub(crate) fn holds(&self, id: ReplicaId) -> bool {
        self.members.contains(index_of(id))
    }
}

/// Heals a random core and records a violation unless it makes progress.
pub(crate) fn demand_progress(cluster: &mut Cluster) {
    let core = cluster.settle_core();
    let is_alone_and_damaged =
        core.members.len() == 1 && ids_of(core.members).all(|only| cluster.may_lack(only));
    let is_stranded = !cluster.may_serve(core.members)
        || is_alone_and_damaged
        || cluster.has_lost_only_copy(core.members);
    if cluster.options.newcomers > 0 && is_stranded {
        // A replica was lost just as a change made it necessary, or a change removed every peer
        // that could repair the last one. The protocol promises no progress then.
        cluster.totals.stranded += 1;
        return cluster.remark("too many disks are lost".to_owned());
    }

    let since = cluster.now;
    let steps = [serves_again, resolves, converges, outwaits_stale_connectivity, stays_idle];
    for step in steps {
        step(cluster, core, since);
        if cluster.violation().is_some() {
            return;
        }
    }
}

impl Cluster {
    /// Heals a random core, makes the faults of all other replicas permanent, and returns the core.
    pub(crate) fn settle_core(&mut self) -> Core {
        let members = self.draw_core();
        self.network.calm();
        self.fault_state.disarm();

        let quick = self.options.config.heartbeat_interval / 8;
        self.options.disk_delay_max = self.options.disk_delay_max.min(quick);
        self.options.apply_delay_max = self.options.apply_delay_max.min(quick);

        let mut timeout = Duration::ZERO;
        for id in self.ids().filter(|id| members.contains(index_of(*id))) {
            let rate = self.node(id).clock.rate.clamp(CLOCKS.0, CLOCKS.1);
            let rate = self.options.clock_rate(rate);
            self.set_clock_rate(id, rate);
            self.resume(id);
            self.calm_disk(id);
            let config = &self.node(id).config;
            let local = config.election_timeout + config.election_jitter;
            let nanos = local.as_nanos() * 1_000_000 / u128::from(rate);
            timeout = timeout.max(Duration::from_nanos(nanos as u64));
            self.restart(id);
        }

        self.core = Some(members);
        let ids: Vec<ReplicaId> = ids_of(members).collect();
        if let Some(fleet) = &mut self.fleet {
            fleet.reach(&ids);
        }

        self.remark(format!("the core is {ids:?}"));
        for id in self.ids() {
            if !members.contains(index_of(id)) {
                self.leave_outside(id, members);
            }
        }
        Core { members, timeout }
    }

    /// Draws the core from the replicas whose disks are not lost.
    fn draw_core(&mut self) -> VoterSet {
        let mut left: Vec<ReplicaId> = self.ids().filter(|id| !self.is_lost(*id)).collect();
        if self.options.newcomers > 0 {
            // Exclude removed replicas and include those that may still join. One that stopped on a
            // misdirected read is eligible, because it restarts.
            left.retain(|id| self.node(*id).halted.is_none());
            left.extend(ids_of(self.unprovisioned()));
        }

        let mut core = VoterSet::EMPTY;
        // A joining member may be promoted at any moment, and is needed from then on.
        for membership in self.check.needed() {
            for joining in membership.joining().iter().filter(|of| !self.is_lost(of.id)) {
                core.insert(index_of(joining.id));
            }
        }

        left.retain(|id| !core.contains(index_of(*id)));
        let everybody = self.rng.chance(250);
        let spare = self.rng.below(3);
        let mut more = spare;
        let mut lacking = VoterSet::EMPTY;
        for id in self.ids().filter(|id| self.may_lack(*id)) {
            lacking.insert(index_of(id));
        }

        while !left.is_empty() {
            if self.may_serve(core.without(lacking)) && !everybody {
                if more == 0 {
                    break;
                }
                more -= 1;
            }
            let index = self.rng.below(left.len() as u64) as usize;
            core.insert(index_of(left.swap_remove(index)));
        }

        let mut forgotten = VoterSet::EMPTY;
        for id in ids_of(core).filter(|id| self.is_forgotten(*id, core)) {
            forgotten.insert(index_of(id));
        }
        core.without(forgotten)
    }

    /// Returns whether a replica has lost log records, or may discover that on a read. Until they
    /// are repaired it may ignore a Prepare or report lost votes, so the others must form a quorum
    /// without it (protocol.md §19).
    fn may_lack(&self, id: ReplicaId) -> bool {
        match self.status(id) {
            Some(status) => status.repairing.is_some() || self.check.has_rotted_unseen(id),
            None => self.check.has_rotted(id),
        }
    }

    /// Returns whether the only voter has lost chosen values, and no other of these replicas has
    /// committed any of them.
    fn has_lost_only_copy(&self, places: VoterSet) -> bool {
        let [voter] = self.check.newest().voters() else { return false };
        let needed = self.check.needed();
        if !needed.iter().all(|known| matches!(known.voters(), [only] if only.id == voter.id)) {
            return false;
        }
        let Some(own) = self.status(voter.id).filter(|status| status.repairing.is_some()) else {
            return false;
        };

        let mut statuses = ids_of(places).filter_map(|id| self.status(id));
        statuses.all(|status| status.committed <= own.committed)
    }

    /// Returns whether these replicas contain both quorums of every needed membership.
    fn may_serve(&self, places: VoterSet) -> bool {
        self.check.needed().iter().all(|membership| {
            let set = membership.voters_where(|id| places.contains(index_of(id)));
            let quorums = membership.quorums();
            quorums.is_prepare_quorum(set) && quorums.is_accept_quorum(set)
        })
    }

    /// Returns the core replicas that are members, or may not know yet that they were removed.
    fn serving(&self, core: Core) -> impl Iterator<Item = ReplicaId> {
        let newest = self.check.newest();
        let serves = move |id: &ReplicaId| {
            newest.contains(*id)
                || !self.is_permanently_down(*id) && !self.is_forgotten(*id, core.members)
        };
        self.ids().filter(move |id| core.holds(*id)).filter(serves)
    }

    /// Returns whether a removed replica knows no current member in the core, so that it is never
    /// told of its removal and can do nothing.
    fn is_forgotten(&self, id: ReplicaId, core: VoterSet) -> bool {
        let newest = self.check.newest();
        match &self.node(id).process {
            Some(Process::Replica(replica)) => {
                let tells =
                    |peer: &ReplicaId| core.contains(index_of(*peer)) && newest.contains(*peer);
                let knows = replica.peers().iter().any(tells);
                !newest.contains(id) && !knows
            }
            Some(Process::Host(_)) | None => false,
        }
    }

    /// Returns whether a replica was not wiped, has stopped, or knows no member to contact.
    fn is_harmless(&self, id: ReplicaId, core: Core) -> bool {
        !self.is_wiped(id) || self.has_stopped(id) || self.is_forgotten(id, core.members)
    }

    /// Returns whether membership changes are complete: all serving replicas know the newest epoch,
    /// and none is joining.
    fn is_changed(&self, core: Core) -> bool {
        let newest = self.check.newest();
        let joining = newest.joining().iter().any(|joining| core.holds(joining.id));
        !joining
            && self.serving(core).all(|id| {
                let status = self.status(id);
                newest.contains(id) && status.is_some_and(|s| s.epoch == newest.epoch())
            })
    }

    fn leave_outside(&mut self, id: ReplicaId, core: VoterSet) {
        if self.is_wiped(id) {
            // A wiped replica must halt as soon as it reaches a peer.
            self.resume(id);
            self.set_clock_rate(id, 1_000_000);
            self.restart(id);
            self.remark(format!("{id} lost its disk, and is heard"));
            return;
        }

        let fault = if self.options.newcomers > 0 {
            // An intermittently reachable replica could be promoted to voter and become needed.
            OutsiderFault::Down
        } else {
            *self.rng.pick(&OUTSIDER_FAULTS)
        };
        self.remark(format!("{id} stays outside: {fault:?}"));

        match fault {
            OutsiderFault::Remote => {
                self.resume(id);
                self.restart(id);
            }
            OutsiderFault::Down => {
                self.crash(id);
                self.fault_state.down.insert(index_of(id));
            }
            OutsiderFault::Paused => {
                self.restart(id);
                self.node_mut(id).paused_until = Time::from_nanos(u64::MAX);
            }
            OutsiderFault::Frozen => {
                self.restart(id);
                // Freeze the clock, or slow it as far as the lease terms allow.
                let still = self.options.clock_rate(0);
                self.set_clock_rate(id, still);
            }
            OutsiderFault::Crashing => {
                self.restart(id);
                let down = self.options.config.heartbeat_interval;
                let down = log_uniform(&mut self.rng, down, down * 8);
                self.arm_trigger(TriggeredFault {
                    whom: Target::One(id),
                    cue: Trigger::Sending(Kind::Heartbeat),
                    after: 0,
                    times: u32::MAX,
                    blow: FaultAction::Crash(down),
                });
            }
        }
        self.break_links(id, core);
    }

    /// Cuts at least one direction to enough core members that this replica cannot lead, and gives
    /// its other links random faults.
    fn break_links(&mut self, id: ReplicaId, core: VoterSet) {
        let mut severed = VoterSet::EMPTY;
        let mut left: Vec<ReplicaId> = ids_of(core).collect();
        loop {
            let reached = self.format.membership.all_voters().without(severed);
            let quorums = self.format.membership.quorums();
            let leads = quorums.is_prepare_quorum(reached) && quorums.is_accept_quorum(reached);
            if left.is_empty() || !leads && self.rng.chance(500) {
                break;
            }
            let index = self.rng.below(left.len() as u64) as usize;
            severed.insert(index_of(left.swap_remove(index)));
        }

        for other in self.ids().filter(|other| *other != id) {
            let choice = self.rng.below(if severed.contains(index_of(other)) { 3 } else { 7 });
            match choice {
                0 => self.network.cut(id, other),
                1 => self.network.cut(other, id),
                2 => {
                    self.network.cut(id, other);
                    self.network.cut(other, id);
                }
                3 => {
                    let flap = self.draw_flap();
                    self.network.flap(id, other, flap);
                    let flap = if self.rng.chance(500) { flap } else { self.draw_flap() };
                    self.network.flap(other, id, flap);
                }
                4 => {
                    let quality = draw_link_quality(&mut self.rng);
                    self.network.set_link_quality(id, other, Some(quality));
                }
                5 => {
                    let quality = LinkQuality { loss: 900, ..draw_link_quality(&mut self.rng) };
                    self.network.set_link_quality(other, id, Some(quality));
                }
                _ => {}
            }
        }
    }

    pub(crate) fn draw_flap(&mut self) -> Flap {
        let timeout = self.options.election_timeout();
        let period = log_uniform(&mut self.rng, Duration::from_millis(10), timeout * 4);
        Flap { period, open: period * self.rng.between(1, 9) as u32 / 10 }
    }

    /// Returns the core replica that claims leadership with the highest ballot.
    fn leader_in(&self, core: Core) -> Option<ReplicaId> {
        let members = self.ids().filter(|id| core.holds(*id));
        members.filter_map(|id| self.process(id)?.reign()).max().map(Ballot::leader)
    }

    fn priority_of(&self, ballot: Ballot) -> Priority {
        self.node(ballot.leader()).config.priority
    }

    fn describe(&self) -> String {
        let of = |id: ReplicaId| match self.status(id) {
            Some(s) => format!(
                "r{}: {} of {:?}, promised {:?}, committed {}, applied {}, in flight {}, \
                 unproved {}, votes {}, ahead {}, {:?}; ",
                id.number(),
                s.role,
                s.leader.map(|ballot| ballot.to_string()),
                s.promised.map(|ballot| ballot.to_string()),
                s.committed.number(),
                s.applied.number(),
                s.slots_in_flight,
                s.writes_pending,
                s.votes_held,
                s.values_ahead,
                s.connectivity,
            ),
            None => format!("r{}: down; ", id.number()),
        };
        let core = self.core.map(|core| ids_of(core).collect::<Vec<_>>());
        format!("core {core:?}; {}", self.ids().map(of).collect::<String>())
    }

    /// Records a progress violation with the state of every replica.
    pub(crate) fn no_progress(&mut self, what: &str) {
        let detail = self.describe();
        self.check.fail(Invariant::Progress, || format!("{what}: {detail}"));
    }

    /// Describes any unfinished work at a replica that should be idle. Only a peer that keeps
    /// restarting causes endless disk work.
    fn leftover(&self, id: ReplicaId) -> Option<&'static str> {
        let Some(status) = self.status(id) else {
            return Some("it is down");
        };
        if !self.is_quiet(id) || status.writes_pending > 0 {
            return Some("work for its disk or state machine");
        }
        if status.messages_waiting > 0 {
            return Some("messages that wait for its disk");
        }

        let is_reached = |peer| self.core.is_none_or(|core| core.contains(index_of(peer)));
        if status.flows.iter().any(|flow| flow.slots > 0 && is_reached(flow.peer)) {
            return Some("unacknowledged proposals");
        }
        self.lag(id)
    }

    /// Describes how a core replica is behind or still busy, if it is.
    fn lag(&self, id: ReplicaId) -> Option<&'static str> {
        let Some(status) = self.status(id) else {
            return Some("it is down");
        };

        let prefix = self.check.chosen_prefix();
        let window = self.format.membership.window() as usize;
        let leftovers = [
            (status.committed != prefix, "a committed prefix behind the chosen one"),
            (status.applied != prefix, "values that are not applied"),
            (status.slots_in_flight > 0, "slots in flight"),
            (status.bytes_in_flight > 0, "bytes in flight"),
            (status.values_ahead > 0, "chosen values behind a gap"),
            (status.slots_being_applied > 0, "slots being applied"),
            (status.reads_waiting > 0, "pending reads"),
            (status.quorum_reads_waiting > 0, "pending quorum reads"),
            (status.transferring.is_some(), "a leadership transfer in progress"),
            // Votes that no later leader asked for stay until their slot is decided.
            (status.votes_held > 2 * window, "more votes than twice the window"),
        ];
        leftovers.into_iter().find(|(is_left, _)| *is_left).map(|(_, what)| what)
    }
}

/// Requires a leader to commit a new command soon after the faults end. A client's command counts
/// as well as a probe, because it may occupy the only slot of the window. Any slot above those
/// proposed earlier holds a new command.
fn serves_again(cluster: &mut Cluster, core: Core, since: Time) {
    let before = cluster.check.last_slot();
    let pause = cluster.options.config.heartbeat_interval / 2;
    let mut next = cluster.now;
    let mut request = 0;
    let mut asked: Vec<(ReplicaId, Slot, RequestNumber)> = Vec::new();

    let served = cluster.run_until_done(core.timeout * SERVE_WITHIN, |cluster| {
        let newest = cluster.fleet.as_ref().and_then(|fleet| fleet.newest_served());
        if newest >= Some(since) {
            return true;
        }

        let knows = |id| cluster.process(id).is_some_and(|it| it.committed() > before);
        if cluster.fleet.is_none() && cluster.leader_in(core).is_some_and(knows) {
            return true;
        }

        for (id, slot, number) in &asked {
            if cluster.check.slot_of(PROBE, *number) == Some(*slot) {
                let glance = cluster.glance(*id);
                return glance.is_some_and(|glance| glance.committed >= *slot);
            }
        }

        if cluster.now < next {
            return false;
        }

        if let Some(id) = cluster.leader_in(core) {
            next = cluster.now.after(pause);
            if cluster.fleet.is_some() {
                cluster.fleet_probes(id);
                return false;
            }

            request += 1;
            let number = RequestNumber::new(request);
            let command = Command::apply(PROBE, number, Bytes::from_static(b"probe"));
            if let Some(Ok(proposed)) = cluster.propose(id, &[command]) {
                asked.push((id, proposed.slot, number));
            }
        }
        false
    });

    if !served {
        let timeouts = SERVE_WITHIN;
        cluster.no_progress(&format!("no new command chosen within {timeouts} election timeouts"));
    }
}

/// Requires the requests from before the end of the faults to be resolved.
fn resolves(cluster: &mut Cluster, core: Core, since: Time) {
    let limit = since.after(core.timeout * RESOLVE_WITHIN);
    let within = limit.since(cluster.now);
    let poll = Duration::from_millis(5);
    let mut next = cluster.now;
    let resolved = cluster.run_until_done(within, |cluster| {
        if cluster.now < next {
            return false;
        }
        next = cluster.now.after(poll);
        let asks = |id| cluster.serving(core).any(|serving| serving == id);
        cluster.clients.iter().all(|client| !client.waits_since(since, asks))
    });

    if !resolved {
        let timeouts = RESOLVE_WITHIN;
        cluster.no_progress(&format!("requests unresolved after {timeouts} election timeouts"));
    }
}

/// Requires all commands to be resolved, all chosen values to be applied in the core, and all wiped
/// replicas to have stopped.
fn converges(cluster: &mut Cluster, core: Core, _since: Time) {
    let left = cluster.commands_left();
    // Allow extra time for the commands that clients have yet to send.
    let timeouts = CONVERGE_WITHIN + u32::try_from(left).unwrap_or(u32::MAX / 2) / 2;
    let poll = Duration::from_millis(5);
    let mut next = Time::ZERO;
    let mut leader = (None, cluster.now);

    let done = cluster.run_until_done(core.timeout * timeouts, |cluster| {
        if cluster.now < next {
            return false;
        }

        next = cluster.now.after(poll);

        // A replaced directory that delayed the newcomers may have stopped without a halt.
        cluster.provision_newcomers();

        // Messages from the fault phase can still depose a leader for one timeout.
        let agreed = agreed_leader(cluster, core);
        if agreed != leader.0 {
            leader = (agreed, cluster.now);
        }

        let settled = cluster.now.since(leader.1) > core.timeout;
        agreed.is_some()
            && settled
            && cluster.open_clients() == 0
            && cluster.serving(core).all(|id| cluster.lag(id).is_none())
            && cluster.is_changed(core)
            && cluster.ids().all(|id| cluster.is_harmless(id, core))
    });

    if !done {
        let open = cluster.open_clients();
        let agreed = agreed_leader(cluster, core).map(|ballot| ballot.to_string());
        let left: Vec<_> =
            cluster.serving(core).filter_map(|id| Some((id, cluster.lag(id)?))).collect();
        let serving: Vec<_> = cluster.ids().filter(|id| !cluster.is_harmless(*id, core)).collect();
        cluster.no_progress(&format!(
            "not converged: {open} clients wait, leader {agreed:?}, left {left:?}, lost and \
             not stopped {serving:?}"
        ));
    }
}

/// Returns the ballot that all serving core replicas follow, if its leader leads and reaches a
/// quorum.
fn agreed_leader(cluster: &Cluster, core: Core) -> Option<Ballot> {
    let mut leaders = cluster.serving(core).map(|id| cluster.process(id)?.leader());
    let first = leaders.next()??;
    let leads = leaders.all(|leader| leader == Some(first))
        && core.holds(first.leader())
        && cluster.process(first.leader()).is_some_and(|leader| {
            leader.reign().is_some() && leader.connectivity() == Connectivity::Quorum
        });
    leads.then_some(first)
}

/// Draws the length of the idle phase in election timeouts. Uses a separate generator so that it
/// does not shift earlier draws.
fn draw_idle(seed: u64) -> u32 {
    let mut rng = Rng::new(seed ^ 0x0000_4e57);
    if rng.chance(50) { IDLE } else { rng.between(1, SHORT_IDLE.into()) as u32 }
}

/// Delays the idle phase if an outsider may still campaign. A replica that was cut off believes it
/// is connected for one election timeout by its own clock (E1).
fn outwaits_stale_connectivity(cluster: &mut Cluster, core: Core, since: Time) {
    let left = (cluster.options.election_timeout() * 2).saturating_sub(cluster.now.since(since));
    let may_campaign = |id| {
        let status = cluster.status(id).filter(|_| !core.holds(id));
        status.is_some_and(|s| s.connectivity == Connectivity::Quorum && s.leader.is_none())
    };
    if !left.is_zero() && cluster.ids().any(may_campaign) {
        cluster.run_for(left);
        converges(cluster, core, since);
    }
}

/// Requires a stable leader and nothing left in flight.
///
/// Two leader changes are allowed: a transfer to a replica of higher priority, and one change for
/// each outsider that promised a higher ballot earlier. The leader must step down when it hears of
/// such a ballot, because it might need that replica.
fn stays_idle(cluster: &mut Cluster, core: Core, since: Time) {
    let ballot = agreed_leader(cluster, core);
    let outside = cluster.ids().filter(|id| !core.holds(*id));
    let mut excuses = outside.filter(|id| cluster.promised(*id) > ballot).count();
    let rest = core.timeout * draw_idle(cluster.options.seed);
    let begin = cluster.now;

    loop {
        let before = agreed_leader(cluster, core);
        cluster.run_for(rest);

        // A leadership transfer may be in progress right now.
        let settled = |cluster: &mut Cluster| agreed_leader(cluster, core).is_some();
        let _ = cluster.run_until_done(core.timeout * SERVE_WITHIN, settled);
        let after = agreed_leader(cluster, core);
        if before == after {
            break;
        }

        // Each such transfer raises the priority, so the loop ends.
        if let (Some(before), Some(after)) = (before, after)
            && cluster.priority_of(before) < cluster.priority_of(after)
        {
            continue;
        }

        if excuses == 0 {
            return cluster.no_progress(&format!("no stable leader: {before:?}, then {after:?}"));
        }

        excuses -= 1;
        converges(cluster, core, since);
        if cluster.violation().is_some() {
            return;
        }
    }

    let mut busy: Vec<ReplicaId> = cluster.serving(core).collect();
    // A short idle phase does not shorten the time allowed to finish.
    let left = (core.timeout * IDLE).saturating_sub(cluster.now.since(begin)) + core.timeout;
    let idle = cluster.run_until_done(left, |cluster| {
        busy.retain(|id| cluster.leftover(*id).is_some());
        busy.is_empty()
    });
    if !idle {
        let what: Vec<_> = busy.iter().map(|id| (*id, cluster.leftover(*id))).collect();
        let detail = cluster.describe();
        cluster.check.fail(Invariant::EmptyWhenIdle, || format!("{what:?}: {detail}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_run_idles_and_one_in_twenty_idles_long() {
        let mut stays_idle = [0; IDLE as usize + 1];
        for seed in 0..8000 {
            stays_idle[draw_idle(seed) as usize] += 1;
        }

        assert!((320..480).contains(&stays_idle[IDLE as usize]), "{stays_idle:?}");
        assert!(
            stays_idle[1..=SHORT_IDLE as usize].iter().all(|count| *count > 2000),
            "{stays_idle:?}"
        );
        assert_eq!(stays_idle.iter().filter(|count| **count > 0).count(), SHORT_IDLE as usize + 1);
    }
}
