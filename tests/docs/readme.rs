//! Checks the README's copy of the counter example, and the length of the first examples.

use crate::source::read;

/// Returns the contents of the first code block in `language`.
fn first_block(text: &str, language: &str) -> String {
    let fence = format!("```{language}\n");
    let (_, rest) = text.split_once(&fence).expect("no code block in this language");
    let (block, _) = rest.split_once("```\n").expect("unterminated code block");
    block.to_owned()
}

#[test]
fn readme_matches_the_counter_example() {
    let readme = read("README.md");
    let first = readme.find("```").expect("the README has no code block");
    assert!(
        readme[first..].starts_with("```rust\n"),
        "the README's first code block must be the counter example"
    );
    assert_eq!(first_block(&readme, "rust"), read("examples/counter.rs"));
}

fn lines_of_code(path: &str) -> usize {
    let text = read(path);
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

#[test]
fn counter_has_at_most_thirty_lines_of_code() {
    let lines = lines_of_code("examples/counter.rs");
    assert!(lines <= 30, "{lines} lines of code");
}

#[test]
fn quickstart_has_at_most_sixty_lines_of_code() {
    let lines = lines_of_code("examples/quickstart.rs");
    assert!(lines <= 60, "{lines} lines of code");
}

#[test]
fn ledger_on_tables_has_at_most_fifty_lines_with_its_comments() {
    let ledger = read("examples/durable_app/table_ledger.rs");
    assert!(
        ledger.contains("impl TableApp") && !ledger.contains("crate::"),
        "it is self-contained"
    );
    assert!(ledger.lines().count() <= 50, "{} lines", ledger.lines().count());
}
