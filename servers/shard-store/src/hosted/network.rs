//! The real [`Environment`], on the library's group handles.

use core::hash::BuildHasher as _;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::collections::BTreeMap;
use std::hash::RandomState;
use std::sync::OnceLock;
use std::thread;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use paxos::sharding::clocks::{ClockFault, Interval, PeerReading, Timestamp};
use paxos::sharding::placement::{MAP_GROUP, MapCommand, ShardMap};
use paxos::types::capacity::Shortage;
use paxos::types::cluster::{GroupId, ReplicaId, Slot};
use paxos::{ClientError, Consistency, Group, HostService};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::clock::Clock;
use super::machine::{Machine, Machines};
use super::{CURRENT_READS, MAP_KIND, SHARD_KIND, SPAN_LOCKS};
use crate::environment::{Environment, Failure};
use crate::shard::{Command, Query, Reply, Shard};

/// The time that a shard has for a request, unless the network or the disks are slow.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// Tokio's timers are about a millisecond late, which matters only to waits up to this length.
const PRECISE_SLEEP_MAX: Duration = Duration::from_millis(10);
/// The most threads that sleep for such waits. Further waits share the ticks of tokio's timer.
const SLEEPERS_MAX: usize = 4;

type ShardGroup = Group<paxos::service::Machine<Machine>>;

/// The calls between hosts, of one byte each.
const READ_CLOCK: u8 = 3;
/// Replaces [`READ_CLOCK`] at level 1, so that a gateway that knows only level 0 cannot start to serve.
const READ_RAISED_CLOCK: u8 = 4;

/// The answer to [`READ_CLOCK`], before the [`ClockState`].
type ClockAnswer = Result<(Timestamp, Timestamp), Failure>;

#[derive(Deserialize, Serialize)]
struct ClockState {
    is_steady: bool,
    skipped: Duration,
}

/// Asks for a replica's copy of the map.
#[derive(Deserialize, Serialize)]
pub(super) struct WholeMap;

impl paxos::app::Query<ShardMap> for WholeMap {
    type Answer = ShardMap;

    fn answer(self, map: &ShardMap) -> ShardMap {
        map.clone()
    }
}

/// A real host, as the store sees it.
#[derive(Debug)]
pub struct Network {
    pub(crate) service: HostService,
    pub(super) clock: Clock,
    machines: Machines,
    shards: Mutex<BTreeMap<GroupId, ShardGroup>>,
    map: OnceLock<Group<ShardMap>>,
    random: (RandomState, AtomicU64),
    sleepers: Semaphore,
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn failure(error: ClientError) -> Failure {
    Failure { is_unknown: !matches!(error, ClientError::Rejected(_)), reason: error.to_string() }
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_vec(message).expect("a message can be encoded").into()
}

impl Network {
    pub(super) fn new(service: HostService, clock: Clock, machines: Machines) -> Self {
        Self {
            service,
            clock,
            machines,
            shards: Mutex::default(),
            map: OnceLock::new(),
            random: Default::default(),
            sleepers: Semaphore::new(SLEEPERS_MAX),
        }
    }

    pub(super) async fn shard(&self, group: GroupId) -> Result<ShardGroup, Failure> {
        let factor = self.timeout_factor();
        let stretched = |shard: ShardGroup| {
            if factor == 1 { shard } else { shard.with_timeout(COMMAND_TIMEOUT * factor) }
        };
        if let Some(shard) = self.shards.lock().get(&group) {
            return Ok(stretched(shard.clone()));
        }

        let shard = Box::pin(self.service.group(group)).await.map_err(Failure::rejected)?;
        let shard = shard.with_timeout(COMMAND_TIMEOUT);
        Ok(stretched(self.shards.lock().entry(group).or_insert(shard).clone()))
    }

    /// Drops the handles of shards that were merged away.
    pub(super) fn forget_retired(&self) {
        self.shards.lock().retain(|group, _| self.service.placement(*group).is_some());
        self.machines.forget_stopped();
    }

    pub(super) async fn map_group(&self) -> Result<&Group<ShardMap>, Failure> {
        if let Some(map) = self.map.get() {
            return Ok(map);
        }

        let map = Box::pin(self.service.group(MAP_GROUP)).await.map_err(Failure::rejected)?;
        Ok(self.map.get_or_init(|| map))
    }

    fn running(&self, group: GroupId) -> Option<Machine> {
        let group = self.service.current_id(group);
        self.service.running_node::<Machine>(group)?;
        self.machines.find(group)
    }

    fn is_voter(&self, group: GroupId) -> bool {
        let placement = self.service.placement(group).zip(self.service.id());
        placement.is_some_and(|(placement, own)| placement.voters.contains(&own))
    }

    /// Returns this host's replica, unless it is still catching up or is no longer a voter.
    pub(super) fn replica(&self, group: GroupId) -> Option<Machine> {
        self.running(group).filter(|_| self.is_voter(group))
    }

    pub(super) async fn create_map(&self) -> Result<(), Failure> {
        if self.service.placement(MAP_GROUP).is_none() {
            self.service.create(MAP_GROUP, MAP_KIND).await.map_err(Failure::rejected)?;
        }
        Ok(())
    }

