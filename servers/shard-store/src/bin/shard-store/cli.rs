//! The command line: subcommands, options and help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser, Subcommand};
use paxos::Settings;
use paxos::process::Allowance;
use paxos::settings::SettingsError;
use resp_server::access::AccessOptions;
use server_kit::demo::BASE_PORT_MAX;
use server_kit::node_flags::NodeFlags;
use server_kit::usage::address;
use shard_store::Options;

const AFTER_HELP: &str = "\
Examples:
  shard-store             Run three hosts in this process
  shard-store run --dir DIR --clock-bound 5ms --listen A:7421 --peers A:7421,B:7421,C:7421
In the repository, replace `shard-store` with `cargo run --release -p shard-store --`.

Environment:
  SHARD_STORE_LOG  Log level (default info), or a filter such as paxos::requests=debug
  PAXOS_SECRET     For `run`: the cluster's secret, such as the output of `openssl rand -hex 32`

The first word of an error reply tells the client what happened to its command:
  UNKNOWN          May have been applied, or may still be
  any other        Not applied, and never will be

servers/shard-store/README.md lists the Redis commands and the limits.";

/// A write waits twice the bound, and must be answered well within the request timeout.
const CLOCK_BOUND_MAX: Duration = Duration::from_millis(500);
/// Smaller shards would be mostly overhead.
const SPLIT_BYTES_MIN: u64 = 1 << 10;

/// A sharded store with transactions across shards, which speaks the Redis protocol
///
/// Without a subcommand, runs three durable hosts in this process.
#[derive(Debug, Parser)]
#[command(name = "shard-store", version, propagate_version = true, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) mode: Option<Mode>,
    #[command(flatten)]
    pub(crate) demo: DemoOptions,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Mode {
    /// Run one host, which founds a cluster with its peers or joins theirs
    ///
    /// Give every host the same --peers, and the same secret in the environment
    /// variable `PAXOS_SECRET`. A host that joins receives its share of the shards. docs/settings.md
    /// lists the other `PAXOS_*` variables.
    #[command(display_name = "shard-store")]
    Run(RunOptions),
}

#[derive(Args, Debug)]
pub(crate) struct DemoOptions {
    /// Directory that holds the three hosts and their secret
    #[arg(long, value_name = "DIR", default_value = "shard-store-data")]
    pub(crate) data: PathBuf,
    /// Clients connect on ports P+1 to P+3, status pages are on P+11 to P+13, and peers use P+21 to
    /// P+23. Stored on the first start [default: 7400]
    #[arg(long, value_name = "P")]
    #[arg(value_parser = RangedU64ValueParser::<u16>::from(1..=u64::from(BASE_PORT_MAX)))]
    pub(crate) base_port: Option<u16>,
    #[command(flatten)]
    pub(crate) access: AccessOptions,
}

#[derive(Args, Debug)]
pub(crate) struct RunOptions {
    #[command(flatten)]
    node: NodeFlags,
    /// The most by which this host's clock differs from true time, such as 5ms (at most 500ms)
    ///
    /// A write takes at least twice as long. If a clock is further off, reads may be stale.
    #[arg(long, value_name = "DURATION", value_parser = clock_bound)]
    clock_bound: Duration,
    /// Listen for Redis clients [default: as last time, or 127.0.0.1:6379]
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub(crate) clients: Option<String>,
    #[command(flatten)]
    pub(crate) access: AccessOptions,
    /// Split a shard whose keys and values exceed N bytes (at least 1024) [default: 16 MiB]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::from(SPLIT_BYTES_MIN..))]
    split_bytes: Option<usize>,
    /// For fault tests: add MS milliseconds, which may be negative, to this host's clock
    #[arg(long, value_name = "MS", default_value_t = 0, hide = true)]
    clock_offset_ms: i64,
    /// For fault tests: serve even while this host's clock disagrees with the others'
    #[arg(long, hide = true)]
    no_clock_guard: bool,
}

impl RunOptions {
    /// Returns the defaults, overridden by the environment and then by the flags.
    pub(crate) fn settings(&self, allowance: Allowance) -> Result<Settings, SettingsError> {
        let mut settings = Settings::default();
        settings.auto_raise = true;
        settings.network = allowance.transport_limits();
        self.node.settings(settings)
    }

    pub(crate) fn store_options(&self) -> Options {
        let defaults = Options::new(self.clock_bound);
        Options {
            split_bytes: self.split_bytes.unwrap_or(defaults.split_bytes),
            guards_clock: !self.no_clock_guard,
            clock_offset_millis: self.clock_offset_ms,
            ..defaults
        }
    }
}

fn clock_bound(text: &str) -> Result<Duration, &'static str> {
    let bound = humantime::parse_duration(text).ok();
    let bound = bound.filter(|bound| (Duration::from_micros(1)..=CLOCK_BOUND_MAX).contains(bound));
    bound.ok_or("expected a duration from 1us to 500ms")
}
