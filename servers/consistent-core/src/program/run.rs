//! `consistent-core run`: one member that founds or joins its cluster through [`paxos::service`].

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{self, try_join_all};
use paxos::Settings;
use paxos::process::console::{self, say};
use paxos::process::{Allowance, Port, systemd};
use paxos::service::{Health, Opener, Service};
use paxos::settings::{Codec, SettingsError};
use paxos::types::cluster::{Epoch, Slot};
use server_kit::listen::keep_protections;
use server_kit::program;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::deployment::{self, Deployment};
use crate::config::flags::Flags;
use crate::config::options::Options;
use crate::config::url::Url;
use crate::member::machine::Machine;
use crate::member::roster::{self, Roster};
use crate::member::{Member, NodeHandle, Views, peers};
use crate::memory::Limit;
use crate::program::replica;
use crate::server::drain::{Ports, Stopping};
use crate::server::listen::{Backend, BoundPort};
use crate::server::tls::TlsFiles;
use crate::server::{CONNECTIONS_MAX, Scope};

/// Connections to the metrics ports. They have their own limit, so that clients cannot make a
/// liveness probe fail.
const METRICS_CONNECTIONS_MAX: usize = 64;
/// How long a new member tries to publish its name before it serves clients.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Returns the store's defaults, overridden by the `PAXOS_*` variables.
fn base_settings(options: &Options, allowance: Allowance) -> Result<Settings, SettingsError> {
    let mut settings = Settings::default();
    settings.application = Some("consistent-core".to_owned());
    settings.config = replica::protocol_config(options);
    settings.node = replica::node_options(options);
    settings.network = allowance.transport_limits();

    let mut settings = settings.with_env()?;
    // Backups of a stopped member hold commands, and `restore` reads them with this codec.
    settings.codec = Codec::Postcard;
    Ok(settings)
}

/// A node that has been opened, and may not be a member yet.
struct Opened {
    service: Service<Machine>,
    views: Views,
    was_empty: bool,
}

/// The ports of the URLs, which refuse connections until they listen.
struct Bound {
    client_ports: Vec<BoundPort>,
    http_ports: Vec<BoundPort>,
    metrics_ports: Vec<BoundPort>,
    /// The limit and the certificates of the client and HTTP ports.
    clients: Port,
    /// The connections that the metrics ports share.
    probes_max: usize,
}

/// Completes `flags.options`, and logs what the operator should know about the flags.
fn configure(flags: &mut Flags, allowance: Allowance) -> Result<Deployment, String> {
    console::log_to(flags.log_outputs())?;
    flags.options.memory = Limit::detect(1);
    flags.options.http = flags.http.clone();
    flags.options.max_learners = flags.max_learners;

    let settings = base_settings(&flags.options, allowance).map_err(|error| error.to_string())?;
    let mut deployment = Deployment::new(flags, settings)?;
    deployment.settings.status = flags.status.take().or(deployment.settings.status);
    flags.options.election_timeout = deployment.settings.config.election_timeout;

    for warning in flags.notes.iter().chain(&deployment.warnings) {
        tracing::warn!("{warning}");
    }
    Ok(deployment)
}

/// Runs the member until a signal arrives or it stops by itself.
pub(crate) async fn run(mut flags: Flags) -> Result<(), String> {
    let allowance = Allowance::claim(1, CONNECTIONS_MAX + METRICS_CONNECTIONS_MAX)?;
    let deployment = configure(&mut flags, allowance)?;

    // Whatever can fail comes first, so that a node never joins and then exits.
    let tls = deployment.tls.clone().map(TlsFiles::load).transpose()?;
    let client_ports = try_join_all(deployment.client_urls.iter().map(BoundPort::bind)).await?;
    let http_ports = try_join_all(deployment.http_urls.iter().map(BoundPort::bind)).await?;
    let metrics_ports = try_join_all(deployment.metrics_urls.iter().map(BoundPort::bind)).await?;
    let probes_max = METRICS_CONNECTIONS_MAX.min(allowance.clients / 2);
    let clients = Port::new("clients", allowance.clients - probes_max, tls.clone());
    let bound = Bound { client_ports, http_ports, metrics_ports, clients, probes_max };

    let settings = deployment.settings.clone();
    program::serve("consistent-core", "the member stopped", settings, async |process| {
        let opened = Box::pin(Opened::open(&deployment)).await?;
        keep_protections(deployment.dir(), &deployment.protections(&flags))?;
        process.monitor(bound.clients.clone());
        process.skip_ready_notification();

        let host = opened.service.host();
        let stop = process.stopping().begun();
        process.spawn(serve(opened, flags, deployment, bound, stop));
        Ok(host)
    })
    .await
}

