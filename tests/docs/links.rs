//! Checks that relative links in the documents lead to existing files and headings.

use std::fs;
use std::path::{Path, PathBuf};

use crate::source::{assert_none, files, root};

pub(crate) fn documents() -> Vec<PathBuf> {
    let top = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"];
    let folders = ["docs", "examples", "paxosctl", "servers", "tools", "verify", "benches"];
    let nested = folders.into_iter().flat_map(|folder| files(&root().join(folder), "md"));
    top.into_iter().map(|name| root().join(name)).chain(nested).collect()
}

/// Returns whether the document has a heading with this anchor, as GitHub derives it.
fn has_anchor(document: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(document).unwrap();
    text.lines().filter(|line| line.starts_with('#')).any(|heading| {
        let mut slug = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        slug.retain(|char| char.is_alphanumeric() || char == '-' || char == '_');
        slug == anchor
    })
}

#[test]
fn documents_link_to_files_that_exist() {
    let mut faults = Vec::new();
    for document in documents() {
        let text = fs::read_to_string(&document).unwrap();
        let links = text.split("](").skip(1).map(|rest| rest.split(')').next().unwrap());
        for link in links.filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if path.is_empty() { document.clone() } else { document.with_file_name(path) };
            if !target.exists() || !anchor.is_empty() && !has_anchor(&target, anchor) {
                faults.push(format!("{} links to {link}", document.display()));
            }
        }
    }
    assert_none(&faults, "links are broken");
}
