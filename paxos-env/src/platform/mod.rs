//! What differs between Unix and Windows, under one set of names. Except in `sleep`,
//! every call is real, also in a simulated process. docs/adr/platforms.md
//! gives the reasons.

pub mod sleep;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use self::unix as system;
#[cfg(windows)]
use self::windows as system;

pub use self::system::{errors, fs, socket, stdio};
