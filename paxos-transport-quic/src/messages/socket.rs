//! The hub as the UDP socket that quinn expects.

use core::fmt;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::Arc;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::sleep;

use super::conversation::TICK;
use super::hub::Hub;
use crate::bind;

/// The most packets that quinn passes at once.
const SEGMENTS_MAX: usize = 10;

/// Dropping it closes the hub.
pub(super) struct Socket(Arc<Hub>);

impl Socket {
    /// Starts the hub's clock, and returns its socket.
    pub(super) fn start(hub: &Arc<Hub>) -> Self {
        // The hub also closes with the runtime, whose timers and sockets the user's calls need.
        let ticking = Self(Arc::clone(hub));
        tokio::spawn(async move {
            while ticking.0.tick() {
                sleep(TICK).await;
            }
            drop(ticking);
        });
        Self(Arc::clone(hub))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.transmit(transmit);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let Some((addr, packet)) = self.0.next_packet(cx.waker()) else { break };
            // The endpoint's buffers have the size of the largest packet that a message may hold.
            let len = packet.len();
            buffer[..len].copy_from_slice(&packet);
            *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
            count += 1;
        }
        if count == 0 { Poll::Pending } else { Poll::Ready(Ok(count)) }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(bind::made_up(0, 0))
    }

    fn max_transmit_segments(&self) -> usize {
        SEGMENTS_MAX
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

/// Quinn cannot wait for one destination, so a slow one would hold up the connections to all others.
#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
