//! Replicated topics that speak the Kafka protocol.
//!
//! Without a subcommand, `topics` runs three brokers in one process. `topics run` runs one broker,
//! which founds or joins its cluster by itself. See README.md and `topics --help`.

mod cli;
mod open;

use std::process::ExitCode;
use std::time::Duration;

use futures::future::{join_all, select_all, try_join_all};
use paxos::HostService;
use paxos::process::console::say;
use paxos::process::{block_on, systemd};
use server_kit::program::Supervisor;
use server_kit::{log, program};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::Level;

use crate::cli::{Cli, Mode};
use crate::open::Opened;

/// See docs/adr/servers.md.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long a stopping broker keeps serving while it hands its partitions over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

fn main() -> ExitCode {
    server_kit::allocators::fit_to_limits();
    program::run("topics", start)
}

fn start(cli: Cli) -> Result<(), String> {
    // The elections on three brokers would bury the instructions.
    let level = if cli.mode.is_some() { Level::INFO } else { Level::WARN };
    log::start_configured("TOPICS_LOG", level)?;

    block_on(None, async {
        let supervisor = Supervisor::new("topics")?;
        let opened = match cli.mode {
            Some(Mode::Run(options)) => Box::pin(open::single(options)).await?,
            None => Box::pin(open::demo(cli.demo)).await?,
        };
        serve(opened, supervisor).await
    })
}

/// Serves until a signal arrives or a broker stops by itself.
async fn serve(opened: Opened, mut supervisor: Supervisor) -> Result<(), String> {
    let closing = watch::Sender::new(false);
    let mut hosts = Vec::new();
    let mut servers = Vec::new();
    for (broker, listener) in opened.brokers {
        hosts.push(broker.host().clone());
        let options = opened.server.clone();
        servers.push(tokio::spawn(topics::server::serve(
            listener,
            broker,
            options,
            closing.subscribe(),
        )));
    }

    let running = async {
        if try_join_all(hosts.iter().map(HostService::ready)).await.is_ok() {
            say(&opened.banner);
            systemd::notify_ready();
        }
        select_all(hosts.iter().map(|host| Box::pin(host.stopped()))).await;
    };
    supervisor.run(running).await;

    let stopping = async {
        // Clients use only leaders, so those move before the port closes.
        if let [only] = &hosts[..]
            && only.gossip().iter().filter(|host| host.is_reachable).count() > 1
            && let Some(host) = only.host()
        {
            let _still_led = timeout(HANDOVER_TIMEOUT, host.drain()).await;
        }

        closing.send_replace(true);
        for error in join_all(servers).await.into_iter().filter_map(Result::err) {
            tracing::error!(%error, "the task of the client port failed");
        }
        let ended = join_all(hosts.iter().map(HostService::shutdown)).await;
        let ended = ended.into_iter().collect::<Result<(), _>>();
        ended.map_err(|error| format!("a broker stopped by itself: {error}"))
    };
    let probes: Vec<_> = hosts.iter().map(HostService::probes).collect();
    supervisor.stop(&probes, stopping).await
}
