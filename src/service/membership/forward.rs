//! Membership changes and leadership transfers from any node: a follower sends them to the leader.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, ReplicaId};
use paxos_core::membership::{Change, Membership};
use paxos_core::output::Halt;
use tokio::time::{Instant, sleep, timeout};

use crate::runtime::status::Changed;
use crate::service::control::exchange;
use crate::service::error::OperationError;
use crate::service::groups::GroupError;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::protocol::message::{Request, Response};
use crate::service::state::State;
use crate::types::error::{ReconfigureError, StopReason, TransferError};

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Changes the membership, wherever the leader is.
pub(crate) async fn reconfigure(state: &State, change: Change) -> Result<Changed, OperationError> {
    let expected = state.node().and_then(|node| node.membership().changed(change.clone()).ok());
    let error = match on_leader(state, &Request::Change(change)).await {
        Ok(Response::Changed(changed)) => return Ok(changed),
        other => exchange::failure(other),
    };
    // A removed node stops, and may take the answer with it.
    if let (OperationError::Unknown(_), Some(node), Some(expected)) =
        (&error, state.node(), expected)
    {
        let observed = timeout(state.request_timeout(), observe(node, &expected)).await;
        return observed.map_err(|_| error);
    }

    Err(error)
}

/// Waits until this node knows that `expected` is in effect.
async fn observe(node: &AnyReplica, expected: &Membership) -> Changed {
    loop {
        let status = node.status();
        let epoch = expected.epoch();
        if let [(Some(from), known)] = &node.memberships()[..]
            && **known == *expected
        {
            return Changed { epoch, from: *from };
        }

        if let Some(StopReason::Halt(Halt::Removed { epoch: removed_in, from })) = status.stopped
            && removed_in == epoch
            && !expected.contains(status.replica.replica)
        {
            return Changed { epoch, from };
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Transfers leadership, wherever the leader is.
pub(crate) async fn transfer(
    state: &State,
    to: Option<ReplicaId>,
) -> Result<Ballot, OperationError> {
    match on_leader(state, &Request::Transfer(to)).await {
        Ok(Response::Transferred(ballot)) => Ok(ballot),
        other => Err(exchange::failure(other)),
    }
}

/// Runs `request` on the leader. Retries until the request timeout while it certainly had no effect.
async fn on_leader(state: &State, request: &Request) -> Result<Response, OperationError> {
    let deadline = Instant::now() + state.request_timeout();
    loop {
        match attempt(state, request).await {
            Err(error) if error.is_retryable() && Instant::now() < deadline => {}
            outcome => return outcome,
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn attempt(state: &State, request: &Request) -> Result<Response, OperationError> {
    let no_leader = || OperationError::Unavailable("no leader is known".to_owned());
    let (node, view) = state.node().zip(state.view()).ok_or_else(no_leader)?;
    if let Some(reason) = node.status().stopped {
        return Err(OperationError::Refused(format!("this node has stopped: {reason}")));
    }

    let leader = view.leader.ok_or_else(no_leader)?;
    if leader == view.replica {
        return execute(state, node, request.clone()).await;
    }

    let memberships = node.memberships();
    let mut members = memberships.iter().rev().flat_map(|(_, membership)| membership.members());
    let member = members.find(|member| member.id == leader).ok_or_else(no_leader)?;
    let mut outcome = Err(no_leader());
    for address in &member.addresses {
        let call = exchange::call(&state.endpoint, address, request, state.operation_timeout());
        outcome = call.await.map(|(response, _)| response);
        if !outcome.as_ref().is_err_and(OperationError::is_retryable) {
            break;
        }
    }
    outcome
}

/// Runs a change or a transfer on this node, which should be the leader.
pub(crate) async fn execute(
    state: &State,
    node: &AnyReplica,
    request: Request,
) -> Result<Response, OperationError> {
    let operation = async {
        match request {
            Request::Change(change) => {
                let based_on = check_groups(state, node, &change).await?;
                let changed = node.access().reconfigure_from(change, based_on).await;
                changed.map(Response::Changed).map_err(change_error)
            }
            Request::Transfer(to) => {
                let own_ballot = node
                    .watch_events()
                    .borrow()
                    .leader
                    .filter(|_| to == Some(node.identity.replica));
                let transferred = match own_ballot.filter(|ballot| Some(ballot.leader()) == to) {
                    Some(ballot) => Ok(ballot),
                    None => node.access().transfer(to).await,
                };
                transferred.map(Response::Transferred).map_err(transfer_error)
            }
            Request::Describe { .. }
            | Request::Watch(_)
            | Request::Join { .. }
            | Request::Move { .. }
            | Request::Concede { .. }
            | Request::MayReplace { .. }
            | Request::Gossip { .. }
            | Request::Report
            | Request::Admin(_)
            | Request::Client(_) => {
                unreachable!("only changes and transfers are forwarded")
            }
        }
    };
    let timed_out = |_| OperationError::Unknown("timed out; it may still take effect".to_owned());
    timeout(state.operation_timeout(), operation).await.map_err(timed_out)?
}

/// Refuses a change that would cost a group its quorum or a replica. Returns the epoch
/// for which that was checked.
pub(crate) async fn check_groups(
    state: &State,
    node: &AnyReplica,
    change: &Change,
) -> Result<Option<Epoch>, OperationError> {
    let Some(groups) = state.catalog_groups() else { return Ok(None) };
    let hosts = node.membership();
    // The driver refuses an invalid change.
    if let Ok(next) = hosts.changed(change.clone()) {
        groups.check_removal(&hosts, &next).await.map_err(group_error)?;
    }
    Ok(Some(hosts.epoch()))
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn group_error(error: GroupError) -> OperationError {
    let kind =
        if error.is_retryable() { OperationError::Unavailable } else { OperationError::Refused };
    kind(error.to_string())
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn change_error(error: ReconfigureError) -> OperationError {
    let kind = match error {
        ReconfigureError::Unknown | ReconfigureError::Stopped => OperationError::Unknown,
        _ if error.is_retryable() => OperationError::Unavailable,
        ReconfigureError::Refused(_)
        | ReconfigureError::Links(_)
        | ReconfigureError::Superseded => OperationError::Refused,
    };
    kind(error.to_string())
}

fn transfer_error(error: TransferError) -> OperationError {
    let kind = match error {
        TransferError::OtherLeads(_) | TransferError::NoLeader | TransferError::Stopped => {
            OperationError::Unknown
        }
        _ if error.is_retryable() => OperationError::Unavailable,
        TransferError::Refused(_) | TransferError::GivenUp | TransferError::NoHeir => {
            OperationError::Refused
        }
    };
    kind(error.to_string())
}
