//! Executes the requests of one client connection on the replicated map.
//!
//! A group of pipelined requests becomes one log command, or one query if it only reads. A
//! transaction, a script, a scan or a `WATCH` runs by itself, after the group before it.

use std::io;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use resp_server::budget::Budget;
use resp_server::connection::{Connection, Handler, Next};
use resp_server::jobs::{Runner, Step};
use resp_server::multi::ErrorEffect;
use resp_server::resp::Reply;
use resp_server::script::ScriptCommand;
use resp_server::server::{self, Shared};
use resp_server::session::{Session, SessionCommand};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::limits::LONG_MGET_KEYS;
use crate::server::backend::Backend;
use crate::server::command::{self, Deferred, Request, Shape};
use crate::server::gateway::Gateway;
use crate::server::group::Group;
use crate::server::transaction::{self, Queued, Transaction};
use crate::server::watch::Watch;
use crate::server::workspace::Scratch;
use crate::store::{Op, Outcome, Read};

/// Serves the clients of a replica until `closing` becomes true.
pub async fn serve<B: Backend>(
    listener: TcpListener,
    backend: B,
    shared: Arc<Shared>,
    closing: watch::Receiver<bool>,
) {
    let budget = Arc::clone(&shared.budget);
    let gateway = Gateway::new(backend);
    let runner = Runner::new(gateway.clone());
    let handler = move || MapHandler {
        gateway: gateway.clone(),
        runner: Arc::clone(&runner),
        budget: Arc::clone(&budget),
        plan: Vec::new(),
        group: Group::default(),
        transaction: None,
        watch: None,
    };
    server::serve(listener, handler, shared, closing).await;
}

/// An entry in the queue of replies.
#[derive(Debug)]
enum Planned {
    Reply(Deferred),
    /// Always the last of its plan.
    Alone(Box<Task>),
}

/// A request that is not part of a group.
#[derive(Debug)]
enum Task {
    Exec(Box<Transaction>),
    Script(ScriptCommand),
    Watch(Result<Vec<Bytes>, String>),
    Read(Read, Shape),
}

#[derive(Debug)]
struct MapHandler<B: Backend> {
    gateway: Gateway<B>,
    runner: Arc<Runner<Scratch<B>>>,
    budget: Arc<Budget>,
    plan: Vec<Planned>,
    group: Group,
    /// Open between `MULTI` and `EXEC`.
    transaction: Option<Box<Transaction>>,
    watch: Option<Watch>,
}

impl<B: Backend> Handler for MapHandler<B> {
    const SERVER: &'static str = "multi-paxos kv";

    fn has_data(&self) -> bool {
        self.gateway.backend.has_data()
    }

    fn plan(&mut self, request: Result<&mut Vec<Bytes>, String>) -> Option<Next> {
        let words = request.as_ref().map_or(0, |arguments| arguments.len());
        let request = match request {
            Ok(arguments) => {
                if let Some(transaction) = &mut self.transaction {
                    transaction.retain(arguments);
                }
                command::parse(arguments)
            }
            Err(error) => Request::ready(Reply::Error(error)),
        };

        if let Request::Command(_, Deferred::Ready(Reply::Error(error))) = request {
            let reply = self.refuse(error, words);
            self.plan.push(Planned::Reply(Deferred::Ready(reply)));
            return None;
        }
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
                Planned::Alone(task) => {
                    // Boxed, so that idle connections do not carry its state.
                    Box::pin(self.run(connection, *task)).await?;
                    continue;
                }
            };

