//! Connects a remote client to a cluster's current members.

use core::time::Duration;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use paxos_core::ids::ReplicaId;
use paxos_core::port::{ClientConnector, ClientLink, Connecting};
use paxos_transport_quic::{ControlEndpoint, Identity};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::codec::{Cbor, Postcard};
use crate::machine::StateMachine;
use crate::remote::client::RemoteClient;
use crate::remote::client::options::RemoteOptions;
use crate::service::credentials;
use crate::service::error::ServiceError;
use crate::service::message::{self, Description, Request, Response, View};
use crate::service::runner::blocking;
use crate::settings::{Codec, Settings, SettingsError};

/// How often a connected client asks for the membership.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two refreshes.
const REFRESH_PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn connect<M: StateMachine>(
    settings: Settings,
) -> Result<RemoteClient<M>, ServiceError> {
    settings.check()?;
    if settings.peers.is_empty() {
        return Err(SettingsError::missing("peers").into());
    }
    let key = Identity::generate().map_err(credentials::unusable)?;
    let (given, own) = (settings.clone(), key.clone());
    let (credentials, saved) = blocking(move || credentials::resolve(&given, None, &own)).await?;
    let endpoint = ControlEndpoint::dialer(credentials.clone(), settings.network.clone())?;
    let (view, found) = discover(&endpoint, &settings).await?;
    let configured = settings.codec.name();
    if found != configured {
        return Err(ServiceError::Codec { holder: "the cluster".to_owned(), found, configured });
    }
    let mut options = RemoteOptions::new(view.cluster);
    options.request_timeout = settings.node.request_timeout;
    options.attempt_timeout = options.attempt_timeout.max(settings.config.election_timeout * 4);
    let (peers, view) = (settings.peers, Mutex::new(view));
    let members = Arc::new(Members { endpoint, peers, view, outdated: Notify::new() });
    let mut tasks = JoinSet::new();
    tasks.spawn(credentials::keep_current(credentials, saved, key));
    tasks.spawn(Arc::clone(&members).keep_current());
    let connector = Connector { members, _tasks: tasks };
    let connected = match settings.codec {
        Codec::Cbor => RemoteClient::connect_with(connector, options, Cbor).await,
        Codec::Postcard => RemoteClient::connect_with(connector, options, Postcard).await,
    };
    connected.map_err(|error| ServiceError::Unreachable(error.to_string()))
}

/// Returns the view and the codec of a member. Until the request timeout, only of one that knows a
/// leader.
async fn discover(
    endpoint: &ControlEndpoint,
    settings: &Settings,
) -> Result<(View, String), ServiceError> {
    let deadline = Instant::now() + settings.node.request_timeout;
    loop {
        let mut failures = Vec::new();
        let mut probes = probe(endpoint, settings.peers.iter().cloned());
        while let Some((address, probe)) = probes.next().await {
            match probe.map(|node| (node.view().cloned(), node.codec)) {
                Ok((Some(view), codec)) if view.leader.is_some() || Instant::now() >= deadline => {
                    return Ok((view, codec));
                }
                Ok((Some(_), _)) => failures.push(format!("{address}: it knows no leader")),
                Ok((None, _)) => failures.push(format!("{address}: it is not a member yet")),
                Err(why) => failures.push(format!("{address}: {why}")),
            }
        }
        if Instant::now() >= deadline {
            return Err(ServiceError::Unreachable(failures.join("; ")));
        }
        sleep(REFRESH_PAUSE).await;
    }
}

fn probe(
    endpoint: &ControlEndpoint,
    addresses: impl Iterator<Item = String>,
) -> FuturesUnordered<impl Future<Output = (String, Result<Description, String>)>> {
    let probe = |address: String| async move {
        let probe = message::describe(endpoint, &address, None).await;
        (address, probe)
    };
    addresses.map(probe).collect()
}

/// The newest known membership, and where to ask for a newer one.
struct Members {
    endpoint: ControlEndpoint,
    peers: Vec<String>,
    view: Mutex<View>,
    /// Notified when a member could not be reached.
    outdated: Notify,
}

impl Members {
    fn view(&self) -> MutexGuard<'_, View> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Refreshes the membership until it is cancelled.
    async fn keep_current(self: Arc<Self>) {
        loop {
            let _ = timeout(REFRESH_INTERVAL, self.outdated.notified()).await;
            let mut addresses: BTreeSet<_> = self.peers.iter().cloned().collect();
            addresses.extend(self.view().membership.members().flat_map(|at| at.addresses.clone()));
            let mut probes = probe(&self.endpoint, addresses.into_iter());
            while let Some((_, probe)) = probes.next().await {
                let Some(found) = probe.as_ref().ok().and_then(Description::view) else { continue };
                let mut view = self.view();
                if found.cluster == view.cluster
                    && found.membership.epoch() > view.membership.epoch()
                {
                    *view = found.clone();
                }
            }
            sleep(REFRESH_PAUSE).await;
        }
    }

    async fn link(&self, to: ReplicaId) -> Result<Box<dyn ClientLink>, String> {
        let member = self.view().membership.members().find(|member| member.id == to).cloned();
        let (request, limit) = (Request::Client(to), self.endpoint.limits().handshake_timeout);
        let mut failure = "it is no longer a member".to_owned();
        for address in member.map(|member| member.addresses).unwrap_or_default() {
            let error = match message::call(&self.endpoint, &address, &request, limit).await {
                Ok((Response::Accepted, link)) => return Ok(link),
                other => message::failure(other),
            };
            failure = format!("{address}: {error}");
        }
        self.outdated.notify_one();
        Err(failure)
    }
}

struct Connector {
    members: Arc<Members>,
    _tasks: JoinSet<()>,
}

impl ClientConnector for Connector {
    /// Starts with the member that last answered, which is probably up.
    fn replicas(&self) -> Vec<ReplicaId> {
        let view = self.members.view();
        let mut ids: Vec<_> = view.membership.members().map(|member| member.id).collect();
        ids.sort_by_key(|id| *id != view.replica);
        ids
    }

    fn connect(&self, to: ReplicaId) -> Connecting {
        let members = Arc::clone(&self.members);
        Box::pin(async move {
            let refused = |why| io::Error::new(io::ErrorKind::ConnectionRefused, why);
            members.link(to).await.map_err(refused)
        })
    }
}
