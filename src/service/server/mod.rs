//! Answers other nodes, remote clients and operators.
//!
//! This folder owns [`Parts`]. It checks who may make a request, and passes it to the part that it
//! concerns.

pub(super) mod admin;
pub(super) mod calls;
mod client_link;
pub(super) mod connections;
mod metrics;
mod operators;

use std::sync::Arc;

use paxos_transport_quic::ControlEndpoint;
use tokio::sync::watch;

use crate::service::backups::Backups;
use crate::service::directory::opened::Opened;
use crate::service::gossip::Gossip;
use crate::service::leading::LeaderTasks;
use crate::service::lineage::Disputes;
use crate::service::membership::Members;
use crate::service::routing::Routing;
use crate::service::server::calls::HandlerSlot;
use crate::service::state::State;
use crate::service::survey::Surveyor;
use crate::settings::Settings;
use crate::types::metrics::sources::Sources;

/// All parts of one service. Each is owned by the folder that defines it.
pub(crate) struct Parts {
    pub(crate) state: Arc<State>,
    pub(crate) disputes: Arc<Disputes>,
    pub(crate) members: Arc<Members>,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) leader_tasks: Arc<LeaderTasks>,
    pub(crate) routing: Arc<Routing>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) surveyor: Arc<Surveyor>,
    /// Answers the application's calls from other hosts.
    pub(crate) handler: HandlerSlot,
    /// The text given to [`crate::HostService::publish_metrics`].
    pub(crate) application_metrics: watch::Sender<String>,
    metric_sources: Sources,
}

impl Parts {
    pub(crate) fn new(settings: &Settings, opened: &Opened, endpoint: ControlEndpoint) -> Self {
        let state = Arc::new(State::new(settings, opened, endpoint));
        let disputes =
            Arc::new(Disputes::new(Arc::clone(&state), settings, opened.directory.path()));
        let leader_tasks = Arc::new(LeaderTasks::new(Arc::clone(&state)));
        let dir = opened.directory.path();
        let backups = Arc::new(Backups::new(Arc::clone(&state), &settings.backup, dir));
        let surveyor = Surveyor::new(Arc::clone(&state), Arc::clone(&backups), dir, settings);

        Self {
            members: Arc::new(Members::new(Arc::clone(&state), Arc::clone(&disputes), settings)),
            gossip: Arc::new(Gossip::new(Arc::clone(&state))),
            routing: Arc::new(Routing::new(
                Arc::clone(&state),
                Arc::clone(&leader_tasks),
                settings,
            )),
            surveyor: Arc::new(surveyor),
            backups,
            handler: HandlerSlot::default(),
            application_metrics: watch::Sender::default(),
            metric_sources: Sources::default(),
            state,
            disputes,
            leader_tasks,
        }
    }
}
