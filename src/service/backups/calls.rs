//! The calls between hosts for backups and recoveries (docs/formats/host.md).

use core::time::Duration;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::{GroupId, ReplicaId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Backups, images, leaders, lost_groups, text};
use crate::runtime::mailbox::cuts::LogEnd;
use crate::runtime::switch::Incoming;
use crate::service::control::calls::{self, BACKUPS};
use crate::service::groups::Groups;

/// The time for a call that copies a whole state. It fails earlier if the host becomes unreachable.
const COPY_TIMEOUT: Duration = Duration::from_hours(6);
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The first byte of a reply. The result or the error's message follows.
const SUCCESS: u8 = 0;
const FAILURE: u8 = 1;
/// Begins the message with which every release refuses a call that it does not know.
const INVALID: &str = "invalid call: ";

#[derive(Deserialize, Serialize)]
pub(super) enum Call {
    /// Opens a current snapshot under a random number. Returns its metadata, or nothing if the
    /// group has applied nothing.
    Open { group: GroupId, image: u64 },
    /// Returns the next bytes of that snapshot.
    Read { image: u64 },
    /// Returns the state of the host's replica.
    Probe(GroupId),
    /// Replaces a lost group with a copy of the host's replica, and returns the new id.
    Recover(GroupId),
    /// Returns the groups whose replica on the host has unusable on-disk state.
    Damaged,
    /// Returns the prefixes of the backups that the host is writing.
    Writing,
    /// Returns the groups whose replica on the host has no leader, with the last voters that it knows.
    LastVoters,
    /// Returns the committed slots that the log of the host's replica holds.
    Extent(GroupId),
    /// Returns the groups that the host leads, with their rounds.
    Leaders,
    /// Holds the proposals of those groups under a random number, and returns where their logs end.
    Hold { cut: u64, limit: Duration },
    /// Ends the holds, confirms that these logs have not grown meanwhile, and keeps their states.
    Keep { cut: u64, ends: Vec<(GroupId, LogEnd)> },
    /// Like `Open`, for a state that is kept.
    OpenKept { cut: u64, group: GroupId, image: u64 },
    /// Says that the states are still wanted.
    Renew { cut: u64 },
    /// Ends the holds, and drops the states.
    End { cut: u64 },
    /// Makes the host create no group for this long. Zero ends an earlier pause.
    PauseCreations(Duration),
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("ids and numbers can be encoded").into()
}

pub(super) async fn ask(groups: &Groups, host: ReplicaId, call: Call) -> Result<Bytes, String> {
    let answer = ask_if_known(groups, host, call).await?;
    answer.ok_or_else(|| format!("{host} runs an earlier release; upgrade it"))
}

/// Returns `None` if the host's release does not know the call.
pub(super) async fn ask_if_known(
    groups: &Groups,
    host: ReplicaId,
    call: Call,
) -> Result<Option<Bytes>, String> {
    let limit = match call {
        Call::Open { .. } | Call::OpenKept { .. } | Call::Recover(_) => COPY_TIMEOUT,
        Call::Hold { .. } | Call::Renew { .. } | Call::End { .. } | Call::PauseCreations(_) => {
            groups.hosts.request_timeout()
        }
        Call::Read { .. }
        | Call::Probe(_)
        | Call::Damaged
        | Call::Writing
        | Call::LastVoters
        | Call::Leaders
        | Call::Keep { .. }
        | Call::Extent(_) => SHORT_TIMEOUT,
    };
    let switch = &groups.host.resources().switch;
    let reply = calls::call(switch, host, BACKUPS, encode(&call), limit).await.map_err(text)?;

    match reply.split_first() {
        Some((&SUCCESS, _)) => Ok(Some(reply.slice(1..))),
        Some((_, reason)) if reason.starts_with(INVALID.as_bytes()) => Ok(None),
        Some((_, reason)) => Err(format!("on {host}: {}", String::from_utf8_lossy(reason))),
        None => Err(format!("{host} sent an empty reply")),
    }
}

pub(super) fn reply(groups: &Groups, call: &Incoming, outcome: Result<Bytes, String>) {
    let body = match outcome {
        Ok(result) => [&[SUCCESS], &result[..]].concat(),
        Err(reason) => [&[FAILURE], reason.as_bytes()].concat(),
    };
    groups.host.resources().switch.answer(call, Ok(body.into()));
}

pub(crate) async fn answer_call(backups: Arc<Backups>, call: Incoming) {
    let groups = backups.state.groups.get().expect("only a running host serves calls");
    let outcome = match postcard::from_bytes(&call.request.body) {
        Ok(Call::Open { group, image }) => {
            let opening = images::open_current(groups, group);
            return images::serve(&backups.open_images, groups, opening, image, call).await;
        }
        Ok(Call::OpenKept { cut, group, image }) => {
            let opening = async { backups.cuts.open(cut, group).await.map(Some) };
            return images::serve(&backups.open_images, groups, opening, image, call).await;
        }
        Ok(Call::Leaders) => Ok(encode(&leaders::led(groups))),
        Ok(Call::Hold { cut, limit }) => return backups.cuts.hold(groups, cut, limit, call).await,
        Ok(Call::Keep { cut, ends }) => {
            backups.cuts.keep(groups, cut, ends).await.map(|()| Bytes::new())
        }
        Ok(Call::Renew { cut }) => {
            backups.cuts.renew(cut);
            Ok(Bytes::new())
        }
        Ok(Call::End { cut }) => {
            backups.cuts.end(cut);
            Ok(Bytes::new())
        }
        Ok(Call::PauseCreations(limit)) => {
            let limit = limit.min(groups.hosts.request_timeout() / 2);
            groups.creations_paused.send_replace(Instant::now() + limit);
            Ok(Bytes::new())
        }
        Ok(Call::Read { image }) => backups.open_images.read(image).await,
        Ok(Call::Probe(group)) => Ok(encode(&lost_groups::probe(groups, group))),
        Ok(Call::Damaged) => Ok(encode(&lost_groups::unusable_here(groups))),
        Ok(Call::Writing) => Ok(encode(&backups.writing().prefixes)),
        Ok(Call::LastVoters) => Ok(encode(&lost_groups::last_voters_here(groups))),
        Ok(Call::Extent(group)) => Ok(encode(&lost_groups::extent_here(groups, group))),
        Ok(Call::Recover(group)) => {
            lost_groups::replace_with_survivor(&backups, group).await.map(|new| encode(&new))
        }
        Err(error) => Err(format!("{INVALID}{error}")),
    };
    reply(groups, &call, outcome);
}
