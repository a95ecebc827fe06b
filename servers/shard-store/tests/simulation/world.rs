//! Simulated hosts. Each group is an ideal log with real state machines as its replicas.
//!
//! It does everything that the library's contract allows: a command may be rejected, lost, delayed
//! beyond its timeout or applied without a reply; a replica may lag, or go back after a restart;
//! and several hosts may believe that they lead a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, select};
use paxos::core::sim::Rng;
use paxos::sharding::clocks::{ClockFault, Interval, Timestamp};
use paxos::sharding::placement::{MapCommand, ShardMap};
use paxos::types::cluster::GroupId;
use shard_store::environment::{Environment, Failure};
use shard_store::shard::{Command, Query, Reply, Restore, Shard};

use crate::executor::Executor;

pub(crate) const HOSTS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(3);
const EPOCH: Timestamp = Timestamp::from_micros(1_000_000_000);

#[derive(Default)]
pub(crate) struct Group {
    pub(crate) log: Vec<Command>,
    /// The state after the whole log.
    pub(crate) newest: Shard,
    /// Each host's replica, and the number of commands that it has applied.
    replicas: [(Shard, usize); HOSTS],
}

impl Group {
    fn catch_up(&mut self, host: usize, through: usize) -> &Shard {
        let (shard, applied) = &mut self.replicas[host];
        for command in self.log.iter().take(through).skip(*applied) {
            shard.apply(command.clone());
            *applied += 1;
        }
        shard
    }
}

pub(crate) struct World {
    pub(crate) rng: Rng,
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) retired: BTreeSet<GroupId>,
    /// Every version of the map, and the one that each host has.
    pub(crate) maps: Vec<ShardMap>,
    known_map: [usize; HOSTS],
    /// Each host leads the groups whose id plus this number is its own, modulo [`HOSTS`].
    pub(crate) rotation: [u64; HOSTS],
    pub(crate) bound: Duration,
    /// Each host's clock error in microseconds.
    pub(crate) errors: [i64; HOSTS],
    pub(crate) is_cut_off: [bool; HOSTS],
    /// The chance per thousand of each fault of a request, and the usual longest delay.
    pub(crate) fault_rate: u32,
    pub(crate) latency: Duration,
    /// A further delay of each host's commands on their way to the log.
    pub(crate) slowness: [Duration; HOSTS],
    /// The time at which the last delayed command arrives, or the last pause ends.
    pub(crate) disturbed_until: Duration,
    /// The time at which each host learns that current reads are allowed.
    pub(crate) raised_at: [Duration; HOSTS],
    pub(crate) current_reads: usize,
}

impl World {
    pub(crate) fn new(rng: Rng, bound: Duration) -> Self {
        Self {
            rng,
            groups: BTreeMap::new(),
            retired: BTreeSet::new(),
            maps: vec![ShardMap::default()],
            known_map: [0; HOSTS],
            rotation: [0; HOSTS],
            bound,
            errors: [0; HOSTS],
            is_cut_off: [false; HOSTS],
            fault_rate: 0,
            latency: Duration::from_millis(1),
            slowness: [Duration::ZERO; HOSTS],
            disturbed_until: Duration::ZERO,
            raised_at: [Duration::ZERO; HOSTS],
            current_reads: 0,
        }
    }

    /// Restarts a host's replicas from a snapshot or from an empty state.
    pub(crate) fn restart(&mut self, host: usize) {
        self.known_map[host] = 0;
        for group in self.groups.values_mut() {
            let mut restore = Restore::default();
            group.newest.snapshot().for_each(|chunk| restore.push(&chunk).expect("it decodes"));
            let restored = restore.finish().expect("it is complete");
            assert_eq!(restored, group.newest, "a snapshot restores another state");
            group.replicas[host] =
                if self.rng.chance(700) { (restored, group.log.len()) } else { Default::default() };
        }
    }

    pub(crate) fn disturb_until(&mut self, end: Duration) {
        self.disturbed_until = self.disturbed_until.max(end);
    }

    fn strikes(&mut self) -> bool {
        self.rng.chance(self.fault_rate)
    }

    fn delay(&mut self) -> Duration {
        let longest = match (self.strikes(), self.rng.below(8)) {
            (false, _) => self.latency,
            (true, 0) => TIMEOUT * 4,
            (true, _) => self.latency * 30,
        };
        self.rng.duration(Duration::from_micros(20), longest)
    }

    /// Returns how many of `newest` entries a replica has applied now.
    fn lagging(&mut self, host: usize, newest: usize) -> usize {
        match (self.is_cut_off[host], self.fault_rate > 0 && self.rng.chance(500)) {
            (true, _) => 0,
            (false, true) => self.rng.between(0, newest as u64) as usize,
            (false, false) => newest,
        }
    }

    fn replica(&mut self, host: usize, group: GroupId) -> Option<&Shard> {
        let through = self.lagging(host, self.groups.get(&group)?.log.len());
        Some(self.groups.get_mut(&group)?.catch_up(host, through))
    }
}

/// One host's view of the world.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) id: usize,
    pub(crate) executor: Executor,
    pub(crate) world: Arc<Mutex<World>>,
}

