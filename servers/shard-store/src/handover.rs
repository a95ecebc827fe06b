//! Runs the library's placement loop for the store, and copies the data of a split.

use core::time::Duration;
use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use paxos::sharding::clocks::Timestamp;
use paxos::sharding::placement::{self, MapCommand, Plan, ShardMap, Shards};
use paxos::types::cluster::GroupId;

use crate::environment::{Environment, Failure};
use crate::merge::Timers;
use crate::shard::{Command, Export, Refusal, Reply, Rows, Step};
use crate::store::Store;

/// The time between two steps of the placement loop.
const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// The pause and the number of tries while a new group starts and elects a leader.
const BEGIN_PAUSE: Duration = Duration::from_millis(50);
const BEGIN_TRIES: u32 = 40;
/// The passes before the freeze. Each sends only what was written during the one before.
const EARLY_PASSES: usize = 3;
/// In place of a plan's number. A new shard needs none, because it adopts a span only once.
const UNNUMBERED: u64 = 0;

fn missing(source: GroupId) -> Failure {
    Failure::rejected(format!("this host does not have the span of {source}"))
}

/// How keys are divided among shards.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The boundaries between the shards of a new cluster.
    pub boundaries: Vec<Vec<u8>>,
    /// A shard is split when its keys and newest values exceed this size.
    pub split_bytes: usize,
}

/// One host's part in creating, splitting, merging and moving shards.
#[derive(Debug)]
pub struct Placer<E> {
    store: Store<E>,
    pub(crate) layout: Layout,
    pub(crate) timers: Mutex<Timers>,
    /// The size at which each shard was last searched in vain for a boundary.
    unsplittable: Mutex<BTreeMap<GroupId, usize>>,
}

impl<E: Environment> Placer<E> {
    /// Runs until it is dropped.
    pub async fn run(store: Store<E>, layout: Layout) {
        let placer =
            Self { store, layout, timers: Mutex::default(), unsplittable: Mutex::default() };
        loop {
            if let Err(error) = placement::step(&placer, &placer.layout.boundaries).await {
                tracing::debug!(%error, "a placement step failed; retrying");
            }
            if placer.env().allows_current_reads()
                && let Err(error) = placement::merge_step(&placer).await
            {
                tracing::debug!(%error, "a merge failed; retrying");
            }
            placer.env().sleep(STEP_INTERVAL).await;
        }
    }

    pub(crate) fn env(&self) -> &E {
        self.store.environment()
    }

    /// Returns the number under which a split's steps are sent. Below level 1 they have none.
    fn number(&self, plan: &Plan) -> u64 {
        if self.env().allows_current_reads() { plan.target.number() } else { UNNUMBERED }
    }

    /// Fails while a backup would make the source refuse the freeze, so that no copy is wasted.
    pub(crate) fn check_not_held(&self, source: GroupId, start: &[u8]) -> Result<(), Failure> {
        let checked = self.env().inspect(source, |shard| shard.check_not_held(start));
        checked.unwrap_or(Ok(())).map_err(Failure::rejected)
    }

    /// Returns the span that a plan has frozen, from this host's replica.
    pub(crate) fn export(
        &self,
        source: GroupId,
        number: u64,
        start: &[u8],
    ) -> Result<Export, Failure> {
        self.env()
            .inspect(source, |shard| shard.export(number, start))
            .flatten()
            .ok_or_else(|| missing(source))
    }

    /// Applies one step of a plan. Returns false if the target has adopted its span already.
    pub(crate) async fn send(
        &self,
        group: GroupId,
        number: u64,
        step: Step,
    ) -> Result<bool, Failure> {
        let command = if number == UNNUMBERED {
            Command::Handover(step)
        } else {
            Command::Planned(number, step)
        };
        match self.env().execute(group, command).await? {
            Reply::Refused(Refusal::Adopted) => Ok(false),
            Reply::Refused(refusal) => Err(Failure::rejected(refusal)),
            Reply::Done
            | Reply::Outcomes(..)
            | Reply::Page(..)
            | Reply::Verdict(_)
            | Reply::Keys(_)
            | Reply::Holders(_) => Ok(true),
        }
    }

