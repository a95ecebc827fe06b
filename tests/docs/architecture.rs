//! Checks that ARCHITECTURE.md names only paths that exist.

use crate::source::{read, root};

#[test]
fn architecture_names_only_files_that_exist() {
    let text = read("ARCHITECTURE.md");
    let quoted = text.split('`').skip(1).step_by(2);
    let gone: Vec<&str> = quoted
        .filter(|name| name.contains('/') && !name.contains([' ', ':']))
        .filter(|name| !root().join(name).exists())
        .collect();
    assert!(gone.is_empty(), "these paths do not exist:\n{}", gone.join("\n"));
}
