//! `kv run`: one replica that founds or joins its cluster by itself, through [`paxos::service`].

use std::sync::Arc;

use paxos::process::console::say;
use paxos::process::{Allowance, Stopping};
use paxos::service::{Health, Opener, Service};
use paxos::settings::{Codec, SettingsError};
use paxos::types::cluster::Slot;
use paxos::{Consistency, Settings};
use resp_server::budget::Budget;
use resp_server::listen::listen;
use resp_server::server::Shared;
use server_kit::program::{serve, spawn_until};

use crate::limits::CONNECTIONS_MAX;
use crate::program::cli::NodeOptions;
use crate::replica::machine::{Machine, Published};
use crate::replica::{self, failure, info, memory, sweeper};
use crate::server::backend::{Backend, Executed, Failure};
use crate::server::command::InfoSection;
use crate::server::handler;
use crate::store::{Command, Op, Query, Read};

/// Runs the replica until a signal arrives or it stops by itself.
pub(crate) async fn run(options: NodeOptions) -> Result<(), String> {
    let access = options.run.access.load()?;
    let allowance = Allowance::claim(1, CONNECTIONS_MAX)?;
    let settings = settings(&options, allowance).map_err(|error| error.to_string())?;
    let dir = settings.dir.clone().unwrap_or_default();
    let members = settings.peers.len().max(3);

    serve("kv run", "the replica stopped by itself", settings.clone(), async |process| {
        let published = Published::default();
        let node = Box::pin(Opener::new(settings).machine(Machine::new(published.clone()))).await;
        let node = node.map_err(|error| error.to_string())?;
        let (listener, clients) = listen(&dir, options.clients, &options.run.access).await?;
        say(format_args!("clients on {clients}, data in {}", dir.display()));

        let bound = memory::bound_besides_data(1, members);
        let shared = Shared::new(Budget::for_process(), bound, allowance.clients, access);
        process.monitor(shared.port());
        let backend = ServiceBackend {
            node: node.clone(),
            consistency: options.run.reads,
            published: published.clone(),
            shared: Arc::clone(&shared),
        };

        let host = node.host();
        let sweeping = sweep(node, published, process.stopping());
        spawn_until(process, sweeping, |closed| handler::serve(listener, backend, shared, closed));
        Ok(host)
    })
    .await
}

/// Frees expired keys until the stop begins.
async fn sweep(node: Service<Machine>, published: Published, stopping: Stopping) {
    tokio::select! {
        () = stopping.begun() => {}
        () = sweeper::run(|| node.node(), &published) => {}
    }
}

/// Returns kv's limits, overridden by the environment and then by the flags.
fn settings(options: &NodeOptions, allowance: Allowance) -> Result<Settings, SettingsError> {
    let mut settings = Settings::default();
    settings.application = Some("kv".to_owned());
    settings.codec = Codec::Postcard;
    settings.config = replica::protocol_config();
    settings.network = allowance.transport_limits();
    settings.node = replica::node_options();
    settings.wal = replica::wal_options();
    // The limits on commands keep each call of the state machine short.
    settings.host.apply_thread = false;

    let log_bytes = options.run.snapshot_mib << 20;
    settings.node.snapshot_log_bytes = log_bytes;
    settings.node.trim_reserve_bytes = log_bytes;
    settings.wal.recycled_bytes_max = log_bytes;

    options.node.settings(settings)
}

/// The [`Backend`] of a node that may not be a member yet.
#[derive(Clone, Debug)]
struct ServiceBackend {
    node: Service<Machine>,
    consistency: Consistency,
    published: Published,
    shared: Arc<Shared>,
}

impl Backend for ServiceBackend {
    async fn execute(&self, command: Command) -> Result<Executed<Op>, Failure> {
        let client = self.node.client().await.map_err(failure)?;
        let node = self.node.node().expect("a service with a client has a node");
        replica::execute(node, client, command).await
    }

    async fn is_held_below(&self, level: u32) -> bool {
        let Some(node) = self.node.node() else { return false };
        replica::is_held_below(node, level).await
    }

    async fn read(&self, query: Query) -> Result<Executed<Read>, Failure> {
        let client = self.node.client().await.map_err(failure)?;
        client.read(self.consistency, query).await.map_err(failure)
    }

    async fn read_stale(&self, query: Query) -> Result<Executed<Read>, Failure> {
        let client = self.node.client().await.map_err(failure)?;
        client.read(Consistency::AtLeast(Slot::ZERO), query).await.map_err(failure)
    }

    fn has_data(&self) -> bool {
        let Some(node) = self.node.node() else { return false };
        let health = self.node.health();

        // A restarted replica has its data even without a quorum.
        let has_own_data = || node.status().replica.applied > Slot::ZERO && replica::has_data(node);
        health.is_ready() || (health != Health::CatchingUp && has_own_data())
    }

    fn info(&self, section: InfoSection) -> String {
        let Some(node) = self.node.node() else {
            return info::without_replica(section, &self.node.health(), &self.shared);
        };

        info::text(
            section,
            &node.status(),
            &node.metrics(),
            &self.published.summary(),
            &self.shared,
        )
    }
}
