//! What a host shares with the owner of an endpoint's lookups and dials.

use core::time::Duration;
use std::io;
use std::net::SocketAddr;

use paxos_core::port::ClientLink;
use tokio::time::Instant;

use super::ControlEndpoint;

impl ControlEndpoint {
    /// Like [`ControlEndpoint::resolve`], but shares its lookups with the dials of this endpoint.
    /// Returns a name's last good answer if its lookup fails, or takes over a second.
    #[doc(hidden)]
    pub async fn look_up(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        self.port().resolver.lookup(address).await
    }

    /// Waits until no lookup can delay a dial of `address` by more than a second. Cancel safe.
    #[doc(hidden)]
    pub async fn first_lookup(&self, address: &str) {
        if self.port().streams_use_ip() {
            self.port().resolver.first_lookup(address).await;
        }
    }

    /// Returns whether the last lookup of `address` has failed. A dial then uses an earlier answer.
    #[doc(hidden)]
    pub fn has_lookup_failed(&self, address: &str) -> bool {
        self.port().resolver.has_failed(address)
    }

    /// Returns the name whose lookups have lately taken longest, and that time, if it is over a second.
    #[doc(hidden)]
    pub fn slowest_lookup(&self) -> Option<(String, Duration)> {
        self.port().resolver.slowest()
    }

    /// Returns whether it runs on a [`crate::MessageCarrier`].
    #[doc(hidden)]
    pub fn carries_messages(&self) -> bool {
        self.port().carries_messages()
    }

    /// Returns how that carrier's `send` to `address` has last failed, or for how long it has blocked.
    /// Returns `None` if it works, or if the address has not been dialled for half a minute.
    #[doc(hidden)]
    pub fn carrier_fault(&self, address: &str) -> Option<String> {
        self.port().carrier_fault(address)
    }

    /// Ends the backoff of an address, because the process there has made contact.
    #[doc(hidden)]
    pub fn note_contact(&self, address: &str) {
        self.port().dialler.note_contact(address);
    }

    /// Keeps an idle connection for [`ControlEndpoint::take_idle`], until two seconds after its dial.
    #[doc(hidden)]
    pub fn keep_idle(&self, address: &str, dialled: Instant, link: Box<dyn ClientLink>) {
        self.port().dialler.keep(address, dialled, link);
    }

    /// Returns such a connection, which the other side may have closed, and the time of its dial.
    #[doc(hidden)]
    pub fn take_idle(&self, address: &str) -> Option<(Instant, Box<dyn ClientLink>)> {
        self.port().dialler.take(address)
    }
}
