//! Reaches nodes on other machines, with the peers and credentials that the environment gives a node.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use paxos::operations::admin::{Answer, Request};
use paxos::service::OperationError;

use crate::ask::{self, RequestError, Sender};
use crate::outcome::Failure;
use crate::program;

/// How long the other peers get to answer after one has that knows no leader.
const LEADERLESS_GRACE: Duration = Duration::from_millis(300);

/// Sends `request` and forwards each answer, until the last one or until either end closes.
pub(crate) fn exchange(
    address: &str,
    request: &Request,
    sender: &Sender,
) -> Result<(), RequestError> {
    let admin =
        program::admin().map_err(|failure| RequestError::Refused(failure.text().to_owned()))?;

    program::block_on(async {
        let mut answers =
            admin.send(address, request).await.map_err(|error| failure(address, &error))?;
        let broke =
            |error| RequestError::NoAnswer(format!("the connection to {address} broke: {error}"));
        while let Some(answer) = answers.next().await.map_err(broke)? {
            if ask::forward(Ok(answer), request, sender).is_break() {
                break;
            }
        }
        Ok(())
    })
}

fn failure(address: &str, error: &OperationError) -> RequestError {
    let text = format!("{address}: {error}");
    if matches!(error, OperationError::Refused(_)) {
        RequestError::Refused(text)
    } else {
        RequestError::NoAnswer(text)
    }
}

/// Returns the address of the first peer that answers, preferring one that knows a leader.
pub(crate) fn any_peer(timeout: Duration) -> Result<String, Failure> {
    let peers = program::settings()?.peers;
    if peers.is_empty() {
        return Err(Failure::Usage(crate::nodes::NONE_GIVEN.to_owned()));
    }
    first_to_answer(peers, timeout)
}

fn first_to_answer(peers: Vec<String>, timeout: Duration) -> Result<String, Failure> {
    let (sender, outcomes) = mpsc::channel();
    for peer in peers {
        let sender = sender.clone();
        program::spawn(move || {
            let answer = ask::one(peer.as_ref(), Request::Status, timeout);
            // Another peer may have been chosen already.
            let _sent = sender.send((peer, answer));
        });
    }
    drop(sender);

    let mut deadline = Instant::now() + timeout * 4;
    let mut leaderless = None;
    let mut failures = Vec::new();
    while let Ok((peer, answer)) =
        outcomes.recv_timeout(deadline.saturating_duration_since(Instant::now()))
    {
        match answer {
            Ok(Answer::Status(status)) if status.leader.is_some() => return Ok(peer),
            Ok(_) => {
                deadline = deadline.min(Instant::now() + LEADERLESS_GRACE);
                leaderless.get_or_insert(peer);
            }
            Err(_) => failures.push(answer),
        }
    }
    leaderless.ok_or_else(|| ask::combine_errors(failures))
}

/// Returns the addresses of all members, according to any peer. Adds that peer if none of them
/// answers, as from behind a load balancer.
pub(crate) fn all_members(timeout: Duration) -> Result<Vec<String>, Failure> {
    let peer = any_peer(timeout)?;
    let members = crate::removed::members(peer.as_ref(), timeout)?;
    let mut addresses: Vec<_> =
        members.into_iter().filter_map(|member| member.addresses.into_iter().next()).collect();

    if !addresses.contains(&peer) && first_to_answer(addresses.clone(), timeout).is_err() {
        addresses.push(peer);
    }
    Ok(addresses)
}