/// Opens the ports as the member becomes able to answer on them, and drains them after `stop`.
async fn serve(
    opened: Opened,
    flags: Flags,
    deployment: Deployment,
    bound: Bound,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let Bound { client_ports, http_ports, metrics_ports, clients, probes_max } = bound;
    let tls = clients.tls().cloned();
    let mut tasks = JoinSet::new();
    let mut ports = Ports::default();
    let ready = Arc::new(OnceLock::<Member>::new());
    let serving = async {
        for port in metrics_ports {
            let ready = Arc::clone(&ready);
            let service = opened.service.clone();
            let backend = move || match ready.get() {
                Some(member) => Backend::Member(member.clone(), Scope::Metrics),
                None => Backend::Starting(service.clone()),
            };
            let share = (probes_max / deployment.metrics_urls.len()).max(2);
            let listener = port.listen(Port::new("metrics", share, tls.clone()))?;
            ports.serve(future::ready(listener.for_probes()), backend);
        }

        let member = opened.member(&flags, &deployment, ports.stopping()).await?;
        replica::spawn_duties(&member, &mut tasks);
        if let Some(tls) = tls.clone() {
            member.metrics.tls.get_or_init(|| tls);
        }

        let publish = || roster::publish(member.clone());
        if !opened.was_empty || timeout(PUBLISH_TIMEOUT, publish()).await.is_err() {
            tasks.spawn(publish());
        }

        let scope = if http_ports.is_empty() { Scope::Clients } else { Scope::Grpc };
        let http_ports = http_ports.into_iter().map(|port| (port, Scope::Http));
        for (port, scope) in client_ports.into_iter().map(|port| (port, scope)).chain(http_ports) {
            let member = member.clone();
            let backend = move || Backend::Member(member.connect(), scope);
            ports.serve(future::ready(port.listen(clients.clone())?), backend);
        }

        banner(&flags.name, &member.roster, &deployment);
        ready.get_or_init(|| member);
        systemd::notify_ready();
        future::pending::<Result<(), String>>().await
    };
    let outcome = tokio::select! {
        outcome = Box::pin(serving) => outcome,
        () = stop => Ok(()),
    };

    ports.drain(deployment.settings.node.request_timeout).await;
    tasks.shutdown().await;
    outcome.map_err(io::Error::other)
}

impl Opened {
    async fn open(deployment: &Deployment) -> Result<Self, String> {
        let was_empty = !deployment::holds_member(deployment.dir());
        let (views, machine) = Views::with_machine();
        let service = Opener::new(deployment.settings.clone()).machine(machine).await;
        let service = service.map_err(|error| error.to_string())?;
        let is_open = deployment.has_open_peer_port;
        let listed = deployment.settings.peers.clone();
        service.screen_joins(move |client, address| {
            let must_be_added = is_open && !listed.contains(&address);
            roster::screen(client, address, must_be_added)
        });
        peers::serve(&service, views.clone());
        Ok(Self { service, views, was_empty })
    }

    /// Returns whether the member was stopped before it had caught up for the first time.
    fn lacks_state(&self) -> bool {
        let membership = self.service.membership().expect("the node is a member");
        let is_joining = membership.joining().iter().any(|own| Some(own.id) == self.service.id());
        is_joining || self.views.applied() == Slot::ZERO
    }

    /// Waits until the node may serve clients. A restarted member does so even without a quorum,
    /// from its own state. A new one has no state to serve until it has caught up.
    async fn member(
        &self,
        flags: &Flags,
        deployment: &Deployment,
        stopping: Stopping,
    ) -> Result<Member, String> {
        let service = &self.service;
        let mut is_new = true;
        if let Some(node) = service.node().filter(|_| !self.was_empty) {
            replica::catch_up(node).await;
            while service.health() == Health::CatchingUp {
                let _is_late = timeout(POLL_PAUSE, service.ready()).await.is_err();
            }
            is_new = !service.health().is_ready() && self.lacks_state();
            if is_new {
                tracing::warn!("this member has no state to serve yet: waiting for a leader");
            }
        }

        if is_new {
            service.ready().await.map_err(|error| error.to_string())?;
        }

        let (cluster, membership) =
            service.cluster().zip(service.membership()).expect("the node is a member");
        if self.was_empty && membership.epoch() == Epoch::FIRST && membership.voters().len() == 1 {
            tracing::warn!(
                "founded a new, empty cluster, because {} was empty and no other member is listed. \
                 If this member belongs to an existing cluster, stop it, empty that directory, and \
                 list all members in --initial-cluster",
                deployment.dir().display()
            );
        }

        let Some(own) = membership.members().find(|own| Some(own.id) == service.id()) else {
            return Err(format!("the member stopped: {}", service.stopped().await));
        };

        // A new address may not be recorded yet.
        let advertised = deployment.settings.advertise.clone().map(|address| vec![address]);
        let own = &paxos::types::cluster::Member {
            addresses: advertised.unwrap_or(own.addresses.clone()),
            ..own.clone()
        };

        let published = (&flags.name[..], &deployment.advertised_urls[..]);
        let roster = Roster::of_service(cluster, own, published, deployment.has_https_peers());
        let node = NodeHandle::Service(service.clone());
        Ok(Member::new(node, self.views.clone(), roster, flags.options.clone(), stopping))
    }
}

fn banner(name: &str, roster: &Roster, deployment: &Deployment) {
    let urls: Vec<_> = deployment.client_urls.iter().map(Url::to_string).collect();
    say(format_args!(
        "{name} (member {:x}, {}) of cluster {}: clients on {}, data in {}",
        roster.id,
        roster.replica,
        roster.cluster,
        urls.join(","),
        deployment.dir().display()
    ));
}
