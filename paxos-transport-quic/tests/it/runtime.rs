//! A custom runtime whose sockets drop packets.

use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use paxos_core::port::{Lane, Sent, Transport as _, TransportEvent};
use paxos_transport_quic::runtime::{
    AsyncTimer, AsyncUdpSocket, RecvMeta, Runtime, TokioRuntime, Transmit, UdpPoller,
};

use super::support::{self, Host, PATIENCE, Seat, frame, life};

/// One datagram in this many is dropped.
const ONE_IN: u64 = 10;
/// Payload size that identifies a datagram with a frame. Acknowledgements and keep-alives are
/// shorter, and MTU probes are longer.
const FRAME_BYTES: usize = 500;

#[derive(Debug, Default)]
struct Counts {
    sent: AtomicU64,
    lost: AtomicU64,
    /// When set, only the next datagram with a frame is dropped.
    aims: AtomicBool,
    is_aimed: bool,
}

/// The Tokio runtime with lossy sockets.
#[derive(Debug, Default)]
struct Lossy(Arc<Counts>);

impl Runtime for Lossy {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(task);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = TokioRuntime.wrap_udp_socket(socket)?;
        Ok(Arc::new(LossySocket { socket, counts: Arc::clone(&self.0) }))
    }
}

#[derive(Debug)]
struct LossySocket {
    socket: Arc<dyn AsyncUdpSocket>,
    counts: Arc<Counts>,
}

impl AsyncUdpSocket for LossySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, datagram: &Transmit<'_>) -> io::Result<()> {
        let number = self.counts.sent.fetch_add(1, Ordering::Relaxed);
        let is_lost = if self.counts.is_aimed {
            let has_frame = (FRAME_BYTES..2 * FRAME_BYTES).contains(&datagram.contents.len());
            has_frame && self.counts.aims.swap(false, Ordering::Relaxed)
        } else {
            // Scatter the losses, so that the protocol cannot fall into step with them.
            let scattered = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            scattered.is_multiple_of(ONE_IN)
        };
        if is_lost {
            self.counts.lost.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        self.socket.try_send(datagram)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_recv(cx, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    // `max_transmit_segments` keeps its default of one, so that datagrams are dropped one at a
    // time.

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_survives_ten_percent_packet_loss() {
    let (seats, members) = support::seats(2);
    // Only one side can dial. A connection that a later one supersedes may lose its frames in flight.
    let mut voters = members.voters().to_vec();
    voters[0].addresses.clear();
    let members = support::membership(voters);

    let runtime = Arc::new(Lossy::default());
    let start = |mut seat: Seat| {
        let options = seat.options(&members).runtime(Arc::clone(&runtime) as _);
        Host::start(options, life(1))
    };
    let mut hosts: Vec<_> = seats.into_iter().map(start).collect();
    hosts[0].up(2).await;
    hosts[1].up(1).await;
    // A lane cannot hold all frames that fill 1,000 of the largest datagrams.
    for first in (0..15_000_u32).step_by(3000) {
        for number in first..first + 3000 {
            let mut bytes = vec![0; FRAME_BYTES];
            bytes[..4].copy_from_slice(&number.to_le_bytes());
            assert_eq!(hosts[0].send(2, frame(Lane::Log, bytes)), Sent::Queued);
        }
        for number in first..first + 3000 {
            match hosts[1].next_within(PATIENCE).await {
                Some(TransportEvent::Frame { bytes, .. }) => {
                    assert_eq!(
                        bytes[..4],
                        number.to_le_bytes(),
                        "frames arrive in order, without gaps"
                    );
                }
                other => panic!("expected frame {number}, got {other:?}"),
            }
        }
    }
    for host in &hosts {
        assert_eq!(host.transport.counters().links_up, 1, "the link never reconnected");
    }
    let [sent, lost] = [&runtime.0.sent, &runtime.0.lost].map(|of| of.load(Ordering::Relaxed));
    assert!(sent > 1000 && lost > sent / 20, "{lost} of {sent} were lost");
}

/// t06: with 1% packet loss, a lost heartbeat arrived 27 ms late, because the peer could delay each
/// acknowledgement by 25 ms.
#[tokio::test(start_paused = true)]
async fn t06_lost_heartbeat_is_retransmitted_within_milliseconds() {
    // Paused time jumps to the next timer while a packet is in the kernel. With this timer, each
    // packet takes at most a millisecond.
    tokio::spawn(async {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let (seats, members) = support::seats(2);
    let counts = Arc::new(Counts { is_aimed: true, ..Counts::default() });
    let mut runtimes = [Some(Lossy(Arc::clone(&counts))), None].into_iter();
    let start = |mut seat: Seat| {
        let options = seat.options(&members);
        let options = match runtimes.next().flatten() {
            Some(runtime) => options.runtime(Arc::new(runtime)),
            None => options,
        };
        Host::start(options, life(1))
    };
    let mut hosts: Vec<_> = seats.into_iter().map(start).collect();
    hosts[0].up(2).await;
    hosts[1].up(1).await;
    let mut fastest = Duration::MAX;
    for round in 0..40 {
        // The first rounds let both sides measure the round-trip time.
        let lost = counts.lost.load(Ordering::Relaxed);
        counts.aims.store(round >= 20, Ordering::Relaxed);
        let began = tokio::time::Instant::now();
        assert_eq!(hosts[0].send(2, frame(Lane::Control, vec![1; FRAME_BYTES])), Sent::Queued);
        hosts[1].frame().await;
        if counts.lost.load(Ordering::Relaxed) > lost {
            fastest = fastest.min(began.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(fastest < Duration::from_millis(25), "fastest retransmission took {fastest:?}");
}
