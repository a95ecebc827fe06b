//! A UDP relay that delays datagrams, so that QUIC sees a long round trip on loopback.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The size of each socket's receive buffer. The default would drop the bursts of a large window.
const BUFFER_BYTES: usize = 4 << 20;

/// A datagram on its way.
struct Delayed {
    due: Instant,
    socket: Arc<UdpSocket>,
    to: SocketAddr,
    bytes: Vec<u8>,
}

/// Starts a relay to `target` that delays each direction by `delay`, and returns its address. Its
/// threads run until the process ends.
pub(super) fn start(target: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    let front = bind()?;
    let address = front.local_addr()?;
    let (queue, delayed) = mpsc::channel::<Delayed>();
    thread::spawn(move || {
        for Delayed { due, socket, to, bytes } in delayed {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            // A failed send is a lost datagram.
            let _ = socket.send_to(&bytes, to);
        }
    });
    // Each source gets a socket of its own, which tells whose the target's replies are.
    let (mut backs, replies, listener) = (HashMap::new(), queue.clone(), Arc::clone(&front));
    pass_on(listener, delay, queue, move |source| {
        let back = backs.entry(source).or_insert_with(|| {
            let (back, front) = (bind().expect("a loopback port is free"), Arc::clone(&front));
            let to_source = move |_| (Arc::clone(&front), source);
            pass_on(Arc::clone(&back), delay, replies.clone(), to_source);
            back
        });
        (Arc::clone(back), target)
    });
    Ok(address)
}

fn bind() -> io::Result<Arc<UdpSocket>> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket2::SockRef::from(&socket).set_recv_buffer_size(BUFFER_BYTES)?;
    Ok(Arc::new(socket))
}

/// Queues the datagrams that reach `inbound`. `route` maps a source to a socket and a destination.
fn pass_on(
    inbound: Arc<UdpSocket>,
    delay: Duration,
    queue: mpsc::Sender<Delayed>,
    mut route: impl FnMut(SocketAddr) -> (Arc<UdpSocket>, SocketAddr) + Send + 'static,
) {
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok((len, source)) = inbound.recv_from(&mut buffer) {
            let (due, (socket, to)) = (Instant::now() + delay, route(source));
            if queue.send(Delayed { due, socket, to, bytes: buffer[..len].to_vec() }).is_err() {
                return;
            }
        }
    });
}
