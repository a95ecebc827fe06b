//! The command line: subcommands, options and help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser, Subcommand};
use paxos::Consistency;
use paxos::quic::Carrier;
use paxos::types::cluster::ReplicaId;
use resp_server::access::AccessOptions;
use server_kit::node_flags::NodeFlags;
use server_kit::usage::{self, Parsed, address, is_forbidden};

use crate::limits::{
    LEASE_MILLIS, REPLICAS_MAX, SNAPSHOT_MIB, SNAPSHOT_MIB_DEFAULT, SNAPSHOT_RATE_DEFAULT, THREADS,
};

const AFTER_HELP: &str = "\
Examples:
  kv                      Run three replicas in this process
  kv run --dir DIR --listen A:7101 --clients A:7001 --peers A:7101,B:7101,C:7101
  kv init DIR --replicas 3
  kv serve DIR/1          Run one of the replicas that `kv init` created
In the repository, replace `kv` with `cargo run --release -p kv-server --`.

Environment:
  KV_LOG        Log level (default info), or a filter such as paxos::requests=debug
  PAXOS_SECRET  For `kv run`: the cluster's secret, such as the output of `openssl rand -hex 32`

The first word of an error reply tells the client what happened to its command:
  BUSY, NOLEADER, TOOLARGE  Not applied, and never will be
  UNKNOWN                   May have been applied, or may still be
  ERR, NOPROTO, EXECABORT   Not applied, as in Redis

docs/kv.md lists the Redis commands and the limits.";

pub(crate) const BASE_PORT_DEFAULT: u16 = 7000;

/// Peer ports start 100 above the client ports, and the last replica's must fit in 16 bits.
const BASE_PORT_MAX: u16 = u16::MAX - 100 - REPLICAS_MAX;

/// The host of replicas that run on this machine.
pub const LOOPBACK: &str = "127.0.0.1";

/// A replicated key-value server that speaks the Redis protocol
///
/// Without a subcommand, runs three durable replicas in this process.
#[derive(Debug, Parser)]
#[command(name = "kv", version, propagate_version = true, after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Option<Invocation>,
    #[command(flatten)]
    demo: DemoOptions,
}

