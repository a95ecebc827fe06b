//! The task that redials a peer until a link exists, whichever side made it.
//!
//! The backoff resets only after a stable link, so a peer that accepts and then refuses is not
//! flooded with attempts.

use std::sync::Arc;

use paxos_core::pacing::Throttle;
use tokio::time::timeout;

use crate::close::Close;
use crate::connection::Connection;
use crate::dial::{Backoff, Failures};
use crate::dial_peer::connect;
use crate::endpoint::Purpose;
use crate::hello;
use crate::peer::Peer;
use crate::shared::Shared;
use crate::wire::Code;

/// Dials the peer whenever there is no link to it.
pub(crate) async fn keep(shared: Arc<Shared>, peer: Arc<Peer>) {
    let mut linked = peer.watch();
    let mut backoff = Backoff::new(&shared.limits);
    let mut failures = Failures::default();
    loop {
        if *linked.borrow_and_update() {
            let connected_at = paxos_env::time::now();
            // Cannot fail: this task holds the peer, which owns the sender.
            let _ = linked.wait_for(|linked| !linked).await;
            if paxos_env::time::since(connected_at) >= shared.limits.stable_after {
                backoff.reset();
            }
        } else if !shared.is_predecessor(peer.id) {
            if shared.dials_on_request {
                peer.dial_requested.notified().await;
            }
            if peer.take_shut_down() {
                // A peer that announced its shutdown is expected to be away for a while.
                failures = Failures(Throttle::started_at(paxos_env::time::now()));
            }

            peer.set_dialling(true);
            let attempted = attempt(&shared, &peer).await;
            peer.set_dialling(false);

            match attempted {
                Ok(()) => continue,
                Err(close) => {
                    shared.refused(Some(peer.id), &close);
                    failures.log(&close, |reason| {
                        let replica = shared.replica.number();
                        let peer = peer.id;
                        tracing::warn!(replica, %peer, reason, "peer not reached");
                    });
                }
            }
        }

        let pause = backoff.next();
        let _ = timeout(pause, linked.wait_for(|linked| *linked)).await;
    }
}

/// Makes one connection attempt, including the Hello handshake.
async fn attempt(shared: &Arc<Shared>, peer: &Arc<Peer>) -> Result<(), Close> {
    let mut linked = peer.watch();
    // The peer does not know of this attempt until Hello is sent. If it links first, use that link
    // rather than have one connection replace the other.
    let connection = tokio::select! {
        biased;
        _ = linked.wait_for(|linked| *linked) => return Ok(()),
        connection = connect(shared, peer, Purpose::Main) => connection?,
    };
    if *linked.borrow() {
        connection.close(Code::Superseded, "linked meanwhile");
        return Ok(());
    }

    greet(shared, peer, &connection, 0).await
}

/// Sends a Hello with these `features` on a new main connection, and closes it if that fails.
pub(crate) async fn greet(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    connection: &Connection,
    features: u64,
) -> Result<(), Close> {
    let _guard = CloseIfRemoved { shared, peer, connection };
    let limit = shared.limits.handshake_timeout;
    let greeted =
        timeout(limit, hello::handshake_outgoing(shared, peer, connection, features)).await;
    let result = greeted.unwrap_or_else(|_| {
        Err(Close::ours(
            Code::Timeout,
            format!("{} did not answer Hello within {limit:?}", peer.id),
        ))
    });
    if let Err(close) = &result {
        let code = close.code.unwrap_or(Code::Protocol);
        connection.close(code, &close.text);
    }
    result
}

/// Tells a peer why its connection ends if its removal cancels the handshake.
struct CloseIfRemoved<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    connection: &'a Connection,
}

impl Drop for CloseIfRemoved<'_> {
    fn drop(&mut self) {
        if !self.shared.roster.current().contains(self.peer.id) {
            self.connection.close(Code::Key, "its key was removed from the membership");
        }
    }
}
