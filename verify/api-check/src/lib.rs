//! Compares the public API in the sources with `tests/compat/public-api.txt`, the listing of the
//! last release. docs/compatibility.md says what that finds. This crate has only tests.

#![cfg(test)]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]
#![allow(clippy::wildcard_enum_match_arm, reason = "most kinds of syntax are not part of an API")]

mod attributes;
mod facts;
mod listing;
mod macros;
mod rules;
mod signatures;
mod workspace;

use std::fs;
use std::path::{Path, PathBuf};

use crate::listing::Listing;
use crate::workspace::Workspace;

const LISTING: &str = "tests/compat/public-api.txt";

/// Each crate's name in code and its folder. An item is listed under the first crate that exports it.
const CRATES: [(&str, &str); 5] = [
    ("paxos_core", "paxos-core"),
    ("paxos_env", "paxos-env"),
    ("paxos_storage", "paxos-storage"),
    ("paxos_transport_quic", "paxos-transport-quic"),
    ("paxos", "."),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read_workspace(root: &Path) -> Workspace {
    let mut workspace = Workspace::default();
    for (name, folder) in CRATES {
        let dir = root.join(folder).join("src");
        workspace.add_crate(name, &fs::read_to_string(dir.join("lib.rs")).unwrap(), &dir);
    }
    workspace
}

#[test]
fn the_released_api_is_intact() {
    let released = Listing::parse(&fs::read_to_string(root().join(LISTING)).unwrap());
    for (name, _) in CRATES {
        assert!(released.has_crate(name), "{LISTING} lacks {name}");
    }

    let breaks = released.breaks(&read_workspace(&root()));
    assert!(
        breaks.is_empty(),
        "these changes break released programs; see docs/compatibility.md#checks\n\n{}",
        breaks.join("\n")
    );
}

#[test]
#[ignore = "rewrites the listing from the checkout of a release in RELEASE_DIR"]
fn write_listing() {
    let release = PathBuf::from(std::env::var_os("RELEASE_DIR").expect("set RELEASE_DIR"));
    let listing = Listing::of_release(&read_workspace(&release));
    fs::write(root().join(LISTING), listing.to_string()).unwrap();
}
