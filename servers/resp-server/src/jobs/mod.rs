//! Jobs: atomic sequences of steps whose writes depend on what they read, such as scripts.
//!
//! A job runs on a private [`Workspace`]. Its effects are then committed, if what it read is
//! unchanged; otherwise it runs again with its keys reserved. A server's waiting jobs that share
//! keys run as one batch, so a busy key costs one commit for all of them.
//!
//! No check of keys can notice that another client has created one. So a job that has listed keys
//! and written runs again, alone, while nobody else may write to its database.
//!
//! # Invariants
//!
//! - A job's replies are released only after the commit that checked its reads.
//! - A job runs again only if its last commit certainly had no effect.

mod batch;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;
use std::{fmt, mem};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::failure::Failure;
use crate::limits::CONTENTION_TIMEOUT;
use crate::resp::Reply;
use crate::script::{Cache, Eval, ScriptCommand};

/// The most batches in progress on one server, and the most jobs in one.
const BATCHES_MAX: usize = 64;
const BATCH_JOBS_MAX: usize = 256;

/// A private copy of the keys that a batch uses, with its uncommitted writes.
pub trait Workspace: Send + Sized + 'static {
    /// A handle to the replicated store.
    type Store: Send + Sync;
    /// A parsed command on keys.
    type Command: Send + Sync;
    /// The keys that a client watches.
    type Watch: Send + Sync;

    /// Parses a command that a script calls. The error is the reply.
    fn parse(database: u8, request: &mut [Bytes]) -> Result<Step<Self::Command>, String>;

    /// Returns whether a command never writes.
    fn is_read(command: &Self::Command) -> bool;

    /// Loads the keys, and keeps other writers away from what it claims until the end.
    fn open(
        store: &Self::Store,
        keys: Vec<Bytes>,
        claim: Claim,
    ) -> impl Future<Output = Result<Self, Failure>> + Send;

    /// Returns the time, in milliseconds since 1970. It stands still.
    fn now(&mut self) -> impl Future<Output = Result<u64, Failure>>;

    /// Runs a command on the copy, and loads the keys that are missing.
    fn run(&mut self, command: &Self::Command) -> impl Future<Output = Result<Reply, Failure>>;

    /// Returns the keys that have been loaded.
    fn keys(&self) -> Vec<Bytes>;

    /// Applies the writes atomically, unless a loaded or a watched key has changed.
    fn commit(
        self,
        watch: Option<&Self::Watch>,
    ) -> impl Future<Output = Result<Verdict, Failure>> + Send;

    /// Discards the writes after a failure. Returns whether outdated keys or a slow cluster may
    /// have caused that, so that the jobs should run again.
    fn abandon(self) -> impl Future<Output = bool> + Send;
}

/// What a batch keeps other writers away from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Claim {
    /// Nothing, because a conflict is unlikely.
    None,
    /// Its keys, because they are contended.
    Keys,
    /// All keys of this database, also those that do not exist. The commit checks that this has held.
    Database(u8),
}

/// The result of a commit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// The writes are applied.
    Committed,
    /// A loaded key has changed.
    Stale,
    /// A watched key has changed.
    WatchFailed,
    /// It has listed keys and written, which needs [`Claim::Database`].
    NeedsDatabase,
}

/// The work for one reply.
#[derive(Debug)]
pub enum Step<C> {
    /// A command on keys.
    Command(C),
    /// A script, or a command on the cache of scripts.
    Script(ScriptCommand),
    /// A reply that needs no keys.
    Ready(Reply),
}

/// A step whose script has been looked up.
enum Resolved<C> {
    Command(C),
    Script(Eval, Bytes),
    Ready(Reply),
}

/// A request for [`Runner::run`].
#[derive(Debug)]
pub struct Job<W: Workspace> {
    /// The steps, in order.
    pub steps: Vec<Step<W::Command>>,
    /// The keys that the steps are known to use.
    pub keys: Vec<Bytes>,
    /// The database of the scripts.
    pub database: u8,
    /// The keys that must not have changed.
    pub watch: Option<W::Watch>,
}

/// One reply for each step, or `None` if a watched key has changed.
pub type Replies = Option<Vec<Reply>>;

/// A job that has no reply yet.
struct Pending<W: Workspace> {
    steps: Vec<Resolved<W::Command>>,
    keys: Vec<Bytes>,
    database: u8,
    watch: Option<W::Watch>,
    deadline: Instant,
    claim: Claim,
    /// Whether it needs a batch of its own.
    is_solitary: bool,
    sender: oneshot::Sender<Result<Replies, Failure>>,
}

impl<W: Workspace> Pending<W> {
    fn finish(self, result: Result<Replies, Failure>) {
        // The server may have closed the connection.
        let _ = self.sender.send(result);
    }
}

