//! Command-line arguments.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bench_keys::Keys;
use clap::error::ErrorKind;
use clap::{ArgAction, ArgGroup, CommandFactory, Parser, ValueEnum};
use paxos::Consistency;
use paxos::bench::Load;
use paxos::types::request::Delivery;
use paxos_benches::cluster::Plan;

use crate::apps::{AppPlan, CommandType, StateType};
use crate::client::{Mix, payload};
use crate::consumers::Consumers;
use crate::etcd::Etcd;
use crate::fault::Fault;
use crate::target::{LINKS_MAX, Placement};
use crate::transports::Transport;
use crate::trial::Trial;

const EXAMPLES: &str = "\
Examples:
  bench --app record --payload 256 --clients 1,64,1024 --transport quic,tcp
  bench --app record --payload 256,65536 --clients 64 --transport quic,tcp,grpc,websocket,messages
  bench --app record --entries 1000000 --fork --snapshot-every 2 --rate 1000
  bench --app bytes --payload 256 --overload 0.5,3
  bench --app record --payload 256 --overload 3 --queue-delay-max 20
  bench --app record --command-micros 20000 --clients 64 --overload 3 --seconds 20
  bench --app record --payload 256 --state tables --remote --reads 90
  bench --app record --state indexed --entries 1000000 --keys zipf --seconds 60 --html bench.html
  bench --app record --entries 1000000 --next-release
  bench --app record --payload 256 --clients 64 --consumers 100
  bench --app record --state watched --connect --clients 64 --consumers 100 --own-keys
  bench --app record --payload 256 --groups 1000 --entries 10 --repeat 3
  bench --app record --serve
  bench --app record --connect --payload 256 --clients 1,64,1024
  bench --clients 1,16,64,256,1024 --storage wal --transport quic --payload 256 --html bench.html
  bench --rate 10000,50000,100000 --storage wal --transport quic
  bench --clients 16,1024 --payload 256,4096,65536 --transport quic --round-trip 20 --svg bench.svg
  bench --groups 1,4,16,64,256 --storage wal --transport quic --html groups.html
  bench --reads 100 --clients 256 --lease 300
  bench --fault kill-leader --transport quic --html fault.html
  bench --kv 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 --payload 256 --clients 256
  bench --etcd 127.0.0.1:2379 --entries 100000 --keys uniform --payload 256 --clients 256";

/// Default client counts for closed and open loops.
const CLIENTS_CLOSED: usize = 1024;
const CLIENTS_OPEN: usize = 64;

/// Options that apply only to in-process nodes, and so conflict with `--kv` and `--etcd`.
const IN_PROCESS: [&str; 18] = [
    "app",
    "light_writer",
    "replicas",
    "transport",
    "round_trip",
    "storage",
    "dir",
    "lease",
    "remote",
    "consistency",
    "single",
    "spread",
    "at",
    "fault",
    "flood",
    "flood_at",
    "slow_follower",
    "metrics",
];

/// Options that need plain nodes or hosts, and so conflict with `--app`.
const LOW_LEVEL: [&str; 5] = ["round_trip", "lease", "single", "fault", "slow_follower"];

/// Options that need the nodes and their clients in one process.
const ONE_PROCESS: [&str; 16] = [
    "replicas",
    "groups",
    "transport",
    "storage",
    "dir",
    "remote",
    "spread",
    "at",
    "fault",
    "flood",
    "light_writer",
    "slow_follower",
    "next_release",
    "metrics",
    "snapshot_every",
    "queue_delay_max",
];

/// Options of a load and its report, which a node does not have.
const CLIENT_ONLY: [&str; 16] = [
    "consumers",
    "command_micros",
    "query_micros",
    "connect",
    "entries",
    "keys",
    "clients",
    "rate",
    "payload",
    "reads",
    "seconds",
    "repeat",
    "threads",
    "json",
    "html",
    "log",
];

