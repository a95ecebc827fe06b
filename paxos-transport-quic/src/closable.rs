//! UDP sockets that can be closed while quinn still refers to them.
//!
//! Quinn closes a socket when the last endpoint, connection and stream handle is gone, which is
//! seconds after a close if a peer does not answer. [`Sockets`] gives quinn a wrapper instead, and
//! takes the real socket out of it on demand.
//!
//! # Invariants
//!
//! - Once [`Sockets`] is dropped, nothing holds a descriptor of its sockets.
//! - A closed wrapper discards what is sent and receives nothing, so quinn's tasks end by their
//!   own timers and log no error.

use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, UdpPoller};

/// How long closed connections get to notify their peers before the sockets are closed. A peer
/// that misses the notification notices by its idle timeout.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// Every socket opened through [`Sockets::runtime`]. Dropping it closes them.
#[derive(Debug)]
pub(crate) struct Sockets(Arc<Tracking>);

impl Sockets {
    /// Tracks the sockets of `inner`.
    pub(crate) fn new(inner: Arc<dyn Runtime>) -> Self {
        Self(Arc::new(Tracking { inner, sockets: Mutex::default() }))
    }

    /// Returns the runtime to create endpoints with.
    pub(crate) fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::clone(&self.0) as _
    }

    /// Returns a wrapper for a socket that the runtime has not opened, and closes that too.
    pub(crate) fn adopt(
        &self,
        socket: Arc<dyn AsyncUdpSocket>,
    ) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.0.track(socket)
    }

    /// Leaves the sockets open until quinn drops them.
    pub(crate) fn keep_open(self) {
        self.0.sockets.lock().clear();
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        for socket in self.0.sockets.lock().drain(..) {
            socket.close();
        }
    }
}

#[derive(Debug)]
struct Tracking {
    inner: Arc<dyn Runtime>,
    sockets: Mutex<Vec<Arc<Socket>>>,
}

impl Tracking {
    fn track(&self, inner: Arc<dyn AsyncUdpSocket>) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = Arc::new(Socket {
            address: inner.local_addr()?,
            inner: RwLock::new(Some(inner)),
            pollers: Mutex::default(),
        });
        self.sockets.lock().push(Arc::clone(&socket));
        Ok(socket)
    }
}

impl Runtime for Tracking {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        self.inner.new_timer(at)
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.inner.spawn(task);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.track(self.inner.wrap_udp_socket(socket)?)
    }

    fn now(&self) -> Instant {
        self.inner.now()
    }
}

/// A poller holds its socket open, so closing takes it away too.
type PollerSlot = Mutex<Option<Pin<Box<dyn UdpPoller>>>>;

#[derive(Debug)]
struct Socket {
    address: SocketAddr,
    inner: RwLock<Option<Arc<dyn AsyncUdpSocket>>>,
    pollers: Mutex<Vec<Weak<PollerSlot>>>,
}

impl Socket {
    /// Calls `call` unless the socket is closed. Closing waits for it.
    fn if_open<T>(&self, call: impl FnOnce(&Arc<dyn AsyncUdpSocket>) -> T) -> Option<T> {
        self.inner.read().as_ref().map(call)
    }

    fn close(&self) {
        *self.inner.write() = None;
        for slot in self.pollers.lock().drain(..).filter_map(|slot| slot.upgrade()) {
            *slot.lock() = None;
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        let slot = self.if_open(|inner| {
            let slot = Arc::new(Mutex::new(Some(Arc::clone(inner).create_io_poller())));
            let mut pollers = self.pollers.lock();
            pollers.retain(|slot| slot.strong_count() > 0);
            pollers.push(Arc::downgrade(&slot));
            slot
        });
        Box::pin(Poller { slot: slot.unwrap_or_default(), socket: self })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.if_open(|inner| inner.try_send(transmit)).unwrap_or(Ok(()))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.if_open(|inner| inner.poll_recv(cx, buffers, meta)).unwrap_or(Poll::Pending)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn max_transmit_segments(&self) -> usize {
        self.if_open(|inner| inner.max_transmit_segments()).unwrap_or(1)
    }

    fn max_receive_segments(&self) -> usize {
        self.if_open(|inner| inner.max_receive_segments()).unwrap_or(1)
    }

    fn may_fragment(&self) -> bool {
        self.if_open(|inner| inner.may_fragment()).unwrap_or(true)
    }
}

#[derive(Debug)]
struct Poller {
    slot: Arc<PollerSlot>,
    socket: Arc<Socket>,
}

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut slot = self.slot.lock();
        slot.as_mut().map_or(Poll::Ready(Ok(())), |poller| poller.as_mut().poll_writable(cx))
    }
}

impl Drop for Poller {
    /// Lets go of the real socket under the list's lock, so that a concurrent close waits for it.
    fn drop(&mut self) {
        let _pollers = self.socket.pollers.lock();
        *self.slot.lock() = None;
    }
}
