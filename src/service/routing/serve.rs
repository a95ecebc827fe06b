//! Executes a routed request on this host's replica. It never passes one on.

use core::pin::pin;
use core::time::Duration;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use paxos_core::ids::GroupId;
use tokio::time::timeout;

use super::frame::{self, Description, OVERHEAD_BYTES, Origin, Reply};
use super::versions::LogId;
use crate::low_level::node::access::{NodeAccess, Transition};
use crate::low_level::remote::GRACE;
use crate::low_level::remote::server::connection::sign_interval;
use crate::low_level::remote::server::executor::Requester;
use crate::low_level::remote::wire::{Done, Operation, Outcome, Request};
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::switch::{CALL_BYTES_MAX, Incoming};
use crate::runtime::wire::call_frame::CallKind;
use crate::service::groups::{Groups, Kind};
use crate::types::error::{ClientError, Rejection, Uncertainty, panic_message};

/// Answers another host's routed call.
pub(crate) async fn answer_call(groups: Arc<Groups>, call: Incoming) {
    let switch = &groups.host.resources().switch;
    let Some((origin, request)) = frame::decode_request(&call.request.body) else {
        return switch.answer(&call, Err(CallKind::NotServed));
    };

    let is_read = request.operation.is_read();
    let bucket = ClientBucket::of(call.from.number().into());
    let executing = execute(&groups, request, origin, bucket, || switch.report_working(&call));
    match AssertUnwindSafe(executing).catch_unwind().await {
        Ok(Reply { leader, outcome }) => {
            let outcome = outcome.and_then(|done| check_size(done, is_read));
            switch.answer(&call, Ok(Reply { leader, outcome }.encode()));
        }
        Err(panic) => {
            tracing::error!(panic = panic_message(&*panic), "serde panicked on a routed request");
            switch.answer(&call, Err(CallKind::Failed));
        }
    }
}

/// Makes one attempt on the local replica. Without one that serves, it is [`Rejection::Stopped`].
/// If the request has a patience, `report_working` is called regularly until it ends.
pub(super) async fn execute(
    groups: &Groups,
    request: Request,
    origin: Origin,
    bucket: ClientBucket,
    report_working: impl Fn(),
) -> Reply {
    let rejected =
        |rejection| Reply { leader: None, outcome: Err(ClientError::Rejected(rejection)) };
    let find = |group| Some((group, groups.running(group)?, groups.kind_of(group).ok()?));
    let Some((group, node, kind)) = request.group.and_then(find) else {
        return rejected(Rejection::Stopped);
    };
    if let Some(reason) = refusal(group, kind, origin) {
        return rejected(Rejection::GroupRefused(reason));
    }
    let access = node.access();
    if access.transition() == Transition::Joining {
        return rejected(Rejection::Stopped);
    }

    let outcome = if request.operation == Operation::Describe {
        Ok(Description::answer(&kind.name, kind.machine_name))
    } else {
        let executor = (kind.executor)(&groups.kinds, &*node);
        let requester = Requester { bucket, link: 0, removes_defaults: true };
        let Request { timeout, patience, .. } = request;
        let attempt = if request.operation.is_versioned() {
            LogId::of(groups, group).answer(&access, &*executor, request, requester).boxed()
        } else {
            executor.execute(request, requester)
        };
        watch(attempt, &access, timeout, patience, report_working).await
    };
    let leader = access.leader_host();
    Reply { leader, outcome }
}

/// Waits for an attempt, which the replica's driver ends in time unless it is blocked.
async fn watch(
    attempt: impl Future<Output = Outcome>,
    access: &NodeAccess,
    limit: Duration,
    patience: Option<Duration>,
    report_working: impl Fn(),
) -> Outcome {
    let mut attempt = pin!(attempt);
    let mut left = limit.saturating_add(GRACE);
    let interval = patience.map_or(left, sign_interval);
    let mut silence = Duration::ZERO;
    while !left.is_zero() && patience.is_none_or(|patience| silence < patience + GRACE) {
        if let Ok(outcome) = timeout(interval.min(left), &mut attempt).await {
            return outcome;
        }

        left = left.saturating_sub(interval);
        if patience.is_some() && access.keeps_deadlines() {
            silence = Duration::ZERO;
            report_working();
        } else {
            silence = silence.saturating_add(interval);
        }
    }
    Err(ClientError::Unknown(Uncertainty::Timeout))
}

/// Returns why `origin` may not use a group of this kind at all.
pub(super) fn closed_to(group: GroupId, kind: &Kind, origin: Origin) -> Option<String> {
    (kind.is_internal && origin == Origin::RemoteClient)
        .then(|| format!("{group} is internal to its application, and serves no remote clients"))
}

/// Returns why a group of this kind takes no routed request from `origin`.
fn refusal(group: GroupId, kind: &Kind, origin: Origin) -> Option<String> {
    if let Some(reason) = closed_to(group, kind, origin) {
        return Some(reason);
    }

    // The caller has used the codec of the settings, which this one could misread.
    kind.has_own_codec()
        .then(|| format!("{group} has its own codec, so only a host with a replica can use it"))
}

fn check_size(done: Done, is_read: bool) -> Outcome {
    let bytes = done.payload.len() + OVERHEAD_BYTES;
    if bytes <= CALL_BYTES_MAX {
        Ok(done)
    } else if is_read {
        let reason = format!("{bytes} bytes exceed the limit of {CALL_BYTES_MAX} between hosts");
        Err(ClientError::Rejected(Rejection::Answer(reason)))
    } else {
        Err(ClientError::ReplyNotKept { slot: done.slot })
    }
}
