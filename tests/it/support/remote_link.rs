//! Client links over in-memory pipes, which tests can cut, count and write raw bytes to.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use paxos::ReplicaId;
use paxos::core::membership::KeyPin;
use paxos::core::port::{ClientConnector, ClientLink, ClientListener, Connecting};
use tokio::io::{AsyncRead as _, AsyncWrite as _, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;

/// Capacity of a pipe.
const PIPE_BYTES: usize = 4096;

/// One end of a pipe.
pub(crate) struct PipeLink {
    pipe: Option<DuplexStream>,
    key: Option<KeyPin>,
    /// The reason with which this end was closed.
    pub(crate) closed: Arc<Mutex<Option<String>>>,
}

impl ClientLink for PipeLink {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        let Some(pipe) = &mut self.pipe else { return Poll::Ready(Ok(0)) };
        let mut buffer = ReadBuf::new(into);
        Pin::new(pipe).poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().len())
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.pipe {
            Some(pipe) => Pin::new(pipe).poll_write(cx, bytes),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn close(&mut self, reason: &str) {
        *self.closed.lock().unwrap() = Some(reason.to_owned());
        self.pipe = None;
    }

    fn key(&self) -> Option<KeyPin> {
        self.key
    }

    fn remote(&self) -> String {
        "a pipe".to_owned()
    }
}

/// Accepts the pipes to one node.
pub(crate) struct PipeListener(mpsc::UnboundedReceiver<PipeLink>);

impl ClientListener for PipeListener {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Option<Box<dyn ClientLink>>> {
        let link = self.0.poll_recv(cx);
        link.map(|link| link.map(|link| Box::new(link) as Box<dyn ClientLink>))
    }
}

struct Door {
    replica: ReplicaId,
    links: mpsc::UnboundedSender<PipeLink>,
}

/// A cluster's pipes, and the connector that creates them.
#[derive(Clone, Default)]
pub(crate) struct Pipes(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    doors: Vec<Door>,
    /// The task that relays each open pipe. Aborting it cuts the pipe.
    relays: Vec<(ReplicaId, tokio::task::AbortHandle)>,
    laid: Vec<ReplicaId>,
    order: Vec<ReplicaId>,
}

impl Pipes {
    /// Creates a listener for `replica`, replacing any previous one.
    pub(crate) fn listener(&self, replica: ReplicaId) -> PipeListener {
        let (links, taken) = mpsc::unbounded_channel();
        let mut state = self.0.lock().unwrap();
        state.doors.retain(|door| door.replica != replica);
        state.doors.push(Door { replica, links });
        if !state.order.contains(&replica) {
            state.order.push(replica);
        }
        PipeListener(taken)
    }

    /// Connects to a node. Returns the client's end and a handle to the node's close reason.
    pub(crate) fn lay(
        &self,
        to: ReplicaId,
        key: Option<KeyPin>,
    ) -> io::Result<(PipeLink, Arc<Mutex<Option<String>>>)> {
        let mut state = self.0.lock().unwrap();
        let door = state.doors.iter().find(|door| door.replica == to);
        let door = door.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (ours, mut here) = duplex(PIPE_BYTES);
        let (mut there, theirs) = duplex(PIPE_BYTES);
        let closed = Arc::default();
        let link = PipeLink { pipe: Some(theirs), key, closed: Arc::clone(&closed) };
        door.links.send(link).map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        let relay = tokio::spawn(async move {
            let _ = tokio::io::copy_bidirectional(&mut here, &mut there).await;
        });
        state.relays.push((to, relay.abort_handle()));
        state.laid.push(to);
        Ok((PipeLink { pipe: Some(ours), key: None, closed: Arc::default() }, closed))
    }

    /// Cuts every open pipe, losing the data in flight.
    pub(crate) fn cut(&self) {
        for (_, relay) in self.0.lock().unwrap().relays.drain(..) {
            relay.abort();
        }
    }

    /// Returns the nodes connected to so far, in order.
    pub(crate) fn laid(&self) -> Vec<ReplicaId> {
        self.0.lock().unwrap().laid.clone()
    }

    /// Sets the order in which clients try the nodes.
    pub(crate) fn set_order(&self, order: &[ReplicaId]) {
        self.0.lock().unwrap().order = order.to_vec();
    }
}

impl ClientConnector for Pipes {
    fn replicas(&self) -> Vec<ReplicaId> {
        self.0.lock().unwrap().order.clone()
    }

    fn connect(&self, to: ReplicaId) -> Connecting {
        let laid = self.lay(to, None);
        Box::pin(async move { laid.map(|(link, _)| Box::new(link) as Box<dyn ClientLink>) })
    }
}
