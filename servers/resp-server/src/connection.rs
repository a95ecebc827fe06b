//! One client connection: reads requests and writes their replies in order.
//!
//! The requests received so far form one group, which a [`Handler`] plans and then answers. The
//! next group starts once the previous one is answered, and meanwhile further requests accumulate
//! in the socket. A handler can therefore execute a pipeline in one consensus round, and a retry
//! cannot reorder it. These are the Request Pipeline and Request Batch patterns.
//!
//! # Invariants
//!
//! - Commands take effect in the order sent, and each sees the ones before it.
//! - Replies are written in the same order.
//! - Buffer memory is reserved from the [`Budget`](crate::budget::Budget).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt as _;
use paxos::process::tls::Socket;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::access::{DENIED, Login};
use crate::budget::Reservation;
use crate::failure::Failure;
use crate::limits::{
    DRAIN_TIMEOUT, GROUP_BYTES_SOFT, GROUP_COMMANDS_MAX, LINGER_TIMEOUT, OUT_BYTES_KEPT,
    READ_BYTES_MIN, UNAUTHENTICATED_BYTES_MAX, WRITE_BYTES, WRITE_TIMEOUT, WRONG_PASSWORD_PAUSE,
};
use crate::read_ahead::ReadAhead;
use crate::resp::{Parser, Reply, write_array_head, write_bulk_head};
use crate::server::Shared;
use crate::session::Session;

/// The arguments for which a connection keeps memory between groups.
const ARGUMENTS_KEPT: usize = 64;
/// Clients match on the first word, which is Redis's.
const LOADING: &str = "LOADING the server is joining its cluster or loading its data";

/// The commands of a server, and the state that they keep for one connection.
pub trait Handler: Send + 'static {
    /// The server's name in the reply to `HELLO`.
    const SERVER: &'static str;

    /// Returns whether the server has its data. Until it first does, `PING` fails with `LOADING`.
    fn has_data(&self) -> bool {
        true
    }

    /// Plans the reply to one request, or to one that could not be parsed. Returns what follows if
    /// the request must be the last of its group.
    fn plan(&mut self, request: Result<&mut Vec<Bytes>, String>) -> Option<Next>;

    /// Executes the planned requests and writes one reply for each, in order.
    fn answer(
        &mut self,
        connection: &mut Connection,
    ) -> impl Future<Output = io::Result<()>> + Send;
}

/// The step that follows sending the planned replies.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Next {
    /// Read more bytes.
    Receive,
    /// The group was full, and the buffer may hold more requests.
    Again,
    /// Close the connection, on request or after a protocol error.
    Close,
}

/// A client connection.
#[derive(Debug)]
pub struct Connection {
    /// The settings that the client chose.
    pub session: Session,
    socket: Socket,
    login: Login,
    closing: watch::Receiver<bool>,
    shared: Arc<Shared>,
    reservation: Reservation,
    read_ahead: ReadAhead,
    parser: Parser,
    /// The current request's arguments. A field so that the allocation is reused.
    arguments: Vec<Bytes>,
    out: Vec<u8>,
}

impl Connection {
    pub(crate) async fn accept(
        server: &'static str,
        stream: TcpStream,
        shared: Arc<Shared>,
        closing: watch::Receiver<bool>,
    ) -> io::Result<Self> {
        let socket = Socket::accept(stream, shared.access.tls.as_deref()).await?;
        Ok(Self {
            session: Session::new(server, socket.peer),
            socket,
            login: Login { is_authenticated: shared.access.password.is_none(), has_failed: false },
            closing,
            reservation: Reservation::new(Arc::clone(&shared.budget)),
            read_ahead: ReadAhead::new(Arc::clone(&shared.budget)),
            shared,
            parser: Parser::new(),
            arguments: Vec::new(),
            out: Vec::new(),
        })
    }

