//! The plan of a random run: the cluster and its timed faults, drawn from the seed.
//!
//! There are several schedulers because no single one finds every kind of bug: each is about ten
//! times better than the others at some kinds, and worse at others. See Groce et al., "Swarm
//! Testing", and the simulators of `TigerBeetle` and `FoundationDB`.
//!
//! # Invariants
//!
//! - The same seed and limits give the same plan.
//! - Every plan ends its faults in bounded time.

use core::fmt;
use core::str::FromStr;
use core::time::Duration;

use super::directed::Scenario;
use super::portfolio;
use super::run::Limits;
use super::settings::draw_options;
use super::storm;
use crate::ids::{ReplicaId, Time};
use crate::quorum::QuorumRule;
use crate::sim::cluster::options::Options;
use crate::sim::env::kind::Kind;
use crate::sim::env::rng::Rng;
use crate::sim::fault::Fault;
use crate::sim::fault::atlas::Atlas;

/// The scheduler that draws a run's faults.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum Profile {
    /// Every kind of fault may happen at any time, with fixed weights.
    Uniform,
    /// A random subset of the fault kinds, with random weights for kinds and replicas.
    Swarm,
    /// A short fault script aimed at a hard situation, see [`Scenario`].
    Directed,
    /// A small cluster with a short fault every few round trips: forced campaigns, late duplicates
    /// and lost records.
    Storm,
    /// One seed in five is a storm. The rest are uniform, swarm and directed in the ratio 4:4:2.
    #[default]
    Mixed,
}

impl Profile {
    /// Every profile.
    pub const ALL: [Self; 5] =
        [Self::Uniform, Self::Swarm, Self::Directed, Self::Storm, Self::Mixed];
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Uniform => "uniform",
            Self::Swarm => "swarm",
            Self::Directed => "directed",
            Self::Storm => "storm",
            Self::Mixed => "mixed",
        })
    }
}

/// The error for an unknown profile name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UnknownProfile(pub String);

impl fmt::Display for UnknownProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown profile `{}`", self.0)
    }
}

impl std::error::Error for UnknownProfile {}

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|profile| profile.to_string() == name);
        found.ok_or_else(|| UnknownProfile(name.to_owned()))
    }
}

/// The plan of one random run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster options.
    pub options: Options,
    /// The faults and their times, in time order.
    pub faults: Vec<(Time, Fault)>,
    /// For each message kind, the number of messages before a forced loss and before a forced
    /// duplicate.
    pub forced: Vec<(Kind, u32, u32)>,
    /// The time at which the faults end.
    pub end: Time,
    /// The replicas whose disks the faults may destroy.
    pub doomed: Vec<ReplicaId>,
    /// The scheduler that drew the faults. Never [`Profile::Mixed`].
    pub profile: Profile,
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Plan {
    /// Draws the plan of a seed.
    pub fn new(seed: u64, limits: &Limits) -> Self {
        let mut rng = Rng::new(seed ^ 0x00fa_0175);
        let profile = match limits.profile {
            // Use a separate generator so that this choice does not shift the other draws.
            Profile::Mixed if Rng::new(seed ^ 0x0057_0a31).chance(200) => Profile::Storm,
            Profile::Mixed => match rng.below(10) {
                0..=3 => Profile::Uniform,
                4..=7 => Profile::Swarm,
                _ => Profile::Directed,
            },
            Profile::Uniform | Profile::Swarm | Profile::Directed | Profile::Storm => {
                limits.profile
            }
        };
        if profile == Profile::Storm {
            let options = storm::draw_cluster(seed, limits, &mut rng);
            let (faults, end) = storm::draw_faults(&options, &mut rng);
            return Self { options, faults, forced: Vec::new(), end, doomed: Vec::new(), profile };
        }

        if profile == Profile::Directed {
            return Self::for_scenario(seed, limits, Scenario::of(seed, &mut rng));
        }

        let options = draw_options(seed, limits, &mut rng);
        let options = with_newcomers(options, limits);
        // One run in ten is longer, so that long pauses end within it.
        let length = if rng.chance(100) { (4000, 9000) } else { (1500, 3500) };
        let end = Time::ZERO.after(rng.duration(ms(length.0), ms(length.1)));
        let mut faults = if profile == Profile::Uniform {
            portfolio::draw_uniform(&options, end, &mut rng)
        } else {
            portfolio::draw_swarm(&options, end, &mut rng)
        };

        let atlas = Atlas::draw(&mut rng.fork(), &with_all_places(&options), end);
        let disks = atlas.faults.into_iter();
        faults.extend(disks.map(|(at, id, fault)| (at, Fault::Disk(id, fault))));

        let mut doomed = atlas.spent;
        if options.newcomers > 0 {
            // The disks that must stay intact depend on the future voters, which are not known yet.
            doomed.clear();
            faults.extend(draw_changes(&options, end));
        }

        let forced = |kind| (kind, rng.below(6) as u32, rng.below(6) as u32);
        let forced = Kind::ALL.into_iter().map(forced).collect();
        Self { options, faults: in_order(faults), forced, end, doomed, profile }
    }

    /// Adds address changes to 30% of the plans for whole-node runs, which cannot add or remove
    /// members. Uses a separate generator so that it does not shift the other draws.
    #[must_use]
    pub(crate) fn with_moves(mut self) -> Self {
        if Rng::new(self.options.seed ^ 0x00c4_a9e2).chance(300) {
            // A change fills a whole window with slots to apply, so keep the window small.
            self.options.window = self.options.window.min(16);
            self.faults.extend(draw_changes(&self.options, self.end));
            self.faults = in_order(self.faults);
        }
        self
    }

    /// Draws a plan that aims at one scenario.
    pub fn for_scenario(seed: u64, limits: &Limits, scenario: Scenario) -> Self {
        let mut rng = Rng::new(seed ^ 0x0005_9075);
        let mut options = draw_options(seed, limits, &mut rng);
        if scenario == Scenario::OldCopyElects {
            // Disable snapshots: a crash during one could make a peer forget the state that it
            // needs to reject the old copy of the directory.
            options.lives_apart = true;
            options.trim = false;
        }

        let (faults, end) = scenario.draw(&options, &mut rng);
        let faults = in_order(faults);
        let forced = Vec::new();
        Self { options, faults, forced, end, doomed: Vec::new(), profile: Profile::Directed }
    }
}

