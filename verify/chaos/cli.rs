//! Command-line arguments.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::fault::{self, Fault};

const AFTER_HELP: &str = "\
A run continues for up to five times its duration, until 1,000 operations have succeeded during
faults.

Exit codes: 0 passed, 1 violation, 2 invalid arguments, 3 inconclusive (too few operations),
4 the run failed to execute, 130 interrupted";

/// Injects faults into real `kv run` processes and checks the client history for
/// linearizability.
// The list is spelled `std::vec::Vec` so that clap parses it from a single value.
#[derive(Parser)]
#[command(name = "chaos", args_override_self = true, after_help = AFTER_HELP)]
#[allow(unused_qualifications, reason = "see above")]
struct Cli {
    /// Run for M minutes (0.1 to 1440)
    #[arg(long, value_name = "M", value_parser = minutes)]
    minutes: Option<Duration>,
    /// Run for 20 seconds; implies --rootless
    #[arg(long)]
    smoke: bool,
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
    /// reorder, sync-error, sync-lie, sync-slow, sync-hang, write-error, disk-full
    #[arg(long, value_name = "LIST", default_value = "all", value_parser = fault::parse)]
    faults: std::vec::Vec<Fault>,
    /// Lease duration in milliseconds, passed to `kv init --lease`. The replicas then use `kv serve`
    #[arg(long, value_name = "MS")]
    lease: Option<String>,
    /// Skip the full disk, which needs root
    #[arg(long)]
    rootless: bool,
    /// The `kv` binary [default: built by cargo, or found next to this program]
    #[arg(long, value_name = "PATH")]
    kv: Option<PathBuf>,
    /// Save the history to FILE, whatever the verdict
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Keep the replicas' directories and logs
    #[arg(long)]
    keep: bool,
}

const MINUTES: (f64, f64) = (0.1, 1440.0);
const SMOKE: Duration = Duration::from_secs(20);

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

    let duration = cli.minutes.or(cli.smoke.then_some(SMOKE));
    Ok(Invocation::Run(Box::new(Options {
        duration: duration.ok_or("one of --minutes, --smoke or --check is required")?,
        nodes: cli.nodes,
        seed: cli.seed,
        faults: cli.faults,
        lease: cli.lease,
        rootless: cli.rootless || cli.smoke,
        kv: cli.kv,
        history: cli.history,
        keep: cli.keep,
    })))
}

fn minutes(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(minutes) if (MINUTES.0..=MINUTES.1).contains(&minutes) => {
            Ok(Duration::from_secs_f64(minutes * 60.0))
        }
        _ => Err(format!("expected a number from {} to {}", MINUTES.0, MINUTES.1)),
    }
}
