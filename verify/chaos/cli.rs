//! Command-line arguments.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, ValueEnum as _};
use paxos::core::sim::Preset;

use crate::fault::{self, Fault};
use crate::operator::{Action, Target};
use crate::preset::{self, OnProcesses};

const AFTER_HELP: &str = "\
A run continues for up to five times its duration, until 1,000 operations have succeeded during
faults (100 with --groups, 50 with --operator).

Exit codes: 0 passed, 1 violation, 2 invalid arguments, 3 inconclusive (too few operations),
4 the run failed to execute, 130 interrupted";

/// Injects faults into real `kv run` processes and checks the client history for
/// linearizability.
// The lists are spelled `std::vec::Vec` so that clap parses each from a single value.
#[derive(Parser)]
#[command(name = "chaos", args_override_self = true, after_help = AFTER_HELP)]
#[allow(unused_qualifications, reason = "see above")]
#[expect(clippy::struct_excessive_bools, reason = "one field per flag")]
struct Cli {
    /// Run for M minutes (0.1 to 1440)
    #[arg(long, value_name = "M", value_parser = minutes)]
    minutes: Option<Duration>,
    /// Run for 20 seconds, or 10 with --operator; implies --rootless
    #[arg(long)]
    smoke: bool,
    /// Measure downtime in a partial partition, for 78 s each: all, quorum-loss, constrained,
    /// chained, row, howard, bridge, leader-mute, leader-deaf, follower-mute, follower-deaf,
    /// to-follower, from-follower, flapping-link, flapping-follower. Some need --nodes 5
    #[arg(long, value_name = "NAME", value_parser = preset::parse)]
    preset: Option<std::vec::Vec<Preset>>,
    /// Run three hosts of N groups instead of `kv`, under kills, pauses, loss and partitions, while
    /// groups are created and retired. Needs no root
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    #[arg(conflicts_with_all = ["preset", "nodes", "faults", "lease", "kv"])]
    groups: Option<u32>,
    /// With --groups: measure their creation, their cost while idle, and the loss and return of a
    /// host. Takes about a minute
    #[arg(long, requires = "groups", conflicts_with_all = ["minutes", "smoke", "history"])]
    measure: bool,
    /// Instead of faults, do an operator's routine work and mistakes, waiting only for readiness.
    /// Needs no root
    #[arg(long, value_name = "KIND", conflicts_with_all = ["preset", "groups", "faults", "lease"])]
    operator: Option<Target>,
    /// With --operator: comma-separated actions [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "operator")]
    actions: Vec<Action>,
    /// Check a history saved by an earlier run
    #[arg(long, value_name = "FILE")]
    check: Option<PathBuf>,
    /// Number of replicas
    #[arg(long, value_name = "N", default_value = "3")]
    #[arg(value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|n| n.parse::<usize>()))]
    nodes: usize,
    /// Seed of the fault schedule [default: taken from the clock, and printed]
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Comma-separated groups (network, process, disk, all) or faults: kill, kill-many, pause,
    /// isolate, split, bridge, quorum-loss, chain, one-way, swizzle, loss, delay, duplicate,
    /// reorder, filter-cut, filter-loss, sync-error, sync-lie, sync-slow, sync-hang, write-error,
    /// disk-full
    #[arg(long, value_name = "LIST", default_value = "all", value_parser = fault::parse)]
    faults: std::vec::Vec<Fault>,
    /// Lease duration in milliseconds, passed to `kv init --lease`. The replicas then use `kv serve`
    #[arg(long, value_name = "MS")]
    lease: Option<String>,
    /// Skip the features that need root: namespaces, the packet filter and small file systems
    #[arg(long)]
    rootless: bool,
    /// The `kv` binary [default: built by cargo, or found next to this program]
    #[arg(long, value_name = "PATH")]
    kv: Option<PathBuf>,
    /// A directory with the binaries `kv`, `shard-store` and `paxosctl`, such as another release's
    #[arg(long, value_name = "DIR", conflicts_with = "groups")]
    programs: Option<PathBuf>,
    /// Save the history to FILE, whatever the verdict
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Keep the replicas' directories and logs
    #[arg(long)]
    keep: bool,
}

const MINUTES: (f64, f64) = (0.1, 1440.0);
const SMOKE: Duration = Duration::from_secs(20);
/// Shorter, because the last action runs to its end.
const OPERATOR_SMOKE: Duration = Duration::from_secs(10);

/// The action that the command line requests.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Invocation {
    Help(String),
    Run(Box<Options>),
    Check(PathBuf),
}

/// The settings of a run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Options {
    pub(crate) duration: Duration,
    pub(crate) nodes: usize,
    pub(crate) seed: Option<u64>,
    pub(crate) faults: Vec<Fault>,
    /// Milliseconds, passed unparsed to `kv init`, which validates them.
    pub(crate) lease: Option<String>,
    /// The partial partitions to measure. Empty means random faults.
    pub(crate) presets: Vec<Preset>,
    /// The number of groups, if hosts run instead of `kv`.
    pub(crate) groups: Option<usize>,
    pub(crate) measure: bool,
    pub(crate) operator: Option<Target>,
    pub(crate) actions: Vec<Action>,
    pub(crate) programs: Option<PathBuf>,
    pub(crate) rootless: bool,
    pub(crate) kv: Option<PathBuf>,
    pub(crate) history: Option<PathBuf>,
    pub(crate) keep: bool,
}

/// Parses a command line, including the program name. An error is a single line.
pub(crate) fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Invocation, String> {
    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(help) if !help.use_stderr() => return Ok(Invocation::Help(help.to_string())),
        Err(error) => {
            let text = error.to_string();
            let lines = text.trim_start_matches("error: ").lines().map(str::trim);
            return Err(lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" "));
        }
    };
    if let Some(file) = cli.check {
        return Ok(Invocation::Check(file));
    }

    let mut actions = cli.actions;
    let applies = |action: &Action| cli.operator.is_some_and(|target| action.applies_to(target));
    if actions.is_empty() {
        actions.extend(Action::value_variants().iter().copied().filter(applies));
    } else if !actions.iter().all(applies) {
        return Err("shrink, kill-for-good and lose-zone need --operator hosts".into());
    }

    let smoke = if cli.operator.is_some() { OPERATOR_SMOKE } else { SMOKE };
    let duration = cli.minutes.or(cli.smoke.then_some(smoke));
    match &cli.preset {
        Some(presets) if !presets.iter().any(|preset| preset.fits(cli.nodes)) => {
            Err("this preset needs --nodes 5".into())
        }
        None if duration.is_none() && !cli.measure => {
            Err("one of --minutes, --smoke, --preset or --check is required".into())
        }
        Some(_) | None => Ok(Invocation::Run(Box::new(Options {
            duration: duration.unwrap_or_default(),
            nodes: cli.nodes,
            seed: cli.seed,
            faults: cli.faults,
            lease: cli.lease,
            presets: cli.preset.unwrap_or_default(),
            groups: cli.groups.map(|groups| groups as usize),
            measure: cli.measure,
            operator: cli.operator,
            actions,
            programs: cli.programs,
            rootless: cli.rootless || cli.smoke,
            kv: cli.kv,
            history: cli.history,
            keep: cli.keep,
        }))),
    }
}

fn minutes(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(minutes) if (MINUTES.0..=MINUTES.1).contains(&minutes) => {
            Ok(Duration::from_secs_f64(minutes * 60.0))
        }
        _ => Err(format!("expected a number from {} to {}", MINUTES.0, MINUTES.1)),
    }
}
