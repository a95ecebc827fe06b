//! Executes the requests of one client connection on the store.
//!
//! Consecutive pipelined commands on keys run in batches, which share log writes and a commit
//! wait. Any other command that uses the store's session ends such a batch.
//!
//! # Invariants
//!
//! - Commands take effect in the order sent, unless one has an unknown outcome.
//! - Being in a batch never makes a command too large: the batch is halved instead.
//! - `EXEC` applies nothing if a `WATCH` before it failed.

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::sync::Arc;
use std::vec::IntoIter;

use bytes::Bytes;
use resp_server::builtin::Builtin;
use resp_server::connection::{Connection, Handler, Next};
use resp_server::failure::Failure;
use resp_server::jobs::{self, Job};
use resp_server::multi::{ErrorEffect, Queue};
use resp_server::resp::Reply;
use resp_server::script::ScriptCommand;
use resp_server::session::SessionCommand;
use shard_store::key::{Database, Key};
use shard_store::op::{Op, Outcome};
use shard_store::{Session, StoreError};

use crate::command::{self, Data, Request};
use crate::host::Gateway;
use crate::info;
use crate::reply::failure;
use crate::scan::Scan;
use crate::take::Take;
use crate::workspace::Operation;

/// The size of a batch, unless its only command is larger.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// A command that can be part of a batch.
#[derive(Debug)]
enum Command {
    Data(Data),
    Ready(Reply),
    Session(SessionCommand),
    Info(Vec<Bytes>),
}

/// A command that a transaction can queue.
#[derive(Debug)]
enum Queued {
    Command(Command),
    Task(Box<Task>),
}

/// A command whose writes depend on what it reads.
#[derive(Debug)]
enum Task {
    Take(Take),
    /// With the stored keys that it declares.
    Script(ScriptCommand, Vec<Key>),
}

/// A transaction's commands, their outcomes and the size of those, or else the reply to `EXEC`.
type Applied = Result<(Vec<Command>, Vec<Outcome>, usize), Reply>;

/// The work for one reply.
#[derive(Debug)]
enum Step {
    Command(Command),
    Task(Box<Task>),
    Exec(Queue<Queued>),
    Scan(Scan),
    Select(Database),
    Watch(Vec<Key>),
    /// A `WATCH` that could not be parsed, with its error.
    FailedWatch(String),
    /// With its reply.
    Unwatch(Reply),
    AllowStaleReads(bool),
    Reset,
}

impl Step {
    fn ready(reply: Reply) -> Self {
        Self::Command(Command::Ready(reply))
    }

    fn error(text: impl Into<String>) -> Self {
        Self::ready(Reply::Error(text.into()))
    }
}

/// Returns the operations of each command that may be in the next batch. There is at least one.
fn next_batch(plan: &VecDeque<Step>, commands_max: usize) -> Vec<&[Op]> {
    let mut commands = Vec::new();
    let mut bytes = 0;
    for step in plan.iter().take(commands_max) {
        let Step::Command(command) = step else { break };
        let ops = if let Command::Data(data) = command { &data.ops[..] } else { &[] };
        bytes += ops.iter().map(Op::bytes).sum::<usize>();
        if bytes > BATCH_BYTES_MAX && !commands.is_empty() {
            break;
        }
        commands.push(ops);
    }
    commands
}

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct StoreHandler {
    gateway: Arc<Gateway>,
    /// The database of the next request to be planned.
    database: Database,
    /// Open between `MULTI` and `EXEC`.
    transaction: Option<Queue<Queued>>,
    plan: VecDeque<Step>,
    session: Session,
    has_failed_watch: bool,
}

/// The progress of a group's batches.
#[derive(Debug)]
struct Batches {
    /// The most commands in a batch. It is lowered when a batch turns out too large.
    commands_max: usize,
    /// Whether a batch has timed out. The rest of the group then fails at once, so that the client
    /// does not wait for one timeout after another.
    has_failed: bool,
}

impl Handler for StoreHandler {
    const SERVER: &'static str = "multi-paxos shard-store";

    fn has_data(&self) -> bool {
        let hosted = &self.gateway.hosted;
        hosted.service().is_restored() && hosted.store().map().version() > 0
    }

