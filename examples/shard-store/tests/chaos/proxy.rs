//! A UDP proxy in front of each host, which can cut the links between hosts.
//!
//! A host advertises its proxy's address. The proxy recognizes a sender by its listening address.
//! Each socket has a blocking thread, which stays cheap in an unoptimized build and ends with the
//! test's process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, RwLock};
use std::thread;

/// The directed links that drop every packet, as pairs of listening addresses.
pub(crate) type Cuts = BTreeSet<(SocketAddr, SocketAddr)>;

#[derive(Clone, Default)]
pub(crate) struct Proxy {
    cuts: Arc<RwLock<Cuts>>,
}

impl Proxy {
    /// Starts forwarding to `host`, and returns the address for it to advertise.
    pub(crate) fn add(&self, host: SocketAddr) -> SocketAddr {
        let (proxy, front) = (self.clone(), bind_beside(host));
        let address = front.local_addr().expect("a bound socket");
        thread::spawn(move || proxy.forward(&front, host));
        address
    }

    pub(crate) fn set_cuts(&self, cuts: Cuts) {
        *self.cuts.write().expect("no panic") = cuts;
    }

    /// Forwards each sender's packets from a separate socket, on which the host's replies arrive.
    fn forward(&self, front: &Arc<UdpSocket>, host: SocketAddr) {
        let mut backs = BTreeMap::new();
        receive(front, |packet, sender| {
            let back = backs.entry(sender).or_insert_with(|| {
                let back = bind_beside(host);
                let (proxy, inlet, front) = (self.clone(), Arc::clone(&back), Arc::clone(front));
                thread::spawn(move || {
                    receive(&inlet, |reply, _| proxy.send(&front, reply, host, sender));
                });
                back
            });
            self.send(back, packet, sender, host);
        });
    }

    fn send(&self, socket: &UdpSocket, packet: &[u8], from: SocketAddr, to: SocketAddr) {
        if !self.cuts.read().expect("no panic").contains(&(from, to)) {
            let _may_be_lost = socket.send_to(packet, to);
        }
    }
}

fn bind_beside(host: SocketAddr) -> Arc<UdpSocket> {
    Arc::new(UdpSocket::bind((host.ip(), 0)).expect("a free UDP port"))
}

fn receive(socket: &UdpSocket, mut handle: impl FnMut(&[u8], SocketAddr)) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok((length, sender)) = socket.recv_from(&mut buffer) {
        handle(&buffer[..length], sender);
    }
}
