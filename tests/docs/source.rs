//! Reads the workspace's source files and documents for the checks.

use std::fs;
use std::path::{Path, PathBuf};

/// Fails with `rule` and the list of `faults`, unless that is empty.
pub(crate) fn assert_none(faults: &[String], rule: &str) {
    assert!(faults.is_empty(), "{rule}:\n{}", faults.join("\n"));
}

/// Returns the workspace root.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().to_owned()
}

/// Reads a file, given its path relative to the root.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A Rust file.
pub(crate) struct Source {
    /// The path relative to the root, with `/` as the separator.
    pub(crate) path: String,
    pub(crate) text: String,
}

impl Source {
    /// Returns the numbered lines of code, without comments and the contents of strings.
    pub(crate) fn code(&self) -> impl Iterator<Item = (usize, String)> {
        self.text
            .lines()
            .enumerate()
            .map(|(index, line)| (index + 1, strip(line)))
            .filter(|(_, line)| !line.trim().is_empty())
    }
}

/// Removes a line's comment and the contents of its strings. Multi-line strings keep their text.
fn strip(line: &str) -> String {
    if !line.as_bytes().contains(&b'"') && !line.as_bytes().contains(&b'/') {
        return line.to_owned();
    }

    let mut out = String::with_capacity(line.len());
    let mut chars = line.chars().peekable();
    let mut in_text = false;
    while let Some(char) = chars.next() {
        match char {
            '\\' if in_text => {
                chars.next();
            }
            '"' => {
                in_text = !in_text;
                out.push('"');
            }
            '/' if !in_text && chars.peek() == Some(&'/') => break,
            char if !in_text => out.push(char),
            _ => {}
        }
    }
    out
}

/// Returns all Rust files of the workspace, sorted by path.
pub(crate) fn all() -> Vec<Source> {
    let mut sources = Vec::new();
    for top in [
        "src",
        "tests",
        "examples",
        "tools",
        "benches",
        "servers",
        "verify",
        "paxos-carriers",
        "paxos-core",
        "paxos-env",
        "paxos-storage",
        "paxos-transport-quic",
        "paxosctl",
    ] {
        sources.extend(files(&root().join(top), "rs").into_iter().map(|path| Source {
            path: path.strip_prefix(root()).unwrap().to_str().unwrap().replace('\\', "/"),
            text: fs::read_to_string(&path).unwrap(),
        }));
    }
    sources.sort_by(|left, right| left.path.cmp(&right.path));
    assert!(sources.len() > 20, "found too few source files");
    sources
}

/// Returns the files under a `src` folder, except those of tests and benches.
pub(crate) fn libraries() -> Vec<Source> {
    let mut sources = all();
    sources.retain(|source| {
        let is_outside = source.path.starts_with("benches/") || source.path.starts_with("tests/");
        !is_outside && (source.path.starts_with("src/") || source.path.contains("/src/"))
    });
    sources
}

/// Returns the files with this extension below `dir`, skipping build output.
pub(crate) fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            if !path.ends_with("target") {
                found.extend(files(&path, extension));
            }
        } else if path.extension().is_some_and(|actual| actual == extension) {
            found.push(path);
        }
    }
    found
}

/// Returns the identifiers in a line of code.
pub(crate) fn identifiers(line: &str) -> impl Iterator<Item = &str> {
    line.split(|char: char| !char.is_ascii_alphanumeric() && char != '_')
        .filter(|word| !word.is_empty())
}

/// Returns the trimmed cells of every table row in a Markdown document.
pub(crate) fn table_rows(text: &str) -> Vec<Vec<String>> {
    text.lines()
        .filter(|line| {
            line.starts_with('|') && !line.starts_with("|--") && !line.starts_with("| --")
        })
        .map(|line| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect())
        .collect()
}

/// Returns the code spans in a table cell.
pub(crate) fn quoted(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}
