//! Lets the consumers of one host or remote client share recent pages, and the requests for them.
//!
//! # Invariants
//!
//! - Only spawned tasks fetch, so a consumer that is not polled delays no other.
//! - The pages that are kept are limited in number and in bytes, whatever the consumers do.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use paxos_core::ids::GroupId;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::watch::Polls;
use crate::app::feed::{PAGE_BYTES, Page};
use crate::base::home::HomeRuntime;
use crate::base::task::spawn_boxed;
use crate::low_level::node::FeedPosition;
use crate::service::routing::frame::Origin;
use crate::types::error::StreamEnd;

const KEPT_PAGES_MAX: usize = 1024;
const KEPT_BYTES_MAX: usize = 8 << 20;
/// The most fetches at a time for consumers that lag. The others never wait for those.
const LAGGING_FETCHES_MAX: usize = 4;
/// How long a fetch goes on without a consumer. A remote one whose request has timed out is back sooner.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);

pub(super) type Fetched = Result<Page, StreamEnd>;

/// Who asks for which group. Only equal ones share a page, so it reaches nobody who would be refused.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Asker {
    pub(super) group: GroupId,
    pub(super) origin: Origin,
}

/// A page that has been asked for.
pub(super) struct Pending(pub(super) watch::Receiver<Option<Fetched>>);

impl Pending {
    /// Cancel safe.
    pub(super) async fn wait(&mut self) -> Fetched {
        // While somebody waits, the task is dropped only with its runtime.
        let fetched = self.0.wait_for(Option::is_some).await.ok();
        fetched.and_then(|fetched| fetched.clone()).unwrap_or(Err(StreamEnd::Stopped))
    }

    /// Like [`Pending::wait`], and then holds the page no longer.
    pub(super) async fn into_page(mut self) -> Fetched {
        self.wait().await
    }
}

/// The shared pages of all groups.
pub(in crate::service::routing) struct Pages {
    state: Mutex<State>,
    lagging_fetches: Semaphore,
    pub(super) polls: Arc<Polls>,
    home: HomeRuntime,
}

#[derive(Default)]
struct State {
    /// Each page with its first position, in the order of their arrival.
    kept: VecDeque<(Asker, FeedPosition, Page)>,
    kept_bytes: usize,
    /// Only a task owns its sender, so its consumers notice if the runtime drops it.
    fetching: BTreeMap<(Asker, FeedPosition), Weak<watch::Sender<Option<Fetched>>>>,
}

impl State {
    fn keep(&mut self, asker: Asker, from: FeedPosition, page: Page) {
        self.kept_bytes += page.records.len();
        self.kept.push_back((asker, from, page));
        while (self.kept.len() > KEPT_PAGES_MAX || self.kept_bytes > KEPT_BYTES_MAX)
            && let Some((_, _, oldest)) = self.kept.pop_front()
        {
            self.kept_bytes -= oldest.records.len();
        }
    }

    /// Joins the kept pages from `from` on. With one at a time, a distant consumer that has fallen
    /// behind would never catch up.
    fn find(&self, asker: Asker, from: FeedPosition) -> Option<Page> {
        let covers = |(owner, first, page): &(Asker, FeedPosition, Page), position| {
            *owner == asker && (*first..page.next).contains(&position)
        };
        let start = self.kept.iter().rposition(|kept| covers(kept, from))?;

        let mut parts = Vec::new();
        let mut bytes = 0;
        let mut next = from;
        for kept in self.kept.range(start..) {
            if bytes >= PAGE_BYTES {
                break;
            } else if covers(kept, next) {
                let mut page = kept.2.clone();
                page.skip_to(next);
                next = page.next;
                bytes += page.records.len();
                parts.push(page.records);
            }
        }

        let records = if let [only] = &parts[..] { only.clone() } else { parts.concat().into() };
        Some(Page { records, next })
    }

    fn is_lagging(&self, asker: Asker, from: FeedPosition) -> bool {
        let own = self.kept.iter().filter(|(owner, ..)| *owner == asker);
        let ends = own.map(|(_, _, page)| page.next).filter(|end| end.has_log_of(from));
        if let Some(end) = ends.max().filter(|end| from <= *end) {
            return from < end;
        }

        // Consumers that are current all ask for the same position.
        self.fetching.keys().filter(|(owner, _)| *owner == asker).count() >= LAGGING_FETCHES_MAX
    }
}

