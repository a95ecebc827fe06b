//! What runs one replica: the driver, the apply task, the storage threads and the data between them.
//!
//! ARCHITECTURE.md lists these modules by layer.

pub(crate) mod compat;
pub(crate) mod driver;
pub(crate) mod history;
pub(crate) mod mailbox;
pub(crate) mod pipeline;
pub(crate) mod shared;
pub(crate) mod snapshot;
pub mod status;
pub(crate) mod switch;
pub(crate) mod wire;
pub(crate) mod worker;
