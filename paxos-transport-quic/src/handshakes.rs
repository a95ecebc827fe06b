//! Limits concurrent incoming handshakes, in total and per address.
//!
//! # Invariants
//!
//! - One address can use at most half of the slots.
//! - Once half are in use, a QUIC dialer must first validate its address ([`Handshakes::admit`]),
//!   so spoofed addresses get none of the rest.
//! - A socket takes a slot only once it has spoken. Silent ones displace those of their own address first.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quinn::Incoming;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::timeout;

/// The handshake slots of one listening socket.
#[derive(Debug)]
pub(crate) struct Handshakes {
    max: usize,
    /// The slots in use per address. Small enough to sum on every call.
    taken: Mutex<BTreeMap<IpAddr, usize>>,
    /// Ends the wait of each socket that has yet to speak, per address, the oldest first.
    silent: Mutex<BTreeMap<IpAddr, VecDeque<oneshot::Sender<()>>>>,
}

/// The place of a socket that has yet to speak.
pub(crate) struct Silent(oneshot::Receiver<()>);

impl Silent {
    /// Waits for `speech`, unless that takes too long or newer sockets displace this one.
    pub(crate) async fn until<T>(
        self,
        limit: Duration,
        speech: impl Future<Output = T>,
    ) -> Option<T> {
        let displaced = async {
            let _ = self.0.await;
            // In a burst, the runtime has yet to learn which sockets can be read.
            yield_now().await;
        };
        tokio::select! {
            biased;
            spoken = timeout(limit, speech) => spoken.ok(),
            () = displaced => None,
        }
    }
}

/// A handshake slot, released on drop.
#[derive(Debug)]
pub(crate) struct Handshake {
    limiter: Arc<Handshakes>,
    from: IpAddr,
}

impl Handshakes {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, taken: Mutex::default(), silent: Mutex::default() })
    }

    fn taken(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.taken.lock()
    }

    fn half(&self) -> usize {
        self.max.div_ceil(2)
    }

    /// Returns whether new dialers must validate their address first.
    fn are_scarce(&self) -> bool {
        self.taken().values().sum::<usize>() >= self.half()
    }

    /// Takes a place for a new socket. If there is none, the address with the most gives up its oldest.
    pub(crate) fn silent(&self, from: SocketAddr) -> Silent {
        let mut silent = self.silent.lock();
        silent.retain(|_, sockets| {
            sockets.retain(|waiting| !waiting.is_closed());
            !sockets.is_empty()
        });
        if silent.values().map(VecDeque::len).sum::<usize>() >= self.max
            && let Some(most) = silent.values_mut().min_by_key(|sockets| Reverse(sockets.len()))
        {
            most.pop_front();
        }

        let (sender, displaced) = oneshot::channel();
        silent.entry(network_of(from.ip())).or_default().push_back(sender);
        Silent(displaced)
    }

    /// Takes a slot, if one is available to this address.
    pub(crate) fn begin(self: &Arc<Self>, from: SocketAddr) -> Option<Handshake> {
        let from = network_of(from.ip());
        let mut taken = self.taken();
        let all = taken.values().sum::<usize>();
        let own = taken.get(&from).copied().unwrap_or_default();
        if all >= self.max || own >= self.half() {
            return None;
        }

        taken.insert(from, own + 1);
        Some(Handshake { limiter: Arc::clone(self), from })
    }

    /// Takes a slot for a QUIC connection. If there is none, ignores the connection and calls
    /// `reject_handshake`.
    pub(crate) fn admit(
        self: &Arc<Self>,
        incoming: Incoming,
        reject_handshake: impl FnOnce(SocketAddr),
    ) -> Option<(Incoming, Handshake)> {
        if self.are_scarce() && !incoming.remote_address_validated() {
            // A retry is always allowed for an unvalidated address. The dialer returns with a
            // token.
            let _ = incoming.retry();
            return None;
        }

        let remote = incoming.remote_address();
        let Some(handshake) = self.begin(remote) else {
            incoming.ignore();
            reject_handshake(remote);
            return None;
        };
        Some((incoming, handshake))
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        let mut taken = self.limiter.taken();
        if let Some(own) = taken.get_mut(&self.from) {
            *own -= 1;
            if *own == 0 {
                taken.remove(&self.from);
            }
        }
    }
}

/// Groups IPv6 addresses by /64 prefix, as one host can use all of them.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        // All callers of a carrier of messages have one prefix, so one could take the others' share.
        IpAddr::V6(address) if crate::bind::is_made_up((address, 0).into()) => address.into(),
        IpAddr::V6(address) => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn silent_sockets_displace_those_of_their_own_address() {
        use oneshot::error::TryRecvError::{Closed, Empty};

        let handshakes = Handshakes::new(4);
        let mut honest = handshakes.silent(([10, 0, 0, 1], 1).into());
        let flood = (0..20).map(|port| handshakes.silent(([10, 0, 0, 2], port).into()));
        let mut flood: Vec<_> = flood.collect();
        assert_eq!([honest.0.try_recv(), flood[0].0.try_recv()], [Err(Empty), Err(Closed)]);
    }

    #[test]
    fn one_address_gets_at_most_half_of_the_handshakes() {
        let limiter = Handshakes::new(4);
        let from = |address: &str| limiter.begin(SocketAddr::new(address.parse().unwrap(), 7));
        let greedy = [from("10.0.0.1"), from("10.0.0.1")];
        assert!(greedy.iter().all(Option::is_some) && limiter.are_scarce());
        assert!(from("10.0.0.1").is_none() && from("::ffff:10.0.0.1").is_none());

        let others = [from("2001:db8::1"), from("2001:db8::2")];
        assert!(others.iter().all(Option::is_some));
        assert!(from("10.0.0.2").is_none(), "there are no more than four");

        drop(greedy);
        assert!(from("2001:db8::3").is_none() && from("2001:db8:1::1").is_some());
        drop(others);
        assert!(limiter.taken().is_empty() && !limiter.are_scarce());
    }
}
