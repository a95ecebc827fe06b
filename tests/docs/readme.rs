//! Checks the README's copies of the examples, and the length of its path through the manual.

use std::collections::BTreeSet;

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

    // Only this workspace's lints need the header and the attribute.
    let example = read("examples/counter.rs");
    let lines = example.split_inclusive('\n').skip(2);
    let program: String = lines.filter(|line| !line.starts_with("#[allow(clippy::")).collect();
    assert_eq!(first_block(&readme, "rust"), program);
    assert!(program.lines().count() <= 25, "a first program must fit on a screen");
}

#[test]
fn readme_swaps_the_transport_as_the_websocket_example_does() {
    let readme = read("README.md");
    let (_, section) = readme.split_once("\n## Swapping the transport").unwrap();
    let block = first_block(section, "rust");

    let example = read("examples/websocket/main.rs");
    let unindented: String = example.split_inclusive('\n').map(str::trim_start).collect();
    assert!(unindented.contains(&block), "the example lacks these lines:\n{block}");
}

#[test]
fn path_from_an_empty_crate_to_a_second_release_has_at_most_12_000_words() {
    let readme = read("README.md");
    let (_, rest) = readme.split_once("\n## From an empty crate to a second release\n").unwrap();
    let (path, _) = rest.split_once("\n## ").unwrap();
    let links = path.split("](").skip(1).map(|link| link.split([')', '#']).next().unwrap());
    let pages: BTreeSet<_> = links.chain(["README.md"]).collect();

    for page in ["docs/tutorial.md", "docs/deployment.md", "docs/runbook.md"] {
        assert!(pages.contains(page), "the README's path leaves out {page}");
    }
    let words: usize = pages.iter().map(|page| read(page).split_whitespace().count()).sum();
    assert!(words <= 12_000, "{pages:?} have {words} words: move details to a reference page");
}
