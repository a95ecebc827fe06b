//! Checks that the examples, `paxosctl` and the manual avoid the hidden re-exports of `src/lib.rs`.

use std::collections::BTreeSet;

use crate::links::documents;
use crate::source::{Source, all, assert_none, identifiers, read, root};

/// Returns the names that the crate's root exports and rustdoc does not show there.
fn hidden_names(library: &str) -> BTreeSet<&str> {
    let items = library.split("#[doc(hidden)]").skip(1);
    let trees = items.filter_map(|item| Some(item.split_once(';')?.0.split_once("pub use ")?.1));
    trees.flat_map(|tree| tree.split(',')).filter_map(|path| identifiers(path).last()).collect()
}

/// Returns the first segment of the path that starts `text`, or of each path in a list in braces.
fn first_segments(text: &str) -> Vec<&str> {
    let mut segments = Vec::from_iter(identifiers(text).next());
    let mut depth = 0;
    for (index, char) in text.char_indices() {
        match char {
            '{' => depth += 1,
            '}' if depth > 1 => depth -= 1,
            ',' if depth == 1 => {
                let rest = text[index..].split('}').next().unwrap();
                segments.extend(identifiers(rest).next());
            }
            _ if depth == 0 || char == '}' => break,
            _ => {}
        }
    }
    segments
}

#[test]
fn examples_and_pages_use_the_paths_that_rustdoc_shows() {
    let library = read("src/lib.rs");
    let hidden = hidden_names(&library);
    assert!(hidden.contains("Node") && hidden.contains("Ballot"), "{hidden:?}");

    let mut sources = all();
    sources.retain(|file| {
        ["examples/", "paxosctl/src/", "servers/", "src/"]
            .iter()
            .any(|top| file.path.starts_with(top))
    });
    for document in documents() {
        let path = document.strip_prefix(root()).unwrap().to_str().unwrap();
        // These describe the released paths.
        if !["ARCHITECTURE.md", "CHANGELOG.md"].contains(&path) {
            sources.push(Source { path: path.to_owned(), text: read(path) });
        }
    }

    let mut faults = Vec::new();
    for Source { path, text } in &sources {
        let names = text.split("paxos::").skip(1).flat_map(first_segments);
        let found = names.filter(|name| hidden.contains(name));
        faults.extend(found.map(|name| format!("{path}: paxos::{name}")));
    }
    assert_none(&faults, "rustdoc hides these paths; use the modules that src/lib.rs names");
}
