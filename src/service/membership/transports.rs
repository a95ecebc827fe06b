//! Members whose transport is not this node's: links to them, their move, and the warning.
//!
//! Once no member warns, no connection between members runs on the old path, or depends on it.
//!
//! # Invariants
//!
//! - A node with an adapter dials a link on its port only because of a member's answer, never
//!   because the adapter is silent.
//! - A switch ends only once every member has left the old transport, has answered over the new
//!   one, and has no connection to this node on another. The node warns from its start until then.
//! - A change that may be only an upgrade or a renamed type does not wait for a member that is down.
//! - A link that runs on another path than this node's own is moved or reported, also after a switch.

use core::time::Duration;
use std::sync::Arc;

use futures::future::join_all;
use paxos_core::membership::Member;
use paxos_transport_quic::{Carrier, LinkPath};
use tokio::time::sleep;

use crate::base::problem::Problem;
use crate::service::blocking::blocking;
use crate::service::control::exchange;
use crate::service::control::links::PeerLinks;
use crate::service::directory::opened::Opened;
use crate::service::directory::{Directory, Record, TransportChange};
use crate::service::error::ServiceError;
use crate::service::protocol::description::{Description, View};
use crate::service::reporter::Reporter;
use crate::service::state::{Phase, State};

const MISMATCH: &str = "transport_mismatch";
/// Nodes on both sides of a switch warn, and none can tell which side the operator wants.
const REMEDY: &str = "keep both transports open, and restart each node that lacks the one that you \
    want, once all are ready. If all have it and the warning stays, check that transport and the \
    firewall, or switch back, as docs/transports.md describes";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the transport that this node is configured with.
pub(crate) fn own_transport(state: &State) -> String {
    let has_adapter = state.discovery.transports.adapter.is_some();
    if has_adapter { "adapter".to_owned() } else { state.discovery.paths.join(",") }
}

/// Dials the member `node` on the port if it lacks this node's adapter, or has removed this node.
/// In the second case it answers with the removal notice (rule M11).
pub(super) fn link_on_port(state: &State, own: &View, node: &Description) {
    let Some(adapter) = &state.discovery.transports.adapter else { return };
    let Some((links, theirs)) = state.links.get().zip(node.view()) else { return };

    let has_adapter = node.transports().and_then(|its| its.adapter.as_ref()) == Some(adapter);
    let is_connected = state.connected().contains(&theirs.replica);
    if has_removed(theirs, own) || !(has_adapter || is_connected) {
        links.port.dial(theirs.replica);
    }
}

fn has_removed(theirs: &View, own: &View) -> bool {
    theirs.membership.epoch() >= own.membership.epoch() && !theirs.membership.contains(own.replica)
}

/// This node's link to one member.
struct Link {
    /// Whether heartbeats flow in both directions.
    is_connected: bool,
    is_on_port: bool,
    is_on_adapter: bool,
    /// A path that is not this node's own, and that the link still uses.
    foreign_path: Option<LinkPath>,
}

/// Compares the members' transports with this node's, and moves the links to it.
pub(crate) struct TransportCheck {
    state: Arc<State>,
    directory: Arc<Directory>,
    change: Option<TransportChange>,
    /// Whether dials no longer race the spare path against the own ones.
    is_spare_last: bool,
}

impl TransportCheck {
    pub(crate) fn new(state: Arc<State>, opened: &Opened) -> Self {
        let directory = Arc::clone(&opened.directory);
        let change = opened.record.transport_change;
        let check = Self { state, directory, change, is_spare_last: false };
        if change.is_some_and(TransportChange::is_switch) {
            check.warn("it has yet to check the other members");
        }
        check
    }

    /// Runs during a change, and for as long as a link can run on another transport.
    pub(crate) async fn run(mut self) {
        let state = Arc::clone(&self.state);
        let may_differ =
            state.discovery.transports.adapter.is_some() || state.endpoint.has_other_paths();
        let mut reporter = Reporter::default();
        let mut had_differences = self.change.is_some_and(TransportChange::is_switch);
        while self.change.is_some() || may_differ {
            sleep(CHECK_INTERVAL).await;
            // Before that the membership may be outdated, and the runner may still write the record.
            let is_serving = matches!(*state.phase.borrow(), Phase::Serving);
            let Some(differences) = self.differences(is_serving).await else { continue };

            if !differences.is_empty() {
                // A member that has just started gets one interval to link.
                if had_differences {
                    self.warn(&differences.join("; "));
                }
                had_differences = true;
                continue;
            }

            if is_serving && let Err(error) = self.finish_change().await {
                reporter.warn(&format!("cannot finish the change of transport: {error}"));
            }
            if !self.change.is_some_and(TransportChange::is_switch) {
                state.problems.clear(MISMATCH);
                had_differences = false;
            }
        }
    }

