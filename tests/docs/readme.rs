//! Checks the README's copy of the counter example.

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

    // Only this workspace's lints need the attribute.
    let example = read("examples/counter.rs");
    let lines = example.split_inclusive('\n').filter(|line| !line.starts_with("#[allow(clippy::"));
    assert_eq!(first_block(&readme, "rust"), lines.collect::<String>());
}
