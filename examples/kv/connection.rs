//! One client connection: reads requests and writes their replies in order.
//!
//! All requests received so far are executed as one group, which becomes one log command, or one
//! query if it only reads. The next group is submitted once the previous one has its outcomes, and
//! meanwhile further requests accumulate in the socket. A pipeline therefore costs one consensus
//! round, and a retry cannot reorder it. A transaction is a separate command that follows the group
//! before it. These are the Request Pipeline and Request Batch patterns.
//!
//! # Invariants
//!
//! - Commands take effect in the order sent, and each sees the ones before it.
//! - Replies are written in the same order.
//! - Buffer memory is reserved from the [`Budget`](crate::budget::Budget).

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::backend::{Backend, Failure};
use crate::budget::Reservation;
use crate::command::{self, Deferred, Request};
use crate::group::Group;
use crate::limits::{
    GROUP_BYTES_SOFT, GROUP_COMMANDS_MAX, LINGER_TIMEOUT, OUT_BYTES_KEPT, READ_BYTES_MIN,
    WRITE_BYTES, WRITE_TIMEOUT,
};
use crate::read_ahead::ReadAhead;
use crate::resp::{Parser, Reply, write_array_head, write_bulk_head};
use crate::server::Shared;
use crate::session::{Session, SessionCommand};
use crate::store::Outcome;
use crate::transaction::Transaction;

/// An entry in the queue of replies.
#[derive(Debug)]
enum Planned {
    Reply(Deferred),
    /// The reply to `EXEC`. Always the last of its plan.
    Exec(Box<Transaction>),
}

/// The step that follows sending the planned replies.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Next {
    /// Read more bytes.
    Receive,
    /// The group was full, and the buffer may hold more requests.
    Again,
    /// Close the connection, on request or after a protocol error.
    Close,
}

/// A client connection.
#[derive(Debug)]
pub(crate) struct Connection<B> {
    socket: TcpStream,
    backend: B,
    shared: Arc<Shared>,
    reservation: Reservation,
    read_ahead: ReadAhead,
    parser: Parser,
    /// The current request's arguments. A field so that the allocation is reused.
    arguments: Vec<Bytes>,
    plan: Vec<Planned>,
    group: Group,
    /// Open between `MULTI` and `EXEC`.
    transaction: Option<Box<Transaction>>,
    session: Session,
    out: Vec<u8>,
}

impl<B: Backend> Connection<B> {
    pub(crate) fn new(socket: TcpStream, backend: B, shared: Arc<Shared>) -> Self {
        Self {
            session: Session::new(socket.peer_addr().ok()),
            transaction: None,
            socket,
            backend,
            reservation: Reservation::new(Arc::clone(&shared.budget)),
            read_ahead: ReadAhead::new(Arc::clone(&shared.budget)),
            shared,
            parser: Parser::new(),
            arguments: Vec::new(),
            plan: Vec::new(),
            group: Group::default(),
            out: Vec::new(),
        }
    }

    /// Serves the client until it disconnects, violates the protocol, or `closing` becomes true.
    /// Requests already read are answered first.
    pub(crate) async fn run(mut self, mut closing: watch::Receiver<bool>) -> io::Result<()> {
        self.socket.set_nodelay(true)?;
        loop {
            let next = self.plan();
            self.answer().await?;
            match next {
                Next::Again => continue,
                Next::Close => return self.end().await,
                Next::Receive => {}
            }
            let more = tokio::select! {
                more = self.receive() => more?,
                _ = closing.wait_for(|closing| *closing) => return Ok(()),
            };
            if !more {
                return self.end().await;
            }
        }
    }

