//! The memory that all feeds of a node share, for the pages that it reads and those that it sends.
//!
//! Consumers are many, and a page may have megabytes. So a request whose page finds no room drops it,
//! waits for room, and fetches it again.
//!
//! # Invariants
//!
//! - A request holds no page while it waits for room.
//! - An answer holds its room until its link has taken the last byte.
//! - A recipient holds at most one largest page of the budget, and waits in its queue with one request.
//!   So one that reads slowly, or not at all, leaves the rest to the others.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use paxos_core::ids::ReplicaId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::pages::Fetched;
use crate::runtime::switch::CALL_BYTES_MAX;

/// The most pages that are read from logs at a time. Each read waits for its group's driver, so fewer
/// would limit the rate of a host with many groups.
const READS_MAX: usize = 16;
/// The room for answers to remote clients.
const CLIENTS_BYTES: usize = 32 << 20;
/// The room for answers to hosts. A client's request may hold room while it asks a host, so two nodes
/// would wait for each other if both kinds shared it.
const HOSTS_BYTES: usize = 16 << 20;
/// What each recipient may hold beside the budget. A consumer that keeps up with small events
/// therefore never waits for those that lag.
const ALLOWANCE_BYTES: usize = 64 << 10;
/// A watch's page without rows has only its cursor, and takes less memory than its request did.
const IDLE_PAGE_BYTES_MAX: usize = 16;
/// The room for a page of unknown size.
const LARGEST: u32 = CALL_BYTES_MAX as u32;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Recipient {
    /// A remote client, by the number of its link.
    Client(u64),
    Host(ReplicaId),
}

pub(in crate::service::routing) struct Budget {
    reads: Semaphore,
    for_clients: Arc<Semaphore>,
    for_hosts: Arc<Semaphore>,
    shares: Mutex<BTreeMap<Recipient, Arc<Share>>>,
}

/// The room of one recipient, in bytes.
struct Share {
    allowance: Arc<Semaphore>,
    /// Limits its part of `common`.
    own: Arc<Semaphore>,
    common: Arc<Semaphore>,
}

/// The room for one answer. It is freed on drop.
#[derive(Default)]
pub(super) struct Room {
    permits: Vec<OwnedSemaphorePermit>,
    /// Keeps the share from being replaced by an empty one.
    _share: Option<Arc<Share>>,
}

struct Held {
    answer: Bytes,
    _room: Room,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}

impl Room {
    /// Returns an equal answer, which holds this room for as long as it exists.
    pub(super) fn hold(mut self, answer: Bytes) -> Bytes {
        for permit in &mut self.permits {
            drop(permit.split(permit.num_permits().saturating_sub(answer.len())));
        }
        Bytes::from_owner(Held { answer, _room: self })
    }
}

impl Share {
    fn try_take(self: &Arc<Self>, bytes: usize) -> Option<Room> {
        let bytes = bytes.min(CALL_BYTES_MAX) as u32;
        let take = |from: &Arc<Semaphore>| Arc::clone(from).try_acquire_many_owned(bytes).ok();
        let permits = match take(&self.allowance) {
            Some(permit) => vec![permit],
            None => vec![take(&self.own)?, take(&self.common)?],
        };
        Some(Room { permits, _share: Some(Arc::clone(self)) })
    }

    async fn take_largest(self: Arc<Self>) -> Room {
        let mut permits = Vec::new();
        for from in [&self.own, &self.common] {
            let permit = Arc::clone(from).acquire_many_owned(LARGEST).await;
            permits.push(permit.expect("it is never closed"));
        }
        Room { permits, _share: Some(self) }
    }
}

impl Budget {
    pub(in crate::service::routing) fn new() -> Self {
        Self {
            reads: Semaphore::new(READS_MAX),
            for_clients: Arc::new(Semaphore::new(CLIENTS_BYTES)),
            for_hosts: Arc::new(Semaphore::new(HOSTS_BYTES)),
            shares: Mutex::default(),
        }
    }

