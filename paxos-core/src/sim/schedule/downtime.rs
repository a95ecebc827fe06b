//! Measures how long a cluster is unavailable under a partial partition, and whether its leader
//! then stays stable.
//!
//! The partition is the only fault. As in the Omni-Paxos paper, downtime is measured in election
//! timeouts. Probe commands go to every bare replica that claims leadership, or to every whole
//! node, as from a client that knows all addresses.
//!
//! # Invariants
//!
//! - Only commands submitted after the cut count.
//! - Times are measured from the cut.

use core::fmt;
use core::time::Duration;

use bytes::Bytes;

use super::liveness::PROBE;
pub use super::liveness::SERVE_WITHIN;
use super::preset::Case;
use super::run::{Limits, Outcome, run_course};
use crate::ids::{ReplicaId, RequestNumber, Slot, Time};
use crate::output::Role;
use crate::port::Format;
use crate::sim::check::Invariant;
use crate::sim::cluster::Cluster;
use crate::sim::cluster::host::Fleet;
use crate::sim::cluster::options::Options;
use crate::sim::env::disk::CrashStorage;
use crate::value::Command;

/// Number of election timeouts for which no replica may campaign once service is restored.
pub const STAY: u32 = 100;
/// Election timeouts within which a healthy cluster must elect its first leader.
const BEGIN_WITHIN: u32 = 12;
/// Interval between probes until service is restored.
const PAUSE: Duration = Duration::from_millis(5);
/// Probes per election timeout while the leader must stay stable.
const LOOKS: u32 = 4;
/// Maximum clock drift in parts per million.
const SKEW: u32 = 1_000;

/// The measurements of one run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[doc(hidden)]
pub struct Downtime {
    /// The unit of measurement: the longest time from losing a leader to starting a campaign.
    pub election_timeout: Duration,
    /// Time from the cut until a replica first knows that a new command is committed.
    pub down: Duration,
    /// Time from the cut until a command submitted after the last campaign is known to be
    /// committed.
    pub settled: Duration,
    /// Elections won after the cut.
    pub elections: u64,
    /// The highest command latency while the leader was stable.
    pub slowest: Duration,
}

impl Downtime {
    /// Converts a duration to election timeouts.
    pub fn in_timeouts(&self, duration: Duration) -> f64 {
        duration.as_secs_f64() / self.election_timeout.as_secs_f64()
    }
}

impl fmt::Display for Downtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [down, settled, slowest] =
            [self.down, self.settled, self.slowest].map(|duration| self.in_timeouts(duration));
        write!(
            f,
            "down for {down:.2} election timeouts, settled after {settled:.2} with {} elections, \
             then the slowest command took {slowest:.2}",
            self.elections
        )
    }
}

/// The result of running one [`Case`].
#[derive(Clone, Debug)]
pub struct Measured {
    /// The outcome, which has a violation if a time limit was missed or an invariant failed.
    pub outcome: Outcome,
    /// The measurements, or `None` if the run ended early.
    pub downtime: Option<Downtime>,
}

/// Runs one seed of a case on storages formatted by `make`. Only `codec` and `trace_capacity` of
/// `limits` apply.
pub fn run_preset_on(
    seed: u64,
    case: Case,
    limits: &Limits,
    make: impl FnMut(Format) -> Box<dyn CrashStorage>,
) -> Measured {
    measure(Cluster::with_storage(preset_options(seed, case, limits), make), case, |_| ())
}

/// Runs one seed of a case with whole nodes built by `fleet`.
pub fn run_preset_of_hosts(
    seed: u64,
    case: Case,
    limits: &Limits,
    make: impl FnMut(Format) -> Box<dyn CrashStorage>,
    fleet: impl FnOnce(&mut Options) -> Box<dyn Fleet>,
) -> Measured {
    let mut options = preset_options(seed, case, limits);
    let fleet = fleet(&mut options);
    measure(Cluster::with_fleet(options, make, fleet), case, |_| ())
}

