//! Checks that the manual's Rust blocks are compiled, and that the messages it quotes exist.

use crate::links::documents;
use crate::source::{assert_none, libraries, quoted, read, root, table_rows};

/// Returns the contents of a document's Rust blocks.
fn rust_blocks(text: &str) -> Vec<&str> {
    text.split("```rust\n").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect()
}

#[test]
fn every_rust_block_is_compiled() {
    let doctests = read("src/manual.rs");
    let mut faults = Vec::new();

    for document in documents() {
        let path = document.strip_prefix(root()).unwrap().to_str().unwrap();
        let text = read(path);
        let compiled = match path {
            // Other tests compare these blocks with the examples.
            "README.md" => 2,
            "docs/paxosctl.md" => 1,
            "docs/recipes.md" | "docs/runbook.md" | "docs/tutorial.md" => rust_blocks(&text).len(),
            _ if doctests.contains(&format!("\"../{path}\"")) => rust_blocks(&text).len(),
            _ => 0,
        };
        if text.matches("```rust").count() != compiled {
            faults.push(path.to_owned());
        }
    }

    assert_none(&faults, "list these pages in src/manual.rs, and give their blocks no attributes");
}

#[test]
fn tutorial_matches_its_crate() {
    let files = ["tests/previous.rs", "main.rs", "lib.rs", "tests.rs"]
        .map(|name| read(&format!("examples/tutorial/src/{name}")));

    assert_eq!(rust_blocks(&read("docs/tutorial.md")), files);
}

#[test]
fn call_of_paxosctl_matches_its_doctest() {
    let library = read("paxosctl/src/lib.rs").replace("/// ", "").replace("///", "");

    assert!(library.contains(rust_blocks(&read("docs/paxosctl.md"))[0]));
}

/// Returns the lines of library code that have a string, with continued strings joined.
fn lines_with_strings() -> Vec<String> {
    let mut lines = Vec::new();
    for source in libraries() {
        if source.path.contains("/tests")
            || ["examples/", "servers/"].iter().any(|top| source.path.starts_with(top))
        {
            continue;
        }

        let code = source.text.split("\nmod tests {").next().unwrap();
        let joined: String = code.split("\\\n").map(str::trim_start).collect();
        let has_string = |line: &&str| line.contains('"') && !line.trim_start().starts_with("//");
        lines.extend(joined.lines().filter(has_string).map(str::to_owned));
    }
    lines
}

/// Returns whether `line` contains `message`, in which an ellipsis matches any text.
fn contains_message(line: &str, message: &str) -> bool {
    message.split('\u{2026}').try_fold(line, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

#[test]
fn troubleshooting_quotes_messages_that_exist() {
    let page = read("docs/troubleshooting.md");
    let tables = page.split("\n\n").filter(|paragraph| paragraph.starts_with("| Message |"));
    let rows = tables.flat_map(|table| table_rows(table).split_off(1));
    let mut messages: Vec<_> = rows.map(|row| quoted(&row[0])[0].to_owned()).collect();
    assert!(messages.len() > 30, "found too few messages");

    let lines = lines_with_strings();
    messages.retain(|message| !lines.iter().any(|line| contains_message(line, message)));

    assert_none(&messages, "docs/troubleshooting.md quotes messages that the library lacks");
}
