//! The program `kv` as an example, for `cargo run -p kv-server --example kv`.

#[path = "main.rs"]
mod program;

use program::main;
