//! Compiles the manual's Rust blocks as doctests.
//!
//! Most blocks only define a function. They are type-checked, but no code is generated for them.

#[doc = include_str!("../docs/adapters.md")]
mod adapters {}

#[doc = include_str!("../docs/groups.md")]
mod groups {}

#[doc = include_str!("../docs/guide.md")]
mod guide {}

#[doc = include_str!("../docs/low-level.md")]
mod low_level {}

#[doc = include_str!("../docs/on-disk-state.md")]
mod on_disk_state {}

#[doc = include_str!("../docs/performance.md")]
mod performance {}

#[cfg(feature = "process")]
#[doc = include_str!("../docs/process.md")]
mod process {}

#[doc = include_str!("../docs/releases.md")]
mod releases {}

#[doc = include_str!("../docs/security.md")]
mod security {}

#[doc = include_str!("../docs/state-machines.md")]
mod state_machines {}

#[cfg(feature = "tables")]
#[doc = include_str!("../docs/tables.md")]
mod tables {}

#[doc = include_str!("../docs/testing-a-service.md")]
mod testing_a_service {}
