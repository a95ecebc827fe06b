//! Runs the handlers of the calls that a host receives.

use core::time::Duration;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::ReplicaId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::error::panic_message;
use crate::service::state::State;
use crate::service::{backups, gossip, routing};
use crate::switch::{CallError, Incoming, Switch};
use crate::wire::call_frame::CallKind;

/// The service numbers in requests.
pub(super) const APPLICATION: u64 = 0;
pub(super) const GOSSIP: u64 = 1;
pub(super) const CENSUS: u64 = 2;
pub(super) const CONDITIONS: u64 = 3;
pub(super) const ROUTING: u64 = 4;
pub(super) const LEADERS: u64 = 5;
pub(super) const REBUILD: u64 = 6;
pub(super) const BACKUPS: u64 = 9;

type Handler = Arc<dyn Fn(ReplicaId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// The application's handler.
#[derive(Default)]
pub(super) struct HandlerSlot(Mutex<Slot>);

#[derive(Clone, Default)]
enum Slot {
    #[default]
    Empty,
    Serving(Handler),
    Closed,
}

impl HandlerSlot {
    fn lock(&self) -> MutexGuard<'_, Slot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set(&self, handler: Handler) {
        self.replace(Slot::Serving(handler));
    }

    /// Drops the handler, and any that is set later.
    pub(super) fn close(&self) {
        self.replace(Slot::Closed);
    }

    fn replace(&self, mut other: Slot) {
        let mut slot = self.lock();
        if !matches!(*slot, Slot::Closed) {
            core::mem::swap(&mut *slot, &mut other);
        }
        // `other` is dropped after the lock, because that runs the application's code.
    }
}

pub(super) async fn call(
    switch: &Switch,
    host: ReplicaId,
    service: u64,
    request: Bytes,
    limit: Duration,
) -> Result<Bytes, CallError> {
    let outcome = timeout(limit, switch.call(host, service, request)).await;
    outcome.unwrap_or(Err(CallError::TimedOut(host, limit)))
}

/// Answers calls until it is cancelled, which cancels the handlers. The switch limits their number.
pub(super) async fn serve(state: Arc<State>, switch: Switch) {
    let mut requests = switch.accept_calls();
    let mut handlers = JoinSet::new();
    while let Some(call) = requests.recv().await {
        while handlers.try_join_next().is_some() {}
        let slot = state.handler.lock().clone();
        match (call.request.service, slot) {
            (APPLICATION, Slot::Serving(handler)) => {
                handlers.spawn(run(handler, call, switch.clone()));
            }
            (BACKUPS, _) => {
                handlers.spawn(backups::answer_call(Arc::clone(&state), call));
            }
            (service @ (GOSSIP | LEADERS), _) => {
                let table =
                    if service == GOSSIP { &state.gossip } else { &state.leader_hints.gossip };
                let reply = gossip::answer_call(&state, table, &call.request.body);
                switch.answer(&call, reply.ok_or(CallKind::NotServed));
            }
            (CENSUS, _) => {
                let groups = state.groups.get().expect("only a running host serves calls");
                handlers.spawn(Arc::clone(groups).answer_census(call));
            }
            (CONDITIONS, _) => {
                let groups = state.groups.get().expect("only a running host serves calls");
                switch.answer(&call, Ok(groups.answer_conditions(&call.request.body)));
            }
            (REBUILD, _) => {
                let groups = state.groups.get().expect("only a running host serves calls");
                handlers.spawn(Arc::clone(groups).answer_rebuild(call));
            }
            (ROUTING, _) => {
                let groups = state.groups.get().expect("only a running host serves calls");
                handlers.spawn(routing::answer_call(Arc::clone(groups), call));
            }
            _ => switch.answer(&call, Err(CallKind::NotServed)),
        }
    }
}

async fn run(handler: Handler, call: Incoming, switch: Switch) {
    let handling = AssertUnwindSafe(async { handler(call.from, call.request.body.clone()).await });
    let outcome = handling.catch_unwind().await.map_err(|panic| {
        tracing::error!(panic = panic_message(&*panic), "the handler of a call panicked");
        CallKind::Failed
    });
    switch.answer(&call, outcome);
}
