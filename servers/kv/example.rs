//! The program `kv` as an example, for `cargo run --example kv`.

#[path = "main.rs"]
mod program;

use program::main;
