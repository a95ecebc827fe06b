//! Serves the clients and status pages of this process's hosts, and shuts them down.

use std::sync::Arc;

use futures::future::{join_all, select_all, try_join_all};
use paxos::process::console::say;
use paxos::process::monitor;
use resp_server::access::Access;
use resp_server::budget::Budget;
use resp_server::jobs::Runner;
use resp_server::limits::BUFFERS_BYTES_MAX;
use resp_server::server::{self, Shared};
use server_kit::program::Supervisor;
use shard_store::Hosted;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::cursors::Cursors;
use crate::handler::StoreHandler;
use crate::take::Lines;
use crate::workspace::Workspace;

/// An open host, with its listeners.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) hosted: Hosted,
    pub(crate) clients: TcpListener,
    pub(crate) status: Option<TcpListener>,
    pub(crate) clients_max: usize,
}

/// The state that the connections of one host share.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(crate) hosted: Hosted,
    pub(crate) server: Arc<Shared>,
    pub(crate) cursors: Cursors,
    pub(crate) runner: Arc<Runner<Workspace>>,
    pub(crate) lines: Lines,
}

/// Serves until a signal arrives or a host stops by itself. Prints `banner` once all are ready.
pub(crate) async fn run(
    hosts: Vec<Host>,
    access: &Access,
    banner: &str,
    mut supervisor: Supervisor,
) -> Result<(), String> {
    let budget = Budget::for_process();
    let (closing, closed) = watch::channel(false);
    let mut all = Vec::new();
    let mut servers = Vec::new();
    for Host { hosted, clients, status, clients_max } in hosts {
        let shared =
            Shared::new(Arc::clone(&budget), BUFFERS_BYTES_MAX, clients_max, access.clone());
        monitor(&hosted.service().probes(), [shared.port()]);

        let server = Arc::clone(&shared);
        let cursors = Cursors::new();
        let gateway = Arc::new(Gateway {
            hosted: hosted.clone(),
            server,
            cursors,
            runner: Runner::new(hosted.store().clone()),
            lines: Lines::default(),
        });
        let handler = move || StoreHandler::new(Arc::clone(&gateway));
        servers.push(tokio::spawn(server::serve(clients, handler, shared, closed.clone())));
        if let Some(listener) = status {
            tokio::spawn(shard_store::status::serve(listener, hosted.clone()));
        }
        all.push(hosted);
    }

    let stopped = async {
        if try_join_all(all.iter().map(Hosted::ready)).await.is_ok() {
            say(banner);
            paxos::process::systemd::notify_ready();
        }
        select_all(all.iter().map(|hosted| Box::pin(hosted.service().stopped()))).await;
    };
    supervisor.run(stopped).await;

    let stopping = async {
        closing.send_replace(true);
        for error in join_all(servers).await.into_iter().filter_map(Result::err) {
            tracing::error!(%error, "the Redis server task failed");
        }
        let ended = join_all(all.iter().map(|hosted| hosted.service().shutdown())).await;
        let ended = ended.into_iter().collect::<Result<(), _>>();
        ended.map_err(|error| format!("a host stopped by itself: {error}"))
    };
    let probes: Vec<_> = all.iter().map(|hosted| hosted.service().probes()).collect();
    supervisor.stop(&probes, stopping).await
}
