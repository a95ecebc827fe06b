//! The test layers: the command that each runs, and the verdicts that it can return.

use std::fmt;

use serde::Deserialize;

/// A group of tests that can catch a mutant.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd)]
#[serde(try_from = "String")]
pub(crate) enum Layer {
    /// Type checking, and `compile_fail` documentation tests.
    Compile,
    /// The tests of the protocol's rules, histories and scripts.
    Rules,
    /// Parts of the core compared with reference models, exhaustively or on random inputs.
    Properties,
    /// The encoding tests of messages and values.
    Codec,
    /// Simulator seeds on simple disks.
    SeedsCore,
    /// Ten times as many seeds of the storm profile, half with leases, in a release build.
    Storms,
    /// Storm seeds on whole nodes, in a release build.
    StormsNode,
    /// Simulator seeds on the real log, over a simulated file system.
    SeedsLog,
    /// Simulator seeds on whole nodes.
    SeedsNode,
    /// The model checker's basic world, explored exhaustively.
    Model,
    /// The world with three ballots. This and the next four are limited to `STATES_MAX` per part.
    ModelBallots,
    /// The world with two slots and a gap.
    ModelGap,
    /// The world with membership changes.
    ModelMembers,
    /// The world with reads.
    ModelReads,
    /// The world with leases.
    ModelLeases,
    /// Random walks through the world that combines all features.
    ModelWalks,
    /// The small world of the model of restores.
    ModelRestores,
    /// The tests of the model of audits and panics.
    ModelAudits,
    /// The tests of the log.
    Log,
    /// The unit tests of the host.
    HostUnit,
    /// Nodes in one process.
    Host,
    /// The tests of the service and of tables.
    Service,
    /// The tests of the QUIC transport.
    Quic,
    /// The simulation of the sharded store.
    Store,
}

const ALL: [Layer; 24] = [
    Layer::Compile,
    Layer::Rules,
    Layer::Properties,
    Layer::Codec,
    Layer::SeedsCore,
    Layer::Storms,
    Layer::StormsNode,
    Layer::SeedsLog,
    Layer::SeedsNode,
    Layer::Model,
    Layer::ModelBallots,
    Layer::ModelGap,
    Layer::ModelMembers,
    Layer::ModelReads,
    Layer::ModelLeases,
    Layer::ModelWalks,
    Layer::ModelRestores,
    Layer::ModelAudits,
    Layer::Log,
    Layer::HostUnit,
    Layer::Host,
    Layer::Service,
    Layer::Quic,
    Layer::Store,
];

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Compile => "compile",
            Self::Rules => "rules",
            Self::Properties => "properties",
            Self::Codec => "codec",
            Self::SeedsCore => "seeds-core",
            Self::Storms => "storms",
            Self::StormsNode => "storms-node",
            Self::SeedsLog => "seeds-log",
            Self::SeedsNode => "seeds-node",
            Self::Model => "model",
            Self::ModelBallots => "model-s1",
            Self::ModelGap => "model-s2",
            Self::ModelMembers => "model-s3",
            Self::ModelReads => "model-r",
            Self::ModelLeases => "model-l",
            Self::ModelWalks => "model-w",
            Self::ModelRestores => "model-restores",
            Self::ModelAudits => "model-audits",
            Self::Log => "log",
            Self::HostUnit => "host-unit",
            Self::Host => "host",
            Self::Service => "service",
            Self::Quic => "quic",
            Self::Store => "store",
        })
    }
}

impl TryFrom<String> for Layer {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        let layer = ALL.into_iter().find(|layer| layer.to_string() == name);
        layer.ok_or_else(|| format!("unknown layer {name}"))
    }
}