    fn plan(&mut self, request: Result<&mut Vec<Bytes>, String>) -> Option<Next> {
        let words = request.as_ref().map_or(0, |arguments| arguments.len());
        let is_watch = request
            .as_ref()
            .is_ok_and(|words| words.len() > 1 && words[0].eq_ignore_ascii_case(b"WATCH"));
        let request = request.and_then(|arguments| {
            if let Some(transaction) = &mut self.transaction {
                transaction.retain(arguments);
            }
            command::parse(self.database, arguments)
        });

        let next =
            matches!(request, Ok(Request::Builtin(Builtin::Close(_)))).then_some(Next::Close);
        let step = match request {
            Ok(request) => self.step(request).unwrap_or_else(|error| {
                self.transaction.iter_mut().for_each(Queue::abort);
                Step::error(error)
            }),
            Err(error) if is_watch => Step::FailedWatch(error),
            Err(error) => self.refuse(error, words),
        };
        self.plan.push_back(step);
        next
    }

    async fn answer(&mut self, connection: &mut Connection) -> io::Result<()> {
        let mut batches = Batches { commands_max: usize::MAX, has_failed: false };
        while let Some(step) = self.plan.pop_front() {
            let reply = match step {
                // Each is a commit of its own, so a pipeline of them could outlast a graceful stop.
                Step::Task(_) | Step::Exec(_) if connection.is_closing() => {
                    batches.has_failed = true;
                    Reply::Error(resp_server::STOPPING.to_owned())
                }
                // The store's futures are boxed, so that idle connections do not carry their state.
                Step::Command(command @ Command::Data(_)) => {
                    self.plan.push_front(Step::Command(command));
                    Box::pin(self.run_batch(connection, &mut batches)).await?;
                    continue;
                }
                Step::Exec(transaction) => {
                    Box::pin(self.exec(connection, transaction)).await?;
                    continue;
                }
                Step::Command(command) => self.reply(connection, command, &mut IntoIter::default()),
                Step::Task(task) => Box::pin(self.run_task(connection, *task)).await?,
                Step::Scan(scan) => {
                    let reply = Box::pin(scan.run(&self.gateway, &mut self.session)).await;
                    let (reply, bytes) = reply.unwrap_or_else(|error| (Reply::Error(error), 0));
                    connection.hold(bytes).await?;
                    reply
                }
                Step::Watch(keys) => {
                    let watch = self.gateway.hosted.store().watch(&mut self.session, keys);
                    let watched = Box::pin(watch).await;
                    self.has_failed_watch |= watched.is_err();
                    watched.map_or_else(|error| Reply::Error(failure(error)), |()| Reply::OK)
                }
                Step::FailedWatch(error) => {
                    self.has_failed_watch = true;
                    Reply::Error(error)
                }
                Step::Unwatch(reply) => {
                    self.unwatch();
                    reply
                }
                Step::Select(database) => {
                    connection.session.database = database as u8;
                    Reply::OK
                }
                Step::AllowStaleReads(allows) => {
                    self.session.allows_stale_reads = allows;
                    Reply::OK
                }
                Step::Reset => {
                    self.unwatch();
                    self.session.allows_stale_reads = false;
                    connection.session.execute(SessionCommand::Reset)
                }
            };
            connection.write(reply).await?;
        }
        Ok(())
    }
}

impl StoreHandler {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Self {
        Self {
            gateway,
            database: Database::default(),
            transaction: None,
            plan: VecDeque::new(),
            session: Session::default(),
            has_failed_watch: false,
        }
    }

    /// Returns the step for a request of this many words that could not be parsed.
    fn refuse(&mut self, error: String, words: usize) -> Step {
        match (ErrorEffect::of(&error, words), &mut self.transaction) {
            (ErrorEffect::FailsAlone, Some(transaction)) => {
                let queued = |reply| Queued::Command(Command::Ready(reply));
                Step::ready(transaction.push_error(error, queued))
            }
            (ErrorEffect::Aborts, Some(transaction)) => {
                transaction.abort();
                Step::error(error)
            }
            (ErrorEffect::Discards, transaction) => {
                *transaction = None;
                Step::Unwatch(Reply::Error(error))
            }
            (ErrorEffect::FailsAlone | ErrorEffect::Aborts, None) => Step::error(error),
        }
    }

