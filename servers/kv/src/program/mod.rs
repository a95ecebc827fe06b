//! The program: runs the subcommand that the command line names.
//!
//! A startup error prints one line on standard error and exits non-zero. The process also exits if
//! a node stops by itself.

pub mod cli;
mod run;

use std::path::Path;
use std::process::ExitCode;

use futures::future::{join_all, select_all};
use paxos::low_level::memory_transport::MemoryNetwork;
use paxos::low_level::node::Format;
use paxos::operations::backup::Backup;
use paxos::process::Allowance;
use paxos::process::console::say;
use paxos::storage::StagedDir;
use paxos::types::cluster::ReplicaId;
use paxos::types::error::StopReason;
use resp_server::access::AccessOptions;
use resp_server::budget::Budget;
use resp_server::server::Shared;
use server_kit::listen::keep_protections;
use server_kit::log;
use server_kit::program::{Supervisor, run_with_parser};

use crate::directory::config::{self, Settings};
use crate::directory::join::{self, JoinInstructions};
use crate::directory::setup::{self, Plan};
use crate::limits::CONNECTIONS_MAX;
use crate::program::cli::{
    BASE_PORT_DEFAULT, InitOptions, Invocation, JoinOptions, LOOPBACK, SnapshotPolicy,
};
use crate::replica::{Prepared, Replica, memory};

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    server_kit::allocators::fit_to_limits();
    run_with_parser("kv", cli::parse, run)
}

fn run(invocation: Invocation) -> Result<(), String> {
    match invocation {
        Invocation::Print(text) => {
            say(text);
            Ok(())
        }
        Invocation::Run(options) => block_on(run_threads(), run::run(options)),
        Invocation::Init(options) => init(&options),
        Invocation::Adopt { dir } => {
            let Format { cluster, membership, .. } = setup::adopt(&dir)?.format;
            let voters = membership.voters().iter().map(|member| member.id.to_string());
            let voters = voters.collect::<Vec<_>>().join(", ");
            let dir = dir.display();
            say(format_args!("{dir} now belongs to cluster {cluster}, with voters {voters}"));
            Ok(())
        }
        Invocation::Join(options) => prepare_join(&options),
        Invocation::Serve(options) => {
            let settings = Settings {
                carriers: options.transport,
                reads: options.run.reads,
                snapshots: SnapshotPolicy {
                    every_mib: options.run.snapshot_mib,
                    mib_per_second: options.snapshot_rate,
                },
                trace_out: options.trace_out,
                admin: options.admin,
                ..config::load(&options.dir)?
            };
            start(vec![settings], &options.run.access, options.threads, "kv serve")
        }
        Invocation::Demo(options) => {
            let settings = demo_settings(&options.data, options.base_port)?.into_iter();
            let settings = settings.map(|settings| Settings {
                carriers: options.transport.clone(),
                reads: options.run.reads,
                snapshots: SnapshotPolicy {
                    every_mib: options.run.snapshot_mib,
                    ..settings.snapshots
                },
                ..settings
            });
            start(settings.collect(), &options.run.access, None, "kv")
        }
    }
}

/// Creates the directories of a new cluster and prints how to start each replica.
fn init(options: &InitOptions) -> Result<(), String> {
    let hosts = options.hosts();
    let base_port = options.base_port;
    let lease = options.lease;
    let backup = options.from.as_ref().map(Backup::open).transpose();
    let backup = backup.map_err(|error| error.to_string())?;
    if let Some(backup) = &backup {
        backup.check_application("kv").map_err(|error| error.to_string())?;
    }
    setup::init(&options.dir, Plan { hosts: &hosts, base_port, lease, from: backup.as_ref() })?;

    let dir = options.dir.display();
    let replicas = hosts.len();
    if let Some(backup) = &backup {
        say(describe_backup(backup));
    }

    // Use the name that the program was run under, so that the lines can be pasted into a shell.
    let program = std::env::args().next().unwrap_or_else(|| "kv".into());
    if hosts.iter().all(|host| host == LOOPBACK) {
        say(format_args!("{dir} is laid out for {replicas} replicas. Start each with:"));
        (1..=replicas).for_each(|id| say(format_args!("  {program} serve {dir}/{id}")));
        return Ok(());
    }

    say(format_args!("{dir} is laid out for {replicas} hosts. Move each directory to its host:"));
    for (id, host) in (1..).zip(&hosts) {
        say(format_args!("  {dir}/{id} to {host}, and there: {program} serve {id}"));
    }
    Ok(())
}

/// Creates the directory of a joining replica and prints how to add and start it.
fn prepare_join(options: &JoinOptions) -> Result<(), String> {
    let JoinInstructions { command, is_remote, dir } = join::join(options)?;
    let program = std::env::args().next().unwrap_or_else(|| "kv".into());
    say(format_args!(
        "{} is laid out for {}. Make it a member with:",
        dir.display(),
        options.replica
    ));
    say(format_args!("  {command}"));

    if is_remote {
        say("where NODE is the leader's directory, on the leader's machine,");
    }

    say("and start it with:");
    say(format_args!("  {program} serve {}", dir.display()));
    Ok(())
}

/// Describes the backup from which a new cluster is bootstrapped.
fn describe_backup(backup: &Backup) -> String {
    let info = backup.info();
    let cluster = info.origin.cluster;
    let last = info.last;

    let image = info.snapshot.map(|image| {
        let slot = image.slot;
        let bytes = image.bytes;
        let digest = image.digest;
        format!("a snapshot of {slot}, {bytes} bytes with digest {digest}, and ")
    });
    let image = image.unwrap_or_default();
    format!("restored from cluster {cluster} up to {last}: {image}{} slots of log", info.values)
}

