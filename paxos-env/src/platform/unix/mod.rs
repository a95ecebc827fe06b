//! Linux and macOS.

pub mod errors;
pub mod fs;
mod short_path;
pub mod socket;
pub mod stdio;
