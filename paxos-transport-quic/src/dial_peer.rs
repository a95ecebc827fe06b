//! Dials a peer over the carriers of a transport.

use crate::carrier::Carrier;
use crate::close::Close;
use crate::connection::Connection;
use crate::dial::{first_that_answers, reach};
use crate::endpoint::Purpose;
use crate::peer::Peer;
use crate::shared::Shared;
use crate::tcp;

/// Connects to the first of the peer's addresses that authenticates as the peer.
pub(crate) async fn connect(
    shared: &Shared,
    peer: &Peer,
    purpose: Purpose,
) -> Result<Connection, Close> {
    let Shared { identity, roster, limits, endpoints, send_errors, .. } = shared;
    match shared.carrier {
        Carrier::Quic => {
            let reached =
                reach(identity, roster, limits, endpoints, send_errors, peer.id, purpose).await;
            reached.map(Connection::Quic)
        }
        Carrier::Tcp | Carrier::TcpPlain => {
            let dial = |remote| {
                tcp::dial(
                    (identity, roster),
                    limits,
                    &shared.tcp,
                    shared.carrier,
                    peer.id,
                    purpose,
                    remote,
                )
            };
            first_that_answers(roster, peer.id, dial).await.map(Connection::Tcp)
        }
    }
}
