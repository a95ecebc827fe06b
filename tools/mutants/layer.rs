//! The layers of tests, and what each says about a mutant.
//!
//! Owns: [`Layer`], what belongs to each, and [`Seen`].
//! Invariants: what does not build is caught by nothing but [`Layer::Compile`]; a layer that was
//! killed for its time has caught something only if a test had failed by then, or nothing else.

use std::fmt;

use serde::Deserialize;

/// A way to find a mistake.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd)]
#[serde(try_from = "String")]
pub(crate) enum Layer {
    /// A type that forbids it, or a documentation test that must not compile.
    Compile,
    /// The tests of the protocol's rules, histories and scripts.
    Rules,
    /// Parts of the core against a plain account of them, in all small cases or in random ones.
    Properties,
    /// The tests of the bytes of messages and values.
    Codec,
    /// Random runs of clusters on simple disks.
    SeedsCore,
    /// Ten times as many storms, half of them with leases, in a release build.
    Storms,
    /// Storms over whole nodes, likewise.
    StormsNode,
    /// Random runs of clusters on the real log over a simulated file system.
    SeedsLog,
    /// Random runs of whole nodes.
    SeedsNode,
    /// The exhaustive small world.
    Model,
    /// The small worlds with three ballots,
    ModelBallots,
    /// with two slots and a gap,
    ModelGap,
    /// and those in which the membership changes,
    ModelMembers,
    /// somebody reads,
    ModelReads,
    /// and the leader has a lease; of each part as many states as take a few seconds.
    ModelLeases,
    /// Random walks through worlds in which all of that happens.
    ModelWalks,
    /// The tests of the log.
    Log,
    /// The unit tests of the host.
    HostUnit,
    /// Nodes in one process.
    Host,
    /// The tests of the QUIC transport.
    Quic,
}

const ALL: [Layer; 20] = [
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
    Layer::Log,
    Layer::HostUnit,
    Layer::Host,
    Layer::Quic,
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
            Self::Log => "log",
            Self::HostUnit => "host-unit",
            Self::Host => "host",
            Self::Quic => "quic",
        })
    }
}

impl TryFrom<String> for Layer {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        let layer = ALL.into_iter().find(|layer| layer.to_string() == name);
        layer.ok_or_else(|| format!("there is no layer {name}"))
    }
}

/// What a layer says about a mutant.
#[derive(Debug)]
pub(crate) enum Seen {
    Caught {
        /// The first words of what failed.
        words: String,
        /// The test that failed, or `seed N`.
        killer: Option<String>,
        seconds: f64,
    },
    /// It did not end in its time, and had found nothing by then.
    Endless {
        seconds: f64,
    },
    Survived {
        seconds: f64,
    },
    DoesNotBuild(String),
    Stale(String),
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught { words, seconds, .. } => write!(f, "{words} [{seconds:.1} s]"),
            Self::Endless { seconds } => write!(f, "no end within {seconds:.0} s"),
            Self::Survived { seconds } => write!(f, "SURVIVED [{seconds:.1} s]"),
            Self::DoesNotBuild(why) => write!(f, "DOES NOT BUILD: {why}"),
            Self::Stale(why) => write!(f, "STALE: {why}"),
        }
    }
}

/// How many seeds a layer runs.
pub(crate) const SEEDS: u64 = 2000;
/// A whole node's seed takes as long as so many of the core's.
const NODE_SHARE: u64 = 20;
/// So many times as many run in a release build.
const MANY: u64 = 10;

/// What takes a few seconds of a small world's part.
const STATES_MAX: u64 = 400_000;

