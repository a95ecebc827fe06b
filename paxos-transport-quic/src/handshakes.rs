//! Who may begin a handshake: a bounded number at a time, of which no address gets all.
//!
//! Owns: [`Handshakes`], the places of one listening socket. Knows no handshake.
//! Invariant: whoever occupies places from one address leaves half of them to others; whoever only pretends to have
//! an address gets none once half are taken, as it has to answer from there first ([`Handshakes::admit`]).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use quinn::Incoming;

/// The places for handshakes at one socket.
#[derive(Debug)]
pub(crate) struct Handshakes {
    max: usize,
    /// How many each address has. Few enough to be counted.
    taken: Mutex<BTreeMap<IpAddr, usize>>,
}

/// A place, given back when it is dropped.
#[derive(Debug)]
pub(crate) struct Handshake {
    limiter: Arc<Handshakes>,
    from: IpAddr,
}

impl Handshakes {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, taken: Mutex::default() })
    }

    fn taken(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.taken.lock().expect("no holder of this lock panics")
    }

    fn half(&self) -> usize {
        self.max.div_ceil(2)
    }

    /// Whether whoever comes is to prove its address before it gets a place.
    fn are_scarce(&self) -> bool {
        self.taken().values().sum::<usize>() >= self.half()
    }

    /// A place, if there is one for this address.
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

    /// A place for one who comes over QUIC. Without one it is ignored, and `turned_away` is told.
    pub(crate) fn admit(
        self: &Arc<Self>,
        incoming: Incoming,
        reject_handshake: impl FnOnce(SocketAddr),
    ) -> Option<(Incoming, Handshake)> {
        if self.are_scarce() && !incoming.remote_address_validated() {
            // It may be asked for a proof first, as it has given none, and comes again with that.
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

/// Whoever has an address of IPv6 has 2^64 of them.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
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
    fn one_address_leaves_half_of_the_places_to_others() {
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
