//! Runs the steps of jobs, which are scripts and moves between lists, in a [`Scratch`].

use std::collections::BTreeSet;
use std::future::ready;

use bytes::Bytes;
use paxos::sharding::placement::Span;
use resp_server::builtin::Builtin;
use resp_server::failure::Failure;
use resp_server::jobs::{self, Claim, Step, Verdict};
use resp_server::limits::LONG_REPLY_BYTES_MAX;
use resp_server::resp::Reply;
use resp_server::scan::{Filter, PAGE_KEYS};
use resp_server::script::NOT_IN_SCRIPTS;
use shard_store::key::{self, Database, Key};
use shard_store::op::{Action, Op, Outcome};
use shard_store::{Network, Scratch, Session, Store, StoreError};

use crate::command::{self, Data, Request};
use crate::reply::classify;
use crate::scan::Scan;
use crate::take::Take;

/// A command that a job can run.
#[derive(Debug)]
pub(crate) enum Operation {
    Data(Data),
    Take(Take),
    Keys(Span, Filter),
}

#[derive(Debug)]
pub(crate) struct Workspace(Scratch<Network>);

impl Workspace {
    async fn run_data(&mut self, data: &Data) -> Result<Reply, StoreError> {
        self.0.load(data.keys()).await?;
        let mut outcomes = Vec::new();
        for op in &data.ops {
            outcomes.push(self.0.run(op.clone()).await?);
        }
        Ok(data.shape.reply(outcomes.into_iter(), || self.0.date()))
    }

    /// Lists the stored keys, corrected by the job's own writes.
    async fn list_keys(&mut self, span: &Span, filter: &Filter) -> Result<Reply, StoreError> {
        let is_wanted = |key: &Key| span.contains(key) && filter.accepts(&key::name(key), "");
        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        let mut next = Some(span.start.clone());
        while let Some(start) = next {
            let page = self.0.list(span, start, PAGE_KEYS).await?;
            for key in page.entries.into_iter().map(|(key, _)| key).filter(is_wanted) {
                bytes += key.len() + size_of::<Reply>();
                keys.insert(key);
            }
            if bytes > LONG_REPLY_BYTES_MAX {
                return Err(StoreError::TooLarge);
            }
            next = page.next;
        }

        for key in self.0.keys().into_iter().filter(is_wanted) {
            if self.0.run(Op { key: key.clone(), action: Action::Kind }).await? == Outcome::Nil {
                keys.remove(&key);
            } else {
                keys.insert(key);
            }
        }
        Ok(Reply::Array(keys.iter().map(key::name).map(Reply::Bulk).collect()))
    }
}

impl jobs::Workspace for Workspace {
    type Store = Store<Network>;
    type Command = Operation;
    type Watch = Session;

    #[expect(clippy::wildcard_enum_match_arm, reason = "scripts may use only these commands")]
    fn parse(database: u8, request: &mut [Bytes]) -> Result<Step<Operation>, String> {
        let database = if database == 0 { Database::Hashed } else { Database::Ordered };
        Ok(match command::parse(database, request)? {
            Request::Data(data) => Step::Command(Operation::Data(data)),
            Request::Take(take) => Step::Command(Operation::Take(take)),
            Request::Scan(Scan::Keys(span, filter)) => Step::Command(Operation::Keys(span, filter)),
            Request::Builtin(Builtin::Reply(reply)) => Step::Ready(reply),
            _ => return Err(NOT_IN_SCRIPTS.into()),
        })
    }

    fn is_read(operation: &Operation) -> bool {
        match operation {
            Operation::Data(data) => data.ops.iter().all(Op::is_read),
            Operation::Take(_) => false,
            Operation::Keys(..) => true,
        }
    }

    async fn open(store: &Store<Network>, keys: Vec<Key>, claim: Claim) -> Result<Self, Failure> {
        store.begin(keys, claim).await.map(Self).map_err(classify)
    }

    fn now(&mut self) -> impl Future<Output = Result<u64, Failure>> {
        ready(Ok(self.0.date()))
    }

    async fn run(&mut self, operation: &Operation) -> Result<Reply, Failure> {
        let reply = match operation {
            Operation::Data(data) => self.run_data(data).await,
            Operation::Take(take) => take.run(&mut self.0).await,
            Operation::Keys(span, filter) => self.list_keys(span, filter).await,
        };
        reply.map_err(classify)
    }

    fn keys(&self) -> Vec<Key> {
        self.0.keys()
    }

    async fn commit(self, watcher: Option<&Session>) -> Result<Verdict, Failure> {
        self.0.commit(watcher).await.map_err(classify)
    }

    fn abandon(self) -> impl Future<Output = bool> {
        self.0.abandon();
        ready(false)
    }
}
