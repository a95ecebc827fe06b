//! Opens a node's port and its replica's transport, over the carriers that the settings choose.

use core::time::Duration;
use std::io::ErrorKind;

use paxos_core::port::{Format, Transport};
use paxos_transport_quic::{
    Carrier, ClusterCredentials, ControlEndpoint, ControlListener, ControlOptions, Identity,
    QuicError, QuicOptions, QuicTransport,
};
use tokio::time::{Instant, sleep};

use crate::service::control::bridge::Bridge;
use crate::service::control::links::{AdapterPeers, PeerLinks};
use crate::service::directory::opened::Opened;
use crate::service::error::ServiceError;
use crate::service::protocol::addresses::Spelling;
use crate::settings::Settings;

const BIND_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a starting node checks whether its port is free.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The default carrier of simulated processes, which the simulator supplies. It has no state.
#[cfg(feature = "sim")]
pub(crate) static SIMULATED_CARRIER: std::sync::OnceLock<paxos_transport_quic::CustomCarrier> =
    std::sync::OnceLock::new();

/// Returns the options of an endpoint that has no directory.
pub(crate) fn options(settings: &Settings) -> ControlOptions {
    let mut options = ControlOptions::new(settings.network.clone());
    options.carriers.clone_from(&settings.transport);
    let spelling = Spelling::of(settings);
    let carrier = settings.adapters.carrier.clone();
    options.custom = carrier.map(|carrier| carrier.with_spelling(spelling.written()));

    #[cfg(feature = "sim")]
    if options.custom.is_none() && paxos_env::is_simulated() {
        options.custom = SIMULATED_CARRIER.get().cloned();
    }
    options
}

/// Opens the port. Waits briefly for a node that was dropped in this process to release it.
pub(crate) async fn bind(
    settings: &Settings,
    opened: &Opened,
    credentials: &ClusterCredentials,
) -> Result<(ControlEndpoint, ControlListener), ServiceError> {
    let listen = opened.record.listen.as_deref().expect("opening chooses the address");
    let members = opened.format.iter().flat_map(|format| format.membership.members());
    let mut peers = settings.peers.clone();
    peers.extend(members.flat_map(|member| member.addresses.clone()));

    let mut options = options(settings);
    let names = &opened.record.transport;
    let carriers: Result<Vec<Carrier>, _> = names.iter().map(|name| name.parse()).collect();
    options.carriers = carriers.map_err(|error| {
        opened.directory.failed(&format!("it last ran with the {error}; set `transport`"))
    })?;
    if !names.is_empty() {
        tracing::info!(listen, transport = names.join(","), "opening the port for peers");
    }

    // The simulated network has only one protocol.
    let change = opened.record.transport_change.filter(|_| !paxos_env::is_simulated());
    let has_carrier = options.custom.is_some();
    if let Some(both) = change.and_then(|change| change.protocols(&options.carriers, has_carrier)) {
        let extra = both[1];
        tracing::info!("also listening on {extra}, for members that have yet to switch transport");
        let mut options = options.clone();
        options.carriers = both.to_vec();
        options.spare = Some(extra);
        match bind_when_free(listen, &peers, &opened.key, credentials, &options).await {
            Ok(bound) => return Ok(bound),
            Err(error) => tracing::warn!(%error, "cannot also listen on {extra}"),
        }
    }
    bind_when_free(listen, &peers, &opened.key, credentials, &options).await
}

async fn bind_when_free(
    listen: &str,
    peers: &[String],
    key: &Identity,
    credentials: &ClusterCredentials,
    options: &ControlOptions,
) -> Result<(ControlEndpoint, ControlListener), ServiceError> {
    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match ControlEndpoint::bind_with(listen, peers, key, credentials.clone(), options.clone()) {
            Err(error) if is_in_use(&error) && Instant::now() < deadline => sleep(POLL_PAUSE).await,
            bound => return Ok(bound?),
        }
    }
}

fn is_in_use(error: &QuicError) -> bool {
    matches!(error, QuicError::InUse { .. })
        || matches!(error, QuicError::Socket { source, .. } if source.kind() == ErrorKind::AddrInUse)
}

/// Creates the transport between replicas: links on the node's port, and the program's adapter if
/// it has one.
pub(crate) async fn transport(
    endpoint: &ControlEndpoint,
    settings: &Settings,
    key: &Identity,
    format: &Format,
) -> Result<(Box<dyn Transport>, PeerLinks), ServiceError> {
    let on_adapter = AdapterPeers::default();
    let options = || QuicOptions::new(format, key.clone()).control(endpoint);
    if let Some(open) = &settings.adapters.transport {
        let failed =
            |source| QuicError::Socket { address: "of the transport adapter".to_owned(), source };
        let mut transport = (open.0)(format.clone(), key.clone()).await.map_err(failed)?;
        // The node itself reports only the later memberships.
        let members: Vec<_> = format.membership.members().cloned().collect();
        transport.set_members(&members);

        let port = QuicTransport::new(options().dial_on_request())?;
        let links = PeerLinks { port: port.handle(), on_adapter: on_adapter.clone() };
        return Ok((Box::new(Bridge::new(transport, Box::new(port), on_adapter)), links));
    }

    let transport = QuicTransport::new(options())?;
    let links = PeerLinks { port: transport.handle(), on_adapter };
    Ok((Box::new(transport), links))
}
