//! Serves remote clients: the main group on this node's replica, and others through the router.

use core::any::type_name;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::frame::{Description, Origin};
use super::router::Router;
use super::versions::LogId;
use super::{MAIN_GROUP, MAIN_KIND, NO_MAIN_GROUP};
use crate::error::{ClientError, Rejection};
use crate::machine::StateMachine;
use crate::remote::client::routed::Route as _;
use crate::remote::server::executor::{Executor, NodeExecutor, QueryCodec, Requester};
use crate::remote::server::serve;
use crate::remote::wire::{Operation, Outcome, Request};
use crate::service::handle::Service;
use crate::service::host_service::HostService;
use crate::service::running::Running;
use crate::service::server::ClientQueue;
use crate::service::state::State;

/// The most links of remote clients that wait to be served.
const CLIENT_BACKLOG: usize = 16;
const MAIN_NOT_SERVED: &str =
    "the main group serves no remote clients; call `Service::serve_clients` on every node";

/// The parts of serving the main group that depend on its type.
pub(super) struct MainGroup {
    machine_name: &'static str,
    executor: fn(&Running) -> Box<dyn Executor>,
}

impl<M: StateMachine<Query: DeserializeOwned, Answer: Serialize>> Service<M> {
    /// Lets remote clients use the main group, and every created group that is not
    /// [internal](crate::Kinds::internal), on the peers' port. [`crate::open`] does this already.
    /// Further calls do nothing.
    pub fn serve_clients(&self) {
        self.state.routing.main.get_or_init(|| MainGroup {
            machine_name: type_name::<M>(),
            executor: |running| {
                Box::new(NodeExecutor::new(&running.handles::<M>().node, Some(QueryCodec::new())))
            },
        });
        start(&self.state);
    }
}

impl HostService {
    /// Lets the clients of [`crate::connect_host`] use every created group that is not
    /// [internal](crate::Kinds::internal). Call it on every host, right after
    /// [`crate::Opener::host`]. Further calls do nothing.
    pub fn serve_clients(&self) {
        start(&self.state);
    }
}

fn start(state: &Arc<State>) {
    let (sender, links) = mpsc::channel(CLIENT_BACKLOG);
    if state.clients.set(sender).is_err() {
        return;
    }

    let state = Arc::clone(state);
    tokio::spawn(async move {
        let Ok(running) = state.started().await else { return };
        let gateway = Arc::new(Gateway { state: Arc::clone(&state), main: OnceLock::new() });
        let listener = Box::new(ClientQueue(links));
        match serve(running.identity, running.shared(), gateway, listener, state.remote.clone()) {
            Ok(_serving) => drop(state.stopped().await),
            Err(error) => tracing::error!(%error, "cannot serve remote clients"),
        }
    });
}

struct Gateway {
    state: Arc<State>,
    main: OnceLock<Box<dyn Executor>>,
}

#[async_trait]
impl Executor for Gateway {
    async fn execute(&self, request: Request, requester: Requester) -> Outcome {
        if let Some(group) = request.group.filter(|group| *group != MAIN_GROUP) {
            let state = Arc::clone(&self.state);
            let router = Router { state, origin: Origin::RemoteClient, bucket: requester.bucket };
            return router.attempt(group, request.operation, request.timeout).await;
        }

        let Some((main, running)) = self.state.routing.main.get().zip(self.state.node()) else {
            let reason = if self.state.is_host { NO_MAIN_GROUP } else { MAIN_NOT_SERVED };
            // A client that names no group may be too old to know `GroupRefused`.
            let refusal =
                if request.group.is_some() { Rejection::GroupRefused } else { Rejection::Codec };
            return Err(ClientError::Rejected(refusal(reason.to_owned())));
        };
        if request.operation == Operation::Describe {
            return Ok(Description::answer(MAIN_KIND, main.machine_name));
        }

        let executor = &**self.main.get_or_init(|| (main.executor)(running));
        if request.operation.is_versioned() {
            // Boxed, so that the future of a command stays small.
            return Box::pin(LogId::MAIN.answer(&running.shared(), executor, request, requester))
                .await;
        }
        executor.execute(request, requester).await
    }

    fn can_route(&self) -> bool {
        true
    }
}
