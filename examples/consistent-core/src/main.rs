//! A consistent core: a small linearizable store with leases and watches, which etcd's own tools and clients can use
//! unchanged. `consistent-core --help` says how it is run; docs/consistent-core.md how it is made.
//!
//!     clients --gRPC--> server -> api -> member -> the library's Client -> log -> machine -> store
//!                                  ^                                                          |
//!                                  +---- watches read on from their place <--- pulse ---------+
//!
//! The state machine (`store`, under `machine`) knows no front end; the front end (`api`) decides nothing that has to be
//! the same on all members.
//!
//! Owns: the program's course from its arguments to its exit.

#[path = "../../kv/acceptor.rs"]
mod acceptor;
mod api;
mod cli;
#[cfg(test)]
mod client;
mod clocks;
#[path = "../../kv/console.rs"]
mod console;
#[path = "../../kv/descriptors.rs"]
mod descriptors;
#[path = "../../kv/digest.rs"]
mod digest;
mod layout;
mod machine;
mod member;
mod pages;
mod replica;
mod server;
mod store;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use futures::future::{join_all, select_all};
use paxos::StopReason;
use paxos::quic::Carrier;
use tokio::signal::unix::{SignalKind, signal};

#[cfg(test)]
use crate::api::messages;
use crate::cli::Invocation;
use crate::console::{LogWriter, say};
use crate::descriptors::Allowance;
use crate::layout::Layout;
use crate::replica::Replica;

/// The command line was not understood.
const EXIT_USAGE: u8 = 2;
const DEMO_REPLICAS: u16 = 3;

fn main() -> ExitCode {
    let invocation = match cli::parse(std::env::args().skip(1)) {
        Ok(invocation) => invocation,
        Err(error) => {
            complain(&error);
            return ExitCode::from(EXIT_USAGE);
        }
    };
    let code = match run(invocation) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(&error);
            ExitCode::FAILURE
        }
    };
    console::finish();
    code
}

fn run(invocation: Invocation) -> Result<(), String> {
    match invocation {
        Invocation::Help => {
            say(cli::HELP.trim_end());
            Ok(())
        }
        Invocation::Init { dir, replicas, port } => {
            layout::init(&dir, replicas, port)?;
            let dir = dir.display();
            say(format_args!("{dir} is laid out for {replicas} members. Start each with:"));
            // By the name under which it was found, so that the lines can be used as they are.
            let program = std::env::args().next().unwrap_or_else(|| "consistent-core".into());
            (1..=replicas).for_each(|id| say(format_args!("  {program} serve {dir}/{id}")));
            Ok(())
        }
        Invocation::Serve { dir, carriers } => start(&[dir], &carriers),
        Invocation::Demo { data, port } => {
            if layout::is_vacant(&data)? {
                layout::init(&data, DEMO_REPLICAS, port)?;
            }
            let homes: Vec<_> = (1..=DEMO_REPLICAS).map(|id| data.join(id.to_string())).collect();
            start(&homes, &[Carrier::default()])
        }
    }
}

/// Runs members until a signal comes or one of them stops by itself.
fn start(homes: &[PathBuf], carriers: &[Carrier]) -> Result<(), String> {
    console::start()?;
    let level = std::env::var("CORE_LOG").ok().and_then(|level| level.parse().ok());
    tracing_subscriber::fmt()
        .with_max_level(level.unwrap_or(tracing::Level::INFO))
        .with_writer(|| LogWriter)
        .init();
    let runtime = tokio::runtime::Runtime::new()
        .map_err(|error| format!("the asynchronous runtime cannot start: {error}"))?;
    runtime.block_on(async {
        let signal = interrupted()?;
        let allowance = Allowance::claim(homes.len(), server::CONNECTIONS_MAX)?;
        let mut replicas = Vec::new();
        for home in homes {
            let started = Replica::start(Layout::load(home)?, carriers, allowance).await;
            replicas.push(started.map_err(|error| format!("{}: {error}", home.display()))?);
        }
        banner(&replicas, homes);
        let stopped = select_all(replicas.iter().map(|replica| Box::pin(replica.stopped())));
        let own_end = tokio::select! {
            name = signal => {
                say(format_args!("consistent-core: {name}, stopping"));
                None
            }
            (reason, at, _) = stopped => Some((replicas[at].layout.replica, reason)),
        };
        let reasons = join_all(replicas.into_iter().map(Replica::shutdown)).await;
        if let Some((id, reason)) = own_end {
            return Err(format!("{id} stopped by itself: {reason}"));
        }
        match reasons.into_iter().find(|reason| !matches!(reason, StopReason::Shutdown)) {
            Some(reason) => Err(format!("a member did not stop in order: {reason}")),
            None => Ok(()),
        }
    })
}

/// Listens for the signals that ask a program to end, from now on; resolves with the name of one.
fn interrupted() -> Result<impl Future<Output = &'static str>, String> {
    let listen = |kind| signal(kind).map_err(|error| format!("cannot listen for signals: {error}"));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "asked to terminate",
        }
    })
}

fn banner(replicas: &[Replica], homes: &[PathBuf]) {
    for (replica, home) in replicas.iter().zip(homes) {
        let (layout, home) = (&replica.layout, home.display());
        let (id, clients) = (layout.replica, layout.clients());
        say(format_args!(
            "{id} of cluster {}: clients on {clients}, data in {home}",
            layout.format.cluster
        ));
    }
    if let [first, .., last] = replicas {
        let all: Vec<_> = replicas.iter().map(|replica| replica.layout.clients()).collect();
        let (first, last, all) = (first.layout.clients(), last.layout.clients(), all.join(","));
        let home = homes.first().and_then(|home| home.parent()).unwrap_or(Path::new("."));
        say(format_args!(
            "\ntry, in other shells (etcdctl is in Debian's etcd-client):\n  \
             export ETCDCTL_API=3\n  \
             etcdctl --endpoints {first} put greeting hello\n  \
             etcdctl --endpoints {last} get greeting\n  \
             etcdctl --endpoints {last} watch --prefix '' --rev 1\n  \
             etcdctl --endpoints {all} lock my-lock sleep 10\n  \
             etcdctl --endpoints {all} endpoint status -w table\n  \
             paxosctl status {}\n\
             Ctrl-C stops all; started again, everything is still there.",
            home.display()
        ));
    }
}

/// Prints a line about a fault.
fn complain(text: &str) {
    console::error_line(&format!("consistent-core: {}", text.replace('\n', " ")));
}
