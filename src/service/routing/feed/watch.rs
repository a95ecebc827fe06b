//! Fetches the pages of a watch for its consumer, over the requests of feeds.
//!
//! # Invariants
//!
//! - Only spawned tasks fetch, so a consumer that is not polled holds no permit, and delays no other.
//! - A consumer has at most one request, and so at most one page.

#![cfg_attr(not(feature = "tables"), allow(dead_code, reason = "only tables are watched"))]

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use paxos_core::ids::GroupId;
use paxos_core::pacing::Backoff;
use paxos_env::time;
use tokio::sync::watch;

use super::pages::{Asker, Fetched, Pending};
use super::{PAGE_TIMEOUT, PAUSE, wire};
use crate::base::home::HomeRuntime;
use crate::base::task::spawn_boxed;
use crate::low_level::remote::wire::Operation;
use crate::runtime::pipeline::timeline::Timeline;
use crate::service::routing::frame::Origin;
use crate::service::routing::host_client::WatchedCluster;
use crate::service::routing::target::{Hosted, Pinned, Remote, Target};
use crate::service::routing::{Group, GroupType, Routing};
use crate::types::error::{Rejection, StreamEnd};
use crate::types::machine::watch::WatchRequest;

/// The longest pause between failed requests. A process may have thousands of watches.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A host that is starting takes no calls yet, which looks like one that has no watches. So that is
/// reported only after so many answers in a row, which take about five seconds.
const NOT_ROUTED_MAX: u32 = 8;
const NO_WATCHES: &str = "the node's release of the library has no watches; upgrade it";

type Answer = watch::Sender<Option<Fetched>>;

/// The requests that one host or remote client has under way. Equal watches share one.
#[derive(Default)]
pub(super) struct Polls(Mutex<BTreeMap<(GroupId, Bytes), Weak<Answer>>>);

impl Polls {
    fn ask(self: &Arc<Self>, pages: &WatchPages, request: &WatchRequest) -> Pending {
        let key = (pages.group, request.encode());
        // A first page that is under way may lack a command that was acknowledged before this call.
        let is_shared = !request.position.is_empty();

        let mut polls = self.0.lock();
        if let Some(answer) = polls.get(&key).and_then(Weak::upgrade) {
            return Pending(answer.subscribe());
        }
        let (answer, answer_rx) = watch::channel(None);
        let answer = Arc::new(answer);
        if is_shared {
            polls.insert(key.clone(), Arc::downgrade(&answer));
        }
        drop(polls);

        let fetching = pages.source.fetch(pages.group, request, key.1.clone());
        let polls = Arc::clone(self);
        let _entered = pages.home.enter();
        spawn_boxed(async move {
            tokio::select! {
                biased;
                fetched = fetching => {
                    polls.0.lock().remove(&key);
                    drop(answer.send(Some(fetched)));
                }
                () = polls.forget_when_abandoned(&key, &answer) => {}
            }
        });
        Pending(answer_rx)
    }

    async fn forget_when_abandoned(&self, key: &(GroupId, Bytes), answer: &Answer) {
        loop {
            answer.closed().await;
            let mut polls = self.0.lock();
            if answer.is_closed() {
                polls.remove(key);
                return;
            }
        }
    }
}

enum Source {
    Host(Arc<Routing>),
    Remote(Arc<WatchedCluster>),
}

impl Source {
    fn fetch(
        &self,
        group: GroupId,
        request: &WatchRequest,
        encoded: Bytes,
    ) -> BoxFuture<'static, Fetched> {
        match self {
            Self::Host(routing) => {
                fetch_on_host(Arc::clone(routing), group, request.clone()).boxed()
            }
            Self::Remote(watched) => fetch_remote(Arc::clone(watched), group, encoded).boxed(),
        }
    }
}

async fn fetch_on_host(routing: Arc<Routing>, group: GroupId, request: WatchRequest) -> Fetched {
    let from = wire::decode_position(request.position.as_bytes()).map_err(StreamEnd::Rejected)?;
    routing.fetch_page(Asker { group, origin: Origin::Host }, from, Some(&request)).await
}

async fn fetch_remote(watched: Arc<WatchedCluster>, group: GroupId, request: Bytes) -> Fetched {
    let (cluster, channel) = watched.channel(group);
    let deadline = time::now() + PAGE_TIMEOUT;
    let outcome = channel.send(Operation::Feed(request), deadline, &Timeline::default()).await;

    match wire::decode(outcome) {
        // The new cluster finds the position to be of another log, and so sends all rows.
        Err(StreamEnd::Rejected(Rejection::ClusterReplaced)) => {
            watched.replace(cluster).await;
            Err(StreamEnd::Rejected(Rejection::Unreachable))
        }
        // The node has taken the request for a feed's position.
        Err(StreamEnd::Rejected(Rejection::Codec(_))) => {
            Err(StreamEnd::Rejected(Rejection::NotRouted))
        }
        fetched => fetched,
    }
}

/// One watch's way to its pages.
pub(crate) struct WatchPages {
    group: GroupId,
    source: Source,
    polls: Arc<Polls>,
    home: HomeRuntime,
    /// Outlives a cancelled call, so that a caller with a short timeout makes headway.
    pending: Option<Pending>,
    backoff: Backoff,
    /// Precedes the next request, also in the next call: a caller may well repeat one that fails.
    pause_until: Option<Instant>,
    not_routed: u32,
}

impl WatchPages {
    /// Delays the next request by the longest pause.
    pub(crate) fn pause(&mut self) {
        self.pause_until = Some(time::now() + PAUSE_MAX);
    }

    /// Repeats a request until it has a page or a lasting error. After a cancelled call, the next
    /// must have the same request.
    pub(crate) async fn fetch(&mut self, request: &WatchRequest) -> Fetched {
        loop {
            if let Some(until) = self.pause_until {
                self.home.sleep(until.saturating_duration_since(time::now())).await;
                self.pause_until = None;
            }
            if self.pending.is_none() {
                self.pending = Some(self.polls.ask(self, request));
            }
            let fetched = self.pending.as_mut().expect("it has just been set").wait().await;
            self.pending = None;

            let not_routed = core::mem::take(&mut self.not_routed);
            let Err(StreamEnd::Rejected(rejection)) = fetched else {
                self.backoff = Backoff::new(PAUSE, PAUSE_MAX);
                return fetched;
            };

            self.pause_until = Some(time::now() + self.backoff.next_pause());
            if rejection == Rejection::Stopped {
                return Err(StreamEnd::Stopped);
            } else if !rejection.is_retryable() {
                return Err(StreamEnd::Rejected(rejection));
            } else if rejection == Rejection::NotRouted {
                if not_routed == NOT_ROUTED_MAX {
                    return Err(StreamEnd::Rejected(Rejection::GroupRefused(NO_WATCHES.into())));
                }
                self.not_routed = not_routed + 1;
            }
        }
    }
}

impl<T: GroupType> Group<T> {
    pub(crate) fn watch_pages(&self) -> WatchPages {
        let (source, pages) = match &*self.target {
            Target::Pinned(Pinned { routing, .. }) | Target::Hosted(Hosted { routing, .. }) => {
                (Source::Host(Arc::clone(routing)), &routing.pages)
            }
            Target::Remote(Remote { watched, pages, .. }) => {
                (Source::Remote(Arc::clone(watched)), pages)
            }
        };
        WatchPages {
            group: self.id(),
            source,
            polls: Arc::clone(&pages.polls),
            home: self.target.home().clone(),
            pending: None,
            backoff: Backoff::new(PAUSE, PAUSE_MAX),
            pause_until: None,
            not_routed: 0,
        }
    }
}
