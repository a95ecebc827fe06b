//! Command-line arguments.

use std::path::PathBuf;
use std::thread;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, value_parser};
use paxos_core::sim::{Case, Limits, Preset, Profile};

use crate::cluster::ClusterArguments;
use crate::depth::Depth;

/// Runs simulated clusters under random faults and prints every seed that violates an invariant.
#[derive(Parser)]
#[command(name = "simulate", args_override_self = true)]
#[expect(clippy::struct_excessive_bools, reason = "one field per flag")]
struct Cli {
    /// Number of seeds to run [default: 1000]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// First seed to run
    #[arg(long, value_name = "S", default_value_t = 0)]
    first_seed: u64,
    /// Worker threads [default: one per core]
    #[arg(long, value_name = "T", value_parser = value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Largest cluster size, from 1 to 9
    #[arg(long, value_name = "R", value_parser = value_parser!(u16).range(1..=9))]
    replicas_max: Option<u16>,
    /// Commands per run
    #[arg(long, value_name = "C", value_parser = value_parser!(u64).range(1..=1_000_000))]
    commands: Option<u64>,
    /// Clusters per thousand that use leases [default: 300]
    #[arg(long, value_name = "L", value_parser = value_parser!(u32).range(0..=1000))]
    leases: Option<u32>,
    /// Deliver messages without encoding and decoding them
    #[arg(long)]
    no_codec: bool,
    /// How much of each replica is production code
    #[arg(long, value_enum, default_value_t = Depth::Core)]
    depth: Depth,
    /// Fault mix: uniform (every kind), swarm (a random subset), directed (scripts for hard
    /// cases), storm (a short fault every few round trips), mixed (each in turn) [default: mixed]
    #[arg(long, value_name = "P")]
    profile: Option<Profile>,
    /// Run the standard speed benchmark: 200 seeds, 5 replicas, 200 commands, uniform, one thread
    #[arg(long)]
    speed: bool,
    /// Run seeds in blocks, record each block in FILE, and skip those recorded for this commit
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
    /// Seeds per ledger block
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    #[arg(value_parser = value_parser!(u64).range(1..=1_000_000_000))]
    block: u64,

    /// Measure downtime in one partial partition: quorum-loss, constrained, chained, row, howard,
    /// bridge, leader-mute, leader-deaf, follower-mute, follower-deaf, to-follower, from-follower,
    /// flapping-link, flapping-follower
    #[arg(long, value_name = "NAME", help_heading = "Partial partitions")]
    preset: Option<Preset>,
    /// Measure every preset, print a table in election timeouts, and fail if a limit is exceeded
    #[arg(long, overrides_with = "preset", help_heading = "Partial partitions")]
    presets: bool,

    /// Replay one seed
    #[arg(long, value_name = "N", help_heading = "Replay")]
    seed: Option<u64>,
    /// Print every event
    #[arg(long, requires = "seed", help_heading = "Replay")]
    trace: bool,
    /// Print only the hash of all events; at depth cluster, also for each seed of a range
    #[arg(long, help_heading = "Replay")]
    print_hash: bool,
    /// Write the events as JSON, one object per line; see docs/formats/traces.md
    #[arg(long, value_name = "FILE", requires = "seed", help_heading = "Replay")]
    trace_out: Option<PathBuf>,
    /// Draw the events as a space-time diagram, in FILE.svg or FILE.html
    #[arg(long, value_name = "FILE", requires = "seed", help_heading = "Replay")]
    diagram: Option<PathBuf>,
    /// Draw only the last N events, not counting heartbeats and timers
    #[arg(long, value_name = "N", help_heading = "Replay")]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    last: Option<u64>,

    #[command(flatten)]
    cluster: ClusterArguments,
}

impl Cli {
    /// Checks that the depth uses each argument that was given.
    fn check_depth(&self) -> Result<(), &'static str> {
        if !matches!(self.depth, Depth::Cluster) {
            if self.print_hash && self.seed.is_none() {
                return Err("--print-hash needs --seed");
            }
            let is_unused = self.cluster == ClusterArguments::default();
            return is_unused.then_some(()).ok_or("one of these options needs --depth cluster");
        }

