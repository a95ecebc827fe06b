//! The change feed of a [`Group`] (protocol/reads.md, "Change feeds").
//!
//! A consumer asks for the page that begins at its position, and a replica answers once it has applied
//! that slot. No node remembers a consumer, so any can answer the next request. `serve` finds a
//! replica, `pages` lets consumers share the requests and their answers, and `budget` limits their memory.
//! `history` keeps the past of a feed through restarts. A `watch` on tables gets its pages in the same way.

mod budget;
mod history;
mod pages;
mod serve;
mod watch;
mod wire;

use core::time::Duration;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::{GroupId, Slot};
use paxos_env::time;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

pub(super) use self::budget::Budget;
pub(super) use self::history::History;
pub(crate) use self::history::answer_history_call;
pub(super) use self::pages::Pages;
use self::pages::{Asker, Fetched, Pending};
#[cfg(feature = "tables")]
pub(crate) use self::watch::WatchPages;
use super::frame::Origin;
use super::target::{Hosted, Pinned, Target};
use super::versions::LogId;
use super::{AppType, Group, GroupType, Routing};
use crate::app::feed::{Page, has_succeeded};
use crate::app::{Answer, Query, Read};
use crate::base::home::HomeRuntime;
use crate::low_level::node::command_stream::Feed;
use crate::low_level::node::{AppliedCommand, CommandStream, FeedPosition};
use crate::low_level::remote::client::routed::{RoutedChannel, Versioned};
use crate::low_level::remote::wire::Operation;
use crate::runtime::pipeline::timeline::{Kind, Timeline};
use crate::types::error::{ClientError, Rejection, StreamEnd};
use crate::types::machine::StateMachine as _;
use crate::types::request::Consistency;

const READ: Kind = Kind::Read(Consistency::Linearizable);

/// How long a page may take while bytes arrive. A link of 5 kbit/s carries the largest in that time,
/// and a shorter limit would ask for it again for ever. A silent node is left within seconds.
const PAGE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The pause after a request that failed.
const PAUSE: Duration = Duration::from_millis(50);
/// A stream ends after so many refusals in a row. A node that has just started refuses briefly too.
const REFUSALS_MAX: u32 = 40;

/// Where a handle gets its pages.
#[derive(Clone)]
enum Source {
    Host(Arc<Routing>, GroupId),
    Remote(Arc<RoutedChannel>, Arc<Pages>),
}

impl Source {
    fn fetch(&self, from: Option<FeedPosition>) -> BoxFuture<'static, Fetched> {
        let source = self.clone();
        Box::pin(async move {
            let asker = source.asker();
            let fetched = match source {
                Self::Host(routing, _) => routing.fetch_page(asker, from, None).await,
                Self::Remote(channel, _) => {
                    let operation = Operation::Feed(wire::encode_position(from));
                    let deadline = time::now() + PAGE_TIMEOUT;
                    wire::decode(channel.send(operation, deadline, &Timeline::default()).await)
                }
            };

            match fetched {
                Err(StreamEnd::Rejected(Rejection::Stopped)) => Err(StreamEnd::Stopped),
                fetched => fetched,
            }
        })
    }

    fn asker(&self) -> Asker {
        match self {
            Self::Host(_, group) => Asker { group: *group, origin: Origin::Host },
            Self::Remote(channel, _) => {
                Asker { group: channel.group, origin: Origin::RemoteClient }
            }
        }
    }

    fn ask(&self, from: FeedPosition) -> Pending {
        let pages = match self {
            Self::Host(routing, _) => &routing.pages,
            Self::Remote(_, pages) => pages,
        };
        pages.ask(self.asker(), from, || self.fetch(Some(from)))
    }
}

/// The state of one stream. It holds at most one page.
struct Consumer {
    source: Source,
    home: HomeRuntime,
    page: Page,
    /// Outlives a cancelled call, whose error would otherwise never be seen.
    pending: Option<Pending>,
    refusals: u32,
    /// Whether the group is on tables, whose commands can fail.
    has_tables: bool,
}

impl Consumer {
    async fn load_page(&mut self) -> Result<(), StreamEnd> {
        loop {
            let pending = self.pending.get_or_insert_with(|| self.source.ask(self.page.next));
            let fetched = pending.wait().await;
            self.pending = None;

            match fetched {
                Ok(page) => {
                    self.page = page;
                    self.refusals = 0;
                    return Ok(());
                }
                Err(StreamEnd::Rejected(Rejection::GroupRefused(_)))
                    if self.refusals < REFUSALS_MAX =>
                {
                    self.refusals += 1;
                }
                Err(end) if end.is_retryable() => {}
                Err(end) => return Err(end),
            }
            self.home.sleep(PAUSE).await;
        }
    }
}

