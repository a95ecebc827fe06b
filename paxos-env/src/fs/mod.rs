//! Files and directories, with the interface of [`std::fs`].

pub use std::fs::*;
