//! The command line: subcommands, options and help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args, Parser, Subcommand, value_parser};
use server_kit::demo::BASE_PORT_MAX;
use server_kit::node_flags::NodeFlags;
use server_kit::tls::PortOptions;
use server_kit::usage::address;
use topics::broker::{Address, Options};
use topics::coordinator::OFFSETS_RETENTION;
use topics::partition::PartitionOptions;

const AFTER_HELP: &str = "\
Examples:
  topics        Run three brokers in this process
  topics run --dir DIR --clients A:9092 --peers A:7431,B:7431,C:7431
In the repository, replace `topics` with `cargo run --release -p topics --`.

Environment:
  TOPICS_LOG    Log level, or a filter such as paxos::requests=debug
  PAXOS_SECRET  For `run`: the cluster's secret, such as the output of `openssl rand -hex 32`

servers/topics/docs/operations.md lists the limits and the differences from Kafka.";

/// One broker's leader hints must fit in its gossip.
const PARTITIONS_MAX: i64 = 16_384;
const DURATION_MIN: Duration = Duration::from_millis(10);
const DURATION_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// Replicated topics that speak the Kafka protocol
///
/// Without a subcommand, runs three durable brokers in this process.
#[derive(Debug, Parser)]
#[command(name = "topics", version, propagate_version = true, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) mode: Option<Mode>,
    #[command(flatten)]
    pub(crate) demo: DemoOptions,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Mode {
    /// Run one broker, which founds a cluster with its peers or joins theirs
    ///
    /// Give every broker the same --peers, and the same secret in the environment variable
    /// `PAXOS_SECRET`. A broker that joins receives its share of the partitions. docs/settings.md
    /// lists the other `PAXOS_*` variables.
    #[command(display_name = "topics")]
    Run(RunOptions),
}

#[derive(Args, Debug)]
pub(crate) struct DemoOptions {
    /// Directory that holds the three brokers and their secret
    #[arg(long, value_name = "DIR", default_value = "topics-data")]
    pub(crate) data: PathBuf,
    /// Clients connect on ports P+1 to P+3, probes are on P+11 to P+13, and peers use P+21 to P+23.
    /// Stored on the first start [default: 9091]
    #[arg(long, value_name = "P", value_parser = value_parser!(u16).range(1..=i64::from(BASE_PORT_MAX)))]
    pub(crate) base_port: Option<u16>,
    #[command(flatten)]
    pub(crate) common: CommonOptions,
}

#[derive(Args, Debug)]
pub(crate) struct RunOptions {
    #[command(flatten)]
    pub(crate) node: NodeFlags,
    /// Listen for Kafka clients [default: as last time, or 127.0.0.1:9092]
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub(crate) clients: Option<String>,
    /// The address at which clients reach this broker [default: --clients, or else as last time]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise_clients: Option<Address>,
    #[command(flatten)]
    pub(crate) common: CommonOptions,
}

#[derive(Args, Debug)]
pub(crate) struct CommonOptions {
    /// Create a missing topic when a client asks for it
    #[arg(long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set)]
    auto_create_topics: bool,
    /// The number of partitions of a topic that is created without one
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = value_parser!(u16).range(1..=PARTITIONS_MAX))]
    default_partitions: u16,
    /// The most partitions in all topics together (at most 16384)
    #[arg(long, value_name = "N", default_value_t = 4096)]
    #[arg(value_parser = value_parser!(u16).range(1..=PARTITIONS_MAX))]
    partitions_max: u16,
    /// Forget the sequence numbers of a producer that is idle for this long [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    producer_expiry: Option<Duration>,
    /// Forget the offsets of a consumer group that is empty for this long [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    offsets_retention: Option<Duration>,
    /// How often to look for expired records [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    retention_interval: Option<Duration>,
    /// The most client connections of a broker
    #[arg(long, value_name = "N", default_value_t = 4096, value_parser = value_parser!(u16).range(1..))]
    pub(crate) clients_max: u16,
    /// Close a connection that sends no request for this long
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
    pub(crate) idle_timeout: Duration,
    #[command(flatten)]
    pub(crate) port: PortOptions,
}

impl CommonOptions {
    pub(crate) fn broker(&self, address: Address, open_files_max: usize) -> Options {
        let defaults = PartitionOptions::default();
        Options {
            address,
            auto_create_topics: self.auto_create_topics,
            default_partitions: self.default_partitions.into(),
            partitions_max: self.partitions_max.into(),
            offsets_retention: self.offsets_retention.unwrap_or(OFFSETS_RETENTION),
            partitions: PartitionOptions {
                producer_expiry: self.producer_expiry.unwrap_or(defaults.producer_expiry),
                retention_interval: self.retention_interval.unwrap_or(defaults.retention_interval),
                open_files_max,
            },
        }
    }
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let duration = humantime::parse_duration(text).ok();
    let duration = duration.filter(|duration| (DURATION_MIN..=DURATION_MAX).contains(duration));
    duration.ok_or("expected a duration from 10ms to 36500d")
}
