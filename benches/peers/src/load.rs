//! A closed-loop load generator that measures the put or get rate and latency of running servers.
//!
//! Connections are spread evenly over the servers, and requests in flight over the connections.
//! Each connection is a task that sends a new request whenever one is answered.

use std::time::{Duration, Instant};

use clap::{ArgAction, Args, ValueEnum};
use futures::future::try_join_all;

mod etcd;
pub(crate) mod resp;

/// The number of distinct keys.
const KEYS: usize = 10_000;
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
}

/// Parses a count, and treats 0 as 1.
fn at_least_one(text: &str) -> Result<usize, std::num::ParseIntError> {
    Ok(text.parse::<usize>()?.max(1))
}

/// One connection's part of the load.
#[derive(Clone, Debug)]
struct Share {
    endpoint: String,
    /// The number of requests kept in flight.
    outstanding: usize,
    bytes: usize,
    reads: bool,
    /// The number of its first key.
    first: usize,
    /// The start of the measurement.
    begin: Instant,
    /// The end of the measurement, after which no requests are sent.
    end: Instant,
}

impl Share {
    /// Returns the key of request `number`.
    fn key(&self, number: usize) -> String {
        format!("key{}", (self.first + number) % KEYS)
    }
}

/// The results of one connection.
#[derive(Debug, Default)]
struct Tally {
    /// Latencies, in units of 100 ns.
    took: Vec<u32>,
    failed: u64,
}

impl Tally {
    fn count(&mut self, share: &Share, asked: Instant, answered: Instant, good: bool) {
        if answered < share.begin || answered >= share.end {
        } else if good {
            self.took.push((answered.duration_since(asked).as_nanos() / 100) as u32);
        } else {
            self.failed += 1;
        }
    }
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

/// Returns the CPU time of this process, on Linux.
fn busy() -> Option<Duration> {
    let mut nanos = 0;
    for thread in std::fs::read_dir("/proc/self/task").ok()? {
        let text = std::fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        nanos += text.split(' ').next()?.parse::<u64>().ok()?;
    }
    Some(Duration::from_nanos(nanos))
}

/// Runs the load. Returns a line with the rate, p50, p99, failures and the clients' CPU usage.
pub(crate) async fn measure(options: &Options) -> Result<String, String> {
    let servers = servers(options).await?;
    let begin = Instant::now() + WARM_UP;
    let end = begin + Duration::from_secs_f64(options.seconds);
    let connections = options.connections.min(options.outstanding);
    let tasks = (0..connections).map(|connection| {
        let share = Share {
            endpoint: servers[connection % servers.len()].clone(),
            outstanding: (options.outstanding + connection) / connections,
            bytes: options.bytes,
            reads: options.reads,
            first: connection * KEYS / connections,
            begin,
            end,
        };
        let protocol = options.protocol;
        tokio::spawn(async move {
            let tally = match protocol {
                Protocol::Etcd => {
                    etcd::keep_asking(&share).await.map_err(|error| error.to_string())
                }
                Protocol::Resp => {
                    resp::keep_asking(&share).await.map_err(|error| error.to_string())
                }
            };
            tally.map_err(|error| format!("{}: {error}", share.endpoint))
        })
    });
    let (mut took, mut failed) = (Vec::new(), 0);
    for tally in try_join_all(tasks).await.map_err(|error| error.to_string())? {
        let tally = tally?;
        took.extend(tally.took);
        failed += tally.failed;
    }
    let cores = busy().map_or("?".to_owned(), |busy| {
        format!("{:.2}", busy.as_secs_f64() / (WARM_UP.as_secs_f64() + options.seconds))
    });
    took.sort_unstable();
    let at = |percent: usize| {
        f64::from(took.get(took.len() * percent / 100).copied().unwrap_or_default()) / 1e4
    };
    Ok(format!(
        "{:.0} {}/s, p50 {:.3} ms, p99 {:.3} ms, {failed} failed, {cores} cores for the clients",
        took.len() as f64 / options.seconds,
        if options.reads { "gets" } else { "puts" },
        at(50),
        at(99)
    ))
}