            let has_outcome = matches!(reply, Deferred::Outcome(_));
            if has_outcome && outcomes.len() == 0 && failure.is_none() {
                match mem::take(&mut group).execute(&self.gateway).await {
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
    /// Returns the immediate reply to a request of this many words that cannot be executed.
    fn refuse(&mut self, error: String, words: usize) -> Reply {
        match (ErrorEffect::of(&error, words), &mut self.transaction) {
            (ErrorEffect::FailsAlone, Some(transaction)) => {
                let queued = |reply| Queued::Command(None, Deferred::Ready(reply));
                return transaction.push_error(error, queued);
            }
            (ErrorEffect::Aborts, Some(transaction)) => transaction.abort(),
            (ErrorEffect::Discards, transaction) => {
                *transaction = None;
                self.watch = None;
            }
            (ErrorEffect::FailsAlone | ErrorEffect::Aborts, None) => {}
        }
        Reply::Error(error)
    }

    /// Plans the reply to one request. Returns what follows if that completes the plan.
    fn plan_request(&mut self, request: Request) -> Option<Next> {
        let error = |text: &str| Deferred::Ready(Reply::Error(text.into()));
        let reply = match (request, &mut self.transaction) {
            (Request::Command(op, reply), Some(transaction)) => {
                Deferred::Ready(transaction.push(Queued::Command(op, reply)))
            }
            (Request::Script(script), Some(transaction)) => {
                Deferred::Ready(transaction.push(Queued::Script(Box::new(script))))
            }
            (Request::Script(script), None) => return Some(self.plan_alone(Task::Script(script))),
            (Request::Watch(_), Some(_)) => error("ERR WATCH inside MULTI is not allowed"),
            (Request::Watch(keys), None) => return Some(self.plan_alone(Task::Watch(keys))),
            (Request::Unwatch, Some(_)) => return self.plan_request(Request::ready(Reply::OK)),
            (Request::Command(Some(Op::Read(read)), Deferred::Outcome(shape)), None)
                if is_long(&read) =>
            {
                return Some(self.plan_alone(Task::Read(read, shape)));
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
                return open.take().map(|it| self.plan_alone(Task::Exec(it)));
            }
            (Request::Discard, None) => error("ERR DISCARD without MULTI"),
            (Request::Discard | Request::Unwatch, transaction) => {
                *transaction = None;
                self.watch = None;
                Deferred::Ready(Reply::OK)
            }
            (Request::Reset, transaction) => {
                *transaction = None;
                self.watch = None;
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

    fn plan_alone(&mut self, task: Task) -> Next {
        self.plan.push(Planned::Alone(Box::new(task)));
        Next::Again
    }

    async fn run(&mut self, connection: &mut Connection, task: Task) -> io::Result<()> {
        let reply = match task {
            // Each is a commit of its own, so a pipeline of them could outlast a graceful stop.
            Task::Script(_) if connection.is_closing() => {
                Ok(Reply::Error(resp_server::STOPPING.to_owned()))
            }
            Task::Exec(transaction) => return self.exec(connection, *transaction).await,
            Task::Script(script) => {
                let keys = script.keys().to_vec();
                Ok(self.runner.run_step(Step::Script(script), keys, 0).await)
            }
            Task::Read(_, Shape::Keys(filter)) => {
                let keys = self.gateway.keys(&filter).await;
                keys.map(|keys| Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
            }
            Task::Read(read, shape) => self.gateway.read_one(read).await.map(|it| shape.reply(it)),
            Task::Watch(keys) => {
                let watch = self.watch.get_or_insert_with(|| Watch::new(Arc::clone(&self.budget)));
                let reply = match keys {
                    Ok(keys) => watch.add(&self.gateway, keys).await.map(|()| Reply::OK),
                    Err(error) => Ok(Reply::Error(error)),
                };
                watch.has_failed |= reply != Ok(Reply::OK);
                reply
            }
        };

        let reply = reply.unwrap_or_else(|failure| Reply::Error(failure.to_string()));
        connection.hold(reply.bytes()).await?;
        connection.write(reply).await
    }

    /// Applies a transaction and writes the reply to its `EXEC`.
    async fn exec(
        &mut self,
        connection: &mut Connection,
        mut transaction: Transaction,
    ) -> io::Result<()> {
        let watch = self.watch.take();
        if watch.as_ref().is_some_and(|watch| watch.has_failed) {
            transaction.abort();
        }
        let (queued, _reservation) = match transaction.finish() {
            Ok(finished) => finished,
            Err(error) => return connection.write(Reply::Error(error)).await,
        };

        let watched = watch.map_or_default(Watch::into_keys);
        let applied = transaction::execute(queued, watched, &self.gateway, &self.runner).await;
        let (replies, mut outcomes) = match applied {
            Ok(Some(applied)) => applied,
            Ok(None) => return connection.write(Reply::NilArray).await,
            Err(failure) => return connection.write(Reply::Error(failure.to_string())).await,
        };
        connection.hold(outcomes.bytes).await?;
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
                let texts: Vec<_> =
                    sections.into_iter().map(|it| self.gateway.backend.info(it)).collect();
                Reply::Verbatim(texts.join("\r\n"))
            }
            Deferred::Session(command) => session.execute(command),
        }
    }
}

/// Returns whether a read is kept out of the log, even in a pipeline that writes.
fn is_long(read: &Read) -> bool {
    matches!(read, Read::Scan { .. }) || read.keys().len() >= LONG_MGET_KEYS
}
