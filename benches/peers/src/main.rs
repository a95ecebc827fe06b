//! This library beside others that do the same, in turns on the same machine. See `--help`, and docs/performance.md.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

mod cores;
mod figures;
mod hosts;
mod load;
mod partitions;

#[path = "../../../examples/consistent-core/src/client.rs"]
#[allow(dead_code, reason = "watches are not measured")]
mod client;
#[path = "../../../examples/consistent-core/src/api/messages.rs"]
#[allow(dead_code, reason = "only some are sent")]
mod messages;
#[path = "../../../tools/chaos/preset.rs"]
#[allow(dead_code, reason = "links that flap are not measured")]
mod preset;
#[path = "../../sync_time.rs"]
mod sync_time;

const HELP: &str = "\
peers core [--quick]     protocols alone, beside the crates omnipaxos and raft
peers host [--quick]     whole libraries in one process, beside openraft
                         Both print a table of medians; --quick has one short round, to see that all works.
peers partitions         how long openraft does not serve in partial partitions, in election timeouts

For benches/partitions, which has etcd in the same:
peers partitions MILLIS SPACE=ADDRESS...
                         the election timeout that the nodes were given, and where they are

For benches/durable, which compares servers:
peers load etcd|resp [--endpoints A,B,C] [--at ROLE] [--connections N] [--outstanding M] [--seconds S] [--bytes B] [--reads]
                         puts or linearizable gets a second, after a second to warm up
    --endpoints          HOST:PORT of each server, which share the connections (default 127.0.0.1:2379)
    --at                 leader or follower: one such server has all connections
    --connections        default 16
    --outstanding        how many commands wait for their answers at any time, over all connections (default 256)
    --seconds            how long it is measured (default 5)
    --bytes              of each value (default 256)
    --reads              gets instead of puts
peers null HOST:PORT     a server of the Redis protocol that answers without doing anything
peers sync DIR           the median time of an fdatasync of 4 KiB in that directory, in milliseconds";

fn main() -> ExitCode {
    match run(std::env::args().skip(1)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("peers: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(mut arguments: impl Iterator<Item = String>) -> Result<(), String> {
    let command = arguments.next().unwrap_or_default();
    match command.as_str() {
        "core" => cores::measure(quick(arguments)?),
        "host" => hosts::measure(quick(arguments)?),
        "partitions" => partitions(&arguments.collect::<Vec<_>>())?,
        "load" => println!("{}", wait_for(load::measure(&load::parse(arguments)?))?),
        "null" => {
            let address = arguments.next().ok_or("null needs HOST:PORT")?;
            let served = wait_for(load::resp::serve_nothing(&address));
            return served.map_err(|error| format!("{address}: {error}"));
        }
        "sync" => {
            let dir = arguments.next().ok_or("sync needs a directory")?;
            let times = sync_time::sync_times(Path::new(&dir));
            let times = times.map_err(|error| format!("{dir}: {error}"))?;
            println!("{:.3}", times[times.len() / 2].as_secs_f64() * 1e3);
        }
        "--help" | "-h" => println!("{HELP}"),
        _ => return Err(format!("what is to be measured?\n\n{HELP}")),
    }
    Ok(())
}

fn partitions(arguments: &[String]) -> Result<(), String> {
    let Some((millis, nodes)) = arguments.split_first() else {
        return partitions::openraft_links::measure();
    };
    let millis = millis.parse().map_err(|_| format!("{millis} is no number of milliseconds"))?;
    wait_for(partitions::etcd::measure(nodes, Duration::from_millis(millis)))
}

fn quick(mut arguments: impl Iterator<Item = String>) -> Result<bool, String> {
    match arguments.next().as_deref() {
        None => Ok(false),
        Some("--quick") => Ok(true),
        Some(other) => Err(format!("{other} is unknown")),
    }
}

#[tokio::main]
async fn wait_for<T>(work: impl Future<Output = T>) -> T {
    work.await
}
