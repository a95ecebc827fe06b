//! A UDP relay that delays datagrams, so that QUIC sees a long round trip on loopback.
//!
//! Datagrams that were sent in one system call stay together, or the relay would be the bottleneck.

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};

/// The size of each socket's receive buffer. The default would drop the bursts of a large window.
const BUFFER_BYTES: usize = 4 << 20;

/// A blocking socket with segmentation offload.
struct Socket {
    udp: UdpSocket,
    state: UdpSocketState,
}

/// Datagrams on their way.
struct Delayed {
    due: Instant,
    socket: Arc<Socket>,
    to: SocketAddr,
    bytes: Vec<u8>,
    /// The size of each datagram but the last.
    stride: usize,
}

/// Starts a relay to `target` that delays each direction by `delay`, and returns its address. Its
/// threads run until the process ends.
pub(super) fn start(target: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    let front = bind()?;
    let address = front.udp.local_addr()?;
    let (queue, delayed) = mpsc::channel::<Delayed>();
    thread::spawn(move || {
        for Delayed { due, socket, to, bytes, stride } in delayed {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let transmit = Transmit {
                destination: to,
                ecn: None,
                contents: &bytes,
                segment_size: (stride < bytes.len()).then_some(stride),
                src_ip: None,
            };
            // A failed send is a lost datagram.
            let _ = socket.state.try_send((&socket.udp).into(), &transmit);
        }
    });
    // Each source gets a socket of its own, which tells whose the target's replies are.
    let mut backs = HashMap::new();
    pass_on(Arc::clone(&front), delay, queue.clone(), move |source| {
        let back = backs.entry(source).or_insert_with(|| {
            let back = bind().expect("a loopback port is free");
            let front = Arc::clone(&front);
            let to_source = move |_| (Arc::clone(&front), source);
            pass_on(Arc::clone(&back), delay, queue.clone(), to_source);
            back
        });
        (Arc::clone(back), target)
    });
    Ok(address)
}

fn bind() -> io::Result<Arc<Socket>> {
    let udp = UdpSocket::bind("127.0.0.1:0")?;
    let state = UdpSocketState::new((&udp).into())?;
    state.set_recv_buffer_size((&udp).into(), BUFFER_BYTES)?;
    udp.set_nonblocking(false)?;
    Ok(Arc::new(Socket { udp, state }))
}

/// Queues the datagrams that reach `inbound`. `route` maps a source to a socket and a destination.
fn pass_on(
    inbound: Arc<Socket>,
    delay: Duration,
    queue: mpsc::Sender<Delayed>,
    mut route: impl FnMut(SocketAddr) -> (Arc<Socket>, SocketAddr) + Send + 'static,
) {
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        let mut received = [RecvMeta::default()];
        let Socket { udp, state } = &*inbound;
        while state.recv(udp.into(), &mut [IoSliceMut::new(&mut buffer)], &mut received).is_ok() {
            let [RecvMeta { addr, len, stride, .. }] = received;
            let due = Instant::now() + delay;
            let (socket, to) = route(addr);
            if queue
                .send(Delayed { due, socket, to, bytes: buffer[..len].to_vec(), stride })
                .is_err()
            {
                return;
            }
        }
    });
}