/// Measures a cluster's throughput and latency, and compares them with the machine's limits.
#[derive(Parser)]
#[command(name = "bench", no_binary_name = true, args_override_self = true, after_help = EXAMPLES)]
#[command(group = ArgGroup::new("keyed").args(["app", "etcd"]))]
#[expect(clippy::struct_excessive_bools, reason = "one field per flag")]
struct Cli {
    /// Number of in-process nodes
    #[arg(long, value_name = "N", default_value = "3", value_parser = within(1..=9_u16))]
    replicas: u16,
    /// Run hosts of this many groups instead of plain nodes; a list is run in turn.
    /// The clients are spread over the groups' leaders. With --app, each group has --entries
    #[arg(verbatim_doc_comment)]
    #[arg(long, value_name = "N,...", value_delimiter = ',', action = ArgAction::Set)]
    #[arg(value_parser = within(1..=65_536_usize))]
    #[arg(conflicts_with_all = ["kv", "remote", "lease", "spread", "at", "scenario", "metrics"])]
    groups: Vec<usize>,
    /// Transport between nodes; a list is run in turn [default: memory; with --app, quic]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', action = ArgAction::Set)]
    transport: Vec<Transport>,
    /// Add this many milliseconds, up to 50, to each round trip between nodes, by a UDP relay
    #[arg(long, value_name = "MS", value_parser = within(1..=50_u64))]
    round_trip: Option<u64>,
    /// Log storage [default: memory; with --app, wal]
    #[arg(long, value_name = "NAME")]
    storage: Option<Storage>,
    /// Parent directory of the log files [default: the system's temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Serve reads from leader leases of this many milliseconds, up to 500
    #[arg(long, value_name = "MS", value_parser = within(1..=500_u64))]
    lease: Option<u64>,
    /// Connect clients over QUIC, as if they ran in another process; with --app, through
    /// `paxos::connect` over the nodes' transport
    #[arg(verbatim_doc_comment)]
    #[arg(long, conflicts_with_all = ["spread", "at", "flood_at"])]
    remote: bool,
    /// Measure running `kv` servers instead of in-process nodes
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', action = ArgAction::Set)]
    #[arg(conflicts_with_all = IN_PROCESS, conflicts_with = "together")]
    kv: Vec<String>,
    /// Measure running servers of etcd's protocol, on keys that start with `bench:`.
    /// With --together, a write is a transaction, and a read is a range
    #[arg(verbatim_doc_comment)]
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', action = ArgAction::Set)]
    #[arg(conflicts_with_all = IN_PROCESS, conflicts_with_all = ["kv", "groups"])]
    etcd: Vec<String>,

