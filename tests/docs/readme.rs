//! Checks the README's copy of the quickstart.

use crate::source::read;

/// The maximum number of code lines in the quickstart.
const LINES_MAX: usize = 60;

/// Returns the contents of the first code block in `language`.
fn first_block(text: &str, language: &str) -> String {
    let fence = format!("```{language}\n");
    let (_, rest) = text.split_once(&fence).expect("no code block in this language");
    let (block, _) = rest.split_once("```\n").expect("unterminated code block");
    block.to_owned()
}

#[test]
fn readme_matches_the_quickstart() {
    let readme = read("README.md");
    let first = readme.find("```").expect("the README has no code block");
    assert!(
        readme[first..].starts_with("```rust\n"),
        "the README's first code block must be the quickstart"
    );
    assert_eq!(first_block(&readme, "rust"), read("examples/quickstart.rs"));
}

#[test]
fn quickstart_has_at_most_sixty_lines_of_code() {
    let text = read("examples/quickstart.rs");
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with("//"))
        .count();
    assert!(lines <= LINES_MAX, "{lines} lines of code, at most {LINES_MAX}");
}