/// The tests that run random clusters; each takes how many from the environment's `SEEDS`.
const SEEDS_OF_CORE: &str = "random::";
const SEEDS_OF_LOG: &str = "simulated::";
const BYTES: [&str; 3] = ["codec::", "golden::", "fuzz::"];
/// What says nothing of one rule: these, pinned seeds, and tests of the tools.
const NO_RULES: [&str; 9] = [
    "sim::",
    SEEDS_OF_CORE,
    "portfolio::",
    "regressions::seeds",
    "linear::",
    "traces::",
    "codec::",
    "golden::",
    "fuzz::",
];
const PROPERTIES: [&str; 7] = [
    "accounts::",
    "quorum::weights_intersect",
    "quorum::counts_intersect",
    "quorum::sets_intersect",
    "sessions::the_table_decides",
    "single::changes_of_a_register",
    "single::one_value_is_chosen",
];
/// These take a hundred times as long as all other rules together.
const SLOW: [&str; 11] = [
    "presets::",
    "elections::e12_a_cluster",
    "rejoin::a_replica_isolated",
    "salvage::b6_what_was_chosen",
    "flow::a_follower_at",
    "config::no_message_takes",
    "leases::a_lease_outlives",
    "changes::r46_one_three_five",
    "changes::r47_no_seed",
    "history::n10_quorums_intersect",
    "agreement::a_digest_tells",
];

/// What a layer runs.
pub(crate) enum Work {
    Compiler,
    Example { package: &'static str, name: &'static str, release: bool, words: Vec<String> },
    Tests(Tests),
}

/// The tests whose names hold one of `only` (or all) and none of `skipped`.
pub(crate) struct Tests {
    pub(crate) package: &'static str,
    /// The programs of the package, as cargo is told.
    pub(crate) which: &'static [&'static str],
    only: &'static [&'static str],
    skipped: &'static [&'static [&'static str]],
    /// Those of them that take seconds: they run when all others have passed.
    slow: &'static [&'static str],
    pub(crate) seeds: u64,
}

impl Layer {
    /// With at most so many seeds.
    pub(crate) fn work(self, seeds: u64) -> Work {
        let (core, log, it) = ("paxos-core", "paxos-storage", &["--test", "it"][..]);
        let both = &["--lib", "--test", "it"][..];
        let of =
            |package, which| Tests { package, which, only: &[], skipped: &[], slow: &[], seeds: 0 };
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
            Self::SeedsCore => Tests { only: &[SEEDS_OF_CORE], seeds, ..of(core, it) },
            Self::SeedsLog => Tests { only: &[SEEDS_OF_LOG], seeds, ..of(log, it) },
            Self::Log => Tests { skipped: &[&[SEEDS_OF_LOG]], ..of(log, both) },
            Self::HostUnit => of("multi-paxos", &["--lib"]),
            Self::Host => of("multi-paxos", it),
            Self::Quic => of("paxos-transport-quic", both),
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

/// A walk through a small world, whole or of so many states in each part.
fn world(name: &str, states_max: Option<u64>) -> Work {
    let cut = states_max.map(|states| ["--states-max".to_owned(), states.to_string()]);
    let words =
        ["--world".to_owned(), name.to_owned()].into_iter().chain(cut.into_iter().flatten());
    Work::Example { package: "paxos-model", name: "model", release: true, words: words.collect() }
}

impl Tests {
    /// The arguments that select all tests of the layer.
    pub(crate) fn filter(&self) -> Vec<&'static str> {
        [self.only, &skip(&self.skipped.concat())].concat()
    }

    /// The arguments of each run: the quick tests, then the slow ones unless `is_brief`.
    pub(crate) fn passes(&self, is_brief: bool) -> Vec<Vec<&'static str>> {
        let mut quick = [self.filter(), skip(self.slow)].concat();
        if self.seeds > 0 {
            // Shows a failing seed while other tests still run.
            quick.push("--nocapture");
        }
        let mut passes = vec![quick];
        if !self.slow.is_empty() && !is_brief {
            passes.push(self.slow.to_vec());
        }
        passes
    }
}

fn skip(names: &[&'static str]) -> Vec<&'static str> {
    names.iter().flat_map(|name| ["--skip", *name]).collect()
}