    /// Run an `App` through `paxos::open`, with commands of this type and the `PAXOS_*` settings
    #[arg(long, value_name = "TYPE", conflicts_with_all = LOW_LEVEL, help_heading = "App")]
    app: Option<CommandType>,
    /// Run one node of the app until Ctrl-C, for a client on another machine.
    /// Needs `PAXOS_DIR`, `PAXOS_PEERS` and `PAXOS_SECRET`
    #[arg(verbatim_doc_comment)]
    #[arg(long, requires = "app", help_heading = "App")]
    #[arg(conflicts_with_all = ONE_PROCESS, conflicts_with_all = CLIENT_ONLY)]
    serve: bool,
    /// Measure the nodes of --serve. Give both the same --state.
    /// Needs `PAXOS_PEERS` and `PAXOS_SECRET`, and takes the transport from `PAXOS_TRANSPORT`
    #[arg(verbatim_doc_comment)]
    #[arg(long, requires = "app", conflicts_with_all = ONE_PROCESS, help_heading = "App")]
    connect: bool,
    /// Where the app keeps its records
    #[arg(
        long,
        value_name = "TYPE",
        default_value = "hash",
        requires = "app",
        help_heading = "App"
    )]
    state: StateType,
    /// Records in the app's state, or keys of --etcd
    #[arg(
        long,
        value_name = "N",
        default_value = "1000",
        requires = "keyed",
        help_heading = "App"
    )]
    #[arg(value_parser = within(1..=100_000_000_u64))]
    entries: u64,
    /// The records that writes and reads choose
    #[arg(long, value_name = "NAME", default_value = "sequential")]
    #[arg(requires = "keyed", help_heading = "App")]
    keys: Keys,
    /// Let the app fork its state, so that commands continue during a snapshot
    #[arg(long, requires = "app", help_heading = "App")]
    fork: bool,
    /// Run the clients on a runtime of their own, instead of on that of the nodes
    #[arg(long, requires = "app", help_heading = "App")]
    load_runtime: bool,
    /// Also make a snapshot at this interval
    #[arg(long, value_name = "S", requires = "app", help_heading = "App")]
    #[arg(value_parser = within(0.1..=86_400_f64))]
    snapshot_every: Option<f64>,
    /// Reject a request as busy if it would take longer than this
    #[arg(long, value_name = "MS", requires = "app", help_heading = "App")]
    #[arg(value_parser = within(1..=60_000_u64))]
    queue_delay_max: Option<u64>,
    /// Make this client's commands take this many microseconds longer to apply, by sleeping
    #[arg(long, value_name = "US", default_value = "0", requires = "app", help_heading = "App")]
    #[arg(value_parser = within(0..=60_000_000_u32))]
    command_micros: u32,
    /// The same for each read
    #[arg(long, value_name = "US", default_value = "0", requires = "app", help_heading = "App")]
    #[arg(value_parser = within(0..=60_000_000_u32))]
    query_micros: u32,

    /// Concurrent clients, each with one request in flight; a list is run in turn [default: 1024]
    #[arg(long, value_name = "N,...", value_delimiter = ',', action = ArgAction::Set)]
    #[arg(value_parser = within(1..=65_536_usize), help_heading = "Load")]
    clients: Vec<usize>,
    /// Open loop: requests per second, sent by 64 clients or --clients.
    /// Latency counts from the scheduled send time
    #[arg(verbatim_doc_comment)]
    #[arg(long, value_name = "N,...", value_delimiter = ',', action = ArgAction::Set)]
    #[arg(value_parser = within(1..=10_000_000_usize), help_heading = "Load")]
    rate: Vec<usize>,
    /// After each closed loop, run open loops at these multiples of its throughput
    #[arg(long, value_name = "X,...", value_delimiter = ',', action = ArgAction::Set)]
    #[arg(value_parser = within(0.01..=100_f64), help_heading = "Load")]
    #[arg(conflicts_with_all = ["rate", "scenario"])]
    overload: Vec<f64>,
    /// An open loop skips the requests beyond this many in flight [default: 50000]
    #[arg(long, value_name = "N", value_parser = within(1..=1_usize << 20), help_heading = "Load")]
    in_flight: Option<usize>,
    /// Size of each command, up to 524288; a list is run in turn
    #[arg(long, value_name = "BYTES,...", default_value = "0", help_heading = "Load")]
    #[arg(value_delimiter = ',', action = ArgAction::Set, value_parser = within(0..=1_usize << 19))]
    payload: Vec<usize>,
    /// Percentage of requests that are reads
    #[arg(long, value_name = "PERCENT", default_value = "0", help_heading = "Load")]
    #[arg(value_parser = within(0..=100_u64))]
    reads: u64,
    /// Read consistency: linearizable, quorum or stale:MS [default: linearizable]
    #[arg(long, value_name = "LEVEL", value_parser = consistency, help_heading = "Load")]
    consistency: Option<Consistency>,
    /// Send commands at most once, outside the node's session
    #[arg(long, conflicts_with = "together", help_heading = "Load")]
    single: bool,
    /// Commands per call, submitted as one group; each counts as an answer
    #[arg(long, value_name = "N", default_value = "1", help_heading = "Load")]
    #[arg(value_parser = within(1..=4096_usize))]
    together: usize,
    /// Connections that clients share, unless they are local [default: one per 64 clients]
    #[arg(long, value_name = "N", value_parser = within(1..=LINKS_MAX), help_heading = "Load")]
    links: Option<usize>,
    /// Put clients on all nodes instead of only the leader
    #[arg(long, overrides_with = "at", help_heading = "Load")]
    spread: bool,
    /// Put clients on the Nth node after the leader
    #[arg(long, value_name = "N", default_value = "0", help_heading = "Load")]
    #[arg(value_parser = within(0..=8_usize))]
    at: usize,
    /// Measurement time for each load [default: 5]
    #[arg(long, value_name = "S", value_parser = within(0.1..=86_400_f64), help_heading = "Load")]
    seconds: Option<f64>,
    /// Warm-up time for each load
    #[arg(long, value_name = "S", default_value = "0.5", help_heading = "Load")]
    #[arg(value_parser = within(0.1..=86_400_f64))]
    warm_up: f64,
    /// Measure each load this many times, and add a note with its median and its range
    #[arg(long, value_name = "N", default_value = "1", help_heading = "Load")]
    #[arg(value_parser = within(1..=1000_usize), conflicts_with_all = ["overload", "scenario"])]
    repeat: usize,
    /// Worker threads; with --groups and without --app, of each host
    #[arg(long, value_name = "N", default_value = "2", help_heading = "Load")]
    #[arg(value_parser = within(1..=256_usize))]
    threads: usize,
    /// Run for a second or less, with 64 clients
    #[arg(long, help_heading = "Load")]
    smoke: bool,

    /// Inject a fault after a third of the run: kill-leader (clients use the followers),
    /// slow-disk (the leader's, at 1 % of its speed) or loss (1 % of frames).
    /// The last two end after another third
    #[arg(verbatim_doc_comment)]
    #[arg(long, value_name = "NAME", group = "scenario", help_heading = "Scenarios")]
    fault: Option<Fault>,
    /// Measure with and without an extra client that keeps N commands in flight
    #[arg(long, value_name = "N", group = "scenario", help_heading = "Scenarios")]
    #[arg(value_parser = within(1..=58_000_usize), conflicts_with_all = ["json", "html"])]
    flood: Option<usize>,
    /// Put the extra client on the Nth node after the leader
    #[arg(long, value_name = "N", default_value = "0", help_heading = "Scenarios")]
    #[arg(value_parser = within(0..=8_usize))]
    flood_at: usize,
    /// Measure without and with N writes per second at the next node, which get the third line
    #[arg(long, value_name = "N", group = "scenario", help_heading = "Scenarios")]
    #[arg(value_parser = within(1..=100_000_u32), conflicts_with_all = ["spread", "remote"])]
    light_writer: Option<u32>,
    /// Alternate five normal windows with five in which one follower has a slow disk
    #[arg(long, group = "scenario", help_heading = "Scenarios")]
    #[arg(conflicts_with_all = ["json", "html"])]
    slow_follower: bool,
    /// Let N consumers follow all writes, through the feed or a watch.
    /// The second line counts their deliveries, and its times are those between two
    #[arg(verbatim_doc_comment)]
    #[arg(long, value_name = "N", group = "scenario", help_heading = "Scenarios")]
    #[arg(value_parser = within(1..=65_536_usize), requires = "keyed", conflicts_with = "reads")]
    consumers: Option<usize>,
    /// Divide the keys among the consumers, so that each watches a range of its own
    #[arg(long, requires = "consumers", help_heading = "Scenarios")]
    own_keys: bool,
    /// Instead of a load, time the work of tables on all rows: inserts and scans,
    /// and then a release's index on each node, its migration and its timers
    #[arg(verbatim_doc_comment)]
    #[arg(long, group = "scenario", requires = "app", help_heading = "Scenarios")]
    #[arg(conflicts_with_all = ["html", "state", "keys", "payload", "clients", "rate", "remote"])]
    next_release: bool,

    /// Write all results as JSON
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    json: Option<PathBuf>,
    /// Write a page with tables and plots
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    html: Option<PathBuf>,
    /// Write a plot of the throughput: by groups or payload if there are several, or else by load
    #[arg(long, value_name = "FILE", conflicts_with = "scenario", help_heading = "Output")]
    svg: Option<PathBuf>,
    /// Also print the leader's metrics
    #[arg(long, help_heading = "Output")]
    metrics: bool,
    /// Print the nodes' log from this level on: error, warn, info or debug
    #[arg(long, value_name = "LEVEL", help_heading = "Output")]
    log: Option<tracing::Level>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Storage {
    /// In memory
    Memory,
    /// The write-ahead log, with fsync
    Wal,
}

