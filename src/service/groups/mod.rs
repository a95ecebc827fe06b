//! The groups of a host that [`super::open_host`] started.
//!
//! Group 0's members are the hosts, and its state is the `catalog`. On each host, `replicas` creates,
//! starts and retires the local replicas that the catalog names, and `moves` changes the members of
//! the groups that the host leads. See docs/adr/0036-group-catalog.md.

mod admin;
mod catalog;
mod census;
mod departures;
mod error;
mod health;
mod kinds;
mod moves;
mod rebalance;
mod removal;
mod repair;
mod replicas;
mod survey;

pub use self::catalog::Placement;
pub(super) use self::catalog::{Catalog, Command};
pub use self::error::GroupError;
pub use self::kinds::Kinds;
pub(super) use self::replicas::Groups;
