//! Finds a node that greets a remote client, and later a link to the leader.
//!
//! The client may reach only some nodes, and a dial of another may take seconds to fail.
//!
//! # Invariants
//!
//! - A link is returned only after its greeting, which says whose it is.
//! - A silent node delays the next one's dial by at most [`HEAD_START`], unless the next has just
//!   failed the client.
//! - A search has at most one dial under way for each replica.

use core::future::{pending, poll_fn};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use paxos_core::ids::ReplicaId;
use paxos_core::pacing::Backoff;
use paxos_core::port::{ClientConnector, ClientLink};
use paxos_env::{random, time};
use tokio::time::{sleep, sleep_until, timeout};

use crate::low_level::remote::client::calls::{Calls, Timeouts};
use crate::low_level::remote::client::options::{ConnectError, RemoteOptions};
use crate::low_level::remote::wire::{GREETING_BYTES_MAX, Hello, Welcome};
use crate::low_level::remote::{LinkIo, poll_link};

/// How long a dial runs alone, before the next node or address is dialled too.
pub(crate) const HEAD_START: Duration = Duration::from_millis(250);
/// The pauses after all nodes have been tried.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// The pauses between dials of a leader that the client cannot reach.
const LEADER_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A link whose node has greeted.
pub(super) struct Greeted {
    pub(super) link: Box<dyn ClientLink>,
    pub(super) welcome: Welcome,
    /// All that the node has sent, beginning with the greeting.
    pub(super) received: Vec<u8>,
    /// The time that the link took to open.
    pub(super) connected_in: Duration,
}

/// Opens links, and exchanges their greetings.
#[derive(Clone)]
pub(super) struct Dialler {
    pub(super) connector: Arc<dyn ClientConnector>,
    pub(super) hello: Hello,
    timeouts: Timeouts,
}

impl Dialler {
    pub(super) fn new(connector: Arc<dyn ClientConnector>, options: &RemoteOptions) -> Self {
        let hello = Hello {
            cluster: options.cluster,
            group: options.group,
            frame_max: u32::try_from(options.frame_bytes_max).unwrap_or(u32::MAX),
            removes_defaults: true,
        };
        Self { connector, hello, timeouts: Timeouts::of(options) }
    }

    /// Behind a load balancer, another member than `replica` may greet.
    pub(super) async fn greet(&self, replica: ReplicaId) -> io::Result<Greeted> {
        let began = time::now();
        let mut link = self.connector.connect(replica).await?;
        let connected_in = time::since(began);

        let greeting = timeout(self.timeouts.attempt, self.exchange_greetings(&mut *link)).await;
        match greeting.unwrap_or_else(|_| Err("timed out waiting for the greeting".to_owned())) {
            Ok((welcome, received)) => Ok(Greeted { link, welcome, received, connected_in }),
            Err(reason) => {
                link.close(&reason);
                Err(io::Error::other(format!("{}: {reason}", link.remote())))
            }
        }
    }

    async fn exchange_greetings(
        &self,
        link: &mut dyn ClientLink,
    ) -> Result<(Welcome, Vec<u8>), String> {
        // The client's own calls may be in use on another link.
        let mut calls = Calls::new(self.timeouts);
        calls.begin(self.hello);

        let mut received = Vec::new();
        let mut buffer = vec![0; GREETING_BYTES_MAX];
        loop {
            let out = calls.out().expect("the link has begun");
            let io = poll_fn(|cx| poll_link(link, cx, out, Some(&mut buffer[..]))).await;
            let bytes = match io.map_err(|error| error.to_string())? {
                LinkIo::Wrote => continue,
                LinkIo::Read(0) => return Err("the node closed the link".to_owned()),
                LinkIo::Read(count) => &buffer[..count],
            };

            received.extend_from_slice(bytes);
            calls.feed(bytes, time::now()).map_err(|error| error.to_string())?;
            if let Some(welcome) = calls.welcome() {
                return Ok((welcome, received));
            }
        }
    }

    /// Returns a link to a node that says that it leads, starting with the one that `welcome` names.
    /// Never returns if the node of `welcome` leads itself.
    ///
    /// `avoided` has just failed the client. If it still greets, the network was not the cause, so
    /// the client does not go back to it.
    pub(super) async fn reach_leader(
        self,
        welcome: Welcome,
        mut avoided: Option<ReplicaId>,
    ) -> Greeted {
        let mut named = welcome.leader;
        let mut pauses = LEADER_PAUSES;
        while let Some(leader) = named.filter(|leader| *leader != welcome.replica)
            && self.connector.replicas().contains(&leader)
        {
            match self.greet(leader).await {
                Ok(node) if node.welcome.leader != Some(node.welcome.replica) => {
                    named = node.welcome.leader.or(named);
                }
                Ok(node) if avoided == Some(node.welcome.replica) => break,
                Ok(node) => return node,
                Err(error) => {
                    tracing::debug!(replica = leader.number(), %error, "cannot reach the leader");
                    avoided.take_if(|avoided| *avoided == leader);
                }
            }
            sleep(with_jitter(pauses.next_pause())).await;
        }
        pending().await
    }
}