/// The result of one layer on one mutant.
#[derive(Debug)]
pub(crate) enum Verdict {
    Caught {
        /// The start of the failure message.
        words: String,
        /// The test that failed, or `seed N`.
        killer: Option<String>,
        seconds: f64,
    },
    /// The layer timed out before any test failed.
    TimedOut {
        seconds: f64,
    },
    Survived {
        seconds: f64,
    },
    DoesNotBuild(String),
    Stale(String),
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught { words, seconds, .. } => write!(f, "{words} [{seconds:.1} s]"),
            Self::TimedOut { seconds } => write!(f, "timed out after {seconds:.0} s"),
            Self::Survived { seconds } => write!(f, "SURVIVED [{seconds:.1} s]"),
            Self::DoesNotBuild(why) => write!(f, "DOES NOT BUILD: {why}"),
            Self::Stale(why) => write!(f, "STALE: {why}"),
        }
    }
}

/// The default number of seeds per layer.
pub(crate) const SEEDS: u64 = 2000;
/// The seeds of the sharded store, of which its tests alone run fewer.
const STORE_SEEDS: u64 = 200;
/// A node seed costs as much as this many core seeds.
const NODE_SHARE: u64 = 20;
/// The seed multiplier for release builds.
const MANY: u64 = 10;

/// The state limit per model part, which takes a few seconds.
const STATES_MAX: u64 = 400_000;

const QUIC_TARGETS: &[&str] = &["--lib", "--test=quic", "--test=tcp", "--test=tcp_plain"];

/// Name prefixes of the simulator tests, which read their seed count from `SEEDS`.
const SEEDS_OF_CORE: &str = "random::";
const SEEDS_OF_LOG: &str = "simulated::";
/// Those among them that run the seeds from `FIRST_SEED` on, rather than fixed ones.
const SEEDED_OF_CORE: [&str; 2] = ["random::random_seeds_", "random::r47_"];
const SEEDED_OF_LOG: [&str; 1] = ["simulated::no_seed_breaks_"];
const BYTES: [&str; 2] = ["codec::", "golden::"];
/// Tests that target no specific rule: random runs, pinned seeds, codecs and the tools.
const NO_RULES: [&str; 8] = [
    "sim::",
    SEEDS_OF_CORE,
    "directed_scenarios::",
    "regressions::seeds",
    "linearizability::",
    "traces::",
    "codec::",
    "golden::",
];
const PROPERTIES: [&str; 7] = [
    "reference_model::",
    "quorum::weights_intersect",
    "quorum::counts_intersect",
    "quorum::sets_intersect",
    "sessions::table_matches_reference_model",
    "single::changes_of_a_register",
    "single::one_value_is_chosen",
];
/// These take a hundred times as long as all other rules together.
const SLOW: [&str; 9] = [
    "presets::",
    "elections::e12_a_cluster",
    "rejoin::rejoin_after_1_000_election_timeouts",
    "salvage::b6_salvage_keeps_every_value_chosen",
    "flow::slow_follower_does_not_slow",
    "config::no_message_exceeds",
    "leases::leases_do_not_overlap",
    "teaching_code_bugs::n10_quorums_intersect",
    "agreement::digest_distinguishes",
];

/// The command that a layer runs.
pub(crate) enum Work {
    Compiler,
    Example { package: &'static str, name: &'static str, release: bool, words: Vec<String> },
    Tests(Tests),
}

/// The tests whose names contain one of `only` (if not empty) and none of `skipped`.
pub(crate) struct Tests {
    pub(crate) package: &'static str,
    /// Cargo's target selection arguments.
    pub(crate) which: &'static [&'static str],
    only: &'static [&'static str],
    skipped: &'static [&'static [&'static str]],
    /// Slow tests, which run only after all others pass.
    slow: &'static [&'static str],
    /// The tests that can replay a single seed.
    pub(crate) seeded: &'static [&'static str],
    pub(crate) seeds: u64,
}

