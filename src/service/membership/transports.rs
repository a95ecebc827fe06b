//! Members whose carrier or transport adapter is not this node's: links to them, and the warning.
//!
//! # Invariants
//!
//! - A node with an adapter dials a link on its port only because of a member's answer, never
//!   because the adapter is silent.
//! - A change that needs a second listener ends only once every member has answered over the new
//!   transport. Any other change does not wait for a member that is down.

use core::time::Duration;
use std::sync::Arc;

use futures::future::join_all;
use paxos_core::membership::Member;
use paxos_transport_quic::{ControlEndpoint, ControlOptions};
use tokio::time::sleep;

use crate::base::problem::Problem;
use crate::service::blocking::blocking;
use crate::service::control::{exchange, network};
use crate::service::directory::opened::Opened;
use crate::service::directory::{Directory, Record};
use crate::service::error::ServiceError;
use crate::service::membership::Members;
use crate::service::protocol::description::{Description, View};
use crate::service::reporter::Reporter;
use crate::service::state::Phase;
use crate::settings::Settings;

const MISMATCH: &str = "transport_mismatch";
const REMEDY: &str = "restart the other nodes with the same transport, each once all are ready. If \
    this node is not linked to a running member, check the adapter and the firewall, or roll this \
    node back and switch in two rounds, as docs/transports.md describes";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Dials the member `node` on the port if it lacks this node's adapter, or has removed this node.
/// In the second case it answers with the removal notice (rule M11).
pub(super) fn link_on_port(members: &Members, own: &View, node: &Description) {
    let Some(adapter) = &members.state.discovery.transports.adapter else { return };
    let Some((port, theirs)) = members.transport.get().zip(node.view()) else { return };

    let has_adapter = node.transports().and_then(|its| its.adapter.as_ref()) == Some(adapter);
    let is_connected = members.state.connected().contains(&theirs.replica);
    if has_removed(theirs, own) || !(has_adapter || is_connected) {
        port.dial(theirs.replica);
    }
}

fn has_removed(theirs: &View, own: &View) -> bool {
    theirs.membership.epoch() >= own.membership.epoch() && !theirs.membership.contains(own.replica)
}

/// Compares the members' transports with this node's.
pub(crate) struct TransportCheck {
    members: Arc<Members>,
    directory: Arc<Directory>,
    /// During a change, the options for dialling over the new transport alone.
    change: Option<ControlOptions>,
    needs_listener: bool,
}

impl TransportCheck {
    pub(crate) fn new(members: Arc<Members>, settings: &Settings, opened: &Opened) -> Self {
        let change = opened.record.transport_change.map(|_| {
            let mut options = network::options(settings);
            options.carriers =
                opened.record.transport.iter().flat_map(|name| name.parse()).collect();
            options
        });
        let needs_listener =
            opened.record.transport_change.is_some_and(|change| change.needs_listener);
        Self { members, directory: Arc::clone(&opened.directory), change, needs_listener }
    }

    /// Runs during a change, and for as long as the node has an adapter.
    pub(crate) async fn run(mut self) {
        let state = Arc::clone(&self.members.state);
        let own = &state.discovery.transports;
        let mut reporter = Reporter::default();
        let mut had_differences = false;
        while self.change.is_some() || own.adapter.is_some() {
            sleep(CHECK_INTERVAL).await;
            let differences = match self.check().await {
                Ok(differences) => differences,
                Err(error) => {
                    reporter.warn(&format!("cannot finish the change of transport: {error}"));
                    continue;
                }
            };

            // A member that has just started gets one interval to link.
            if differences.is_empty() {
                state.problems.clear(MISMATCH);
            } else if had_differences {
                let cause = format!("this node uses {own}, but {}", differences.join("; "));
                state.problems.report(Problem::warning(MISMATCH, cause, REMEDY));
            }
            had_differences = !differences.is_empty();
        }
    }

    /// Returns a clause about each member that differs, and ends the change if none does.
    async fn check(&mut self) -> Result<Vec<String>, ServiceError> {
        let state = Arc::clone(&self.members.state);
        // Before that the membership may be outdated, and the runner may still write the record.
        let is_serving = matches!(*state.phase.borrow(), Phase::Serving);
        let Some(view) = state.view() else { return Ok(Vec::new()) };
        let endpoint = match self.change.clone() {
            Some(new) => ControlEndpoint::dialer_with(state.endpoint.credentials().clone(), new)?,
            None => state.endpoint.clone(),
        };

        // An upgrade from 0.1.5 or a renamed type looks like a change, so silence alone says little.
        let counts_absent = self.change.is_some() && (self.needs_listener || !is_serving);
        let mut probes = Vec::new();
        for member in view.membership.members() {
            probes.push(self.difference(&endpoint, &view, member, counts_absent));
        }
        let answers = join_all(probes).await;
        let differences: Vec<_> = answers.into_iter().flatten().collect();

        if self.change.is_some() && is_serving && differences.is_empty() {
            let directory = Arc::clone(&self.directory);
            blocking(move || match directory.record()? {
                Some(stored) => directory.update(&Record { transport_change: None, ..stored }),
                None => Ok(()),
            })
            .await?;
            self.change = None;
            tracing::info!("all members have switched to this node's transport");
        }
        Ok(differences)
    }

    async fn difference(
        &self,
        endpoint: &ControlEndpoint,
        view: &View,
        member: &Member,
        counts_absent: bool,
    ) -> Option<String> {
        let state = &self.members.state;
        let id = member.id;
        let is_changing = self.change.is_some();
        let is_on_port = self.members.transport.get()?.links().iter().any(|link| link.peer == id);
        let is_connected = state.connected().contains(&id);
        if id == view.replica || (is_connected && !is_on_port && !is_changing) {
            return None;
        }

        let node = match exchange::describe(endpoint, member.addresses.first()?, None).await {
            Ok(node) => node,
            Err(error) if is_changing && is_connected => {
                return Some(format!("{id} is linked only over another transport ({error})"));
            }
            Err(error) => {
                return counts_absent
                    .then(|| format!("{id} is down or has another transport ({error})"));
            }
        };
        let Some(theirs) =
            node.view().filter(|its| its.cluster == view.cluster && its.replica == id)
        else {
            return counts_absent.then(|| format!("{id} is not at its address"));
        };

        let own = &state.discovery.transports;
        match node.transports() {
            Some(its)
                if its.carrier.is_some() != own.carrier.is_some()
                    || (its.adapter != own.adapter && (is_on_port || !is_connected)) =>
            {
                Some(format!("{id} uses {its}"))
            }
            None if own.adapter.is_some() && is_on_port => Some(format!("{id} has no adapter")),
            _ if is_connected || has_removed(theirs, view) => None,
            _ => Some(format!("{id} is not linked, although it answers on its port")),
        }
    }
}
