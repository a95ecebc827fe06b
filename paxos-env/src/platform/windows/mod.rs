//! Windows, with the behaviour of Unix where the libraries depend on it.

mod access;
pub mod errors;
mod file;
pub mod fs;
mod lock;
pub mod socket;
pub mod stdio;