    /// Waits for input, then drains the socket up to the size of a group, so that a pipeline is not
    /// split into several log commands. Returns false at end of input or if the budget is
    /// exhausted.
    ///
    /// Cancel safe.
    async fn receive(&mut self) -> io::Result<bool> {
        if self.parser.capacity() > WRITE_BYTES {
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
        let mut read = self.socket.read_buf(self.parser.buffer_mut()).await?;
        let is_open = read > 0;
        while read > 0
            && read == spare_capacity
            && self.parser.unread() < GROUP_BYTES_SOFT
            && self.grow_input()
        {
            spare_capacity = self.spare_capacity();
            read = match self.socket.try_read_buf(self.parser.buffer_mut()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                read => read?,
            };
        }
        Ok(is_open)
    }

    /// Grows the input buffer for one read, in proportion to its contents. Returns false if the
    /// budget is exhausted.
    fn grow_input(&mut self) -> bool {
        let buffer = self.parser.buffer_mut();
        buffer.reserve(READ_BYTES_MIN.max(buffer.len().min(WRITE_BYTES)));
        self.reservation.resize(self.parser.capacity() + self.out.capacity())
    }

    fn spare_capacity(&mut self) -> usize {
        let buffer = self.parser.buffer_mut();
        buffer.capacity() - buffer.len()
    }

    /// Plans the replies to the requests received, up to one group of operations.
    fn plan(&mut self) -> Next {
        let mut bytes = 0;
        loop {
            let before = self.parser.unread();
            if self.plan.len() == GROUP_COMMANDS_MAX || bytes >= GROUP_BYTES_SOFT {
                return Next::Again;
            }
            let request = match self.parser.next(&mut self.arguments) {
                Ok(false) => return Next::Receive,
                Ok(true) => {
                    if let Some(transaction) = &mut self.transaction {
                        transaction.retain(&mut self.arguments);
                    }
                    command::parse(&mut self.arguments)
                }
                Err(error) if error.is_recoverable() => {
                    Request::ready(Reply::Error(error.to_string()))
                }
                Err(error) => Request::Close(Reply::Error(error.to_string())),
            };
            bytes += before - self.parser.unread();
            if let Some(next) = self.plan_request(request) {
                return next;
            }
        }
    }

    /// Plans the reply to one request. Returns what follows if that completes the plan.
    fn plan_request(&mut self, request: Request) -> Option<Next> {
        let error = |text: &str| Deferred::Ready(Reply::Error(text.into()));
        let reply = match (request, &mut self.transaction) {
            (Request::Command(op, reply), Some(transaction)) => {
                Deferred::Ready(transaction.queue(op, reply))
            }
            (Request::Command(op, reply), None) => {
                if let Some(op) = op {
                    self.group.push(op);
                }
                reply
            }
            (Request::Multi, Some(_)) => error("ERR MULTI calls can not be nested"),
            (Request::Multi, closed @ None) => {
                *closed = Some(Box::new(Transaction::new(Arc::clone(&self.shared.budget))));
                Deferred::Ready(Reply::OK)
            }
            (Request::Exec, None) => error("ERR EXEC without MULTI"),
            (Request::Exec, open @ Some(_)) => {
                self.plan.extend(open.take().map(Planned::Exec));
                return Some(Next::Again);
            }
            (Request::Discard, None) => error("ERR DISCARD without MULTI"),
            (Request::Discard, open @ Some(_)) => {
                *open = None;
                Deferred::Ready(Reply::OK)
            }
            (Request::Reset, transaction) => {
                *transaction = None;
                Deferred::Session(SessionCommand::Reset)
            }
            (Request::Close(reply), _) => {
                self.plan.push(Planned::Reply(Deferred::Ready(reply)));
                return Some(Next::Close);
            }
        };
        self.plan.push(Planned::Reply(reply));
        None
    }

    /// Executes the group and sends the planned replies.
    async fn answer(&mut self) -> io::Result<()> {
        let mut plan = mem::take(&mut self.plan);
        let mut group = mem::take(&mut self.group);
        let mut outcomes = Vec::new().into_iter();
        let mut failure = None;
        self.shared.commands.fetch_add(plan.len() as u64, Ordering::Relaxed);
        for planned in plan.drain(..) {
            let reply = match planned {
                Planned::Reply(reply) => reply,
                Planned::Exec(transaction) => {
                    // Boxed, so that connections without transactions do not carry its state.
                    Box::pin(self.exec(*transaction)).await?;
                    continue;
                }
            };
            let has_outcome = matches!(reply, Deferred::Outcome(_));
            if has_outcome && outcomes.len() == 0 && failure.is_none() {
                match mem::take(&mut group).execute(&self.backend).await {
                    Ok((first, rest)) => {
                        self.hold(first.iter().map(Outcome::bytes).sum()).await?;
                        (outcomes, group) = (first.into_iter(), rest);
                    }
                    Err(error) => failure = Some(error.to_string()),
                }
            }
            let reply = match &failure {
                Some(failure) if has_outcome => Reply::Error(failure.clone()),
                _ => self.resolve(reply, &mut outcomes),
            };
            self.write(reply).await?;
        }
        self.plan = plan;
        self.flush().await
    }

    /// Applies a transaction and writes the reply to its `EXEC`.
    async fn exec(&mut self, transaction: Transaction) -> io::Result<()> {
        let (replies, mut outcomes) = match transaction.execute(&self.backend).await {
            Ok(applied) => applied,
            Err(error) => return self.write(Reply::Error(error)).await,
        };
        self.hold(outcomes.prefetched_bytes).await?;
        write_array_head(&mut self.out, replies.len());
        for reply in replies {
            let reply = self.resolve(reply, &mut outcomes);
            self.write(reply).await?;
        }
        Ok(())
    }

    fn resolve(&mut self, reply: Deferred, outcomes: &mut impl Iterator<Item = Outcome>) -> Reply {
        match reply {
            Deferred::Outcome(shape) => match outcomes.next() {
                Some(outcome) => shape.reply(outcome),
                None => Reply::Error("ERR internal error: the command has no outcome".into()),
            },
            Deferred::Ready(reply) => reply,
            Deferred::Info(sections) => {
                let texts: Vec<_> = sections.into_iter().map(|it| self.backend.info(it)).collect();
                Reply::Verbatim(texts.join("\r\n"))
            }
            Deferred::Session(command) => self.session.execute(command),
        }
    }

    /// Reserves memory for reply values until they are sent.
    async fn hold(&mut self, bytes: usize) -> io::Result<()> {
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

    async fn write(&mut self, reply: Reply) -> io::Result<()> {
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
        self.socket.shutdown().await?;
        let mut discarded = vec![0; 64 << 10];
        let drained = async {
            while self.socket.read(&mut discarded).await? > 0 {}
            Ok(())
        };
        timeout(LINGER_TIMEOUT, drained).await.unwrap_or(Ok(()))
    }
}

/// Writes all of `bytes`, or fails after [`WRITE_TIMEOUT`].
async fn send(socket: &mut TcpStream, read_ahead: &mut ReadAhead, bytes: &[u8]) -> io::Result<()> {
    let (reader, mut writer) = socket.split();
    tokio::select! {
        biased;
        sent = timeout(WRITE_TIMEOUT, writer.write_all(bytes)) => {
            sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        }
        never = read_ahead.fill(reader) => match never {},
    }
}

fn buffers_full() -> String {
    Failure::Busy("the server's request buffers are full".into()).to_string()
}
