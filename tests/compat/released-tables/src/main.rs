//! A program written against release 0.1.4 of `multi-paxos`: a key-value store on tables.
//!
//! Frozen: if this crate stops compiling or passing, fix the library. `tools/upgrade-test` and the
//! fixtures' `make` build it with the release too. Its settings come from the environment.
//!
//! ```text
//! table-store serve HOST:PORT     runs a node, which answers the requests of `server` there
//! table-store client KEY VALUE    writes as a remote client, and prints its session token
//! ```

mod client;
mod keys;
mod server;
mod store;

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [verb, address] if verb == "serve" => server::run(address),
        [verb, key, value] if verb == "client" => client::run(key, value),
        _ => {
            eprintln!("usage: table-store serve HOST:PORT | table-store client KEY VALUE");
            ExitCode::from(2)
        }
    }
}