/// The disturbance applied during a measurement.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Scenario {
    Nothing,
    Fault(Fault),
    /// An extra client: its commands in flight, and its node's offset from the leader.
    Flood(usize, usize),
    /// Writes per second at another node.
    LightWriter(u32),
    SlowFollower,
    Consumers(Consumers),
    NextRelease,
}

/// The part of the benchmark that this process runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Role {
    Both,
    Node,
    Client,
}

#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) role: Role,
    pub(crate) plan: Plan,
    /// The transports to compare. `plan` and `app` have the current one.
    pub(crate) transports: Vec<Transport>,
    pub(crate) app: Option<AppPlan>,
    /// Whether logs are on disk. `plan.disk` is set when a cluster starts.
    pub(crate) is_durable: bool,
    pub(crate) dir: PathBuf,
    pub(crate) is_remote: bool,
    /// The addresses of running `kv` servers.
    pub(crate) kv: Vec<String>,
    pub(crate) etcd: Option<Etcd>,
    /// The numbers of groups. Empty for plain nodes.
    pub(crate) groups: Vec<usize>,
    pub(crate) trial: Trial,
    pub(crate) loads: Vec<Load>,
    /// The multiples of each closed loop's throughput to offer in open loops.
    pub(crate) overloads: Vec<f64>,
    /// The command sizes. `trial` has the first.
    pub(crate) payloads: Vec<usize>,
    pub(crate) scenario: Scenario,
    pub(crate) threads: usize,
    pub(crate) json: Option<PathBuf>,
    pub(crate) html: Option<PathBuf>,
    pub(crate) svg: Option<PathBuf>,
    pub(crate) has_metrics: bool,
    pub(crate) log: Option<tracing::Level>,
    /// The original command line.
    pub(crate) arguments: String,
}

