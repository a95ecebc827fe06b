//! Stops a node that has lost to another cluster, or to another process with its identity.

use core::time::Duration;
use std::sync::Arc;

use futures::future::join_all;
use paxos_transport_quic::ControlEndpoint;
use tokio::time::timeout;

use crate::low_level::node::access::{LINKS_KEPT, NodeAccess};
use crate::service::blocking::blocking;
use crate::service::control::{exchange, network};
use crate::service::directory::Directory;
use crate::service::error::ServiceError;
use crate::service::lineage::Disputes;
use crate::service::lineage::advice::Advice;
use crate::service::protocol::description::{Description, View};
use crate::service::protocol::message::Request;
use crate::service::protocol::orders::millis_of_floor;
use crate::service::protocol::profile::Rival;
use crate::service::protocol::waiting::Waiting;
use crate::service::state::{Phase, State};
use crate::settings::Settings;

/// How long a node that stops tries to tell the other members.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long it tries to report to the cluster that replaces its own.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a node stops.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Conflict {
    /// Another cluster prevails, by an order (rule J10) or without one (rule J15).
    Cluster { winner: Rival, is_ordered: bool },
    /// Another process runs this replica.
    Identity { address: String },
}

/// Returns whether both serve as one replica, and `own` is the one that stops. Rule J11.
pub(crate) fn is_later_copy(own: &Description, other: &Description) -> bool {
    let serves = |node: &Description| node.view().is_some_and(|view| view.leader.is_some());
    own.is_copy_of(other) && serves(own) && serves(other) && started_later(own, other)
}

fn started_later(own: &Description, other: &Description) -> bool {
    let Some((own_profile, other_profile)) = own.profile.as_ref().zip(other.profile.as_ref())
    else {
        return true;
    };

    let other_start = own_profile.local_time(other_profile, other_profile.started_at);
    (own_profile.started_at, own.process) > (other_start, other.process)
}

/// Waits until this node has lost a conflict. Cancel safe.
pub(crate) async fn lost(disputes: &Disputes) -> Conflict {
    let mut conflicts = disputes.conflict.subscribe();
    let conflict = conflicts.wait_for(Option::is_some).await.expect("`disputes` holds the sender");
    conflict.clone().expect("the wait ends with a conflict")
}

fn describe(conflict: &Conflict, view: &View, directory: &Directory) -> String {
    match conflict {
        Conflict::Cluster { winner, is_ordered: true } => format!(
            "this node belongs to cluster {}, which an operator has replaced with cluster {} at {}",
            view.cluster,
            winner.cluster,
            winner.address.escape_debug()
        ),
        Conflict::Cluster { winner, is_ordered: false } => format!(
            "this node belongs to cluster {}, but cluster {} is established at {}, and no order \
             replaces it ({} would, and gives up its writes)",
            view.cluster,
            winner.cluster,
            winner.address.escape_debug(),
            Advice::for_path(directory.path()).supersede(&[winner.cluster])
        ),
        Conflict::Identity { address } => format!(
            "another process runs {} at {}, so one directory is a copy of the other",
            view.replica,
            address.escape_debug()
        ),
    }
}

/// Keeps the directory from starting again, tells the other members, and returns the error with
/// which the node stops.
pub(crate) async fn concede(
    state: &State,
    directory: &Arc<Directory>,
    settings: &Settings,
    conflict: Conflict,
) -> ServiceError {
    let view = state.view().expect("only a member has conflicts");
    let connected = state.connected();
    let mut replicas = Vec::new();
    if let Some(groups) = state.groups.get() {
        replicas.extend(groups.host.nodes().into_iter().map(|(_, access)| access));
        groups.close();
        groups.host.abort();
    }

    let cause = describe(&conflict, &view, directory);
    let error = directory.conflict_error(&cause);
    state.phase.send_replace(Phase::Waiting(Waiting::new("conflict", error.to_string())));

    let directory = Arc::clone(directory);
    let recorded = blocking(move || directory.record_conflict(&cause)).await;
    if let Err(error) = &recorded {
        tracing::error!(%error, "cannot record the conflict");
    }

    if let Conflict::Cluster { winner: Rival { cluster: winner, address }, is_ordered } = conflict {
        let superseded_by = is_ordered.then_some(winner);
        let recording =
            state.discovery.lineage.update(move |own| own.superseded_by = superseded_by);
        if let Err(error) = recording.await {
            tracing::error!(%error, "cannot record the order");
        }

        // The replicas' port has closed with them.
        let credentials = state.endpoint.credentials().clone();
        let Ok(dialer) = ControlEndpoint::dialer_with(credentials, network::options(settings))
        else {
            return error;
        };

        let bound_in = is_ordered.then_some(view.membership.epoch());
        let reporting = report_idle_stop(state, &dialer, &replicas, address.clone());
        let request = Request::Concede { cluster: view.cluster, winner, address, bound_in };
        let members = view.membership.members().filter(|member| connected.contains(&member.id));
        let notices = members
            .filter_map(|member| member.addresses.first())
            .map(|address| exchange::call(&dialer, address, &request, NOTICE_TIMEOUT));
        drop(timeout(NOTICE_TIMEOUT, join_all(notices)).await);
        if is_ordered && recorded.is_ok() {
            drop(timeout(REPORT_TIMEOUT, reporting).await);
        }
    }
    error
}

/// Tells the node at `winner` if this one has taken no client's command since the recovery. Rule J17.
async fn report_idle_stop(
    state: &State,
    dialer: &ControlEndpoint,
    replicas: &[NodeAccess],
    winner: String,
) -> Option<()> {
    let groups = state.groups.get()?;
    groups.host.stopped().await;

    let links = groups.hosts.links_so_far();
    dialer.first_lookup(&winner).await;
    let recovered = exchange::describe(dialer, &winner, None).await.ok()?;
    let recovered_at = millis_of_floor(recovered.lineage()?.round_floor);
    // Only the log's clock shows what an earlier process may have taken.
    let is_idle = |access: &NodeAccess| {
        !access.has_taken_commands() && access.clock_at_start().millis() <= recovered_at
    };
    if !replicas.iter().chain([&groups.hosts]).all(is_idle) || links.len() >= LINKS_KEPT {
        return None;
    }

    let mut own = state.describe();
    own.profile.as_mut()?.stopped_idle = Some(links);
    let caller = (state.own_address(&own)?, Box::new(own));
    exchange::describe(dialer, &winner, Some(caller)).await.ok().map(drop)
}
