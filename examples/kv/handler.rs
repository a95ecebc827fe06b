//! Executes the requests of one client connection on the replicated map.
//!
//! A group of pipelined requests becomes one log command, or one query if it only reads. A
//! transaction is a separate command that follows the group before it.

use std::io;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use resp_server::budget::Budget;
use resp_server::connection::{Connection, Handler, Next};
use resp_server::resp::Reply;
use resp_server::server::{self, Shared};
use resp_server::session::{Session, SessionCommand};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::backend::Backend;
use crate::command::{self, Deferred, Request};
use crate::group::Group;
use crate::store::Outcome;
use crate::transaction::Transaction;

/// Serves the clients of a replica until `closing` becomes true.
pub async fn serve<B: Backend>(
    listener: TcpListener,
    backend: B,
    shared: Arc<Shared>,
    closing: watch::Receiver<bool>,
) {
    let budget = Arc::clone(&shared.budget);
    let handler = move || MapHandler {
        backend: backend.clone(),
        budget: Arc::clone(&budget),
        plan: Vec::new(),
        group: Group::default(),
        transaction: None,
    };
    server::serve(listener, handler, shared, closing).await;
}

/// An entry in the queue of replies.
#[derive(Debug)]
enum Planned {
    Reply(Deferred),
    /// The reply to `EXEC`. Always the last of its plan.
    Exec(Box<Transaction>),
}

#[derive(Debug)]
struct MapHandler<B> {
    backend: B,
    budget: Arc<Budget>,
    plan: Vec<Planned>,
    group: Group,
    /// Open between `MULTI` and `EXEC`.
    transaction: Option<Box<Transaction>>,
}

impl<B: Backend> Handler for MapHandler<B> {
    const SERVER: &'static str = "multi-paxos kv";

    fn plan(&mut self, request: Result<&mut Vec<Bytes>, String>) -> Option<Next> {
        let request = match request {
            Ok(arguments) => {
                if let Some(transaction) = &mut self.transaction {
                    transaction.retain(arguments);
                }
                command::parse(arguments)
            }
            Err(error) => Request::ready(Reply::Error(error)),
        };
        self.plan_request(request)
    }

    async fn answer(&mut self, connection: &mut Connection) -> io::Result<()> {
        let mut plan = mem::take(&mut self.plan);
        let mut group = mem::take(&mut self.group);
        let mut outcomes = Vec::new().into_iter();
        let mut failure = None;
        for planned in plan.drain(..) {
            let reply = match planned {
                Planned::Reply(reply) => reply,
                Planned::Exec(transaction) => {
                    // Boxed, so that connections without transactions do not carry its state.
                    Box::pin(self.exec(connection, *transaction)).await?;
                    continue;
                }
            };

            let has_outcome = matches!(reply, Deferred::Outcome(_));
            if has_outcome && outcomes.len() == 0 && failure.is_none() {
                match mem::take(&mut group).execute(&self.backend).await {
                    Ok((first, rest)) => {
                        connection.hold(first.iter().map(Outcome::bytes).sum()).await?;
                        outcomes = first.into_iter();
                        group = rest;
                    }
                    Err(error) => failure = Some(error.to_string()),
                }
            }

            let reply = match &failure {
                Some(failure) if has_outcome => Reply::Error(failure.clone()),
                _ => self.resolve(&mut connection.session, reply, &mut outcomes),
            };
            connection.write(reply).await?;
        }

        self.plan = plan;
        Ok(())
    }
}

impl<B: Backend> MapHandler<B> {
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
                *closed = Some(Box::new(Transaction::new(Arc::clone(&self.budget))));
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

    /// Applies a transaction and writes the reply to its `EXEC`.
    async fn exec(
        &mut self,
        connection: &mut Connection,
        transaction: Transaction,
    ) -> io::Result<()> {
        let (replies, mut outcomes) = match transaction.execute(&self.backend).await {
            Ok(applied) => applied,
            Err(error) => return connection.write(Reply::Error(error)).await,
        };
        connection.hold(outcomes.prefetched_bytes).await?;
        connection.begin_array(replies.len());

        for reply in replies {
            let reply = self.resolve(&mut connection.session, reply, &mut outcomes);
            connection.write(reply).await?;
        }
        Ok(())
    }

    fn resolve(
        &self,
        session: &mut Session,
        reply: Deferred,
        outcomes: &mut impl Iterator<Item = Outcome>,
    ) -> Reply {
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
            Deferred::Session(command) => session.execute(command),
        }
    }
}