/// Parses the arguments that follow the program name.
pub(crate) fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Options, clap::Error> {
    let arguments: Vec<String> = arguments.into_iter().collect();
    let options = Cli::try_parse_from(&arguments)?.into_options(arguments.join(" "));
    options.map_err(|why| Cli::command().error(ErrorKind::ArgumentConflict, why))
}

impl Cli {
    fn into_options(mut self, arguments: String) -> Result<Options, &'static str> {
        if self.transport.is_empty() {
            self.transport.push(self.app.map_or(Transport::Memory, |_| Transport::Quic));
        }
        if self.app.is_none() && self.transport.iter().any(|transport| transport.needs_app()) {
            return Err(
                "--transport grpc, websocket and messages need --app, such as --app record",
            );
        }

        let scenario = self.scenario()?;
        let repeated = |load| std::iter::repeat_n(load, self.repeat);
        let loads: Vec<_> = self.loads()?.into_iter().flat_map(repeated).collect();
        if scenario != Scenario::Nothing
            && loads.len() * self.payload.len() * self.transport.len() > 1
        {
            return Err("a scenario needs a single load: give one value for --clients, --rate, \
                        --payload and --transport");
        }
        if self.round_trip.is_some() && self.transport != [Transport::Quic] {
            return Err("--round-trip needs --transport quic");
        }
        if self.consistency.is_some() && self.reads == 0 {
            return Err("--consistency applies only to reads: add --reads PERCENT");
        }
        if self.connect && (self.fork || self.state == StateType::Rpds) {
            return Err("--fork and --state rpds apply to the nodes: give them to --serve");
        }