        let has_limits = self.replicas_max.is_some()
            || self.commands.is_some()
            || self.leases.is_some()
            || self.profile.is_some()
            || self.no_codec
            || self.speed;
        let has_files = self.ledger.is_some() || self.trace_out.is_some() || self.diagram.is_some();
        if has_limits || has_files || self.presets || self.preset.is_some() {
            return Err(
                "--depth cluster takes no limits, profiles, presets, ledgers or trace files",
            );
        }
        Ok(())
    }

    fn limits(&self) -> Limits {
        let mut base = Limits::default();
        if self.speed {
            let profile = Profile::Uniform;
            base = Limits { profile, replicas_min: 5, replicas_max: 5, commands: 200, ..base };
        }
        Limits {
            profile: self.profile.unwrap_or(base.profile),
            replicas_max: self.replicas_max.unwrap_or(base.replicas_max),
            commands: self.commands.unwrap_or(base.commands),
            leases: self.leases.unwrap_or(base.leases),
            codec: base.codec && !self.no_codec,
            trace_capacity: None,
            ..base
        }
    }
}

/// The validated arguments, with defaults filled in.
pub(crate) struct Arguments {
    /// The first seed, or the seed to replay.
    pub(crate) first: u64,
    pub(crate) seeds: u64,
    pub(crate) threads: usize,
    pub(crate) trace: bool,
    pub(crate) print_hash: bool,
    pub(crate) trace_out: Option<PathBuf>,
    pub(crate) ledger: Option<PathBuf>,
    /// Seeds per ledger block.
    pub(crate) block: u64,
    pub(crate) diagram: Option<PathBuf>,
    /// The number of trailing events to draw.
    pub(crate) last: usize,
    pub(crate) replay: bool,
    pub(crate) depth: Depth,
    pub(crate) limits: Limits,
    /// The partial partitions to measure. Empty means random faults.
    pub(crate) presets: Vec<Preset>,
    pub(crate) cluster: ClusterArguments,
}

impl Arguments {
    /// Returns each selected preset at each allowed cluster size.
    pub(crate) fn cases(&self) -> Vec<Case> {
        let all = self.presets.iter().copied().flat_map(Case::of);
        all.filter(|case| case.replicas <= self.limits.replicas_max).collect()
    }

    /// Checks the constraints between arguments that clap cannot express.
    fn check(&self) -> Result<(), &'static str> {
        if !self.presets.is_empty() {
            if self.cases().is_empty() {
                return Err("the preset needs more replicas; raise --replicas-max");
            }
            if self.ledger.is_some() {
                return Err("--ledger cannot be used with --preset or --presets");
            }
            if self.replay && self.presets.len() > 1 {
                return Err("--seed cannot be used with --presets; choose one with --preset");
            }
        }
        match self.first.checked_add(self.seeds) {
            Some(_) => Ok(()),
            None => Err("the seed range overflows 64 bits; lower --first-seed or --seeds"),
        }
    }
}

/// Parses a command line, including the program name.
pub(crate) fn parse(words: impl Iterator<Item = String>) -> Result<Arguments, clap::Error> {
    let cli = Cli::try_parse_from(words)?;
    let conflict = |why| Cli::command().error(ErrorKind::ArgumentConflict, why);
    cli.check_depth().map_err(conflict)?;

    let cores = thread::available_parallelism().map_or(1, usize::from);
    let (seeds, threads) = if cli.speed { (200, 1) } else { (1000, cores) };
    let arguments = Arguments {
        limits: cli.limits(),
        first: cli.seed.unwrap_or(cli.first_seed),
        seeds: cli.seeds.or(cli.cluster.seconds.map(|_| u32::MAX.into())).unwrap_or(seeds),
        threads: cli.threads.map_or(threads, usize::from),
        trace: cli.trace,
        print_hash: cli.print_hash,
        trace_out: cli.trace_out,
        ledger: cli.ledger,
        block: cli.block,
        diagram: cli.diagram,
        last: cli.last.map_or(usize::MAX, |last| last as usize),
        replay: cli.seed.is_some(),
        depth: cli.depth,
        presets: if cli.presets { Preset::ALL.to_vec() } else { Vec::from_iter(cli.preset) },
        cluster: cli.cluster,
    };
    arguments.check().map_err(conflict)?;
    Ok(arguments)
}
