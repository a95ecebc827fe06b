//! Drops the requests that a transport delivers twice, so that a call runs at most once.

use std::collections::VecDeque;

/// A request that this many later ones have overtaken counts as lost.
const WINDOW: usize = 1024;

/// The highest numbers of the requests from one incarnation of a peer, in ascending order.
#[derive(Debug, Default)]
pub(super) struct SeenRequests(VecDeque<u64>);

impl SeenRequests {
    /// Records a number, and returns whether it is certainly new.
    pub(super) fn insert(&mut self, number: u64) -> bool {
        let Err(index) = self.0.binary_search(&number) else { return false };
        self.0.insert(index, number);
        self.0.len() <= WINDOW || self.0.pop_front() != Some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reordered_request_passes_once_and_a_forgotten_one_never() {
        let mut seen = SeenRequests::default();
        assert_eq!([2, 1, 2, 1].map(|number| seen.insert(number)), [true, true, false, false]);

        assert!((3..5000).all(|number| seen.insert(number)));
        assert!((1..5000).all(|number| !seen.insert(number)));
        assert_eq!(seen.0.len(), WINDOW);
    }
}
