//! The storm scheduler: a small cluster with a fault every few round trips.
//!
//! The other schedulers wait for election timers, so their runs have only a few ballots. Here
//! replicas campaign immediately, messages are filtered by kind or duplicated much later, and
//! records are lost while they are still needed. A bug that takes four coincidences shows up within
//! a few hundred seeds. The faults mirror the nondeterministic steps of the specification in
//! docs/spec, in the spirit of `FoundationDB`'s `BUGGIFY`.
//!
//! # Invariants
//!
//! - Every fault is one that protocol.md allows. Forced campaigns are, because safety does not
//!   depend on timers.

use core::time::Duration;

use super::portfolio::{log_uniform, swarm_weights, weighted};
use super::run::Limits;
use super::settings::draw_options;
use crate::ids::{ReplicaId, Time};
use crate::sim::cluster::options::{Options, Workload};
use crate::sim::env::disk::DiskFault;
use crate::sim::env::kind::Kind;
use crate::sim::env::network::{LinkQuality, Rule};
use crate::sim::env::rng::Rng;
use crate::sim::fault::{Fault, Side, Target};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A family of short faults.
#[derive(Clone, Copy, Debug)]
enum Burst {
    Campaign,
    Restart,
    Sever,
    /// One kind of message is dropped or delayed on some links.
    Filter,
    Hang,
    Pause,
    Transfer,
    Change,
    LoseRecord,
    /// A leader is outbid, but learns only of the chosen values.
    Usurp,
    /// Two leaders propose membership changes that reach no peer, and the next leader finds both.
    Rivals,
    WallClock,
}

const BURSTS: [Burst; 12] = [
    Burst::Campaign,
    Burst::Restart,
    Burst::Sever,
    Burst::Filter,
    Burst::Hang,
    Burst::Pause,
    Burst::Transfer,
    Burst::Change,
    Burst::LoseRecord,
    Burst::Usurp,
    Burst::Rivals,
    Burst::WallClock,
];

/// The message kinds that would reveal a higher ballot to a leader.
const REVEALING: [Kind; 5] =
    [Kind::Prepare, Kind::Accept, Kind::Commit, Kind::Reject, Kind::Heartbeat];

/// Draws a cluster with few replicas and a small window, so that faults keep hitting the same ones.
pub(crate) fn draw_cluster(seed: u64, limits: &Limits, rng: &mut Rng) -> Options {
    let within = |replicas: u16| replicas.clamp(limits.replicas_min, limits.replicas_max);
    let small = Limits { replicas_min: within(3), replicas_max: within(5), ..limits.clone() };
    let options = draw_options(seed, &small, rng);
    let changes = limits.changes && rng.chance(400);
    Options {
        newcomers: if changes { rng.between(1, 4) as u16 } else { 0 },
        window: *rng.pick(&[1, 2, 3, 4, 8]),
        disk_delay_max: log_uniform(rng, ms(1), ms(16)),
        apply_delay_max: log_uniform(rng, ms(1), ms(128)),
        tail_max: 2,
        commands_max: 1,
        temper: Workload::Hurried,
        ..options
    }
}

/// Draws the faults of a storm and the time at which it ends.
pub(crate) fn draw_faults(options: &Options, rng: &mut Rng) -> (Vec<(Time, Fault)>, Time) {
    let end = Time::ZERO.after(rng.duration(ms(1200), ms(2400)));
    let mut weights: [u64; BURSTS.len()] = swarm_weights(rng);
    // If membership changes are enabled, always include them.
    weights[Burst::Change as usize] = u64::from(options.newcomers.min(1)) * 32;
    weights[Burst::Campaign as usize] += 2;

    let gap = log_uniform(rng, ms(20), ms(160));
    let mut storm = Storm { options, rng, at: Time::ZERO, faults: Vec::new() };
    storm.begin();

    while storm.at < end {
        let burst = BURSTS[weighted(&weights, storm.rng)];
        storm.add_burst(burst);
        storm.wait(ms(1), gap);
    }

    // Drop membership changes if they are disabled. Faults past the end are moved to it, so each
    // burst completes.
    let faults = storm
        .faults
        .into_iter()
        .filter(|(_, fault)| options.newcomers > 0 || !matches!(fault, Fault::Change(_)));
    (faults.map(|(at, fault)| (at.min(end), fault)).collect(), end)
}