struct Queue<W: Workspace> {
    waiting: VecDeque<Pending<W>>,
    /// The keys of the batches in progress.
    busy: BTreeSet<Bytes>,
    batches: usize,
}

impl<W: Workspace> Queue<W> {
    /// Takes the oldest job that can run, and those that share keys with it. No job overtakes an
    /// older one on any key.
    fn next_batch(&mut self) -> Option<(Vec<Pending<W>>, BTreeSet<Bytes>)> {
        let mut jobs: Vec<Pending<W>> = Vec::new();
        let mut keys = BTreeSet::new();
        let mut awaited = BTreeSet::new();
        for job in mem::take(&mut self.waiting) {
            let uses = |keys: &BTreeSet<Bytes>| job.keys.iter().any(|key| keys.contains(key));
            let fits = jobs.first().is_none_or(|first| {
                !first.is_solitary && !job.is_solitary && jobs.len() < BATCH_JOBS_MAX && uses(&keys)
            });

            if fits && !uses(&self.busy) && !uses(&awaited) {
                keys.extend(job.keys.iter().cloned());
                jobs.push(job);
            } else {
                awaited.extend(job.keys.iter().cloned());
                self.waiting.push_back(job);
            }
        }
        (!jobs.is_empty()).then_some((jobs, keys))
    }
}

/// Runs the jobs of one server. Each connection has at most one.
pub struct Runner<W: Workspace> {
    store: W::Store,
    scripts: Cache,
    queue: Mutex<Queue<W>>,
}

impl<W: Workspace> fmt::Debug for Runner<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner").finish_non_exhaustive()
    }
}

impl<W: Workspace> Runner<W> {
    /// Returns a runner without jobs.
    pub fn new(store: W::Store) -> Arc<Self> {
        let queue = Queue { waiting: VecDeque::new(), busy: BTreeSet::new(), batches: 0 };
        Arc::new(Self { store, scripts: Cache::default(), queue: Mutex::new(queue) })
    }

    /// Runs a job of one step, and returns its reply.
    pub async fn run_step(
        self: &Arc<Self>,
        step: Step<W::Command>,
        keys: Vec<Bytes>,
        database: u8,
    ) -> Reply {
        match self.run(Job { steps: vec![step], keys, database, watch: None }).await {
            Ok(replies) => replies.and_then(|mut it| it.pop()).expect("the job watches nothing"),
            Err(failure) => Reply::Error(failure.to_string()),
        }
    }

    /// Runs a job atomically.
    pub async fn run(self: &Arc<Self>, job: Job<W>) -> Result<Replies, Failure> {
        let mut steps = Vec::new();
        for step in job.steps {
            steps.push(match step {
                Step::Command(command) => Resolved::Command(command),
                Step::Ready(reply) => Resolved::Ready(reply),
                Step::Script(command) => match self.scripts.resolve(command).await {
                    Ok((eval, text)) => Resolved::Script(eval, text),
                    Err(reply) => Resolved::Ready(reply),
                },
            });
        }
        if let ([Resolved::Ready(reply)], None) = (&steps[..], &job.watch) {
            return Ok(Some(vec![reply.clone()]));
        }

        let (sender, receiver) = oneshot::channel();
        self.enqueue(Pending {
            steps,
            keys: job.keys,
            database: job.database,
            is_solitary: job.watch.is_some(),
            watch: job.watch,
            deadline: Instant::now() + CONTENTION_TIMEOUT,
            claim: Claim::None,
            sender,
        });
        receiver.await.unwrap_or_else(|_| Err(Failure::Unknown("the job was interrupted".into())))
    }

    fn enqueue(self: &Arc<Self>, job: Pending<W>) {
        let mut queue = self.lock();
        let must_wait = job.keys.iter().any(|key| queue.busy.contains(key));
        queue.waiting.push_back(job);
        if !must_wait {
            self.start_batches(&mut queue);
        }
    }

    fn start_batches(self: &Arc<Self>, queue: &mut Queue<W>) {
        while queue.batches < BATCHES_MAX
            && let Some((jobs, keys)) = queue.next_batch()
        {
            queue.batches += 1;
            queue.busy.extend(keys.iter().cloned());

            let runner = Arc::clone(self);
            tokio::spawn(async move {
                let unfinished = batch::attempt(&runner.store, jobs, &keys).await;
                let mut queue = runner.lock();
                queue.batches -= 1;
                for key in &keys {
                    queue.busy.remove(key);
                }
                unfinished.into_iter().rev().for_each(|job| queue.waiting.push_front(job));
                runner.start_batches(&mut queue);
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue<W>> {
        self.queue.lock()
    }
}