        let plan = Plan {
            replicas: self.replicas,
            carrier: self.transport[0].built_in(),
            round_trip: self.round_trip.map(Duration::from_millis),
            disk: None,
            lease: self.lease.map(Duration::from_millis),
            throttled: self.slow_follower || self.fault == Some(Fault::SlowDisk),
        };
        let role = match (self.serve, self.connect) {
            (true, _) => Role::Node,
            (false, true) => Role::Client,
            (false, false) => Role::Both,
        };
        let etcd = Etcd { addresses: self.etcd.clone(), entries: self.entries, keys: self.keys };
        Ok(Options {
            role,
            plan,
            trial: self.trial(),
            app: self.app()?,
            is_durable: self.storage == Some(Storage::Wal) || self.app.is_some() && !self.connect,
            transports: self.transport,
            dir: self.dir.unwrap_or_else(std::env::temp_dir),
            is_remote: self.remote,
            kv: self.kv,
            etcd: Some(etcd).filter(|etcd| !etcd.addresses.is_empty()),
            groups: self.groups,
            loads,
            overloads: self.overload,
            payloads: self.payload,
            scenario,
            threads: self.threads,
            json: self.json,
            html: self.html,
            svg: self.svg,
            has_metrics: self.metrics,
            log: self.log,
            arguments,
        })
    }

    fn app(&self) -> Result<Option<AppPlan>, &'static str> {
        let Some(commands) = self.app else { return Ok(None) };
        let lacks_tls = |transport| matches!(transport, &(Transport::Memory | Transport::TcpPlain));
        if self.storage == Some(Storage::Memory) || self.transport.iter().any(lacks_tls) {
            return Err(
                "--app needs --storage wal, and a --transport other than memory and tcp-plain",
            );
        }
        if self.fork && !matches!(self.state, StateType::Hash | StateType::Rpds) {
            return Err("--fork applies only to a state in memory");
        }
        if !self.groups.is_empty() && (self.state != StateType::Hash || self.load_runtime) {
            return Err("--app with --groups needs --state hash, without --load-runtime");
        }
        if self.state == StateType::Queue
            && (commands != CommandType::Record || self.keys != Keys::Sequential || self.reads > 0)
        {
            return Err("--state queue needs --app record, without --keys and --reads");
        }
        if self.keys != Keys::Sequential && commands != CommandType::Record && self.reads == 0 {
            return Err("these commands have no keys: --keys needs --app record, or --reads");
        }

        if self.own_keys && self.state != StateType::Watched {
            return Err("a feed has all keys: --own-keys needs --state watched, or --etcd");
        }
        if self.state == StateType::Watched && commands != CommandType::Record {
            return Err("these commands change no row: --state watched needs --app record");
        }

        let is_put = commands == CommandType::Record && self.state != StateType::Queue;
        if self.command_micros > 0 && !is_put {
            return Err("--command-micros needs --app record, without --state queue");
        }
        if self.query_micros > 0 && self.reads == 0 {
            return Err("--query-micros applies only to reads: add --reads");
        }

        let snapshot_interval = self.snapshot_every.map(Duration::from_secs_f64);
        Ok(Some(AppPlan {
            commands,
            entries: self.entries,
            keys: self.keys,
            state: self.state,
            transport: self.transport[0],
            queue_delay_max: self.queue_delay_max.map(Duration::from_millis),
            command_micros: self.command_micros,
            query_micros: self.query_micros,
            forks: self.fork,
            has_load_runtime: self.load_runtime,
            snapshot_interval,
        }))
    }

    fn trial(&self) -> Trial {
        let mix = Mix {
            payload: payload(self.payload[0]),
            reads: self.reads,
            consistency: self.consistency.unwrap_or_default(),
            delivery: if self.single { Delivery::AtMostOnce } else { Delivery::default() },
            together: self.together,
        };
        let placement = match self.fault {
            Some(Fault::KillLeader) => Placement::Followers,
            _ if self.spread => Placement::Spread,
            _ => Placement::After(self.at),
        };
        Trial { mix, placement, links: self.links }
    }

    fn scenario(&self) -> Result<Scenario, &'static str> {
        match (self.fault, self.flood, self.slow_follower) {
            (Some(Fault::Loss), ..) if self.transport != [Transport::Memory] => {
                Err("--fault loss needs --transport memory")
            }
            (Some(Fault::KillLeader), ..) if self.replicas < 3 => {
                Err("--fault kill-leader needs three replicas, so that a quorum survives")
            }
            (.., true) if self.replicas < 3 => {
                Err("--slow-follower needs three replicas, so that a quorum stays fast")
            }
            (Some(fault), ..) => Ok(Scenario::Fault(fault)),
            (_, Some(flood), _) => Ok(Scenario::Flood(flood, self.flood_at)),
            (.., true) => Ok(Scenario::SlowFollower),
            _ if self.next_release => Ok(Scenario::NextRelease),
            (None, None, false) => {
                let consumers = |count| Consumers { count, has_own_keys: self.own_keys };
                let consumers = self.consumers.map(consumers).map(Scenario::Consumers);
                Ok(self
                    .light_writer
                    .map(Scenario::LightWriter)
                    .or(consumers)
                    .unwrap_or(Scenario::Nothing))
            }
        }
    }

    /// Returns the loads to measure, in order.
    fn loads(&self) -> Result<Vec<Load>, &'static str> {
        let seconds = self.seconds.unwrap_or(if self.smoke { 0.2 } else { 5.0 });
        let load = |clients: usize, rate: Option<f64>| {
            let mut load = Load::closed(clients);
            load.rate = rate;
            load.in_flight_max = self.in_flight.unwrap_or(load.in_flight_max);
            load.warm_up(Duration::from_secs_f64(self.warm_up))
                .duration(Duration::from_secs_f64(seconds))
        };
        let open =
            |clients| self.rate.iter().map(|rate| load(clients, Some(*rate as f64))).collect();

        Ok(match (&self.clients[..], &self.rate[..]) {
            ([], []) => vec![load(if self.smoke { 64 } else { CLIENTS_CLOSED }, None)],
            (clients, []) => clients.iter().map(|clients| load(*clients, None)).collect(),
            ([], _) => open(CLIENTS_OPEN),
            ([clients], _) => open(*clients),
            _ => return Err("--rate needs a single value for --clients"),
        })
    }
}

