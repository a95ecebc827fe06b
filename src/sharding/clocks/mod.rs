//! Clocks for ordering events across groups.
//!
//! Slots order the commands of one group. To order those of several, give each group a
//! [`HybridClock`] in its state, and send a reading of a [`BoundedClock`] with each command. If no
//! reply leaves before [`commit_wait`] has returned, timestamps also agree with real time: an
//! operation that begins after another has ended gets a higher one. [`ClockGuard`] detects a host
//! whose clock is outside its bound. docs/sharding.md shows them at work.
//!
//! ```
//! use std::time::Duration;
//!
//! use paxos::sharding::clocks::{BoundedClock, HybridClock, SystemClock, commit_wait};
//!
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! let clock = SystemClock::new(Duration::from_millis(1));
//! let mut group = HybridClock::default();
//!
//! let written = group.tick(clock.now().latest);
//! commit_wait(&clock, written).await;
//! assert!(clock.now().earliest > written);
//! # });
//! ```

mod bounded;
mod guard;
mod hybrid;

pub use self::bounded::{BoundedClock, Interval, SystemClock, commit_wait};
pub use self::guard::{ClockFault, ClockGuard, PeerReading};
pub use self::hybrid::{HybridClock, Timestamp};