impl Host {
    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Makes a change at most once, even if this host stops first.
    async fn replicate<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut World) -> Option<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let (rejected, lost, unanswered, there, back) = {
            let mut world = self.world();
            let rejected = world.is_cut_off[self.id] || world.strikes();
            (rejected, world.strikes(), world.strikes(), world.delay(), world.delay())
        };
        let there = there + self.world().slowness[self.id];
        if there > self.world().latency {
            self.world().disturb_until(self.elapsed() + there);
        }
        let (host, (sender, reply)) = (self.clone(), oneshot::channel());
        self.executor.spawn(None, async move {
            host.sleep(there).await;
            let result = if rejected || lost { None } else { change(&mut host.world()) };
            host.sleep(back).await;
            if !lost && !unanswered {
                drop(sender.send(result));
            }
        });
        match select(reply, Box::pin(self.sleep(TIMEOUT))).await {
            Either::Left((Ok(result), _)) => result.ok_or_else(|| Failure::rejected("no leader")),
            Either::Left(_) | Either::Right(_) => {
                Err(Failure { is_unknown: true, reason: "no reply".into() })
            }
        }
    }
}

impl Environment for Host {
    fn now(&self) -> Interval {
        let (truth, world) = (EPOCH.after(self.elapsed()).micros(), self.world());
        let reading = Timestamp::from_micros(truth.saturating_add_signed(world.errors[self.id]));
        Interval::around(reading, world.bound)
    }

    fn checked_now(&self) -> Result<Interval, ClockFault> {
        Ok(self.now())
    }

    fn elapsed(&self) -> Duration {
        self.executor.now()
    }

    async fn sleep(&self, span: Duration) {
        self.executor.sleep(span).await;
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.executor.spawn(Some(self.id), task);
    }

    fn random(&self) -> u64 {
        self.world().rng.bits()
    }

    async fn execute(&self, id: GroupId, command: Command) -> Result<Reply, Failure> {
        let append = move |world: &mut World| {
            let group = world.groups.get_mut(&id)?;
            group.log.push(command.clone());
            Some((group.newest.apply(command), group.log.len()))
        };
        let (reply, slot) = self.replicate(append).await?;
        if let Some(group) = self.world().groups.get_mut(&id) {
            group.catch_up(self.id, slot);
        }
        Ok(reply)
    }

    async fn query(&self, group: GroupId, query: &Query) -> Result<Reply, Failure> {
        // A host without a replica, as after a move, asks another.
        let is_remote = self.world().strikes();
        if is_remote {
            let delay = self.world().delay().min(TIMEOUT);
            self.sleep(delay).await;
        }
        let host = (self.id + usize::from(is_remote)) % HOSTS;
        let reply = self.world().replica(host, group).map(|shard| shard.query(query));
        reply.ok_or_else(|| Failure::rejected("no such group"))
    }

    async fn query_current(&self, id: GroupId, query: Query) -> Result<Reply, Failure> {
        // The oldest state that a linearizable read may see.
        let index = self.world().groups.get(&id).map(|group| group.log.len());
        let index = self.replicate(move |_| index).await?;

        let mut world = self.world();
        world.current_reads += 1;
        let group = world.groups.get_mut(&id).ok_or_else(|| Failure::rejected("it is retired"))?;
        Ok(group.catch_up(self.id, index).query(&query))
    }

    fn allows_current_reads(&self) -> bool {
        self.elapsed() >= self.world().raised_at[self.id]
    }

    fn allows_span_locks(&self) -> bool {
        self.allows_current_reads()
    }

    async fn map(&self, command: Option<MapCommand>) -> Result<ShardMap, Failure> {
        let mut applied = 0;
        if let Some(command) = command {
            let append = move |world: &mut World| {
                let mut map = world.maps.last()?.clone();
                map.change(command);
                world.maps.push(map);
                Some(world.maps.len() - 1)
            };
            applied = self.replicate(append).await?;
        }
        let mut world = self.world();
        let newest = world.maps.len() - 1;
        let known = world.lagging(self.id, newest).max(applied).max(world.known_map[self.id]);
        world.known_map[self.id] = known;
        Ok(world.maps[known].clone())
    }

    fn leads(&self, group: GroupId) -> bool {
        (group.number() + self.world().rotation[self.id]) as usize % HOSTS == self.id
    }

    fn inspect<T>(&self, group: GroupId, look: impl FnOnce(&Shard) -> T) -> Option<T> {
        self.world().replica(self.id, group).map(look)
    }

    async fn create(&self, group: GroupId) -> Result<(), Failure> {
        self.replicate(move |world| {
            (!world.retired.contains(&group)).then(|| _ = world.groups.entry(group).or_default())
        })
        .await
    }

    async fn retire(&self, group: GroupId) -> Result<(), Failure> {
        let retire = move |world: &mut World| {
            world.groups.remove(&group);
            world.retired.insert(group);
            Some(())
        };
        self.replicate(retire).await
    }

    fn rebalance(&self) -> impl Future<Output = Result<(), Failure>> {
        core::future::ready(Ok(()))
    }
}