    /// Returns the step for a request. An error aborts the open transaction.
    fn step(&mut self, request: Request) -> Result<Step, String> {
        let is_open = self.transaction.is_some();
        let command = match request {
            Request::Data(data) => Command::Data(data),
            Request::Take(take) => return Ok(self.task_step(Task::Take(take))),
            Request::Builtin(Builtin::Script(script)) => {
                let keys = script.keys().iter().map(|name| self.database.key(name)).collect();
                return Ok(self.task_step(Task::Script(script, keys)));
            }
            Request::Info(sections) => Command::Info(sections),
            Request::Builtin(Builtin::Reply(reply)) => Command::Ready(reply),
            Request::Builtin(Builtin::Session(command)) => Command::Session(command),
            // `EXEC` checks the watched keys before this would run, and then forgets them.
            Request::Unwatch if is_open => Command::Ready(Reply::OK),
            Request::Watch(_) if is_open => {
                return Ok(Step::error("ERR WATCH inside MULTI is not allowed"));
            }
            Request::Scan(_) | Request::Select(_) | Request::AllowStaleReads(_) if is_open => {
                return Err("ERR Command not allowed inside a transaction".into());
            }
            Request::Unwatch => return Ok(Step::Unwatch(Reply::OK)),
            Request::Watch(keys) => return Ok(Step::Watch(keys)),
            Request::Scan(scan) => return Ok(Step::Scan(scan)),
            Request::AllowStaleReads(allows) => return Ok(Step::AllowStaleReads(allows)),
            Request::Select(database) => {
                self.database = database;
                return Ok(Step::Select(database));
            }
            Request::Builtin(Builtin::Multi) if is_open => {
                return Ok(Step::error("ERR MULTI calls can not be nested"));
            }
            Request::Builtin(Builtin::Multi) => {
                self.transaction = Some(Queue::new(Arc::clone(&self.gateway.server.budget)));
                Command::Ready(Reply::OK)
            }
            Request::Builtin(Builtin::Exec) => {
                return Ok(Step::Exec(self.transaction.take().ok_or("ERR EXEC without MULTI")?));
            }
            Request::Builtin(Builtin::Discard) => {
                self.transaction.take().ok_or("ERR DISCARD without MULTI")?;
                return Ok(Step::Unwatch(Reply::OK));
            }
            Request::Builtin(Builtin::Reset) => {
                self.transaction = None;
                self.database = Database::default();
                return Ok(Step::Reset);
            }
            Request::Builtin(Builtin::Close(reply)) => return Ok(Step::ready(reply)),
        };

        Ok(match &mut self.transaction {
            Some(transaction) if is_open => Step::ready(transaction.push(Queued::Command(command))),
            Some(_) | None => Step::Command(command),
        })
    }

    fn task_step(&mut self, task: Task) -> Step {
        match &mut self.transaction {
            Some(transaction) => Step::ready(transaction.push(Queued::Task(Box::new(task)))),
            None => Step::Task(Box::new(task)),
        }
    }

    async fn run_task(&mut self, connection: &mut Connection, task: Task) -> io::Result<Reply> {
        let reply = match task {
            Task::Take(take) => take.serve(&self.gateway, connection).await?,
            Task::Script(script, keys) => {
                let database = connection.session.database;
                self.gateway.runner.run_step(jobs::Step::Script(script), keys, database).await
            }
        };

        self.gateway.hosted.store().catch_up(&mut self.session);
        connection.hold(reply.bytes()).await.map(|()| reply)
    }

    fn unwatch(&mut self) {
        self.session.unwatch();
        self.has_failed_watch = false;
    }

    /// Runs and answers the commands at the front of the plan, of which the first has operations.
    async fn run_batch(
        &mut self,
        connection: &mut Connection,
        batches: &mut Batches,
    ) -> io::Result<()> {
        let (commands, mut outcomes) = loop {
            let store = self.gateway.hosted.store();
            let batch = next_batch(&self.plan, batches.commands_max);
            let commands = store.batch_length(&batch);
            if batches.has_failed {
                let why = "an earlier command of this pipeline failed";
                break (commands, Err(Failure::Busy(why.into()).to_string()));
            }

            match store.execute_batch(&mut self.session, &batch[..commands]).await {
                Err(StoreError::TooLarge) if commands > 1 => batches.commands_max = commands / 2,
                Err(error) => {
                    batches.has_failed = error != StoreError::TooLarge;
                    break (commands, Err(failure(error)));
                }
                Ok(outcomes) => {
                    connection.hold(outcomes.iter().map(Outcome::bytes).sum()).await?;
                    batches.commands_max = batches.commands_max.saturating_add(1);
                    break (commands, Ok(outcomes.into_iter()));
                }
            }
        };

        for _ in 0..commands {
            let Some(Step::Command(command)) = self.plan.pop_front() else {
                unreachable!("a batch consists of commands");
            };
            let reply = match (&mut outcomes, command) {
                (Ok(outcomes), command) => self.reply(connection, command, outcomes),
                (Err(error), Command::Data(_)) => Reply::Error(error.clone()),
                (Err(_), command) => self.reply(connection, command, &mut IntoIter::default()),
            };
            connection.write(reply).await?;
        }
        Ok(())
    }

