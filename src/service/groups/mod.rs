//! A service's groups.
//!
//! [`Groups`] owns the host. This folder touches its replicas, their state directories and the calls
//! between hosts.
//!
//! Group 0's members are the hosts, and its log holds the `catalog`. On each host, `replicas` creates,
//! starts and retires the local replicas that the catalog names, and `moves` changes the members of
//! the groups that the host leads. See docs/adr/groups.md.

mod admin;
pub(super) mod any_replica;
mod auto_raise;
mod blocked;
pub(super) mod catalog;
mod catalog_log;
mod census;
mod damage;
mod departures;
mod embedded;
mod error;
mod first_level;
mod floor;
mod health;
mod hosts;
pub(super) mod kinds;
pub(super) mod launch;
mod locate;
mod moves;
mod overview;
mod rebalance;
mod rebuild;
mod removal;
mod repair;
mod replicas;
mod survey;

pub use self::catalog::Placement;
pub(super) use self::catalog::restore::{GroupSpec, RestoreStage, RestoreStep};
pub(super) use self::catalog::{Catalog, Command, Roster, RosterChange};
pub(super) use self::catalog_log::DedicatedLog;
pub(super) use self::embedded::{EmbeddedCatalog, MainLog};
pub use self::error::GroupError;
pub(super) use self::health::{GROUPS_UNAVAILABLE, SLOW_TO_APPLY};
pub use self::kinds::Kinds;
pub(super) use self::kinds::{AnyNode, Kind, MAIN_KIND};
pub(super) use self::replicas::{GroupZero, Groups};
