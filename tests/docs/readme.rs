//! Checks the README's copy of the quickstart, and the links of all documents.

use crate::source::{read, root};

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
fn readme_shows_the_quickstart_as_it_is() {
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

#[test]
fn documents_link_to_files_that_exist() {
    let mut faults = Vec::new();
    let pages = std::fs::read_dir(root().join("docs")).unwrap();
    let pages = pages.map(|page| format!("docs/{}", page.unwrap().file_name().to_string_lossy()));
    let own = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"];
    let indexes = [
        "examples/README.md",
        "tools/README.md",
        "mutants/README.md",
        "examples/consistent-core/README.md",
    ];
    let own = own.into_iter().chain(indexes).map(String::from);
    let documents = own.chain(pages).filter(|page| root().join(page).is_file());
    for document in documents {
        let text = read(&document);
        let folder = root().join(&document);
        let folder = folder.parent().unwrap();
        for link in text.split("](").skip(1) {
            let target = link.split([')', '#']).next().unwrap();
            if target.is_empty() || target.contains("://") {
                continue;
            }
            if !folder.join(target).exists() {
                faults.push(format!("{document} links to {target}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
