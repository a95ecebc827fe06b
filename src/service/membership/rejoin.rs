//! Replaces a node whose main group has unusable on-disk state: it sets its replica aside, and joins
//! again as an empty node does.
//!
//! # Invariants
//!
//! - The replica is set aside only after a member has found a quorum without it in every group.
//! - Its files are deleted only when the new member has caught up.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::select_ok;
use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::Change;
use paxos_transport_quic::ControlEndpoint;
use tokio::time::{Instant, sleep};

use crate::operations::admin::has_quorum;
use crate::service::blocking::blocking;
use crate::service::control::{exchange, network, peers};
use crate::service::directory::opened::{GroupSupport, Opened, open_directory};
use crate::service::error::{OperationError, ServiceError};
use crate::service::groups::any_replica::AnyReplica;
use crate::service::membership::forward::group_error;
use crate::service::protocol::addresses::is_same;
use crate::service::protocol::message::{Request, Response};
use crate::service::state::State;
use crate::settings::Settings;
use crate::types::error::StartError;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How many request timeouts a node waits for the others, which may be starting too.
const PATIENCE_TIMEOUTS: u32 = 2;

/// Empties the directory if the cluster can rebuild this node, and adds to `settings` what only the
/// directory remembered. Otherwise changes nothing.
pub(crate) async fn set_aside(
    settings: &mut Settings,
    support: GroupSupport,
    cause: &StartError,
) -> Result<(), ServiceError> {
    let given = settings.clone();
    let (opened, credentials) = blocking(move || open_directory(&given, support)).await?;
    let (endpoint, _listener) = network::bind(settings, &opened, &credentials).await?;
    let permission = ask_peers(&endpoint, settings, &opened).await;
    endpoint.close();
    permission.map_err(|obstacle| {
        opened.directory.failed(&format!(
            "{cause}. The files are kept, because this node cannot be rebuilt now: {obstacle}"
        ))
    })?;

    tracing::warn!(error = %cause, "this node joins again, and is rebuilt from its peers");
    settings.listen.clone_from(&opened.record.listen);
    settings.transport = opened.record.transport.iter().flat_map(|name| name.parse()).collect();
    let directory = Arc::clone(&opened.directory);
    blocking(move || directory.set_replica_aside()).await
}

async fn ask_peers(
    endpoint: &ControlEndpoint,
    settings: &Settings,
    opened: &Opened,
) -> Result<(), String> {
    if settings.peers.is_empty() || settings.credentials.is_none() {
        return Err("to join again, it needs its peers and credentials in the settings".to_owned());
    }
    if settings.adapters.storage.is_some() {
        return Err("it cannot empty its storage adapter. Once the other nodes are ready without it, it can \
             join again with an empty directory and storage; keep the old ones until then".to_owned());
    }

    let format = opened.format.as_ref().ok_or("its replica has disappeared")?;
    let request = &Request::MayReplace { cluster: format.cluster, replica: format.replica };
    let mut addresses = BTreeSet::new();
    addresses.extend(peers::resolve(endpoint, &settings.peers, settings.expected_peers).await);
    addresses.extend(format.membership.members().flat_map(|member| member.addresses.clone()));
    let own_address = opened.record.address.as_ref();
    addresses.retain(|address| own_address.is_none_or(|own| !is_same(own, address)));
    if addresses.is_empty() {
        return Err("it has no peers; restore a backup".to_owned());
    }

    let patience = settings.node.request_timeout.saturating_mul(PATIENCE_TIMEOUTS);
    let started_at = Instant::now();
    let ask = |address: String| async move {
        loop {
            match exchange::call(endpoint, &address, request, patience).await {
                Ok((Response::Accepted, _)) => return Ok(()),
                _ if started_at.elapsed() < patience => {}
                other => return Err(format!("{address}: {}", exchange::failure(other))),
            }
            sleep(RETRY_PAUSE).await;
        }
    };

    let asking: Vec<_> = addresses.into_iter().map(|address| ask(address).boxed()).collect();
    select_ok(asking).await.map(drop).map_err(|reason| {
        format!(
            "no member confirms a quorum without it ({reason}). Start the other nodes and then this \
             one, or run `paxosctl recover` on an intact one"
        )
    })
}

/// Succeeds if every group has a live quorum without the member `replica`.
pub(crate) async fn check_replaceable(
    state: &State,
    node: &AnyReplica,
    cluster: ClusterId,
    replica: ReplicaId,
) -> Result<(), OperationError> {
    if node.identity.cluster != cluster {
        return Err(OperationError::Refused("it belongs to another cluster".to_owned()));
    }

    let up = state.up_members();
    let hosts = node.membership();
    if !has_quorum(&hosts, |id| id != replica && up.contains(&id)) {
        return Err(OperationError::Unavailable("too few other voters are up".to_owned()));
    }
    node.barrier().await.map_err(|error| OperationError::Unavailable(error.to_string()))?;

    // This also refuses a node that an operator has removed.
    let next = hosts.changed(Change::Remove(replica));
    let next = next.map_err(|error| OperationError::Refused(error.to_string()))?;
    match state.catalog_groups() {
        Some(groups) => groups.check_unannounced(&hosts, &next).await.map_err(group_error),
        None => Ok(()),
    }
}