/// Runs a case with hosts of many groups. Calls `before_cut` once the cluster is serving.
pub fn run_preset_of_groups(
    options: Options,
    case: Case,
    make: impl FnMut(Format) -> Box<dyn CrashStorage>,
    fleet: Box<dyn Fleet>,
    before_cut: impl FnOnce(&mut Cluster),
) -> Measured {
    measure(Cluster::with_fleet(options, make, fleet), case, before_cut)
}

/// Returns the cluster options of one seed of a case.
pub fn preset_options(seed: u64, case: Case, limits: &Limits) -> Options {
    Options {
        clock_skew: SKEW,
        codec: limits.codec,
        trace_capacity: limits.trace_capacity,
        ..Options::new(seed, case.replicas)
    }
}

fn measure(cluster: Cluster, case: Case, before_cut: impl FnOnce(&mut Cluster)) -> Measured {
    let mut downtime = None;
    let outcome = run_course(cluster, |cluster| {
        downtime = course(cluster, case, before_cut);
        let verdict = cluster.fleet.as_mut().map_or(Ok(()), |fleet| fleet.verdict(true));
        if let Err(wrong) = verdict {
            cluster.check.fail(Invariant::Answers, || wrong);
        }
    });
    Measured { outcome, downtime }
}

/// Runs a case. Records a violation and returns `None` if a time limit is missed.
fn course(
    cluster: &mut Cluster,
    case: Case,
    before_cut: impl FnOnce(&mut Cluster),
) -> Option<Downtime> {
    let mut prober = Prober::default();
    let everybody: Vec<ReplicaId> = cluster.ids().collect();
    if let Some(fleet) = &mut cluster.fleet {
        fleet.reach(&everybody);
    }

    begin(cluster, &mut prober);
    before_cut(cluster);

    let leader = cluster.leader().filter(|_| cluster.violation().is_none())?;
    case.preset.apply(cluster, leader, |cluster, duration| {
        prober.ask_for(cluster, duration);
    });

    let cut = cluster.now;
    let before = won(cluster);
    let election_timeout = cluster.options.election_timeout();
    let (down, settled) = settle(cluster, &mut prober, cut)?;
    let slowest = stay(cluster, &mut prober, settled)?;
    let elections = won(cluster) - before;
    let [down, settled] = [down, settled].map(|at| at.since(cut));
    Some(Downtime { election_timeout, down, settled, elections, slowest })
}

/// Waits until all replicas follow a serving leader, and runs for a random time more.
fn begin(cluster: &mut Cluster, prober: &mut Prober) {
    let timeout = cluster.options.election_timeout();
    let limit = Time::ZERO.after(timeout * BEGIN_WITHIN);
    let is_agreed = |cluster: &Cluster| {
        let leader = cluster.leader()?;
        let follows = |id: ReplicaId| {
            let glance = cluster.glance(id)?;
            Some(glance.leader?.leader() == leader && glance.applied > Slot::ZERO)
        };
        cluster.ids().all(|id| follows(id) == Some(true)).then_some(leader)
    };

    while is_agreed(cluster).is_none() {
        if cluster.now > limit || cluster.violation().is_some() {
            return cluster.no_progress("no initial leader");
        }
        prober.ask_for(cluster, PAUSE);
    }

    let phase = cluster.rng.duration(Duration::ZERO, timeout);
    prober.ask_for(cluster, phase);
}

/// Waits for service after the cut. Returns the commit times of the first new command and of the
/// first one submitted after the last campaign.
fn settle(cluster: &mut Cluster, prober: &mut Prober, cut: Time) -> Option<(Time, Time)> {
    let limit = cut.after(cluster.options.election_timeout() * SERVE_WITHIN);
    let mut known = campaigns(cluster);
    let mut since = cut;
    let mut down = None;
    let mut settled = None;

    while cluster.now < limit && cluster.violation().is_none() {
        prober.ask_for(cluster, PAUSE);
        if campaigns(cluster) != known {
            known = campaigns(cluster);
            since = cluster.now;
            settled = None;
        }

        let newest = prober.newest_served(cluster);
        if newest >= Some(cut) {
            down = down.or(Some(cluster.now));
        }
        if newest >= Some(since) {
            settled = settled.or(Some(cluster.now));
        }
    }

    if down.is_none() || settled.is_none() {
        let what = if down.is_none() { "no new command" } else { "no stable leader" };
        cluster.no_progress(&format!("{what} within {SERVE_WITHIN} election timeouts of the cut"));
    }
    down.zip(settled)
}