/// Loads the settings of the three demo replicas, creating their directories on the first start.
fn demo_settings(data: &Path, base_port: Option<u16>) -> Result<Vec<Settings>, String> {
    const REPLICAS: u16 = 3;
    let known = data.join("1").join(config::FILE);
    if StagedDir::is_vacant(data).map_err(|error| setup::cannot("read", data, &error))? {
        setup::init_on_free_ports(data, REPLICAS, base_port.unwrap_or(BASE_PORT_DEFAULT))?;
    } else if !known.exists() {
        return Err(format!(
            "{} exists but holds no replicas of kv: choose another directory with --data",
            data.display()
        ));
    }

    let homes = (1..=REPLICAS).map(|id| data.join(id.to_string()));
    let settings: Vec<_> = homes.map(|home| config::load(&home)).collect::<Result<_, _>>()?;
    let laid_out = settings[0].clients.clone();
    match base_port {
        Some(port) if !laid_out.ends_with(&format!(":{}", port + 1)) => Err(format!(
            "{} was laid out for clients on {laid_out}: omit --base-port, edit the config \
             files in it, or choose another directory with --data",
            data.display()
        )),
        _ => Ok(settings),
    }
}

/// Returns the number of worker threads for `kv run`, unless `TOKIO_WORKER_THREADS` sets it. One CPU
/// is left to the log's thread. On two CPUs, a second worker would mostly be woken in vain.
fn run_threads() -> Option<usize> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    std::env::var_os("TOKIO_WORKER_THREADS").is_none().then_some((cpus - 1).max(1))
}

/// Starts the log, and runs `work` with one thread per CPU unless `threads` is given.
fn block_on(
    threads: Option<usize>,
    work: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    log::start_configured("KV_LOG", tracing::Level::INFO)?;
    paxos::process::block_on(threads, work)
}

/// Runs the replicas until a signal arrives or one of them stops by itself.
fn start(
    settings: Vec<Settings>,
    options: &AccessOptions,
    threads: Option<usize>,
    program: &str,
) -> Result<(), String> {
    let access = options.load()?;
    block_on(threads, async {
        let budget = Budget::for_process();
        let members = settings[0].format.membership.voters().len();
        let bound = memory::bound_besides_data(settings.len(), members);
        let mut supervisor = Supervisor::new(program)?;
        let allowance = Allowance::claim(settings.len(), CONNECTIONS_MAX)?;
        let mut prepared = Vec::new();
        let network = MemoryNetwork::new();
        for settings in settings {
            let id = settings.format.replica;
            let home = settings.file.with_file_name("");
            let ready = Prepared::new(settings, &network, allowance).await;
            prepared.push((id, ready.map_err(|error| format!("{id}: {error}"))?));
            keep_protections(&home, &options.protections())?;
        }

        let mut replicas = Vec::new();
        for (id, prepared) in prepared {
            let shared = Shared::new(budget.clone(), bound, allowance.clients, access.clone());
            let started = prepared.start(shared).await;
            replicas.push(started.map_err(|error| format!("{id}: {error}"))?);
        }

        banner(&replicas, bound);
        paxos::process::systemd::notify_ready();
        let stopped = select_all(replicas.iter().map(|replica| Box::pin(replica.stopped())));
        let failed = supervisor.run(stopped).await.map(|(failed, ..)| failed);

        let probes: Vec<_> = replicas.iter().map(Replica::probes).collect();
        supervisor.stop(&probes, shut_down(replicas, failed)).await
    })
}

/// Shuts all replicas down concurrently.
async fn shut_down(
    replicas: Vec<Replica>,
    failed: Option<(ReplicaId, StopReason)>,
) -> Result<(), String> {
    let reasons = join_all(replicas.into_iter().map(Replica::shutdown)).await;
    if let Some((id, reason)) = failed {
        return Err(format!("{id} stopped by itself: {reason}"));
    }

    let trouble = reasons.into_iter().find(|reason| !matches!(reason, StopReason::Shutdown));
    if let Some(reason) = trouble {
        return Err(format!("a replica did not shut down cleanly: {reason}"));
    }
    Ok(())
}

fn banner(replicas: &[Replica], bound: usize) {
    for replica in replicas {
        let settings = &replica.settings;
        say(format_args!(
            "{} of cluster {}: clients on {}, peers on {}, data in {}",
            replica.id(),
            settings.format.cluster,
            settings.clients,
            if settings.carriers.is_empty() { "no socket" } else { &settings.listen },
            settings.data.display()
        ));
    }

    say(format_args!("memory stays under {} MiB besides the data", bound.div_ceil(1 << 20)));
    let port = |replica: &Replica| {
        let address = &replica.settings.clients;
        address.rsplit_once(':').map_or("", |(_, port)| port).to_owned()
    };

    for admin in replicas.iter().filter_map(|replica| replica.admin.as_ref()) {
        let path = admin.path().display();
        say(format_args!("admin socket for paxosctl: {path}"));
    }

    // The parent of the replica directories.
    let home = |replica: &Replica| {
        let home = replica.settings.file.ancestors().nth(2);
        home.unwrap_or(Path::new(".")).to_owned()
    };

    if let [first, .., last] = replicas {
        say(format_args!(
            "\ntry, in another shell:\n  \
             redis-cli -p {0} set greeting hello\n  \
             redis-cli -p {1} get greeting\n  \
             redis-cli -p {0} info paxos\n  \
             redis-benchmark -p {0} -t set,get,incr -n 100000 -c 50 -P 16\n  \
             {2}\n\
             Ctrl-C stops the cluster. Its data is kept for the next start.",
            port(first),
            port(last),
            server_kit::demo::status_hint("kv-server", &home(first))
        ));
    }
}