    async fn begin(&self, target: GroupId, copy: u64) -> Result<bool, Failure> {
        for _ in 1..BEGIN_TRIES {
            match self.send(target, UNNUMBERED, Step::Begin(copy)).await {
                Err(failure) if !failure.is_unknown => self.env().sleep(BEGIN_PAUSE).await,
                outcome => return outcome,
            }
        }
        self.send(target, UNNUMBERED, Step::Begin(copy)).await
    }

    /// Sends each chunk once and after the one before it, so the target has a prefix of them.
    async fn import(
        &self,
        (source, target): (GroupId, GroupId),
        copy: u64,
        chunks: impl Iterator<Item = Bytes>,
    ) -> Result<(), Failure> {
        for chunk in chunks {
            if !self.env().leads(source) {
                return Err(Failure::rejected(format!("{source} has another leader")));
            }
            self.send(target, UNNUMBERED, Step::Import(copy, chunk)).await?;
        }
        Ok(())
    }

    /// Copies the span, freezes it, and copies what has changed meanwhile.
    async fn split(&self, source: GroupId, plan: &Plan, copy: u64) -> Result<(), Failure> {
        let env = self.env();
        let start = &plan.span.start;
        let groups = (source, plan.target);
        let number = self.number(plan);
        let mut copied = Rows::new();
        for _ in 0..EARLY_PASSES {
            let rows = env
                .inspect(source, |shard| shard.rows_from(start))
                .ok_or_else(|| missing(source))?;
            self.import(groups, copy, Export::early_pass(&copied, &rows)).await?;
            copied = rows;
        }

        let frozen_at = env.elapsed();
        self.send(source, number, Step::Freeze(start.clone())).await?;
        let mut export = self.export(source, number, start)?;
        self.import(groups, copy, export.last_pass(&copied)).await?;
        self.send(plan.target, UNNUMBERED, Step::Adopt(copy, plan.span.clone(), export.clock))
            .await?;
        let frozen_ms = env.elapsed().saturating_sub(frozen_at).as_millis();
        tracing::info!(keys = copied.len(), frozen_ms, "split {source} into {}", plan.target);
        Ok(())
    }
}

impl<E: Environment> Shards for Placer<E> {
    type Error = Failure;

    async fn map(&self, command: Option<MapCommand>) -> Result<ShardMap, Failure> {
        let map = self.env().map(command).await?;
        self.store.learn(&map);
        Ok(map)
    }

    fn leads(&self, group: GroupId) -> bool {
        self.env().leads(group)
    }

    fn split_key(&self, group: GroupId) -> Option<Vec<u8>> {
        let limit = self.layout.split_bytes;
        let bytes = self.env().inspect(group, |shard| shard.usage().bytes)?;
        let tried = self.unsplittable.lock().get(&group).copied();
        if bytes <= limit || tried.is_some_and(|tried| tried.abs_diff(bytes) <= limit / 16) {
            return None;
        }

        let key = self.env().inspect(group, |shard| shard.split_key(limit))?;
        match key {
            Some(_) => self.unsplittable.lock().remove(&group),
            None => self.unsplittable.lock().insert(group, bytes),
        };
        key
    }

    async fn hand_over(&self, plan: &Plan) -> Result<(), Failure> {
        if let Some(source) = plan.source {
            self.check_not_held(source, &plan.span.start)?;
        }

        let copy = self.env().random();
        self.env().create(plan.target).await?;
        if !self.begin(plan.target, copy).await? {
            return Ok(());
        }
        if let Some(source) = plan.source {
            return self.split(source, plan, copy).await;
        }

        self.send(plan.target, UNNUMBERED, Step::Adopt(copy, plan.span.clone(), Timestamp::ZERO))
            .await
            .map(drop)
    }

    async fn release(&self, plan: &Plan) -> Result<(), Failure> {
        let Some(source) = plan.source else { return Ok(()) };
        self.send(source, self.number(plan), Step::Release(plan.span.start.clone())).await.map(drop)
    }

    async fn rebalance(&self) -> Result<(), Failure> {
        self.env().rebalance().await
    }
}
