//! Membership changes: `add`, `observe`, `promote`, `remove`, `replace`, `move`, `set` and `quorums`.

use std::path::{Path, PathBuf};

use paxos::operations::admin::{
    Answer, ChangeReport, ChangeRequest, MoveReport, Request, RuleRequest,
};
use paxos::types::cluster::ReplicaId;
use serde_json::json;

use crate::args::{ManyNodes, NewMember, in_group};
use crate::ask::{self, RequestError};
use crate::groups::listed;
use crate::members::fault_tolerance;
use crate::outcome::{Failure, print_line};
use crate::{removed, status};

pub(crate) fn add(target: &ManyNodes, member: NewMember) -> Result<(), Failure> {
    let NewMember { id, addresses, keys } = member;
    let note = format!(
        "{id} is an observer and becomes a voter once it has caught up: start it if it is not \
         running, and check paxosctl members"
    );
    submit(target, ChangeRequest::Add { id, addresses, keys }, &note)
}

pub(crate) fn observe(target: &ManyNodes, member: NewMember) -> Result<(), Failure> {
    let NewMember { id, addresses, keys } = member;
    let note = format!("{id} is an observer and does not vote");
    submit(target, ChangeRequest::Observe { id, addresses, keys }, &note)
}

pub(crate) fn promote(target: &ManyNodes, id: ReplicaId) -> Result<(), Failure> {
    let note = format!("{id} becomes a voter once it has caught up: check paxosctl members");
    submit(target, ChangeRequest::Promote { id }, &note)
}

pub(crate) fn remove(target: &ManyNodes, id: ReplicaId) -> Result<(), Failure> {
    let socket = find_leader(target)?;
    let has_groups = || match ask::one(&socket, Request::Groups, target.timeout) {
        Ok(Answer::Groups(groups)) => groups.total > 0,
        // A node without a catalog refuses the request.
        Err(RequestError::Refused(_)) => false,
        Ok(_) | Err(_) => true,
    };

    let note = if target.group.is_some() {
        format!("{id} was removed from this group: keep its directory, which may hold others")
    } else if has_groups() {
        format!(
            "{id} was removed: it stops automatically. Its directory holds a copy of its groups: \
             keep it until paxosctl groups shows none as moving, degraded or leaderless"
        )
    } else {
        removed::describe(id, &removed::members(&socket, target.timeout)?)
    };
    submit_to(&socket, target, ChangeRequest::Remove { id }, &note)
}

pub(crate) fn replace(target: &ManyNodes, old: ReplicaId, new: NewMember) -> Result<(), Failure> {
    let NewMember { id, addresses, keys } = new;
    let note = format!(
        "{id} is an observer and replaces {old} once it has caught up: start it if it is not \
         running, and check paxosctl members; until then {old} counts as a voter, even if it is down"
    );
    submit(target, ChangeRequest::Replace { old, id, addresses, keys }, &note)
}

pub(crate) fn relocate(
    target: &ManyNodes,
    id: ReplicaId,
    addresses: Vec<String>,
    keys: Vec<String>,
) -> Result<(), Failure> {
    let note = format!("the other members now use the updated addresses and keys of {id}");
    submit(target, ChangeRequest::Move { id, addresses, keys }, &note)
}

pub(crate) fn set(
    target: &ManyNodes,
    voters: Vec<ReplicaId>,
    observers: Vec<ReplicaId>,
    quorums: Option<RuleRequest>,
) -> Result<(), Failure> {
    let note = "any removed members stop automatically";
    submit(target, ChangeRequest::Set { voters, observers, quorums }, note)
}

pub(crate) fn quorums(target: &ManyNodes, quorums: RuleRequest) -> Result<(), Failure> {
    submit(target, ChangeRequest::Quorums { quorums }, "the voters are unchanged")
}

fn find_leader(target: &ManyNodes) -> Result<PathBuf, Failure> {
    // Any host changes the voters of any group, through the catalog.
    let (socket, _) = status::find_leader(target).or_else(|error| match target.group {
        Some(_) => status::find_leader(&ManyNodes { group: None, ..target.clone() }),
        None => Err(error),
    })?;
    Ok(socket)
}

/// Sends `change` to the leader, and prints `note` if it succeeds.
fn submit(target: &ManyNodes, change: ChangeRequest, note: &str) -> Result<(), Failure> {
    submit_to(&find_leader(target)?, target, change, note)
}

fn submit_to(
    socket: &Path,
    target: &ManyNodes,
    change: ChangeRequest,
    note: &str,
) -> Result<(), Failure> {
    match ask::one(socket, in_group(target.group, Request::Change(change)), target.timeout) {
        Ok(Answer::Changed(report)) if target.json => print_line(json!(report)),
        Ok(Answer::Changed(ChangeReport { epoch, from, took, .. })) => {
            print_line(format_args!("{epoch} is in effect from {from} ({} ms)", took.as_millis()));
            print_line(note);

            // A leader that removed itself no longer answers.
            if let Ok(Answer::Members(report)) =
                ask::one(socket, in_group(target.group, Request::Members), target.timeout)
            {
                print_line(fault_tolerance(&report));
            }

            if let Ok(Answer::Groups(groups)) = ask::one(socket, Request::Groups, target.timeout)
                && groups.total > 0
            {
                print_line(
                    "that applies to group 0 only: check paxosctl groups for moving or degraded ones",
                );
            }
        }
        Ok(Answer::Moving(report)) if target.json => print_line(json!(report)),
        Ok(Answer::Moving(MoveReport { group, target, .. })) => {
            let voters = listed(&target.iter().map(|id| id.number()).collect::<Vec<_>>());
            print_line(format_args!(
                "{group} is moving to the voters {voters}: check paxosctl groups"
            ));
        }
        Ok(_) => return Err(ask::unexpected(socket).into()),
        Err(
            RequestError::Refused(reason)
            | RequestError::NoReplica(reason)
            | RequestError::Waiting(reason),
        ) => {
            return Err(Failure::Failed(format!("{reason}; see paxosctl members")));
        }
        Err(RequestError::NoAnswer(why)) => {
            return Err(Failure::NoAnswer(format!(
                "{why}; the change may still take effect: check paxosctl members"
            )));
        }
    }
    Ok(())
}