/// Enables membership changes in a quarter of the clusters. Uses a separate generator so that it
/// does not shift the other draws.
fn with_newcomers(options: Options, limits: &Limits) -> Options {
    let mut rng = Rng::new(options.seed ^ 0x00c4_a9e0);
    let changes = limits.changes && rng.chance(250);
    if !changes {
        return options;
    }

    // A change fills a whole window with slots to apply, so keep the window small.
    let window = options.window.min(16);
    Options { newcomers: rng.between(1, 6) as u16, window, ..options }
}

/// Returns options in which all potential members are voters, so that any of their disks may fail.
fn with_all_places(options: &Options) -> Options {
    if options.newcomers == 0 {
        return options.clone();
    }
    let replicas = options.replicas + options.newcomers;
    Options { replicas, quorums: QuorumRule::Majority, ..options.clone() }
}

/// Draws the operator's requests for membership changes.
fn draw_changes(options: &Options, end: Time) -> Vec<(Time, Fault)> {
    let mut rng = Rng::new(options.seed ^ 0x00c4_a9e1);
    let count = rng.between(2, 24);
    let at = |rng: &mut Rng| Time::ZERO.after(rng.duration(ms(50), end.since(Time::ZERO)));
    (0..count).map(|_| (at(&mut rng), Fault::Change(rng.bits()))).collect()
}

fn in_order(mut faults: Vec<(Time, Fault)>) -> Vec<(Time, Fault)> {
    faults.sort_by_key(|(at, _)| *at);
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::fault::FaultKind;

    #[test]
    fn profile_parses_from_its_name() {
        for profile in Profile::ALL {
            assert_eq!(profile.to_string().parse(), Ok(profile));
        }
        assert_eq!("all".parse::<Profile>(), Err(UnknownProfile("all".to_owned())));
    }

    #[test]
    fn mixed_profile_draws_each_scheduler_at_its_share() {
        let limits = Limits::default();
        let count =
            |wanted| (0..1000).filter(|seed| Plan::new(*seed, &limits).profile == wanted).count();
        for (profile, share) in [
            (Profile::Uniform, 320),
            (Profile::Swarm, 320),
            (Profile::Directed, 160),
            (Profile::Storm, 200),
        ] {
            assert!(count(profile).abs_diff(share) < 50, "{profile}: {}", count(profile));
        }
    }

    #[test]
    fn plans_are_sorted_bounded_and_deterministic() {
        for profile in Profile::ALL {
            let limits = Limits { profile, ..Limits::default() };
            for seed in 0..300 {
                let plan = Plan::new(seed, &limits);
                assert!(plan.faults.is_sorted_by_key(|(at, _)| *at), "{profile} {seed}");
                assert!(plan.faults.iter().all(|(at, _)| *at <= plan.end), "{profile} {seed}");
                assert!(plan.end.since(Time::ZERO) < Duration::from_secs(30), "{profile} {seed}");
                let again = Plan::new(seed, &limits);
                assert_eq!(plan.faults, again.faults);
            }
        }
    }

    #[test]
    fn every_kind_of_fault_is_in_the_plans_of_each_scheduler() {
        for profile in Profile::ALL {
            let limits = Limits { profile, ..Limits::default() };
            let mut seen = [0; FaultKind::ALL.len()];
            for seed in 0..400 {
                for (_, fault) in Plan::new(seed, &limits).faults {
                    seen[FaultKind::of(&fault).index()] += 1;
                }
            }

            for kind in FaultKind::ALL {
                // Only directed runs and storms target specific message kinds.
                let aimed = matches!(kind, FaultKind::Drop | FaultKind::Delay | FaultKind::Pass);
                let general = matches!(
                    kind,
                    FaultKind::Cut | FaultKind::Heal | FaultKind::Clog | FaultKind::Link
                );

                let stormy =
                    matches!(kind, FaultKind::Campaign | FaultKind::Echo | FaultKind::LoseRecord);
                let expected = match profile {
                    Profile::Mixed => true,
                    Profile::Storm => stormy || aimed,
                    _ if stormy => false,
                    Profile::Directed => {
                        !general
                            && !matches!(
                                kind,
                                FaultKind::Disk | FaultKind::CutFor | FaultKind::Change
                            )
                    }
                    Profile::Uniform | Profile::Swarm => !aimed,
                };
                assert!(!expected || seen[kind.index()] > 0, "{profile}: no {kind}");
            }
        }
    }
}