/// Returns a parser for numbers in `range`.
fn within<T: Clone + Display + FromStr + PartialOrd>(
    range: RangeInclusive<T>,
) -> impl Clone + Fn(&str) -> Result<T, String> {
    move |text| {
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("expected a number from {} to {}", range.start(), range.end()))
    }
}

fn consistency(text: &str) -> Result<Consistency, String> {
    match text.split_once(':') {
        None if text == "linearizable" => Ok(Consistency::Linearizable),
        None if text == "quorum" => Ok(Consistency::Quorum),
        Some(("stale", millis)) => {
            let lag_max = Duration::from_millis(within(0..=3_600_000)(millis)?);
            Ok(Consistency::Stale { lag_max })
        }
        _ => Err("expected linearizable, quorum or stale:MS".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Options, String> {
        parse(line.split_whitespace().map(str::to_owned)).map_err(|error| error.to_string())
    }

    #[test]
    fn every_help_example_parses() {
        let (_, examples) = EXAMPLES.split_once('\n').expect("examples follow the heading");
        assert!(examples.lines().count() >= 5);
        for line in examples.lines() {
            let line = line.trim().strip_prefix("bench ").expect("it begins with the program");
            assert!(parsed(line).is_ok(), "{line}: {:?}", parsed(line).err());
        }
        assert!(parse(["--help".to_owned()]).is_err_and(|help| help.exit_code() == 0));
    }

    #[test]
    fn help_fits_in_100_columns() {
        for line in Cli::command().render_long_help().to_string().lines() {
            assert!(line.chars().count() <= 100, "{line}");
        }
    }

    #[test]
    fn every_option_in_the_help_is_recognised() {
        let help = Cli::command().render_help().to_string();
        let lines = help.lines().filter_map(|line| line.trim_start().strip_prefix("--"));
        let names: Vec<String> = lines
            .map(|line| format!("--{}", line.split([' ', ';']).next().unwrap_or_default()))
            .collect();
        assert!(names.len() > 25, "{names:?}");
        for name in names.iter().filter(|name| *name != "--help") {
            let refused = parsed(name).err().unwrap_or_default();
            assert!(!refused.contains("unexpected"), "{name}: {refused}");
        }
    }

    #[test]
    fn invalid_arguments_are_named_in_the_error() {
        for (line, named) in [
            ("--clients 0", "'0' for '--clients <N,...>': expected a number from 1 to 65536"),
            ("--clients 1,x", "invalid value 'x'"),
            ("--clients", "a value is required for '--clients"),
            ("--spread=1", "unexpected value '1' for '--spread'"),
            ("--colour red", "unexpected argument '--colour'"),
            ("--transport pigeon", "invalid value 'pigeon' for '--transport"),
            ("--storage tape", "invalid value 'tape' for '--storage"),
            ("--fault rain", "invalid value 'rain' for '--fault"),
            ("--fault loss --transport quic", "needs --transport memory"),
            ("--fault kill-leader --replicas 2", "needs three replicas"),
            ("--fault loss --flood 3", "'--fault <NAME>' cannot be used with '--flood"),
            ("--remote --spread", "'--remote' cannot be used with '--spread'"),
            ("--flood 3 --json f", "'--flood <N>' cannot be used with '--json"),
            ("--fault loss --clients 1,2", "needs a single load"),
            ("--fault loss --payload 1,2", "needs a single load"),
            ("--app vec --transport quic,memory", "--app needs"),
            ("--transport quic,grpc", "need --app"),
            ("--app vec --groups 2 --state tables", "needs --state hash"),
            ("--app vec --groups 2 --connect", "cannot be used with '--connect"),
            ("--repeat 2 --overload 3", "cannot be used with '--overload"),
            ("--repeat 2 --fault loss", "'--repeat <N>' cannot be used with"),
            ("--fork", "--app <TYPE>"),
            ("--serve", "--app <TYPE>"),
            ("--app vec --serve --connect", "cannot be used with '--connect'"),
            ("--app vec --serve --dir d", "cannot be used with '--dir"),
            ("--app vec --connect --transport tcp", "cannot be used with '--transport"),
            ("--app vec --state tables --fork", "only to a state in memory"),
            ("--app vec --state indexed --fork", "only to a state in memory"),
            ("--app record --state queue --reads 50", "without --keys and --reads"),
            ("--keys zipf", "--app <TYPE>"),
            ("--app vec --keys zipf", "--keys needs --app record"),
            ("--app record --serve --keys zipf", "cannot be used with '--keys"),
            ("--queue-delay-max 5", "--app <TYPE>"),
            ("--command-micros 5", "--app <TYPE>"),
            ("--app vec --command-micros 5", "needs --app record"),
            ("--app record --query-micros 5", "add --reads"),
            ("--overload 3 --rate 5", "cannot be used with '--rate"),
            ("--groups 4 --remote", "cannot be used with '--remote'"),
            ("--round-trip 20", "needs --transport quic"),
            ("--rate 10 --clients 1,2", "--rate needs a single value for --clients"),
            ("--consistency quorum", "add --reads"),
            ("--together 4 --single", "cannot be used with '--single'"),
            ("--reads 5 --consistency none", "expected linearizable"),
            ("--consumers 3", "--app <TYPE>"),
            ("--app record --consumers 3 --own-keys", "needs --state watched"),
            ("--app vec --state watched", "needs --app record"),
            ("--app record --next-release --remote", "cannot be used with '--remote"),
            ("--etcd a:1 --kv a:2", "cannot be used with '--kv"),
            ("--kv a:1 --storage wal", "cannot be used with '--storage"),
        ] {
            let refused = parsed(line).map(|_| ()).expect_err(line);
            assert!(refused.contains(named), "{line}: {refused}");
        }
    }

    #[test]
    fn client_and_rate_lists_expand_to_loads() {
        let levels = |line: &str| parsed(line).ok().map(|options| options.loads);
        let level = |clients, rate| {
            let mut load = Load::closed(clients);
            load.rate = rate;
            load
        };
        assert_eq!(levels(""), Some(vec![level(1024, None)]));
        assert_eq!(levels("--clients=1,8"), Some(vec![level(1, None), level(8, None)]));
        let open = vec![level(64, Some(10.0)), level(64, Some(20.0))];
        assert_eq!(levels("--rate 10,20"), Some(open));
        assert_eq!(levels("--rate 10 --clients 3"), Some(vec![level(3, Some(10.0))]));
    }
}