/// Checks that commands commit and no replica campaigns. Returns the highest latency.
fn stay(cluster: &mut Cluster, prober: &mut Prober, settled: Time) -> Option<Duration> {
    let timeout = cluster.options.election_timeout();
    let before = campaigns(cluster);
    let mut slowest = Duration::ZERO;
    while cluster.now < settled.after(timeout * STAY) && cluster.violation().is_none() {
        let asked = cluster.now;
        prober.ask(cluster);

        let is_served = |cluster: &mut Cluster| prober.newest_served(cluster) >= Some(asked);
        let served = cluster.run_until_done(timeout, is_served);
        slowest = slowest.max(cluster.now.since(asked));

        if !served {
            cluster.no_progress("a command takes longer than an election timeout");
        } else if campaigns(cluster) != before {
            let after = cluster.now.since(settled);
            cluster.no_progress(&format!("a replica campaigns {after:?} after service resumed"));
        }
        cluster.run_until(asked.after(timeout / LOOKS));
    }
    cluster.violation().is_none().then_some(slowest)
}

fn campaigns(cluster: &Cluster) -> u64 {
    let processes = cluster.nodes.iter().filter_map(|node| node.process.as_ref());
    processes.map(|process| process.counters().campaigns).sum()
}

fn won(cluster: &Cluster) -> u64 {
    let processes = cluster.nodes.iter().filter_map(|node| node.process.as_ref());
    processes.map(|process| process.counters().elections_won).sum()
}

/// A client that submits probe commands.
#[derive(Debug, Default)]
struct Prober {
    requests: u64,
    /// Probes proposed at bare replicas and not yet committed there.
    open: Vec<(Time, ReplicaId, Slot, RequestNumber)>,
    newest: Option<Time>,
}

impl Prober {
    /// Runs for `duration`, probing periodically.
    fn ask_for(&mut self, cluster: &mut Cluster, duration: Duration) {
        let end = cluster.now.after(duration);
        while cluster.now < end && cluster.violation().is_none() {
            self.ask(cluster);
            let next = cluster.now.after(PAUSE);
            cluster.run_until(next.min(end));
            self.newest_served(cluster);
        }
    }

    /// Submits one probe to every replica that may be able to commit it.
    fn ask(&mut self, cluster: &mut Cluster) {
        for id in cluster.ids() {
            if cluster.fleet.is_some() {
                cluster.fleet_probes(id);
                continue;
            }
            if cluster.glance(id).is_none_or(|glance| glance.role != Role::Leader) {
                continue;
            }

            self.requests += 1;
            let request = RequestNumber::new(self.requests);
            let command = Command::apply(PROBE, request, Bytes::from_static(b"probe"));
            if let Some(Ok(proposed)) = cluster.propose(id, &[command]) {
                self.open.push((cluster.now, id, proposed.slot, request));
            }
        }
    }

    /// Returns the submission time of the newest probe known to be committed.
    fn newest_served(&mut self, cluster: &Cluster) -> Option<Time> {
        if let Some(fleet) = &cluster.fleet {
            return fleet.newest_served();
        }

        let newest = &mut self.newest;
        self.open.retain(|(asked, id, slot, request)| {
            let knows = cluster.glance(*id).is_some_and(|glance| glance.committed >= *slot);
            if knows && cluster.check.slot_of(PROBE, *request) == Some(*slot) {
                *newest = (*newest).max(Some(*asked));
            }
            // Drop the probe once its slot is committed, even if another leader's value took the
            // slot.
            !knows
        });
        *newest
    }
}
