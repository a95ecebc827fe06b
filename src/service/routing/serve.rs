//! Executes a routed request on this host's replica. It never passes one on.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use paxos_core::ids::GroupId;

use super::frame::{self, Description, OVERHEAD_BYTES, Origin, Reply};
use super::versions::LogId;
use crate::low_level::remote::server::executor::Requester;
use crate::low_level::remote::wire::{Done, Operation, Outcome, Request};
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::shared::Transition;
use crate::runtime::switch::{CALL_BYTES_MAX, Incoming};
use crate::runtime::wire::call_frame::CallKind;
use crate::service::groups::{Groups, Kind};
use crate::types::error::{ClientError, Rejection, panic_message};

/// Answers another host's routed call.
pub(crate) async fn answer_call(groups: Arc<Groups>, call: Incoming) {
    let switch = &groups.host.resources().switch;
    let Some((origin, request)) = frame::decode_request(&call.request.body) else {
        return switch.answer(&call, Err(CallKind::NotServed));
    };

    let is_read = request.operation.is_read();
    let bucket = ClientBucket::of(call.from.number().into());
    match AssertUnwindSafe(execute(&groups, request, origin, bucket)).catch_unwind().await {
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
pub(super) async fn execute(
    groups: &Groups,
    request: Request,
    origin: Origin,
    bucket: ClientBucket,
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
    let shared = node.shared();
    if shared.transition() == Transition::Joining {
        return rejected(Rejection::Stopped);
    }

    let outcome = if request.operation == Operation::Describe {
        Ok(Description::answer(&kind.name, kind.machine_name))
    } else {
        let executor = (kind.executor)(&groups.kinds, &*node);
        let requester = Requester { bucket, removes_defaults: true };
        if request.operation.is_versioned() {
            // Boxed, so that the future of a command stays small.
            Box::pin(LogId::of(groups, group).answer(&shared, &*executor, request, requester)).await
        } else {
            executor.execute(request, requester).await
        }
    };
    let leader = shared.leader_host();
    Reply { leader, outcome }
}

/// Returns why a group of this kind takes no routed request from `origin`.
fn refusal(group: GroupId, kind: &Kind, origin: Origin) -> Option<String> {
    if kind.is_internal && origin == Origin::RemoteClient {
        return Some(format!(
            "{group} is internal to its application, and serves no remote clients"
        ));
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
