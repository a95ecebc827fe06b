//! Every rule in docs/protocol/ is quoted verbatim by the test or the code that upholds it.

use std::fs;

use crate::source::{all, files, read, root};

/// Returns the path and the text of each page of the protocol.
fn pages() -> Vec<(String, String)> {
    let paths = files(&root().join("docs/protocol"), "md").into_iter();
    paths
        .map(|path| {
            let name = path.file_name().unwrap().to_str().unwrap();
            (format!("protocol/{name}"), fs::read_to_string(&path).unwrap())
        })
        .collect()
}

fn normalize(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn every_rule_of_the_document_is_quoted() {
    let texts = all().into_iter().map(|source| source.text);
    let sources: String = texts.filter(|text| text.contains("**")).collect();
    let quotations = normalize(&sources.replace("///", ""));
    let starts: Vec<_> = quotations.match_indices("**").map(|(at, _)| &quotations[at..]).collect();

    let mut rules = 0;
    for paragraph in pages().iter().flat_map(|(_, text)| text.split("\n- **").skip(1)) {
        let end = paragraph.find("\n\n").unwrap_or(paragraph.len());
        let rule = normalize(&format!("**{}", &paragraph[..end]));
        assert!(starts.iter().any(|text| text.starts_with(&rule)), "no test quotes: {rule}");
        rules += 1;
    }
    assert_eq!(rules, 238, "a rule was added or lost");
}

#[test]
fn the_key_leads_to_the_page_of_every_rule() {
    let key = read("docs/protocol.md");
    for (path, text) in pages() {
        let row = key.lines().find(|line| line.starts_with('|') && line.contains(&path));
        let row = row.unwrap_or_else(|| panic!("docs/protocol.md has no row for {path}"));

        for paragraph in text.split("\n- **").skip(1) {
            let id = paragraph.split_once("**").unwrap().0;
            let is_listed = [id, &id[..1]].iter().any(|name| row.contains(&format!("**{name}**")));
            assert!(is_listed, "docs/protocol.md does not lead from {id} to {path}");
        }
    }
}