    fn warn(&self, differences: &str) {
        let own = &self.state.discovery.transports;
        let paths = self.state.discovery.paths.join(",");
        let cause = format!("this node uses {own} (port: {paths}), but {differences}");
        self.state.problems.report(Problem::warning(MISMATCH, cause, REMEDY));
    }

    /// Takes the next step of a change in which no member differs any more.
    async fn finish_change(&mut self) -> Result<(), ServiceError> {
        if self.change.is_none() {
            return Ok(());
        }
        // The dials that are under way may still take the spare path, so one more check follows.
        if self.state.endpoint.spare_path().is_some() && !self.is_spare_last {
            self.state.endpoint.put_spare_path_last();
            self.is_spare_last = true;
            return Ok(());
        }

        let directory = Arc::clone(&self.directory);
        blocking(move || match directory.record()? {
            Some(stored) => directory.update(&Record { transport_change: None, ..stored }),
            None => Ok(()),
        })
        .await?;
        self.change = None;
        self.state.problems.clear(MISMATCH);
        tracing::info!("all members have switched to this node's transport");
        Ok(())
    }

    /// Returns a clause about each member that differs, or `None` if the replica does not run.
    async fn differences(&self, is_serving: bool) -> Option<Vec<String>> {
        let state = &self.state;
        let (view, links) = state.view().zip(state.links.get())?;
        let has_added_carrier = state.discovery.transports.carrier.is_some()
            && self.change.is_some_and(|change| change.needs_listener);
        if has_added_carrier && !state.endpoint.has_carrier(Carrier::Tcp) {
            return Some(vec!["`transport = quic` leaves the carrier unused: unset it".to_owned()]);
        }

        // An upgrade from 0.1.5 or a renamed type looks like a change, so silence alone says little.
        let counts_absent = self.change.is_some_and(|change| change.is_switch() || !is_serving);
        let connected = state.connected();
        let on_port = links.port.links();
        let mut probes = Vec::new();
        for member in view.membership.members().filter(|member| member.id != view.replica) {
            let port_link = on_port.iter().find(|link| link.peer == member.id);
            let link = Link {
                is_connected: connected.contains(&member.id),
                is_on_port: port_link.is_some(),
                is_on_adapter: links.on_adapter.lock().contains(&member.id),
                foreign_path: port_link.and_then(|link| link.foreign_path),
            };
            if self.needs_probe(&link) {
                probes.push(self.difference(links, &view, member, link, counts_absent));
            }
        }
        Some(join_all(probes).await.into_iter().flatten().collect())
    }

    fn needs_probe(&self, link: &Link) -> bool {
        let has_adapter = self.state.discovery.transports.adapter.is_some();
        self.change.is_some()
            || link.foreign_path.is_some()
            || (has_adapter && (link.is_on_port || !link.is_connected))
    }

    async fn difference(
        &self,
        links: &PeerLinks,
        view: &View,
        member: &Member,
        link: Link,
        counts_absent: bool,
    ) -> Option<String> {
        let endpoint = &self.state.endpoint;
        let id = member.id;
        let address = member.addresses.first()?;

        // A link that the member has dialled does not show that snapshots and calls reach it.
        let tests_own_path = self.change.is_some() || link.foreign_path.is_some();
        let probe = if tests_own_path {
            exchange::describe_over(endpoint, address, endpoint.own_paths()).await
        } else {
            exchange::describe(endpoint, address, None).await
        };
        let node = match probe {
            Ok(node) => node,
            Err(error) if tests_own_path && link.is_connected => {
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

        if let Some(difference) = self.compare(&node, &link, has_removed(theirs, view)) {
            return Some(format!("{id} {difference}"));
        }

        let path = link.foreign_path?;
        Some(match links.port.move_link(id).await {
            Ok(()) => format!("the link to {id} is still moving from {path}"),
            Err(error) => format!("the link to {id} has not moved from {path} ({error})"),
        })
    }

    /// Returns how a member that has answered differs, as a clause without its subject.
    fn compare(&self, node: &Description, link: &Link, has_removed: bool) -> Option<String> {
        let own = &self.state.discovery.transports;
        let own_paths = &self.state.discovery.paths;
        let theirs = node.paths().filter(|_| self.change.is_some()).unwrap_or_default();
        let left_path = theirs.iter().find(|path| !own_paths.contains(path));

        match (node.transports(), left_path) {
            (Some(its), _)
                if its.carrier.is_some() != own.carrier.is_some()
                    || (its.adapter != own.adapter && (link.is_on_port || !link.is_connected)) =>
            {
                Some(format!("uses {its}"))
            }
            (_, Some(path)) => Some(format!("still uses {path}")),
            _ if has_removed => None,
            _ if !link.is_connected => {
                Some("is not linked, although it answers on its port".to_owned())
            }
            _ if own.adapter.is_some() && !link.is_on_adapter => {
                Some("is linked on the port, not over the adapter".to_owned())
            }
            _ => None,
        }
    }
}
