//! Tests of the `maelstrom` node: JSON mapping, one process, and three processes under faults.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stdout, reason = "a test shows what it did, and what its processes printed")]

mod faults;
mod load;
mod mapping;
mod mistakes;
mod process;
mod router;