/// Dials the nodes in rounds, each with a head start on the next.
pub(super) struct Search {
    dialler: Dialler,
    replicas: Vec<ReplicaId>,
    /// The nodes that this round has yet to dial.
    round: VecDeque<ReplicaId>,
    dials: FuturesUnordered<BoxFuture<'static, (ReplicaId, io::Result<Greeted>)>>,
    under_way: BTreeSet<ReplicaId>,
    /// The reason for each node whose last dial has failed.
    failures: BTreeMap<ReplicaId, String>,
    /// The node that has just failed the client. It would win every race against more distant ones,
    /// so it waits for those that are not known to fail.
    pub(super) avoided: Option<ReplicaId>,
    next_at: Instant,
    /// The least time from a failure to the next dial. Zero within a round.
    pause: Duration,
    pauses: Backoff,
    /// The number of links in a row that have not lasted.
    brief_links: usize,
}

impl Search {
    pub(super) fn new(dialler: Dialler) -> Self {
        Self {
            replicas: dialler.connector.replicas(),
            dialler,
            round: VecDeque::new(),
            dials: FuturesUnordered::new(),
            under_way: BTreeSet::new(),
            failures: BTreeMap::new(),
            avoided: None,
            next_at: time::now(),
            pause: Duration::ZERO,
            pauses: PAUSES,
            brief_links: 0,
        }
    }

    /// Begins a round that ends with `left`, whose link is over, and starts with `first` if given.
    pub(super) fn restart(&mut self, left: ReplicaId, first: Option<ReplicaId>, has_lasted: bool) {
        self.fill_round();
        let place = self.round.iter().position(|replica| *replica == left);
        self.round.rotate_left(place.map_or(0, |place| place + 1));
        self.round.make_contiguous().sort_by_key(|replica| Some(*replica) != first);

        self.next_at = time::now();
        self.brief_links = if has_lasted { 0 } else { self.brief_links + 1 };
        if has_lasted {
            self.pauses.reset();
        } else if self.brief_links.is_multiple_of(self.replicas.len()) {
            self.next_at += with_jitter(self.pauses.next_pause());
        }
    }

    fn fill_round(&mut self) {
        // A connector may follow membership changes.
        let current = self.dialler.connector.replicas();
        if !current.is_empty() {
            self.replicas = current;
        }
        self.failures.retain(|replica, _| self.replicas.contains(replica));
        self.round = self.replicas.iter().copied().collect();
    }

    /// Dials until a node greets or fails. Cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Greeted> {
        loop {
            let next_at = self.next_at;
            tokio::select! {
                biased;
                outcome = self.next_outcome() => return outcome,
                () = sleep_until(next_at.into()) => self.dial_next(),
            }
        }
    }

    /// Waits for a dial that is under way to end, and starts none. Cancel safe.
    pub(super) async fn next_outcome(&mut self) -> io::Result<Greeted> {
        let Some((replica, outcome)) = self.dials.next().await else { return pending().await };
        self.under_way.remove(&replica);
        self.failures.remove(&replica);

        if let Err(error) = &outcome {
            tracing::debug!(replica = replica.number(), %error, "cannot reach a node");
            self.failures.insert(replica, error.to_string());
            self.next_at = self.next_at.min(time::now() + self.pause);
        }
        outcome
    }

    fn dial_next(&mut self) {
        if self.round.is_empty() {
            self.fill_round();
        }
        self.next_at = time::now();
        self.pause = Duration::ZERO;

        let has_hope = self.under_way.iter().any(|other| !self.failures.contains_key(other));
        if has_hope && self.round.front() == self.avoided.as_ref() {
            self.next_at += HEAD_START;
            return;
        }

        let replica = self.round.pop_front().expect("the connector has listed a node");
        if self.under_way.insert(replica) {
            let dialler = self.dialler.clone();
            self.dials.push(Box::pin(async move { (replica, dialler.greet(replica).await) }));
            let has_failed = self.failures.contains_key(&replica);
            self.next_at += if has_failed { HEAD_START / 5 } else { HEAD_START };
        }
        if self.round.is_empty() {
            self.pause = with_jitter(self.pauses.next_pause());
            self.next_at += self.pause;
        }
    }

    /// Returns what each node has answered, if the last dial of each has failed.
    pub(super) fn error(&self) -> Option<ConnectError> {
        let failure = |replica: &ReplicaId| Some((*replica, self.failures.get(replica)?.clone()));
        self.replicas.iter().map(failure).collect::<Option<_>>().map(ConnectError::Unreachable)
    }
}

/// Returns a random duration between half of `pause` and all of it.
pub(crate) fn with_jitter(pause: Duration) -> Duration {
    let random = random::next_u64() as u16;
    pause / 2 + pause / 2 * u32::from(random) / u32::from(u16::MAX)
}