/// The fault list of a storm, while it is being drawn.
struct Storm<'a> {
    options: &'a Options,
    rng: &'a mut Rng,
    at: Time,
    faults: Vec<(Time, Fault)>,
}

impl Storm<'_> {
    fn push(&mut self, fault: Fault) {
        self.faults.push((self.at, fault));
    }

    fn wait(&mut self, low: Duration, high: Duration) {
        self.at = self.at.after(self.rng.duration(low, high));
    }

    fn founder(&mut self) -> ReplicaId {
        ReplicaId::new(self.rng.between(1, u64::from(self.options.replicas)) as u16)
    }

    fn begin(&mut self) {
        let loss = *self.rng.pick(&[0, 0, 100, 300]);
        self.push(Fault::Weather(LinkQuality { loss, ..LinkQuality::CALM }));
        if self.rng.chance(600) {
            let share = self.rng.between(50, 400);
            let within = log_uniform(self.rng, ms(50), ms(800));
            self.push(Fault::Echo(share as u32, within));
        }
        self.push(Fault::Campaign(Target::Any));
    }

    fn add_burst(&mut self, burst: Burst) {
        let time = log_uniform(self.rng, ms(5), self.options.config.election_timeout);
        let fault = match burst {
            Burst::Campaign => Fault::Campaign(Target::Any),
            Burst::Restart => Fault::Crash(Target::Any, time),
            Burst::Sever => {
                let side = *self.rng.pick(&[Side::Both, Side::In, Side::Out]);
                Fault::Sever(Target::Any, side, time * 2)
            }
            Burst::Filter => self.filter(time),
            Burst::Pause => Fault::Pause(Target::Leader, time * 3),
            Burst::Hang => Fault::Disk(self.founder(), DiskFault::Hang(time)),
            Burst::Transfer => Fault::Transfer(self.founder()),
            Burst::Change => Fault::Change(self.rng.bits()),
            Burst::LoseRecord => Fault::LoseRecord(Target::Any),
            Burst::WallClock => Fault::WallClock(self.founder(), self.rng.below(400).cast_signed()),
            Burst::Usurp => return self.usurp(),
            Burst::Rivals => return self.rivals(),
        };
        self.push(fault);
    }

    fn filter(&mut self, late: Duration) -> Fault {
        let of_votes = [Kind::Prepare, Kind::Promise, Kind::Accept, Kind::Accepted];
        let kinds: &[Kind] = if self.rng.chance(500) { &of_votes } else { &Kind::ALL };
        let kind = *self.rng.pick(kinds);
        let [from, to] = [(); 2].map(|()| self.rng.chance(400).then(|| self.founder()));
        match self.rng.below(5) {
            0 => Fault::Pass,
            1 => Fault::Delay(Rule { kind, from, to }, late),
            _ => Fault::Drop(Rule { kind, from, to }),
        }
    }

    /// Elects a random replica and then drops its Accepts.
    fn elect_and_mute(&mut self) -> ReplicaId {
        let leader = self.founder();
        self.push(Fault::Campaign(Target::One(leader)));
        self.wait(ms(15), ms(50));
        self.push(Fault::Drop(Rule { from: Some(leader), ..Rule::all(Kind::Accept) }));
        leader
    }

    fn hide_higher_ballots(&mut self, leader: ReplicaId) {
        for kind in REVEALING {
            self.push(Fault::Drop(Rule { to: Some(leader), ..Rule::all(kind) }));
        }
    }

    fn usurp(&mut self) {
        let leader = self.elect_and_mute();
        self.hide_higher_ballots(leader);
        // A slow clock delays its noticing that it lost its quorum.
        self.push(Fault::ClockRate(leader, self.options.clock_rate(300_000)));
        self.wait(ms(1), ms(40));
        self.push(Fault::Campaign(Target::Follower));

        let dark = log_uniform(self.rng, ms(50), ms(800));
        self.wait(dark, dark);
        self.push(Fault::ClockRate(leader, 1_000_000));
        self.push(Fault::Pass);
        self.push(Fault::Campaign(Target::Leader));
    }

    fn rivals(&mut self) {
        let first = self.elect_and_mute();
        self.hide_higher_ballots(first);
        self.wait(ms(1), ms(60));
        self.add_burst(Burst::Change);
        self.elect_and_mute();
        self.add_burst(Burst::Change);
        self.push(Fault::Pass);
        self.push(Fault::Campaign(Target::Leader));
    }
}