impl Pages {
    pub(in crate::service::routing) fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            lagging_fetches: Semaphore::new(LAGGING_FETCHES_MAX),
            polls: Arc::default(),
            home: HomeRuntime::current(),
        })
    }

    /// Asks for the page that begins at `from`. Calls `fetch` unless it is kept or on its way.
    pub(super) fn ask(
        self: &Arc<Self>,
        asker: Asker,
        from: FeedPosition,
        fetch: impl FnOnce() -> BoxFuture<'static, Fetched>,
    ) -> Pending {
        let mut state = self.state.lock();
        if let Some(fetched_tx) = state.fetching.get(&(asker, from)).and_then(Weak::upgrade) {
            return Pending(fetched_tx.subscribe());
        }

        let (fetched_tx, fetched_rx) = watch::channel(state.find(asker, from).map(Ok));
        if fetched_rx.borrow().is_none() {
            let is_lagging = state.is_lagging(asker, from);
            let fetched_tx = Arc::new(fetched_tx);
            state.fetching.insert((asker, from), Arc::downgrade(&fetched_tx));
            drop(state);

            let fetching = Arc::clone(self).fetch(asker, from, is_lagging, fetch());
            let pages = Arc::clone(self);
            let _entered = self.home.enter();
            spawn_boxed(async move {
                tokio::select! {
                    biased;
                    fetched = fetching => drop(fetched_tx.send(Some(fetched))),
                    () = pages.forget_when_abandoned(asker, from, &fetched_tx) => {}
                }
            });
        }
        Pending(fetched_rx)
    }

    /// Ends when nobody waits for the page. Its fetch would keep a dropped client connected.
    async fn forget_when_abandoned(
        &self,
        asker: Asker,
        from: FeedPosition,
        fetched_tx: &watch::Sender<Option<Fetched>>,
    ) {
        loop {
            fetched_tx.closed().await;
            sleep(ABANDONED_AFTER).await;

            let mut state = self.state.lock();
            if fetched_tx.is_closed() {
                state.fetching.remove(&(asker, from));
                return;
            }
        }
    }

    async fn fetch(
        self: Arc<Self>,
        asker: Asker,
        from: FeedPosition,
        is_lagging: bool,
        fetch: BoxFuture<'static, Fetched>,
    ) -> Fetched {
        let _turn = if is_lagging { self.lagging_fetches.acquire().await.ok() } else { None };
        // An earlier turn may have fetched a page that covers this one.
        let found = self.state.lock().find(asker, from);
        let is_new = found.is_none();
        let fetched = if let Some(page) = found { Ok(page) } else { fetch.await };

        let mut state = self.state.lock();
        state.fetching.remove(&(asker, from));
        if let Ok(page) = &fetched
            && is_new
            && page.next > from
        {
            state.keep(asker, from, page.clone());
        }
        fetched
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::{pending, ready};
    use paxos_core::ids::{ClusterId, Slot};

    use super::*;

    const ASKER: Asker = Asker { group: GroupId::new(1), origin: Origin::Host };

    fn at(slot: u64) -> FeedPosition {
        let cluster = ClusterId::new(1);
        FeedPosition { cluster, group: ASKER.group, recoveries: 0, slot: Slot::new(slot), index: 0 }
    }

    fn fetch_of(next: u64, bytes: usize) -> BoxFuture<'static, Fetched> {
        ready(Ok(Page { records: vec![0xff; bytes].into(), next: at(next) })).boxed()
    }

    #[tokio::test]
    async fn kept_pages_are_joined_limited_and_shared_only_by_equal_askers() {
        let pages = Pages::new();
        for slot in 1..=2 * KEPT_PAGES_MAX as u64 {
            let mut first = pages.ask(ASKER, at(slot), || fetch_of(slot + 1, 1));
            let mut second = pages.ask(ASKER, at(slot), || unreachable!("it is on its way"));
            assert_eq!(second.wait().await, first.wait().await);
        }
        assert_eq!(pages.state.lock().kept.len(), KEPT_PAGES_MAX);

        let joined = pages.ask(ASKER, at(2000), || unreachable!("it is kept")).wait().await;
        assert_eq!(joined, fetch_of(2049, 49).await);
        let remote = Asker { origin: Origin::RemoteClient, ..ASKER };
        let large = || fetch_of(2001, KEPT_BYTES_MAX);
        assert_eq!(pages.ask(remote, at(2000), large).wait().await, large().await);
        assert_eq!(pages.state.lock().kept.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn consumers_that_lag_take_turns_and_delay_no_other() {
        let pages = Pages::new();
        assert!(pages.ask(ASKER, at(100), || fetch_of(101, 1)).wait().await.is_ok());
        for slot in 1..100 {
            drop(pages.ask(ASKER, at(slot), || pending().boxed()));
        }

        assert!(pages.ask(ASKER, at(101), || fetch_of(102, 1)).wait().await.is_ok());
        assert_eq!(pages.lagging_fetches.available_permits(), 0);

        sleep(2 * ABANDONED_AFTER).await;
        assert!(pages.state.lock().fetching.is_empty(), "nobody waits for their pages");
    }
}
