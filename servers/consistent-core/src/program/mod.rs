//! The program: runs the subcommand that the command line names.

pub(crate) mod cli;
pub(crate) mod replica;
mod run;

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use futures::future::{join_all, select_all};
use paxos::process::console::say;
use paxos::process::{Allowance, systemd};
use paxos::quic::Carrier;
use paxos::settings::LogFormat;
use paxos::types::cluster::ReplicaId;
use paxos::types::error::StopReason;
use server_kit::program::{Supervisor, run_with_parser};
use tracing::Level;

use crate::backup::{import, restore};
use crate::config::layout::{self, Layout};
use crate::config::options::Options;
use crate::program::cli::Invocation;
use crate::program::replica::Replica;
use crate::{memory, server};

const DEMO_REPLICAS: u16 = 3;

/// Runs the command line of this process.
pub(crate) fn main() -> ExitCode {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    let variables: Vec<_> = env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
    let program = env::args_os().next().map_or_else(|| "consistent-core".to_owned(), text);

    run_with_parser(
        "consistent-core",
        |arguments| cli::parse(&program, arguments, &variables),
        |invocation| execute(invocation, &program),
    )
}

fn execute(invocation: Invocation, program: &str) -> Result<(), String> {
    match invocation {
        Invocation::Print(text) => {
            say(text);
            Ok(())
        }
        Invocation::Init { dir, replicas, port } => {
            layout::init(&dir, replicas, port)?;
            let dir = dir.display();
            say(format_args!("{dir} is laid out for {replicas} members. Start each with:"));
            // Use the name that the program was run under, so that the lines can be pasted into a
            // shell.
            (1..=replicas).for_each(|id| say(format_args!("  {program} serve {dir}/{id}")));
            Ok(())
        }
        Invocation::Run(flags) => block_on(flags.log_level, flags.log_format, run::run(*flags)),
        Invocation::Restore { file, before, target } => block_on(
            Some(Level::ERROR),
            Some(LogFormat::Text),
            restore::restore(&file, before, &target),
        ),
        Invocation::Import { source, target } => {
            block_on(Some(Level::ERROR), Some(LogFormat::Text), import::import(&source, &target))
        }
        Invocation::Serve { dir, carriers, options } => {
            block_on(None, None, serve(&[dir], &carriers, &options))
        }
        Invocation::Demo { data, port, options } => {
            if layout::is_vacant(&data)? {
                layout::init(&data, DEMO_REPLICAS, port)?;
            }
            let homes: Vec<_> = (1..=DEMO_REPLICAS).map(|id| data.join(id.to_string())).collect();
            block_on(None, None, serve(&homes, &[Carrier::default()], &options))
        }
    }
}

/// Starts the log, by default as the environment says, and runs `work`.
fn block_on(
    level: Option<Level>,
    format: Option<LogFormat>,
    work: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    server_kit::log::start_with_flags("CORE_LOG", Level::INFO, level, format)?;
    paxos::process::block_on(None, work)
}

/// Runs members that `init` created, until a signal arrives or one of them stops by itself.
async fn serve(homes: &[PathBuf], carriers: &[Carrier], options: &Options) -> Result<(), String> {
    let mut supervisor = Supervisor::new("consistent-core")?;
    let allowance = Allowance::claim(homes.len(), server::CONNECTIONS_MAX)?;
    let options = Options { memory: memory::Limit::detect(homes.len()), ..options.clone() };
    let mut replicas = Vec::new();
    for home in homes {
        let started =
            Replica::start_with(Layout::load(home)?, carriers, allowance, options.clone()).await;
        replicas.push(started.map_err(|error| format!("{}: {error}", home.display()))?);
    }

    banner(&replicas, homes);
    systemd::notify_ready();
    let stopped = select_all(replicas.iter().map(|replica| Box::pin(replica.stopped())));
    let failed =
        supervisor.run(stopped).await.map(|(reason, at, _)| (replicas[at].layout.replica, reason));

    let probes: Vec<_> = replicas.iter().map(Replica::probes).collect();
    supervisor.stop(&probes, shut_down(replicas, failed)).await
}

/// Shuts all members down concurrently.
async fn shut_down(
    replicas: Vec<Replica>,
    failed: Option<(ReplicaId, StopReason)>,
) -> Result<(), String> {
    let reasons = join_all(replicas.into_iter().map(Replica::shutdown)).await;
    if let Some((id, reason)) = failed {
        return Err(format!("{id} stopped by itself: {reason}"));
    }

    match reasons.into_iter().find(|reason| !matches!(reason, StopReason::Shutdown)) {
        Some(reason) => Err(format!("a member did not shut down cleanly: {reason}")),
        None => Ok(()),
    }
}

fn banner(replicas: &[Replica], homes: &[PathBuf]) {
    for (replica, home) in replicas.iter().zip(homes) {
        let layout = &replica.layout;
        let home = home.display();
        let id = layout.replica;
        let clients = layout.clients();
        say(format_args!(
            "{id} of cluster {}: clients on {clients}, data in {home}",
            layout.format.cluster
        ));
    }

    if let [first, .., last] = replicas {
        let all: Vec<_> = replicas.iter().map(|replica| replica.layout.clients()).collect();
        let first = first.layout.clients();
        let last = last.layout.clients();
        let all = all.join(",");
        let home = homes.first().and_then(|home| home.parent()).unwrap_or(Path::new("."));
        say(format_args!(
            "\ntry, in other shells (etcdctl is in Debian's etcd-client):\n  \
             export ETCDCTL_API=3\n  \
             etcdctl --endpoints {first} put greeting hello\n  \
             etcdctl --endpoints {last} get greeting\n  \
             etcdctl --endpoints {last} watch --prefix '' --rev 1\n  \
             etcdctl --endpoints {all} lock my-lock sleep 10\n  \
             etcdctl --endpoints {all} endpoint status -w table\n  \
             {}\n\
             Ctrl-C stops the cluster. Its data is kept for the next start.",
            server_kit::demo::status_hint("consistent-core", home)
        ));
    }
}