    /// Reads another host's clock, and adopts the time that it has skipped.
    pub(super) async fn read_clock(&self, host: ReplicaId) -> Option<PeerReading> {
        let request = if self.allows_current_reads() { READ_RAISED_CLOCK } else { READ_CLOCK };
        let before = self.clock.date();
        let answer = self.service.call(host, encode(&request), CLOCK_TIMEOUT).await.ok()?;
        let after = self.clock.date();

        let (answer, rest) = postcard::take_from_bytes::<ClockAnswer>(&answer).ok()?;
        let (earliest, latest) = answer.ok()?;
        let ClockState { is_steady, skipped } = postcard::from_bytes(rest).ok()?;
        self.clock.skip_to(skipped);
        Some(PeerReading { readings: [before, Interval { earliest, latest }, after], is_steady })
    }

    /// Answers another host's call.
    pub(super) fn serve(&self, request: &[u8]) -> Bytes {
        match request {
            [READ_CLOCK] if self.allows_current_reads() => {
                encode(&Err::<(), _>(Failure::rejected("the cluster's level has been raised")))
            }
            [READ_CLOCK | READ_RAISED_CLOCK] => {
                let date = self.clock.date();
                let state = ClockState {
                    is_steady: self.clock.is_steady(date),
                    skipped: self.clock.skipped(),
                };
                encode(&(ClockAnswer::Ok((date.earliest, date.latest)), state))
            }
            _ => encode(&Err::<(), _>(Failure::rejected("invalid call"))),
        }
    }

    /// Applies `command`, if any, and returns a map that includes it.
    pub(super) async fn update_map(
        &self,
        map: &Group<ShardMap>,
        command: Option<MapCommand>,
    ) -> Result<ShardMap, ClientError> {
        let slot = match command {
            Some(command) => map.execute_at(command).await?.slot,
            None => Slot::ZERO,
        };

        let consistency = Consistency::AtLeast(slot);
        let read = match map.node() {
            Some(_) if self.is_voter(MAP_GROUP) => {
                map.read_with(consistency, ShardMap::clone).await
            }
            _ => map.query_with(consistency, WholeMap).await,
        };
        // The command was applied, so it must not count as rejected.
        read.map_err(
            |error| if slot == Slot::ZERO { error } else { ClientError::ReplyNotKept { slot } },
        )
    }
}

impl Environment for Network {
    fn now(&self) -> Interval {
        self.clock.now()
    }

    fn checked_now(&self) -> Result<Interval, ClockFault> {
        self.clock.checked_now()
    }

    fn skipped(&self) -> Duration {
        self.clock.skipped()
    }

    fn timeout_factor(&self) -> u32 {
        self.service.timeout_factor()
    }

    fn elapsed(&self) -> Duration {
        self.clock.elapsed()
    }

    fn sleep(&self, span: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(span)
    }

    async fn sleep_precisely(&self, span: Duration) {
        let permit = self.sleepers.try_acquire().ok().filter(|_| span <= PRECISE_SLEEP_MAX);
        // The thread fails to start only when the runtime stops.
        if permit.is_none() || spawn_blocking(move || thread::sleep(span)).await.is_err() {
            self.sleep(span).await;
        }
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn random(&self) -> u64 {
        self.random.0.hash_one(self.random.1.fetch_add(1, Ordering::Relaxed))
    }

    async fn execute(&self, group: GroupId, command: Command) -> Result<Reply, Failure> {
        self.shard(group).await?.execute(command).await.map_err(failure)
    }

    async fn query(&self, group: GroupId, query: &Query) -> Result<Reply, Failure> {
        if let Some(replica) = self.replica(group) {
            return Ok(replica.state().query(query));
        }

        let shard = self.shard(group).await?;
        let consistency = Consistency::AtLeast(Slot::ZERO);
        Box::pin(shard.query_with(consistency, query.clone())).await.map_err(failure)
    }

    async fn query_current(&self, group: GroupId, query: Query) -> Result<Reply, Failure> {
        let shard = self.shard(group).await?;
        shard.query_with(Consistency::Linearizable, query).await.map_err(failure)
    }

    fn allows_current_reads(&self) -> bool {
        self.service.level() >= CURRENT_READS
    }

    fn allows_span_locks(&self) -> bool {
        self.service.level() >= SPAN_LOCKS
    }

    async fn map(&self, command: Option<MapCommand>) -> Result<ShardMap, Failure> {
        // Without a map, this host neither serves clients nor creates shards. Rule K19.
        if command.is_none() && !self.service.is_restored() {
            return Err(Failure::rejected(
                "the host is starting, or the cluster is being restored",
            ));
        }

        Box::pin(self.update_map(self.map_group().await?, command)).await.map_err(failure)
    }

    fn shortage(&self) -> Option<Shortage> {
        self.service.shortage()
    }

    fn is_memory_filling(&self) -> bool {
        self.service.memory_usage().is_some_and(|usage| usage.is_filling())
    }

    fn is_disk_low(&self) -> bool {
        self.service.is_disk_low()
    }

    fn leads(&self, group: GroupId) -> bool {
        self.service.leads(group)
    }

    fn inspect<T>(&self, group: GroupId, look: impl FnOnce(&Shard) -> T) -> Option<T> {
        Some(look(&self.running(group)?.state()))
    }

    async fn create(&self, group: GroupId) -> Result<(), Failure> {
        self.service.create(group, SHARD_KIND).await.map_err(Failure::rejected)
    }

    async fn retire(&self, group: GroupId) -> Result<(), Failure> {
        self.service.retire(group).await.map_err(Failure::rejected)
    }

    async fn rebalance(&self) -> Result<(), Failure> {
        // A drained host may be about to leave.
        if crate::overview::has_draining_host(&self.service) {
            return Ok(());
        }
        self.service.rebalance().await.map(drop).map_err(Failure::rejected)
    }
}