/// A parsed command line.
#[derive(Clone, Debug, Eq, PartialEq, Subcommand)]
pub enum Invocation {
    /// The help or version text to print.
    #[command(skip)]
    Print(String),
    /// No subcommand: three replicas in this process.
    #[command(skip)]
    Demo(DemoOptions),
    /// Run one replica, which founds a cluster with its peers or joins theirs
    ///
    /// Give every replica the same --peers, and the same secret in the environment variable
    /// `PAXOS_SECRET`. A replica that lost its directory replaces its old self. A restart needs only
    /// --dir. docs/settings.md lists the other `PAXOS_*` variables.
    #[command(display_name = "kv")]
    Run(NodeOptions),
    /// Create the directories of a new cluster, one per replica
    #[command(display_name = "kv")]
    Init(InitOptions),
    /// Run one replica that `kv init` or `kv join` created
    #[command(display_name = "kv")]
    Serve(ServeOptions),
    /// Create the directory of a replica that will join a running cluster, and print the `paxosctl`
    /// command that adds it
    #[command(display_name = "kv")]
    Join(JoinOptions),
    /// Rewrite the cluster id and members in config.toml from the replica's log, after
    /// `paxosctl recover`
    #[command(display_name = "kv")]
    Adopt {
        /// The replica's directory
        dir: PathBuf,
    },
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub struct DemoOptions {
    /// Directory that holds the three replicas
    #[arg(long, value_name = "DIR", default_value = "kv-data")]
    pub data: PathBuf,
    /// Clients connect on ports P+1 to P+3. Stored on the first start [default: 7000]
    #[arg(long, value_name = "P", value_parser = up_to(BASE_PORT_MAX))]
    pub base_port: Option<u16>,
    #[command(flatten)]
    pub run: RunOptions,
    /// Transport between replicas: as for `kv serve`, or `memory` for no sockets
    #[arg(long, value_name = "LIST", default_value = "quic", value_parser = demo_transport)]
    pub transport: Carriers,
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub struct RunOptions {
    /// Consistency of read-only commands: `linearizable`, `quorum` or `stale:MS`
    ///
    /// `linearizable` sees every acknowledged write. `quorum` does too, but asks a quorum instead of
    /// the leader. `stale:MS` saves that round trip and may miss the last MS milliseconds of writes.
    #[arg(long, value_name = "MODE", default_value = "linearizable", value_parser = reads)]
    pub reads: Consistency,
    /// Write a snapshot and trim the log after N MiB of log (1 to 65536)
    ///
    /// If the last snapshot is larger than N MiB, its size is used instead.
    #[arg(long, value_name = "N", default_value_t = SNAPSHOT_MIB_DEFAULT, value_parser = mib())]
    pub snapshot_mib: u64,
    #[command(flatten)]
    pub access: AccessOptions,
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub struct NodeOptions {
    #[command(flatten)]
    pub node: NodeFlags,
    /// Listen for Redis clients [default: as last time, or 127.0.0.1:6379]
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub clients: Option<String>,
    #[command(flatten)]
    pub run: RunOptions,
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub struct InitOptions {
    /// Where to create DIR/1 to DIR/N, each with a config.toml, a key and a log
    pub dir: PathBuf,
    /// Number of replicas, all on this machine (1 to 9)
    #[arg(long, value_name = "N", value_parser = up_to(REPLICAS_MAX))]
    #[arg(required_unless_present = "hosts", conflicts_with = "hosts")]
    pub replicas: Option<u16>,
    /// Name or address at which peers reach each replica. Copy DIR/i to host i and nowhere else
    #[arg(long, value_name = "HOST,...", value_parser = hosts)]
    pub hosts: Option<Hosts>,
    /// Replica i listens for clients on loopback port P+i, and for peers on port P+100+i
    #[arg(long, value_name = "P", default_value_t = BASE_PORT_DEFAULT)]
    #[arg(value_parser = up_to(BASE_PORT_MAX))]
    pub base_port: u16,
    /// Enable leader leases of MS milliseconds (200 to 500)
    ///
    /// Voters elect no other leader during a lease, so the leader serves linearizable reads without
    /// contacting them. Clocks must drift by at most 10% and never stop.
    #[arg(long, value_name = "MS", value_parser = lease)]
    pub lease: Option<Duration>,
    /// Bootstrap from a backup written by `paxosctl export`
    ///
    /// The new cluster has the old one's keys and values. The old cluster's client sessions end.
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
}

impl InitOptions {
    /// Returns the host of each replica, in id order.
    pub fn hosts(&self) -> Hosts {
        let local = || vec![LOOPBACK.to_owned(); self.replicas.unwrap_or_default().into()];
        self.hosts.clone().unwrap_or_else(local)
    }
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub struct ServeOptions {
    /// The replica's directory, such as DIR/1 after `kv init DIR`
    pub dir: PathBuf,
    #[command(flatten)]
    pub run: RunOptions,
    /// Limit writing, sending and fetching snapshots to N MiB per second (1 to 65536)
    #[arg(long, value_name = "N", default_value_t = SNAPSHOT_RATE_DEFAULT, value_parser = mib())]
    pub snapshot_rate: u64,
    /// Transport between replicas: `quic`, `tcp` (TLS, same keys) or `tcp-plain` (no authentication
    /// or encryption)
    ///
    /// Given a comma-separated list, the replica dials with the first and listens on all. To move a
    /// running cluster from TCP to QUIC, do rolling restarts with `tcp,quic`, `quic,tcp` and `quic`.
    #[arg(long, value_name = "LIST", default_value = "quic", value_parser = transport)]
    pub transport: Carriers,
    /// Admin socket for `paxosctl`, instead of DIR/admin.sock (a socket path is limited to about 100
    /// bytes)
    #[arg(long, value_name = "PATH")]
    pub admin: Option<PathBuf>,
    /// Write the replica's messages, writes and values to FILE, one JSON object per line
    #[arg(long, value_name = "FILE")]
    pub trace_out: Option<PathBuf>,
    /// Worker threads for clients, peers and commands (1 to 64) [default: one per CPU]
    ///
    /// One thread gives a single client the lowest latency, but slow commands then delay heartbeats.
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::from(THREADS))]
    pub threads: Option<usize>,
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub struct JoinOptions {
    /// The directory to create
    pub dir: PathBuf,
    /// Source of the current membership: the directory of a running replica or cluster, or a file with
    /// the output of `paxosctl members --json`
    #[arg(long, value_name = "NODE")]
    pub of: PathBuf,
    /// Id of the new replica. Ids above 9 need --clients and --listen
    #[arg(long, value_name = "N", value_parser = replica)]
    pub replica: ReplicaId,
    /// Listen for clients on port P+N and for peers on port P+100+N
    #[arg(long, value_name = "P", default_value_t = BASE_PORT_DEFAULT)]
    #[arg(value_parser = up_to(BASE_PORT_MAX))]
    pub base_port: u16,
    /// Client address, instead of the one derived from the base port
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub clients: Option<String>,
    /// Peer address, instead of the one derived from the base port
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub listen: Option<String>,
    /// Id of the voter that the new replica replaces
    #[arg(long = "replace", value_name = "OLD", value_parser = replica)]
    pub replaces: Option<ReplicaId>,
}

/// Peer transports: the first is dialled and all are listened on. Empty for in-process links.
///
/// The alias makes `clap` parse the list as one value, and not as a repeated option.
pub type Carriers = Vec<Carrier>;

/// One host per replica. An alias for the same reason as [`Carriers`].
pub type Hosts = Vec<String>;

/// Snapshot frequency and rate limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SnapshotPolicy {
    /// MiB of log between snapshots.
    pub every_mib: u64,
    /// Rate limit, applied separately to writing, sending and receiving.
    pub mib_per_second: u64,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self { every_mib: SNAPSHOT_MIB_DEFAULT, mib_per_second: SNAPSHOT_RATE_DEFAULT }
    }
}

/// Parses the arguments that follow the program name. The error is one line.
pub fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Invocation, String> {
    let mut arguments: Vec<_> = arguments.into_iter().collect();
    // `help` works wherever `--help` does.
    if let Some(at) = usage::positionals(&arguments).into_iter().find(|&at| arguments[at] == "help")
    {
        arguments[at] = "--help".into();
    }

    let invocation = match usage::parse(arguments)? {
        Parsed::Print(text) => Invocation::Print(text),
        Parsed::Run(Cli { command, demo }) => command.unwrap_or(Invocation::Demo(demo)),
    };
    if let Invocation::Join(join) = &invocation
        && join.replica.number() > REPLICAS_MAX
        && (join.clients.is_none() || join.listen.is_none())
    {
        return Err(format!("replica ids above {REPLICAS_MAX} need --clients and --listen"));
    }

    Ok(invocation)
}

fn up_to(max: u16) -> RangedU64ValueParser<u16> {
    (1..=u64::from(max)).into()
}

fn mib() -> RangedU64ValueParser {
    SNAPSHOT_MIB.into()
}

fn replica(text: &str) -> Result<ReplicaId, &'static str> {
    let id = text.parse().ok().filter(|id| *id > 0);
    id.map(ReplicaId::new).ok_or("expected a replica id from 1 to 65535")
}

/// Parses the host list. A host may appear more than once, which is useful only in tests.
fn hosts(text: &str) -> Result<Hosts, String> {
    let hosts: Hosts = text.split(',').map(ToOwned::to_owned).collect();
    // IPv6 addresses are written in brackets.
    let is_host = |host: &String| {
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        !host.is_empty() && !host.contains(is_forbidden) && (bare.is_some() || !host.contains(':'))
    };
    match hosts.iter().find(|host| !is_host(host)) {
        Some(host) => Err(format!("expected a name or address without a port, got {host:?}")),
        None if hosts.len() > usize::from(REPLICAS_MAX) => {
            Err(format!("expected 1 to {REPLICAS_MAX} hosts, got {}", hosts.len()))
        }
        None => Ok(hosts),
    }
}

fn reads(text: &str) -> Result<Consistency, &'static str> {
    let lag = |millis: &str| millis.parse().ok().map(Duration::from_millis);
    match text.strip_prefix("stale:").map(lag) {
        None if text == "linearizable" => Ok(Consistency::Linearizable),
        None if text == "quorum" => Ok(Consistency::Quorum),
        Some(Some(lag_max)) => Ok(Consistency::Stale { lag_max }),
        None | Some(None) => Err("expected linearizable, quorum or stale:MS"),
    }
}

fn transport(text: &str) -> Result<Carriers, &'static str> {
    if text == "memory" {
        return Err("`memory` links replicas in one process: run kv without a subcommand");
    }
    let carriers: Result<_, _> = text.split(',').map(str::parse).collect();
    carriers.map_err(|_| "expected quic, tcp, tcp-plain or a comma-separated list of them")
}

fn demo_transport(text: &str) -> Result<Carriers, &'static str> {
    if text == "memory" { Ok(Vec::new()) } else { transport(text) }
}

fn lease(text: &str) -> Result<Duration, &'static str> {
    let millis = text.parse().ok().filter(|millis| LEASE_MILLIS.contains(millis));
    millis.map(Duration::from_millis).ok_or("expected 200 to 500 milliseconds")
}
