//! Measures the put or get rate and latency of running servers, in a closed loop.
//!
//! Connections are spread evenly over the servers, and requests in flight over the connections.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgAction, Args, ValueEnum};
use paxos::bench::{Answer, Bench, Load};

mod etcd;
pub(crate) mod resp;

/// Gets use only the first keys, which even a short run of puts has written.
const READ_KEYS: u64 = 1000;
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Protocol {
    /// gRPC, for etcd and consistent-core
    Etcd,
    /// The Redis protocol, for `kv`
    Resp,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
enum Role {
    Leader,
    Follower,
}

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The protocol that the servers speak
    protocol: Protocol,
    /// The servers, which share the connections equally
    #[arg(long, value_name = "HOST:PORT,...", default_value = "127.0.0.1:2379")]
    #[arg(value_delimiter = ',', action = ArgAction::Set)]
    endpoints: Vec<String>,
    /// Send all connections to one server with this role
    #[arg(long, value_name = "ROLE")]
    at: Option<Role>,
    /// Number of connections
    #[arg(long, value_name = "N", default_value = "16", value_parser = at_least_one)]
    connections: usize,
    /// Requests in flight, over all connections
    #[arg(long, value_name = "M", default_value = "256", value_parser = at_least_one)]
    outstanding: usize,
    /// Measurement time, in whole seconds
    #[arg(long, value_name = "S", default_value = "5")]
    #[arg(value_parser = |text: &str| at_least_one(text).map(|seconds| seconds as f64))]
    seconds: f64,
    /// Size of each value
    #[arg(long, value_name = "B", default_value = "256")]
    bytes: usize,
    /// Send gets instead of puts
    #[arg(long)]
    reads: bool,
    /// First store this many keys, and then choose among them at random (etcd only)
    #[arg(long, value_name = "N")]
    entries: Option<NonZeroU64>,
}

/// Parses a count, and treats 0 as 1.
fn at_least_one(text: &str) -> Result<usize, std::num::ParseIntError> {
    Ok(text.parse::<usize>()?.max(1))
}

/// Counts a get as failed unless it found a value, since a miss costs less.
fn found(has_value: bool) -> Result<Answer, String> {
    has_value.then_some(Answer::Reads(1)).ok_or_else(|| "the key has no value".to_owned())
}

/// Returns the servers to connect to.
async fn servers(options: &Options) -> Result<Vec<String>, String> {
    let Some(wanted) = options.at else {
        return Ok(options.endpoints.clone());
    };
    for endpoint in &options.endpoints {
        let leads = match options.protocol {
            Protocol::Etcd => etcd::leads(endpoint).await.map_err(|error| error.to_string()),
            Protocol::Resp => resp::leads(endpoint).await.map_err(|error| error.to_string()),
        };
        if leads.map_err(|error| format!("{endpoint}: {error}"))? == (wanted == Role::Leader) {
            return Ok(vec![endpoint.clone()]);
        }
    }
    Err(format!("no server reports the role {wanted:?}"))
}

/// Runs the load. Returns a line with the rate, p50, p99, failures, the clients' CPU usage and the
/// longest answer.
pub(crate) async fn measure(options: &Options) -> Result<String, String> {
    let servers = servers(options).await?;
    if let Some(entries) = options.entries {
        if !matches!(options.protocol, Protocol::Etcd) {
            return Err("--entries needs the protocol etcd".to_owned());
        }
        let filled = etcd::fill(&servers[0], entries.get()).await;
        filled.map_err(|error| format!("cannot store the keys at {}: {error}", servers[0]))?;
    }

    let value = Bytes::from(vec![b'v'; options.bytes]);
    let mut callers = Vec::new();
    for endpoint in servers.iter().cycle().take(options.connections.min(options.outstanding)) {
        callers.push(match options.protocol {
            Protocol::Etcd => etcd::caller(endpoint, value.clone(), options).await?,
            Protocol::Resp => resp::caller(endpoint, value.clone(), options.reads).await?,
        });
    }

    let duration = Duration::from_secs_f64(options.seconds);
    let load = Load::closed(options.outstanding).warm_up(WARM_UP).duration(duration);
    let measurement = Bench::new(callers).run(load).await.map_err(|error| error.to_string())?;

    let latency = measurement.latency.unwrap_or_default();
    let cores = measurement.processor.map_or("?".to_owned(), |shares| format!("{:.2}", shares.own));
    Ok(format!(
        "{:.0} {}/s, p50 {:.3} ms, p99 {:.3} ms, {} failed, {cores} cores for the clients, \
         longest {:.3} ms",
        measurement.answers_per_second,
        if options.reads { "gets" } else { "puts" },
        latency.p50 / 1e3,
        latency.p99 / 1e3,
        measurement.errors,
        latency.max / 1e3,
    ))
}
