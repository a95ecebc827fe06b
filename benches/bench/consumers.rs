//! The consumers of `--consumers`, and the keys that each watches.

use std::error::Error;
use std::ops::Range;

use paxos::bench::{Answer, Caller};
use paxos::tables::{Update, Watch};
use tokio::sync::Mutex;

use crate::records::Record;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Consumers {
    pub(crate) count: usize,
    /// Whether they divide the keys among them. Otherwise each follows all.
    pub(crate) has_own_keys: bool,
}

impl Consumers {
    /// Returns the keys of each consumer. Each has at least one, or it would wait for ever.
    pub(crate) fn keys(self, entries: u64) -> impl Iterator<Item = Range<u64>> {
        let count = self.count as u64;
        (0..count).map(move |index| {
            let [first, end] = [index, index + 1].map(|index| entries * index / count);
            if self.has_own_keys { first..end.max(first + 1) } else { 0..entries }
        })
    }
}

/// Returns a caller that waits for the next changes, and counts them as etcd's events are counted.
pub(crate) async fn watcher(mut watch: Watch<u64, Record>) -> Result<Caller, Box<dyn Error>> {
    // The rows come first. A watch of etcd has none, so they must not count.
    watch.next().await?;
    Ok(Caller::new(Mutex::new(watch), |watch, _| async move {
        watch.lock().await.next().await.map(|update| match update {
            Update::Changes(changes) => Answer::Reads(changes.len() as u32),
            // It has fallen so far behind that it has missed changes.
            Update::Reset(_) => Answer::Reads(0),
        })
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_divide_the_keys_only_if_asked_and_none_is_left_without() {
        let keys = |count, has_own_keys, entries| {
            Consumers { count, has_own_keys }.keys(entries).collect::<Vec<_>>()
        };
        assert_eq!(keys(2, false, 10), [0..10, 0..10]);
        assert_eq!(keys(3, true, 10), [0..3, 3..6, 6..10]);
        assert_eq!(keys(3, true, 2), [0..1, 0..1, 1..2]);
    }
}
