//! The real [`Environment`]: sends each request to this host's replica, or to a host that has one.

use core::hash::BuildHasher as _;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::collections::BTreeMap;
use std::hash::RandomState;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::future::BoxFuture;
use paxos::placement::{MAP_GROUP, MapCommand, ShardMap};
use paxos::time::{ClockFault, Interval, Timestamp};
use paxos::{
    Client, ClientError, Consistency, GroupId, HostService, Leadership, Node, ReplicaId, Slot,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::clock::Clock;
use super::machine::Machine;
use super::{MAP_KIND, SHARD_KIND};
use crate::environment::{Environment, Failure};
use crate::shard::{Command, Query, Reply, Shard};
use crate::store::lock;

/// The time that a group has for a command, and that another host has for a call.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_millis(3300);
const CLOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// The state machines that were started on this host, until [`Network::refresh`] takes them.
pub(super) type Started = Arc<Mutex<BTreeMap<GroupId, Machine>>>;

/// A call between hosts. Its answer is a `Result` with a [`Failure`].
#[derive(Debug, Deserialize, Serialize)]
enum Request {
    Execute(GroupId, Command),
    Query(GroupId, Query),
    Map(Option<MapCommand>),
    Clock,
}

/// This host's replica of a shard.
#[derive(Debug)]
struct Replica {
    node: Arc<Node<Machine>>,
    client: Client<Machine>,
    machine: Machine,
}

/// A real host, as the store sees it.
#[derive(Debug)]
pub struct Network {
    pub(crate) service: HostService,
    pub(super) clock: Clock,
    started: Started,
    replicas: Mutex<BTreeMap<GroupId, Arc<Replica>>>,
    map_leadership: Mutex<bool>,
    /// Selects the host to ask first, and changes whenever one fails.
    failures: AtomicU64,
    random: (RandomState, AtomicU64),
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn failure(error: ClientError) -> Failure {
    Failure { is_unknown: !matches!(error, ClientError::Rejected(_)), reason: error.to_string() }
}

fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_stdvec(message).expect("a message can be encoded").into()
}

fn is_leader<M: paxos::StateMachine>(node: &Node<M>) -> bool {
    matches!(*node.leadership().borrow(), Leadership::Leads(_))
}

impl Network {
    pub(super) fn new(service: HostService, clock: Clock, started: Started) -> Self {
        let (replicas, map_leadership, failures, random) = Default::default();
        Self { service, clock, started, replicas, map_leadership, failures, random }
    }

    /// Notes the replicas that have started here, and drops those that have stopped or moved away.
    pub(super) async fn refresh(&self) {
        let started = core::mem::take(&mut *lock(&self.started));
        for (group, machine) in started {
            if let Ok(node) = self.service.node::<Machine>(group).await {
                let client = node.client().with_timeout(COMMAND_TIMEOUT);
                lock(&self.replicas).insert(group, Arc::new(Replica { node, client, machine }));
            } else if self.is_voter(group) {
                // A start that is being retried still reports its earlier failure.
                lock(&self.started).entry(group).or_insert(machine);
            }
        }
        lock(&self.replicas).retain(|_, replica| replica.node.status().stopped.is_none());
        let mut leads = false;
        if self.is_voter(MAP_GROUP) {
            let map = self.service.app::<ShardMap>(MAP_GROUP).await;
            leads = map.is_ok_and(|map| is_leader(map.node()));
        }
        *lock(&self.map_leadership) = leads;
    }

    fn is_voter(&self, group: GroupId) -> bool {
        let placement = self.service.placement(group).zip(self.service.id());
        placement.is_some_and(|(placement, own)| placement.voters.contains(&own))
    }

    /// Returns this host's replica, unless it is still catching up or is no longer a voter.
    fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        let replica = lock(&self.replicas).get(&group).cloned();
        replica.filter(|_| self.is_voter(group))
    }

    pub(super) async fn create_map(&self) -> Result<(), Failure> {
        if self.service.placement(MAP_GROUP).is_none() {
            self.service.create(MAP_GROUP, MAP_KIND).await.map_err(Failure::rejected)?;
        }
        Ok(())
    }

    /// Returns this host's reading, another's, and this host's again.
    pub(super) async fn read_clock(&self, host: ReplicaId) -> Result<[Interval; 3], Failure> {
        let before = self.clock.now();
        let (earliest, latest) = self.call(host, encode(&Request::Clock), CLOCK_TIMEOUT).await?;
        Ok([before, Interval { earliest, latest }, self.clock.now()])
    }

    /// Answers another host's call.
    pub(super) async fn serve(&self, request: Bytes) -> Bytes {
        let absent = |group| Failure::rejected(format!("{group} is not running on its host yet"));
        let replica = |group| self.replica(group).ok_or_else(|| absent(group));
        match postcard::from_bytes(&request) {
            Ok(Request::Execute(group, command)) => encode(&match replica(group) {
                Ok(replica) => replica.client.execute(command).await.map_err(failure),
                Err(failure) => Err(failure),
            }),
            Ok(Request::Query(group, query)) => {
                encode(&replica(group).map(|replica| replica.machine.state().query(&query)))
            }
            Ok(Request::Map(command)) => encode(&self.local_map(command).await),
            Ok(Request::Clock) => {
                let now = self.clock.now();
                encode(&Ok::<(Timestamp, Timestamp), Failure>((now.earliest, now.latest)))
            }
            Err(error) => {
                encode(&Err::<(), _>(Failure::rejected(format!("invalid call: {error}"))))
            }
        }
    }

    async fn local_map(&self, command: Option<MapCommand>) -> Result<ShardMap, Failure> {
        let map = self.service.app::<ShardMap>(MAP_GROUP).await.map_err(Failure::rejected)?;
        if let Some(command) = command {
            map.execute(command).await.map_err(failure)?;
        }
        map.read_with(Consistency::AtLeast(Slot::ZERO), ShardMap::clone).await.map_err(failure)
    }

    async fn call<T: DeserializeOwned>(
        &self,
        host: ReplicaId,
        request: Bytes,
        timeout: Duration,
    ) -> Result<T, Failure> {
        let answer = self.service.call(host, request, timeout).await;
        let answer = answer.map_err(|error| Failure {
            is_unknown: error.is_unknown(),
            reason: error.to_string(),
        })?;
        let invalid =
            |error| Failure { is_unknown: true, reason: format!("invalid answer: {error}") };
        postcard::from_bytes(&answer).map_err(invalid)?
    }

    /// Asks a group's other hosts in turn, until one may have acted on the request.
    async fn remote<T: DeserializeOwned>(
        &self,
        group: GroupId,
        request: Request,
    ) -> Result<T, Failure> {
        let mut hosts = self.service.placement(group).map(|of| of.voters).unwrap_or_default();
        hosts.retain(|host| Some(*host) != self.service.id());
        let first = group.number().wrapping_add(self.failures.load(Ordering::Relaxed));
        let first = (first as usize).checked_rem(hosts.len()).unwrap_or(0);
        hosts.rotate_left(first);
        let (request, mut last) =
            (encode(&request), Failure::rejected(format!("{group} is starting")));
        for host in hosts {
            match self.call(host, request.clone(), CALL_TIMEOUT).await {
                Ok(answer) => return Ok(answer),
                Err(failure) if failure.is_unknown => {
                    self.failures.fetch_add(1, Ordering::Relaxed);
                    return Err(failure);
                }
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }
}

impl Environment for Network {
    fn now(&self) -> Interval {
        self.clock.now()
    }

    fn checked_now(&self) -> Result<Interval, ClockFault> {
        self.clock.checked_now()
    }

    fn elapsed(&self) -> Duration {
        self.clock.elapsed()
    }

    fn sleep(&self, span: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(span)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn random(&self) -> u64 {
        self.random.0.hash_one(self.random.1.fetch_add(1, Ordering::Relaxed))
    }

    async fn execute(&self, group: GroupId, command: Command) -> Result<Reply, Failure> {
        match self.replica(group) {
            Some(replica) => replica.client.execute(command).await.map_err(failure),
            None => Box::pin(self.remote(group, Request::Execute(group, command))).await,
        }
    }

    async fn query(&self, group: GroupId, query: &Query) -> Result<Reply, Failure> {
        match self.replica(group) {
            Some(replica) => Ok(replica.machine.state().query(query)),
            None => Box::pin(self.remote(group, Request::Query(group, query.clone()))).await,
        }
    }

    async fn map(&self, command: Option<MapCommand>) -> Result<ShardMap, Failure> {
        if self.is_voter(MAP_GROUP) {
            return Box::pin(self.local_map(command)).await;
        }
        Box::pin(self.remote(MAP_GROUP, Request::Map(command))).await
    }

    fn leads(&self, group: GroupId) -> bool {
        if group == MAP_GROUP {
            return *lock(&self.map_leadership);
        }
        lock(&self.replicas).get(&group).is_some_and(|replica| is_leader(&replica.node))
    }

    fn inspect<T>(&self, group: GroupId, look: impl FnOnce(&Shard) -> T) -> Option<T> {
        let replica = lock(&self.replicas).get(&group).cloned()?;
        Some(look(&replica.machine.state()))
    }

    async fn create(&self, group: GroupId) -> Result<(), Failure> {
        self.service.create(group, SHARD_KIND).await.map_err(Failure::rejected)
    }

    async fn rebalance(&self) -> Result<(), Failure> {
        // A drained host may be about to leave, and shards cannot return to hosts that they have left.
        if crate::overview::has_draining_host(&self.service) {
            return Ok(());
        }
        self.service.rebalance().await.map(drop).map_err(Failure::rejected)
    }
}