    /// Applies a transaction and writes the reply to its `EXEC`.
    async fn exec(
        &mut self,
        connection: &mut Connection,
        mut transaction: Queue<Queued>,
    ) -> io::Result<()> {
        if mem::take(&mut self.has_failed_watch) {
            transaction.abort();
        }

        let (queued, _reservation) = match transaction.finish() {
            Ok(queued) => queued,
            Err(error) => {
                self.unwatch();
                return connection.write(Reply::Error(error)).await;
            }
        };

        let applied = if queued.iter().any(|command| matches!(command, Queued::Task(_))) {
            self.apply_as_job(queued, connection.session.database).await
        } else {
            self.apply(queued).await
        };
        let (commands, outcomes, bytes) = match applied {
            Ok(applied) => applied,
            Err(reply) => return connection.write(reply).await,
        };
        connection.hold(bytes).await?;
        connection.begin_array(commands.len());

        let mut outcomes = outcomes.into_iter();
        for command in commands {
            let reply = self.reply(connection, command, &mut outcomes);
            connection.write(reply).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, queued: Vec<Queued>) -> Applied {
        let mut commands = Vec::new();
        let mut ops = Vec::new();
        for command in queued {
            let Queued::Command(command) = command else { unreachable!("a task needs a job") };
            if let Command::Data(data) = &command {
                ops.extend_from_slice(&data.ops);
            }
            commands.push(command);
        }

        match self.gateway.hosted.store().exec(&mut self.session, ops).await {
            Ok(outcomes) => {
                let bytes = outcomes.iter().map(Outcome::bytes).sum();
                Ok((commands, outcomes, bytes))
            }
            Err(StoreError::Conflict) => Err(Reply::NilArray),
            Err(error) => Err(Reply::Error(failure(error))),
        }
    }

    async fn apply_as_job(&mut self, queued: Vec<Queued>, database: u8) -> Applied {
        let watch = self.session.is_watching().then(|| self.session.clone());
        self.unwatch();

        let mut job = Job { steps: Vec::new(), keys: Vec::new(), database, watch };
        // `None` stands for the reply to the next step.
        let mut commands = Vec::new();
        for command in queued {
            let (keys, step) = match command {
                Queued::Command(Command::Data(data)) => {
                    (data.keys(), jobs::Step::Command(Operation::Data(data)))
                }
                Queued::Command(command) => {
                    commands.push(Some(command));
                    continue;
                }
                Queued::Task(task) => match *task {
                    Task::Take(take) => (take.keys(), jobs::Step::Command(Operation::Take(take))),
                    Task::Script(script, keys) => (keys, jobs::Step::Script(script)),
                },
            };
            job.keys.extend(keys);
            job.steps.push(step);
            commands.push(None);
        }

        let replies = self.gateway.runner.run(job).await;
        self.gateway.hosted.store().catch_up(&mut self.session);
        let replies =
            replies.map_err(|why| Reply::Error(why.to_string()))?.ok_or(Reply::NilArray)?;

        let bytes = replies.iter().map(Reply::bytes).sum();
        let mut replies = replies.into_iter().map(Command::Ready);
        let commands = commands.into_iter().filter_map(|it| it.or_else(|| replies.next()));
        Ok((commands.collect(), Vec::new(), bytes))
    }

    /// Returns a command's reply, taking the outcomes of its operations if it has any.
    fn reply(
        &self,
        connection: &mut Connection,
        command: Command,
        outcomes: &mut IntoIter<Outcome>,
    ) -> Reply {
        match command {
            Command::Data(data) => data
                .shape
                .reply(outcomes.take(data.ops.len()), || self.gateway.hosted.store().date()),
            Command::Ready(reply) => reply,
            Command::Session(command) => connection.session.execute(command),
            Command::Info(sections) => Reply::Verbatim(info::text(&self.gateway, &sections)),
        }
    }
}