    /// Returns whether the server is stopping.
    pub fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    /// Serves the client until it disconnects, violates the protocol, or `closing` becomes true.
    /// Requests already read are answered first.
    pub(crate) async fn run(mut self, mut handler: impl Handler) -> io::Result<()> {
        if self.shared.access.denies(self.socket.peer) {
            self.write_error(DENIED.into());
            self.flush().await?;
            return self.end().await;
        }

        let mut closing = self.closing.clone();
        loop {
            let (requests, next) = self.plan(&mut handler);
            self.shared.commands.fetch_add(requests as u64, Ordering::Relaxed);
            self.arguments.clear();
            self.arguments.shrink_to(ARGUMENTS_KEPT);
            if std::mem::take(&mut self.login.has_failed) {
                sleep(WRONG_PASSWORD_PAUSE).await;
            }

            handler.answer(&mut self).await?;
            self.flush().await?;

            match next {
                Next::Again => continue,
                Next::Close => return self.end().await,
                Next::Receive => {}
            }

            let more = tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => false,
                more = self.receive() => more?,
            };
            if !more {
                return self.end().await;
            }
        }
    }

    /// Sends the replies so far, and waits for `event` on behalf of a blocked command. Returns
    /// `None` if the server is stopping, and fails if the client has disconnected.
    pub async fn wait_for<T>(&mut self, event: impl Future<Output = T>) -> io::Result<Option<T>> {
        self.flush().await?;
        let disconnected = async {
            // A blocked client usually sends nothing, and then needs no further buffer.
            if self.read_ahead.is_empty() {
                let Ok(byte) = self.socket.reader.read_u8().await else { return };
                self.read_ahead.start_with(byte);
            }
            self.read_ahead.read_to_end(&mut self.socket.reader).await;
        };

        tokio::select! {
            biased;
            _ = self.closing.wait_for(|closing| *closing) => Ok(None),
            () = disconnected => Err(io::ErrorKind::ConnectionAborted.into()),
            value = event => Ok(Some(value)),
        }
    }

    /// Waits for input, then drains the socket up to the size of a group, so that a pipeline is not
    /// split into several log commands. Returns false at end of input or if the budget is
    /// exhausted.
    ///
    /// Cancel safe.
    async fn receive(&mut self) -> io::Result<bool> {
        if !self.login.is_authenticated && self.parser.unread() > UNAUTHENTICATED_BYTES_MAX {
            self.write_error("NOAUTH Authentication required before a request this large.".into());
            self.flush().await?;
            return Ok(false);
        }

        if self.parser.capacity() + self.parser.index_bytes() > WRITE_BYTES {
            self.parser.shrink();
        }

        let was_read_ahead = self.read_ahead.move_to(self.parser.buffer_mut());
        if !self.grow_input() {
            self.write_error(buffers_full());
            self.flush().await?;
            return Ok(false);
        }

        if was_read_ahead {
            return Ok(true);
        }

        let mut spare_capacity = self.spare_capacity();
        let mut read = self.socket.reader.read_buf(self.parser.buffer_mut()).await?;
        let is_open = read > 0;
        while read > 0
            && self.login.is_authenticated
            && read == spare_capacity
            && self.parser.unread() < GROUP_BYTES_SOFT
            && self.grow_input()
        {
            spare_capacity = self.spare_capacity();
            let reading = self.socket.reader.read_buf(self.parser.buffer_mut());
            read = reading.now_or_never().unwrap_or(Ok(0))?;
        }
        Ok(is_open)
    }

    /// Grows the input buffer for one read, in proportion to its contents. Returns false if the
    /// budget is exhausted.
    fn grow_input(&mut self) -> bool {
        let buffer = self.parser.buffer_mut();
        buffer.reserve(READ_BYTES_MIN.max(buffer.len().min(WRITE_BYTES)));
        self.reservation
            .resize(self.parser.capacity() + self.parser.index_bytes() + self.out.capacity())
    }

    fn spare_capacity(&mut self) -> usize {
        let buffer = self.parser.buffer_mut();
        buffer.capacity() - buffer.len()
    }

    /// Hands the handler up to one group of the requests received. Returns how many they were.
    fn plan(&mut self, handler: &mut impl Handler) -> (usize, Next) {
        let mut requests = 0;
        let mut bytes = 0;
        while requests < GROUP_COMMANDS_MAX && bytes < GROUP_BYTES_SOFT {
            let before = self.parser.unread();
            let next = match self.parser.next(&mut self.arguments) {
                Ok(false) => return (requests, Next::Receive),
                Ok(true) => {
                    let admitted = self.admit(handler);
                    let next = handler.plan(admitted.map(|()| &mut self.arguments));
                    next.or(self.login.has_failed.then_some(Next::Again))
                }
                Err(error) => {
                    let next = handler.plan(Err(error.to_string()));
                    if error.is_recoverable() { next } else { Some(Next::Close) }
                }
            };

            requests += 1;
            bytes += before - self.parser.unread();
            if let Some(next) = next {
                return (requests, next);
            }
        }
        (requests, Next::Again)
    }

    /// Decides whether the handler may see the current request. The error is the reply.
    fn admit(&mut self, handler: &impl Handler) -> Result<(), String> {
        if let Some(password) = &self.shared.access.password {
            self.login.admit(password, &mut self.arguments)?;
        }

        if self.arguments[0].eq_ignore_ascii_case(b"PING") && !self.shared.has_data(handler) {
            return Err(LOADING.to_owned());
        }
        Ok(())
    }

    /// Reserves memory for reply values until they are sent.
    pub async fn hold(&mut self, bytes: usize) -> io::Result<()> {
        if bytes < WRITE_BYTES || self.reservation.resize(self.parser.capacity() + bytes) {
            return Ok(());
        }

        self.write_error(
            "UNKNOWN the server's buffers are too full for the replies; the commands were \
             applied"
                .into(),
        );
        self.flush().await?;
        Err(io::ErrorKind::OutOfMemory.into())
    }

    /// Starts an array reply. The caller then writes this many replies.
    pub fn begin_array(&mut self, items: usize) {
        write_array_head(&mut self.out, items);
    }

    /// Writes a reply. It is sent at the latest when the group has been answered.
    pub async fn write(&mut self, reply: Reply) -> io::Result<()> {
        let Reply::Array(items) = reply else {
            return self.write_item(reply).await;
        };

        write_array_head(&mut self.out, items.len());
        for item in items {
            self.write_item(item).await?;
        }
        Ok(())
    }

    /// Writes a large value directly to the socket, and buffers anything else.
    async fn write_item(&mut self, reply: Reply) -> io::Result<()> {
        if let Reply::Bulk(value) = &reply
            && value.len() >= WRITE_BYTES
        {
            write_bulk_head(&mut self.out, value.len());
            self.flush().await?;
            send(&mut self.socket, &mut self.read_ahead, value).await?;
            self.out.extend_from_slice(b"\r\n");
            return Ok(());
        }

        reply.write(self.session.protocol, &mut self.out);
        if self.out.len() >= WRITE_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    fn write_error(&mut self, error: String) {
        Reply::Error(error).write(self.session.protocol, &mut self.out);
    }

    async fn flush(&mut self) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }

        send(&mut self.socket, &mut self.read_ahead, &self.out).await?;
        self.out.clear();
        // Release the capacity that large replies needed.
        self.out.shrink_to(OUT_BYTES_KEPT);
        Ok(())
    }

    /// Closes gracefully. Closing with unread input would send a TCP reset, which can discard the
    /// last reply at the client.
    async fn end(mut self) -> io::Result<()> {
        self.socket.writer.shutdown().await?;
        let mut discarded = vec![0; 64 << 10];
        let drained = async {
            // A client may send the rest of a long pipeline before it reads any reply.
            while let Ok(read) =
                timeout(LINGER_TIMEOUT, self.socket.reader.read(&mut discarded)).await
                && read? > 0
            {}
            Ok(())
        };
        timeout(DRAIN_TIMEOUT, drained).await.unwrap_or(Ok(()))
    }
}

/// Writes all of `bytes`, or fails after [`WRITE_TIMEOUT`].
async fn send(socket: &mut Socket, read_ahead: &mut ReadAhead, bytes: &[u8]) -> io::Result<()> {
    let write = async {
        socket.writer.write_all(bytes).await?;
        socket.writer.flush().await
    };

    tokio::select! {
        biased;
        sent = timeout(WRITE_TIMEOUT, write) => {
            sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        }
        never = read_ahead.fill(&mut socket.reader) => match never {},
    }
}

fn buffers_full() -> String {
    Failure::Busy("the server's request buffers are full".into()).to_string()
}
