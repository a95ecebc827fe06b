//! The separate connection for the bulk lane, dialled on demand and closed when idle.
//!
//! Each side sends on the connection that it dialled. Both connections require a link to the same
//! incarnation of the peer, and end with that link.
//!
//! # Invariants
//!
//! - A bulk transfer shares no stream or flow control window with the other lanes.
//! - A key removed from the membership can neither send nor receive here.

use std::sync::Arc;

use paxos_core::port::Lane;
use tokio::time::timeout;

use crate::close::Close;
use crate::connection::{Connection, SendStream};
use crate::dial::{Backoff, Failures};
use crate::dial_peer;
use crate::endpoint::Purpose;
use crate::inbox::Gate;
use crate::lanes::{accept_lane, open_lane, read_hello, take, write};
use crate::peer::Peer;
use crate::shared::{Shared, proven};
use crate::wire::{Code, Greeting, Hello};

/// Accepts a peer's bulk connection, replacing any earlier one.
pub(crate) fn welcome(
    shared: &Shared,
    peer: &Peer,
    hello: &Hello,
    connection: &Connection,
) -> Result<Arc<Gate>, Close> {
    let mut slot = peer.link();
    let Some(link) = slot.as_mut().filter(|link| link.incarnation == hello.incarnation) else {
        return Err(Close::ours(Code::NotLinked, "no link to this incarnation of the peer"));
    };

    // Checked under the lock, so that either this or a concurrent membership change sees the other.
    if !is_of(shared, peer, connection) {
        return Err(Close::ours(Code::Key, "its key was removed from the membership"));
    }

    if let Some(old) = link.bulk_in.replace(connection.clone()) {
        if shared.path_of(&old) == shared.path_of(connection) {
            old.close(Code::Superseded, "superseded by another connection");
        } else {
            link.drain(old, &shared.limits);
        }
    }
    Ok(Arc::clone(&link.gate))
}

/// Registers the outgoing connection. Returns `false` if its key is no longer the peer's.
fn hold(shared: &Shared, peer: &Peer, link_number: u64, connection: &Connection) -> bool {
    let mut slot = peer.link();
    let link = slot.as_mut().filter(|link| link.number == link_number);
    let is_known = is_of(shared, peer, connection);
    if let Some(link) = link.filter(|_| is_known) {
        link.bulk_to = Some(connection.clone());
    }
    is_known
}

/// Returns whether the outgoing connection is open, and no move has taken it from the link.
fn is_held(peer: &Peer, connection: &Connection) -> bool {
    let slot = peer.link();
    let held = slot.as_ref().and_then(|link| link.bulk_to.as_ref());
    held.is_some_and(|held| held.is(connection)) && connection.close_reason().is_none()
}

/// Returns whether the connection's authenticated key still belongs to the peer.
fn is_of(shared: &Shared, peer: &Peer, connection: &Connection) -> bool {
    shared.roster.current().knows(peer.id, connection.key().as_ref())
}

/// Sends the bulk lane's frames until the link ends.
pub(crate) async fn send(shared: Arc<Shared>, peer: Arc<Peer>, link_number: u64) {
    let mut open: Option<(Connection, SendStream)> = None;
    let mut backoff = Backoff::new(&shared.limits);
    let mut failures = Failures::default();
    loop {
        let next = take(&shared, &peer, Lane::Bulk, link_number);
        let taken = match timeout(shared.limits.bulk_idle, next).await {
            Ok(Some(taken)) => taken,
            Ok(None) => return,
            Err(_) => {
                if let Some((connection, _)) = open.take() {
                    connection.close(Code::Idle, "nothing to send");
                }
                continue;
            }
        };

        let (connection, mut stream) = match open.take() {
            Some((connection, stream)) if is_held(&peer, &connection) => (connection, stream),
            _ => loop {
                match dial_peer::connect(&shared, &peer, Purpose::Bulk).await {
                    Ok(connection) => {
                        match timeout(
                            shared.limits.handshake_timeout,
                            handshake_bulk(&shared, &peer, &connection),
                        )
                        .await
                        {
                            Ok(Ok(stream)) if hold(&shared, &peer, link_number, &connection) => {
                                break (connection, stream);
                            }
                            Ok(Ok(_)) => connection.close(Code::Key, "its key was removed"),
                            Ok(Err(close)) => {
                                tracing::debug!(peer = %peer.id, reason = %close.text, "bulk handshake failed");
                                shared.refused(Some(peer.id), &close);
                            }
                            Err(_) => tracing::debug!(peer = %peer.id, "bulk handshake timed out"),
                        }
                    }
                    // The peer dialled the main link, so nothing else reports that it cannot be
                    // dialled.
                    Err(close) => {
                        shared.refused(Some(peer.id), &close);
                        failures.log(&close, |reason| {
                            tracing::warn!(
                                replica = shared.replica.number(),
                                peer = %peer.id,
                                reason,
                                "peer cannot be dialled: it cannot receive snapshots or bulk \
                                 catch-up"
                            );
                        });
                    }
                }
                tokio::time::sleep(backoff.next()).await;
            },
        };

        match write(&shared, &mut stream, taken).await {
            Ok(()) => {
                backoff.reset();
                open = Some((connection, stream));
            }
            Err(close) => {
                tracing::debug!(peer = %peer.id, reason = %close.text, "bulk connection ended");
            }
        }
    }
}

/// Runs the handshake on a bulk connection, and returns the stream to send on.
async fn handshake_bulk(
    shared: &Shared,
    peer: &Peer,
    connection: &Connection,
) -> Result<SendStream, Close> {
    proven(shared, connection)?;
    let hello = shared.hello().encode(Greeting::Hello);
    let stream = open_lane(connection, Lane::Bulk, &hello).await?;
    let (_, mut receive) = accept_lane(connection).await?;
    let hello = read_hello(&mut receive, Greeting::Ack).await?;
    shared.check(&hello, peer.id)?;
    receive.finish();
    Ok(stream)
}