    /// Waits for a turn to read a page from a log.
    pub(super) async fn turn_to_read(&self) -> SemaphorePermit<'_> {
        self.reads.acquire().await.expect("it is never closed")
    }

    fn share(&self, recipient: Recipient) -> Arc<Share> {
        let mut shares = self.shares.lock();
        if !shares.contains_key(&recipient) {
            shares.retain(|_, share| Arc::strong_count(share) > 1);
        }

        let common = match recipient {
            Recipient::Client(_) => &self.for_clients,
            Recipient::Host(_) => &self.for_hosts,
        };
        Arc::clone(shares.entry(recipient).or_insert_with(|| {
            Arc::new(Share {
                allowance: Arc::new(Semaphore::new(ALLOWANCE_BYTES)),
                own: Arc::new(Semaphore::new(CALL_BYTES_MAX)),
                common: Arc::clone(common),
            })
        }))
    }

    /// Fetches a page, with the room to send it. If there is none within `patience`, it returns
    /// `no_room`, and the consumer asks again.
    pub(super) async fn fetch<F: Future<Output = Fetched>>(
        &self,
        recipient: Recipient,
        patience: Duration,
        no_room: Fetched,
        fetch: impl Fn() -> F,
    ) -> (Fetched, Room) {
        // Room that was taken first would be held for the whole of a long poll.
        let fetched = fetch().await;
        let bytes = fetched.as_ref().map_or(0, |page| page.records.len());
        if bytes <= IDLE_PAGE_BYTES_MAX {
            return (fetched, Room::default());
        }
        let share = self.share(recipient);
        if let Some(room) = share.try_take(bytes) {
            return (fetched, room);
        }
        drop(fetched);

        match timeout(patience, share.take_largest()).await {
            Ok(room) => (fetch().await, room),
            Err(_) => (no_room, Room::default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use core::future::ready;

    use futures::future::join;
    use tokio::time::sleep;

    use super::*;
    use crate::app::feed::Page;

    const PATIENCE: Duration = Duration::from_secs(10);
    const LARGE: usize = CALL_BYTES_MAX - 1;

    /// Returns the answer with a page of this size, which is empty if it has found no room.
    async fn answer(budget: &Budget, recipient: Recipient, bytes: usize) -> Bytes {
        let next = "p1.c1.7.2.345.6.877b4cc8".parse().expect("it is intact");
        let fetch = || ready(Ok(Page { records: vec![0; bytes].into(), next }));
        let (fetched, room) = budget.fetch(recipient, PATIENCE, Ok(Page::empty(next)), fetch).await;
        room.hold(fetched.expect("the fetch succeeds").records)
    }

    #[tokio::test(start_paused = true)]
    async fn recipient_that_reads_nothing_holds_one_page_and_delays_no_other() {
        let budget = Budget::new();
        let mut unread = Vec::new();
        for _ in 0..40 {
            unread.push(answer(&budget, Recipient::Client(0), LARGE).await);
        }

        assert_eq!(unread.iter().map(Bytes::len).sum::<usize>(), LARGE);
        assert_eq!(answer(&budget, Recipient::Client(1), LARGE).await.len(), LARGE);
    }

    #[tokio::test(start_paused = true)]
    async fn full_budget_delays_only_the_large_pages_of_clients_until_one_is_sent() {
        let budget = Budget::new();
        let mut unread = Vec::new();
        for link in 0..40 {
            unread.push(answer(&budget, Recipient::Client(link), LARGE).await);
        }
        assert!(unread.iter().map(Bytes::len).sum::<usize>() <= CLIENTS_BYTES);

        let other = Recipient::Client(40);
        assert_eq!(answer(&budget, other, 1000).await.len(), 1000);
        assert_eq!(answer(&budget, Recipient::Host(ReplicaId::new(1)), LARGE).await.len(), LARGE);

        let sending = async {
            sleep(PATIENCE / 2).await;
            drop(unread.remove(0));
        };
        assert_eq!(join(answer(&budget, other, LARGE), sending).await.0.len(), LARGE);
    }
}