impl Layer {
    /// Returns the layer's command, scaled to `seeds`.
    pub(crate) fn work(self, seeds: u64) -> Work {
        let (core, log, it) = ("paxos-core", "paxos-storage", &["--test", "it"][..]);
        let both = &["--lib", "--test", "it"][..];
        let of = |package, which| Tests {
            package,
            which,
            only: &[],
            skipped: &[],
            slow: &[],
            seeded: &[],
            seeds: 0,
        };
        Work::Tests(match self {
            Self::Compile => return Work::Compiler,
            Self::SeedsNode => {
                let count = (seeds / NODE_SHARE).max(1).to_string();
                let words = ["--depth", "node", "--seeds", &count].map(str::to_owned).to_vec();
                return Work::Example {
                    package: "multi-paxos",
                    name: "simulate",
                    release: false,
                    words,
                };
            }
            Self::Storms => return storms("core", seeds * MANY),
            Self::StormsNode => return storms("node", seeds),
            Self::Model => return world("s", None),
            Self::ModelBallots => return world("s1", Some(STATES_MAX)),
            Self::ModelGap => return world("s2", Some(STATES_MAX)),
            Self::ModelMembers => return world("s3", Some(STATES_MAX)),
            Self::ModelReads => return world("r", Some(STATES_MAX)),
            Self::ModelLeases => return world("l", Some(STATES_MAX)),
            Self::ModelWalks => return world("w", None),
            Self::Rules => {
                Tests { skipped: &[&NO_RULES, &PROPERTIES], slow: &SLOW, ..of(core, both) }
            }
            Self::Properties => Tests { only: &PROPERTIES, ..of(core, it) },
            Self::Codec => Tests { only: &BYTES, ..of(core, it) },
            Self::SeedsCore => {
                Tests { only: &[SEEDS_OF_CORE], seeded: &SEEDED_OF_CORE, seeds, ..of(core, it) }
            }
            Self::SeedsLog => {
                Tests { only: &[SEEDS_OF_LOG], seeded: &SEEDED_OF_LOG, seeds, ..of(log, it) }
            }
            Self::ModelRestores => of("paxos-model-restores", &["--bin", "model-restores"]),
            Self::ModelAudits => of("audit-model", &["--bin", "audit-model"]),
            Self::Log => Tests { skipped: &[&[SEEDS_OF_LOG]], ..of(log, both) },
            Self::HostUnit => of("multi-paxos", &["--lib"]),
            Self::Host => of("multi-paxos", it),
            Self::Service => of("paxosctl", &["--test", "service"]),
            Self::Quic => of("paxos-transport-quic", QUIC_TARGETS),
            Self::Store => {
                Tests { seeds: STORE_SEEDS, ..of("shard-store", &["--test", "simulation"]) }
            }
        })
    }
}

fn storms(depth: &str, seeds: u64) -> Work {
    let words = format!("--profile storm --leases 500 --depth {depth} --seeds {seeds}");
    Work::Example {
        package: "multi-paxos",
        name: "simulate",
        release: true,
        words: words.split(' ').map(str::to_owned).collect(),
    }
}

/// Returns the command that explores a model world, with an optional state limit per part.
fn world(name: &str, states_max: Option<u64>) -> Work {
    let cut = states_max.map(|states| ["--states-max".to_owned(), states.to_string()]);
    let words =
        ["--world".to_owned(), name.to_owned()].into_iter().chain(cut.into_iter().flatten());
    Work::Example { package: "paxos-model", name: "model", release: true, words: words.collect() }
}

impl Tests {
    /// Returns the arguments that select all tests of the layer.
    pub(crate) fn filter(&self) -> Vec<&'static str> {
        [self.only, &skip(&self.skipped.concat())].concat()
    }

    /// Returns the arguments of a run that replays one seed.
    pub(crate) fn seeded_pass(&self) -> Vec<&'static str> {
        [self.seeded, &["--nocapture"]].concat()
    }

    /// Returns the arguments of each run: the quick tests, then the slow ones.
    pub(crate) fn passes(&self) -> Vec<Vec<&'static str>> {
        let mut quick = [self.filter(), skip(self.slow)].concat();
        if self.seeds > 0 {
            // Shows a failing seed while other tests still run.
            quick.push("--nocapture");
        }
        let mut passes = vec![quick];
        if !self.slow.is_empty() {
            passes.push(self.slow.to_vec());
        }
        passes
    }
}

fn skip(names: &[&'static str]) -> Vec<&'static str> {
    names.iter().flat_map(|name| ["--skip", *name]).collect()
}
