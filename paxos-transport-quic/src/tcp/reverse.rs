//! Sockets that members without a TCP listener open, so that this process can dial them.
//!
//! # Invariants
//!
//! - At most one socket waits for each member.
//! - A reverse socket grants nothing: a whole handshake runs inside it, as on a dialled socket.

use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use parking_lot::Mutex;
use paxos_core::ids::ReplicaId;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Notify;

use crate::bind::host_of;
use crate::stream_carrier::Socket;
use crate::tls::Roster;

/// The byte that tells a member that its socket is in use, and that it should open the next.
pub(crate) const TAKEN: u8 = 1;

#[derive(Default)]
pub(crate) struct ReverseSockets {
    offers: Mutex<BTreeMap<ReplicaId, Offer>>,
    arrived: Notify,
}

struct Offer {
    addresses: Vec<String>,
    socket: Option<Socket>,
    changed_at: Instant,
}

impl ReverseSockets {
    /// Keeps the socket of an authenticated member, in place of its previous one.
    pub(crate) fn put(&self, member: ReplicaId, roster: &Roster, socket: Socket) {
        let addresses = roster.addresses(member).to_vec();
        let offer = Offer { addresses, socket: Some(socket), changed_at: paxos_env::time::now() };
        self.offers.lock().insert(member, offer);
        self.arrived.notify_waiters();
    }

    /// Follows a change of the members or their addresses.
    pub(crate) fn set_members(&self, roster: &Roster) {
        self.offers.lock().retain(|member, offer| {
            offer.addresses = roster.addresses(*member).to_vec();
            roster.contains(*member)
        });
    }

    pub(crate) fn clear(&self) {
        self.offers.lock().clear();
    }

    /// Returns the newest member at `address` that has a socket waiting, or had one within
    /// `patience` and is thus about to open the next.
    pub(crate) fn member_at(&self, address: &str, patience: Duration) -> Option<ReplicaId> {
        let is_same = |known: &String| {
            host_of(known) == host_of(address)
                && known.rsplit(':').next() == address.rsplit(':').next()
        };
        let is_usable = |offer: &Offer| {
            offer.addresses.iter().any(is_same)
                && (offer.socket.is_some() || paxos_env::time::since(offer.changed_at) < patience)
        };
        self.offers.lock().iter().rfind(|(_, offer)| is_usable(offer)).map(|(member, _)| *member)
    }

    /// Waits for the member's next socket.
    pub(super) async fn take(&self, member: ReplicaId) -> io::Result<Socket> {
        loop {
            // Created before the check, so that no wakeup is missed.
            let arrived = self.arrived.notified();
            if let Some(mut socket) = self.try_take(member) {
                socket.write_all(&[TAKEN]).await?;
                socket.flush().await?;
                return Ok(socket);
            }
            arrived.await;
        }
    }

    fn try_take(&self, member: ReplicaId) -> Option<Socket> {
        let mut offers = self.offers.lock();
        let offer = offers.get_mut(&member)?;
        let socket = offer.socket.take()?;
        offer.changed_at = paxos_env::time::now();
        Some(socket)
    }
}
