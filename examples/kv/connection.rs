//! One client: its requests in, their replies out, in order.
//!
//! Owns: one socket and what is read from it. May not touch the map but through [`Backend`].
//! Invariants: commands take effect in the order in which they were sent, and each sees those
//! before it; replies come in the same order; what the connection holds is leased from the
//! [`Budget`](crate::budget::Budget).
//!
//! Everything that one read brought is executed as one group, which is one command of the log, and
//! the next group is submitted when the replies of the last one are known. So a pipeline costs one
//! round of the log, its order cannot be lost to a retry that overtakes, and while a group is under
//! way the client's next requests gather in the socket and become the next group. A group of reads
//! alone is not written to the log as a command: it is a query.
//! A transaction is a command of its own, after the group before it.
//! Source: the book's Request Pipeline and Request Batch, on the side of the clients.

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
use crate::budget::Lease;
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

/// What is said in one place of the replies.
#[derive(Debug)]
enum Planned {
    Reply(Deferred),
    /// The reply to `EXEC`. Always the last of its plan.
    Exec(Box<Transaction>),
}

/// What follows when the planned replies are sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Next {
    /// More bytes are needed.
    Receive,
    /// The group was full: what is received already may hold more requests.
    Again,
    /// The client or its fault ended the connection.
    Close,
}

/// A client's connection.
#[derive(Debug)]
pub(crate) struct Connection<B> {
    socket: TcpStream,
    backend: B,
    shared: Arc<Shared>,
    lease: Lease,
    read_ahead: ReadAhead,
    parser: Parser,
    /// The arguments of one request; kept for its allocation.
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
            lease: Lease::new(Arc::clone(&shared.budget)),
            read_ahead: ReadAhead::new(Arc::clone(&shared.budget)),
            shared,
            parser: Parser::new(),
            arguments: Vec::new(),
            plan: Vec::new(),
            group: Group::default(),
            out: Vec::new(),
        }
    }

    /// Serves the client until it leaves, breaks the protocol, or `closing` turns true; requests
    /// that were read by then are answered first.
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

    /// Waits for bytes from the client, and takes what else lies in its socket, up to a group: a pipeline
    /// that came in pieces would go through the log in pieces. Cancel safe. False if there will be
    /// none, or no room.
    async fn receive(&mut self) -> io::Result<bool> {
        if self.parser.capacity() > WRITE_BYTES {
            self.parser.shrink();
        }
        let was_read_ahead = self.read_ahead.move_to(self.parser.buffer_mut());
        if !self.make_room() {
            self.say(no_room());
            self.flush().await?;
            return Ok(false);
        }
        if was_read_ahead {
            return Ok(true);
        }
        let mut room = self.room();
        let mut read = self.socket.read_buf(self.parser.buffer_mut()).await?;
        let is_open = read > 0;
        while read > 0
            && read == room
            && self.parser.unread() < GROUP_BYTES_SOFT
            && self.make_room()
        {
            room = self.room();
            read = match self.socket.try_read_buf(self.parser.buffer_mut()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                read => read?,
            };
        }
        Ok(is_open)
    }

    /// Makes room for one read, more the more is there already. False if the server has none left.
    fn make_room(&mut self) -> bool {
        let buffer = self.parser.buffer_mut();
        buffer.reserve(READ_BYTES_MIN.max(buffer.len().min(WRITE_BYTES)));
        self.lease.resize(self.parser.capacity() + self.out.capacity())
    }

    fn room(&mut self) -> usize {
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
                    command::understand(&mut self.arguments)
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

    /// Executes the group and sends what was planned.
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
                None => Reply::Error("ERR this command has no outcome: a bug".into()),
            },
            Deferred::Ready(reply) => reply,
            Deferred::Info(sections) => {
                let texts: Vec<_> = sections.into_iter().map(|it| self.backend.info(it)).collect();
                Reply::Verbatim(texts.join("\r\n"))
            }
            Deferred::Session(command) => self.session.execute(command),
        }
    }

    /// Leases the bytes that the values of replies take until they are sent.
    async fn hold(&mut self, bytes: usize) -> io::Result<()> {
        if bytes < WRITE_BYTES || self.lease.resize(self.parser.capacity() + bytes) {
            return Ok(());
        }
        self.say(
            "UNKNOWN the replies do not fit the server's buffers at this moment; the commands were \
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

    /// A large value is sent from where it lies; anything else is copied to the other replies.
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

    fn say(&mut self, error: String) {
        Reply::Error(error).write(self.session.protocol, &mut self.out);
    }

    async fn flush(&mut self) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }
        send(&mut self.socket, &mut self.read_ahead, &self.out).await?;
        self.out.clear();
        // What long replies needed is not kept for ever.
        self.out.shrink_to(OUT_BYTES_KEPT);
        Ok(())
    }

    /// Closes so that the last reply arrives: unread requests would otherwise turn the close into a
    /// reset, which discards it at the client.
    async fn end(mut self) -> io::Result<()> {
        self.socket.shutdown().await?;
        let mut scrap = vec![0; 64 << 10];
        let drained = async {
            while self.socket.read(&mut scrap).await? > 0 {}
            Ok(())
        };
        timeout(LINGER_TIMEOUT, drained).await.unwrap_or(Ok(()))
    }
}

/// Writes all of it, or gives the client up.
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

fn no_room() -> String {
    Failure::Busy("the buffers for clients' requests are full".into()).to_string()
}
