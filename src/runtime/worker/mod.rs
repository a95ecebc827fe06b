//! The tasks and threads that do slow work for the driver: apply, fsync and snapshot I/O.

pub(crate) mod apply;
pub(crate) mod budget;
pub(crate) mod dedup;
pub(crate) mod journal;
pub(crate) mod log_codec;
pub(crate) mod recorder;
pub(crate) mod snapshot;
pub(crate) mod thread;
