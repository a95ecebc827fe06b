//! Moves a link to one of the port's own paths while the link stays up.
//!
//! The side that moves it dials a second main connection, and marks its Hello. Both sides then send
//! on the new connection, and go on reading the old one until its frames have arrived.
//!
//! # Invariants
//!
//! - A move causes no `Down`, which would fail the requests that were forwarded over the link.
//! - A link moves only to a path that is one of both sides' own, so it never moves back and forth.
//! - If both sides move at once, they end on the same connection: the side with the greater id
//!   refuses the other's move while its own is under way.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::close::Close;
use crate::dial_peer;
use crate::endpoint::Purpose;
use crate::paths::{LinkPath, Paths};
use crate::peer::{Link, Peer};
use crate::redial;
use crate::shared::Shared;
use crate::wire::{Code, FEATURE_MOVE};

/// Clears its flag when the move ends or is cancelled.
struct Precedence<'a>(&'a AtomicBool);

impl Drop for Precedence<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Moves the main connection and the outgoing bulk connection, if they are on another path.
pub(crate) async fn move_link(shared: &Arc<Shared>, peer: &Arc<Peer>) -> Result<(), Close> {
    let Some(port) = &shared.port else { return Ok(()) };
    let paths = &port.paths;

    // Set before the look at the link, whose lock orders it with the other side's move.
    peer.has_precedence.store(shared.replica > peer.id, Ordering::Relaxed);
    let _precedence = Precedence(&peer.has_precedence);
    let must_move = || peer.link().as_ref().is_some_and(|link| !paths.is_own(&link.connection));
    if must_move() {
        let connection =
            dial_peer::connect_over_own_path(shared, port, peer, Purpose::Main).await?;
        if must_move() {
            redial::greet(shared, peer, &connection, FEATURE_MOVE).await?;
        } else {
            connection.close(Code::Superseded, "the link has moved meanwhile");
        }
    }

    // Its sender dials again when it has more to send.
    if let Some(link) = &mut *peer.link()
        && let Some(bulk) = link.bulk_to.take_if(|bulk| !paths.is_own(bulk))
    {
        link.drain(bulk, &shared.limits);
    }
    Ok(())
}

/// Returns a path that is not the port's own, and on which the link still has a connection.
pub(crate) fn foreign_path(paths: &Paths, link: &Link) -> Option<LinkPath> {
    let others = link.bulk_in.iter().chain(&link.bulk_to).chain(&link.draining);
    let mut open = others.chain([&link.connection]).filter(|one| one.close_reason().is_none());
    open.find(|one| !paths.is_own(one)).map(|one| paths.of_connection(one))
}
