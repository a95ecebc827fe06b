//! Host names and addresses as `kv` accepts and writes them.

use crate::support::cluster::{Cluster, edit, run, setting};

#[test]
fn names_listen_dual_stack_and_explicit_addresses_stay() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("c");
    let output = run(&["init", dir.to_str().unwrap(), "--hosts", "n1,localhost,[::1]"]);
    assert!(output.status.success(), "{output:?}");
    let listen = ["1", "2", "3"].map(|id| setting(&dir.join(id), "listen", 0));
    assert_eq!(listen, ["[::]:7101", "localhost:7102", "[::1]:7103"]);
}

#[test]
fn control_characters_are_refused_and_never_printed() {
    let cluster = Cluster::laid_out(1);
    let home = cluster.home(1);
    let new = cluster.scratch().join("new");
    edit(&home.join("config.toml"), "address = \"", "address = \"\\u001b[2J");
    let home = home.to_str().unwrap();
    let dir = new.to_str().unwrap();
    for (arguments, expected) in [
        (&["init", dir, "--hosts", "a\u{1b}b"][..], "a name or address without a port"),
        (&["init", dir, "--hosts", "a\"b"], "a name or address without a port"),
        (&["join", dir, "--of", home, "--replica", "2", "--listen", "a\u{1b}:1"], "HOST:PORT"),
        (&["serve", home], "address contains a control character"),
    ] {
        let output = run(arguments);
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && !new.exists(), "{arguments:?}");
        assert!(error.contains(expected) && !error.contains('\u{1b}'), "{error}");
    }
}
