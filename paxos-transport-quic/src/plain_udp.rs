//! UDP without socket options, for systems that refuse quinn's, such as Wine.
//!
//! A plain socket passes one datagram per call, has no ECN, and leaves the source address to the
//! system. It cannot forbid fragmentation, so quinn does not probe the path's MTU, and keeps its
//! datagrams at 1,200 bytes.

use std::io;
use std::sync::Once;

use quinn::udp::{RecvMeta, Transmit};
use tokio::net::UdpSocket;

/// Prepares a socket whose options the system has refused, and warns once per process.
pub(crate) fn prepare(socket: &std::net::UdpSocket, refusal: &io::Error) -> io::Result<()> {
    // Simulated processes open no UDP sockets, so they do not share this.
    static WARNED: Once = Once::new();

    socket.set_nonblocking(true)?;
    WARNED.call_once(|| {
        tracing::warn!(
            error = %refusal,
            "this system lacks socket options for QUIC; using plain UDP, which is slower and may \
             answer from another of this machine's addresses: if peers cannot connect, listen on \
             one address or set transport = \"tcp\""
        );
    });
    Ok(())
}

pub(crate) fn send(socket: &UdpSocket, transmit: &Transmit<'_>) -> io::Result<()> {
    socket.try_send_to(transmit.contents, transmit.destination).map(drop)
}

pub(crate) fn receive(
    socket: &UdpSocket,
    buffer: &mut [u8],
    meta: &mut RecvMeta,
) -> io::Result<()> {
    let (len, addr) = socket.try_recv_from(buffer)?;
    *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
    Ok(())
}
