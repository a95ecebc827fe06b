//! Durable storage for replicas: a segmented write-ahead log, and an in-memory log.
//!
//! [`Wal`] keeps promises, votes and chosen values on a disk that may lose power at any moment.
//! [`MemoryStorage`] keeps them until the process exits. Both implement
//! [`paxos_core::port::Storage`]; this crate contains no protocol logic. [`SharedLog`] lets the
//! nodes of several groups share one log. [`ordered`] makes a storage of a key-value store.
//!
//! ```
//! use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
//! use paxos_core::membership::Membership;
//! use paxos_core::port::{Format, Start, Storage};
//! use paxos_storage::{Wal, WalOptions};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let scratch = tempfile::tempdir()?;
//! # let dir = scratch.path().join("data");
//! let format = Format {
//!     cluster: ClusterId::new(7),
//!     group: GroupId::new(0),
//!     replica: ReplicaId::new(1),
//!     membership: Membership::voters_only([ReplicaId::new(1)])?,
//! };
//! let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
//! let mut wal = Wal::open_or_format(&dir, &format, options)?;
//! let recovered = wal.recover(0x5eed)?;
//! assert_eq!(recovered[0].start, Start::First);
//! assert_eq!(recovered[0].incarnation.boot(), 1);
//! # Ok(())
//! # }
//! ```
//!
//! The design follows the Write-Ahead Log, Segmented Log and Low-Water Mark patterns of *Patterns
//! of Distributed Systems*. The on-disk format is in docs/formats/log.md.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files and clocks"))]

#[doc(hidden)]
pub mod atomic;
#[cfg(feature = "ctl")]
mod damage;
mod descriptors;
mod error;
#[cfg(feature = "ctl")]
mod flip;
pub mod fs;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod index;
#[doc(hidden)]
pub mod inspect;
mod layout;
mod lifecycle;
mod locations;
mod log;
mod memory;
mod meta;
mod options;
pub mod ordered;
mod parity;
pub mod private;
mod repair;
mod replay;
#[cfg(feature = "ctl")]
#[doc(hidden)]
pub mod report;
mod retired;
mod returns;
mod scan;
pub mod scrub;
mod shared;
#[cfg(feature = "sim")]
pub mod sim;
mod snapshots;
mod spare;
mod staging;
mod verdict;
mod wal;
mod writer;

pub use memory::MemoryStorage;
pub use options::{SEGMENT_BYTES_MIN, SPARES_MAX, WalOptions};
pub use shared::{GroupLog, SharedLog};
pub use snapshots::{SNAPSHOT_BLOCK_BYTES_MAX, SNAPSHOT_BLOCK_BYTES_MIN};
pub use staging::StagedDir;
pub use wal::Wal;
