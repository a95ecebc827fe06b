//! Many consensus groups in one process.
//!
//! A [`Host`] runs any number of groups over one transport, one log and a fixed number of threads.
//! Each group is an ordinary [`crate::Node`] with a state machine of its own type. An idle group
//! becomes *quiescent*: it sends nothing and has no timer, and one heartbeat between each pair of
//! hosts stands in for all groups. See docs/groups.md.

mod apply_limit;
mod apply_thread;
mod builder;
mod error;
mod group;
mod handle;
#[cfg(all(test, feature = "service"))]
mod handover_tests;
mod isolate;
mod options;
#[cfg(all(test, feature = "service"))]
mod rare_write_tests;
mod rounds;
mod scheduler;
mod store;
mod totals;

pub use self::builder::HostBuilder;
pub use self::error::HostError;
pub use self::group::GroupBuilder;
pub use self::handle::{GroupStatus, Host};
pub use self::options::HostOptions;