impl<E: DeserializeOwned> Feed<E> for Consumer {
    fn load(&mut self) -> BoxFuture<'_, Result<(), StreamEnd>> {
        self.load_page().boxed()
    }

    fn pop(&mut self, position: &mut FeedPosition) -> Result<Option<AppliedCommand<E>>, StreamEnd> {
        // A node of release 0.1.9 also sends the commands that have failed, or may have.
        let event = loop {
            match self.page.pop()? {
                Some(event) if self.has_tables && !has_succeeded(&event)? => {}
                event => break event.map(|it| AppliedCommand { is_error: Some(false), ..it }),
            }
        };
        *position = match &event {
            Some(event) if !self.page.records.is_empty() => event.position,
            // The commands after the last event are hidden.
            Some(_) | None => self.page.next,
        };
        Ok(event)
    }
}

impl<T: GroupType> Group<T> {
    /// Follows the group's change feed from now on: the events that the nodes select with
    /// [`crate::Service::serve_feed`] or [`crate::Kinds::feed`], in the order of their commands and
    /// each exactly once. A command that failed has none. It works on any host and remote client.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`]: with [`Rejection::GroupRefused`] if the node serves no feed.
    pub async fn feed<E: DeserializeOwned + 'static>(
        &self,
    ) -> Result<CommandStream<E>, ClientError> {
        let source = self.feed_source();
        let mut last = Rejection::TimedOut;
        let asking = async {
            loop {
                last = match source.fetch(None).await {
                    Ok(page) => return Some(page.next),
                    Err(StreamEnd::Rejected(rejection)) => rejection,
                    Err(_) => Rejection::Stopped,
                };
                if !last.is_retryable() {
                    return None;
                }
                tokio::time::sleep(PAUSE).await;
            }
        };

        let limit = self.target.timeout();
        let position = self.target.home().call(async { timeout(limit, asking).await }).await;
        Ok(self.feed_from(position.ok().flatten().ok_or(ClientError::Rejected(last))?))
    }

    /// Like [`Group::feed`], from a position that a stream or
    /// [`query_with_position`](Self::query_with_position) has returned, in any process.
    ///
    /// The stream continues through elections and failures, on any replica that still has the slot.
    /// After [`StreamEnd::Trimmed`] or [`StreamEnd::OtherLog`], begin again with the state.
    pub fn feed_from<E: DeserializeOwned + 'static>(
        &self,
        position: FeedPosition,
    ) -> CommandStream<E> {
        let consumer = Consumer {
            source: self.feed_source(),
            home: self.target.home().clone(),
            page: Page::empty(position),
            pending: None,
            refusals: 0,
            has_tables: T::Machine::hooks().tables.is_some(),
        };
        CommandStream::of_feed(Box::new(consumer), position)
    }

    /// Streams the commands that the local replica applies from now on. They need no feed.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`]: with [`Rejection::NotLocal`] if there is no local replica.
    pub async fn commands(&self) -> Result<CommandStream<T::Request>, ClientError> {
        let replica = self.target.started(READ).await?;
        Ok(replica.node.commands_from(replica.client.barrier().await?.next()))
    }

    /// Like [`Group::commands`], from `slot` on. See [`crate::Node::commands_from`].
    pub async fn commands_from(
        &self,
        slot: Slot,
    ) -> Result<CommandStream<T::Request>, ClientError> {
        Ok(self.target.started(READ).await?.node.commands_from(slot))
    }

    fn feed_source(&self) -> Source {
        match &*self.target {
            Target::Pinned(Pinned { routing, .. }) | Target::Hosted(Hosted { routing, .. }) => {
                Source::Host(Arc::clone(routing), self.id())
            }
            Target::Remote(remote) => {
                Source::Remote(Arc::clone(&remote.channel), Arc::clone(&remote.pages))
            }
        }
    }
}

impl<A: AppType> Group<A> {
    /// Runs a linearizable [query](Self::query), and also returns the position of the state that it
    /// saw. [`Group::feed_from`] then yields exactly the commands that this state lacks.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`].
    pub async fn query_with_position<Q: Query<A::State>>(
        &self,
        query: Q,
    ) -> Result<(Q::Answer, FeedPosition), ClientError> {
        let (cluster, _) = self.target.locate(self.id(), READ).await?;
        let mut read = Read::of_query(query)?;
        loop {
            let Versioned { original, included, version, value } =
                self.target.query_versioned(None, read.with_slot()).await?;
            let (changed, answer): (u64, Answer) = value.into_value()?;

            if let Some(revised) = read.revised::<Q>(&answer) {
                read = revised;
            } else {
                // The last slot with a command may be so old that the next one is trimmed.
                let slot = Slot::new(changed).max(included).next();
                let log = LogId { original, recoveries: version.recoveries };
                return Ok((answer.into_value()?, log.position(cluster, slot)));
            }
        }
    }
}
