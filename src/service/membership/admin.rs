//! The admin requests that change the members or the leader.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ballot::Ballot;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Change;

use crate::operations::admin::{
    DecommissionReport, DecommissionStep, Forward, GroupAdmin, TransportReport,
};
use crate::runtime::status::Changed;
use crate::service::control::links::PeerLinks;
use crate::service::membership::{decommission, forward};
use crate::service::state::State;
use crate::types::codec::program::program;

/// Lets the admin endpoint of a follower accept changes and transfers.
pub(crate) struct AdminForward(pub(crate) Arc<State>);

impl Forward for AdminForward {
    fn reconfigure(&self, change: Change) -> BoxFuture<'_, Result<Changed, String>> {
        forward::reconfigure(&self.0, change)
            .map(|result| result.map_err(|error| error.to_string()))
            .boxed()
    }

    fn transfer(&self, to: Option<ReplicaId>) -> BoxFuture<'_, Result<Ballot, String>> {
        forward::transfer(&self.0, to)
            .map(|result| result.map_err(|error| error.to_string()))
            .boxed()
    }

    fn decommission(
        &self,
        hosts: Vec<ReplicaId>,
        step: DecommissionStep,
    ) -> BoxFuture<'_, Result<DecommissionReport, String>> {
        let running = async move { decommission::run(&self.0, &hosts, step).await };
        running.map(|result| result.map_err(|error| error.to_string())).boxed()
    }

    fn links(&self) -> Vec<TransportReport> {
        let transports = self.0.links.get().map_or_default(PeerLinks::transports);
        let report = |(peer, transport)| TransportReport { peer, transport };
        transports.into_iter().map(report).collect()
    }

    fn build(&self) -> Option<String> {
        program::<()>().map(|build| format!("{:08x}", build >> 32))
    }

    fn groups(&self) -> Option<Arc<dyn GroupAdmin>> {
        self.0.groups.get().map(|groups| Arc::clone(groups) as Arc<dyn GroupAdmin>)
    }
}
