//! What operators use: a node's status and admin endpoint, backups, and the places that keep them.

#[cfg(feature = "ctl")]
pub mod admin;
pub mod backup;
#[cfg(feature = "service")]
pub mod backup_store;

#[doc(inline)]
pub use crate::runtime::status;
