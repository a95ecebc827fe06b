//! Many groups in one process, over one transport and one storage.

#![allow(dead_code, reason = "nothing opens a store yet")]

pub(crate) mod error;
pub(crate) mod store;
