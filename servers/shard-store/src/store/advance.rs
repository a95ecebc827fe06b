//! Lets the reads that wait for a shard's clock share one `Advance` command.

use std::mem;

use futures::channel::oneshot;
use paxos::sharding::clocks::Timestamp;
use paxos::types::cluster::GroupId;

use super::Store;
use crate::environment::{Environment, Failure};
use crate::shard::Command;

/// The reads that wait for the next command to one shard.
#[derive(Debug, Default)]
pub(super) struct Advances {
    to: Timestamp,
    waiting: Vec<oneshot::Sender<Result<(), Failure>>>,
}

impl<E: Environment> Store<E> {
    /// Raises a shard's clock to at least `to`.
    pub(super) async fn advance(&self, group: GroupId, to: Timestamp) -> Result<(), Failure> {
        let (sender, done) = oneshot::channel();
        let is_first = {
            // A group has an entry while a task sends its commands.
            let mut all = self.0.advances.lock();
            let is_first = !all.contains_key(&group);
            let next = all.entry(group).or_default();
            next.to = next.to.max(to);
            next.waiting.push(sender);
            is_first
        };

        if is_first {
            self.0.env.spawn(Box::pin(self.clone().send_advances(group)));
        }
        done.await.unwrap_or_else(|_| Err(Failure::rejected("the host is stopping")))
    }

    async fn send_advances(self, group: GroupId) {
        while let Some(Advances { to, waiting }) = self.take_advances(group) {
            let outcome = self.0.env.execute(group, Command::Advance(to)).await.map(drop);
            for waiter in waiting {
                // The read may have timed out.
                let _ = waiter.send(outcome.clone());
            }
        }
    }

    fn take_advances(&self, group: GroupId) -> Option<Advances> {
        let mut all = self.0.advances.lock();
        let next = all.get_mut(&group).map(mem::take).filter(|next| !next.waiting.is_empty());
        if next.is_none() {
            all.remove(&group);
        }
        next
    }
}
