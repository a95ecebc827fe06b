//! Every rule of docs/protocol.md is quoted verbatim by the test or the code that upholds it.

use crate::source::{all, read};

fn normalize(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn every_rule_of_the_document_is_quoted() {
    let sources: String = all().into_iter().map(|source| source.text).collect();
    let quotations = normalize(&sources.replace("///", ""));
    let mut rules = 0;
    for paragraph in read("docs/protocol.md").split("\n- **").skip(1) {
        let end = paragraph.find("\n\n").unwrap_or(paragraph.len());
        let rule = normalize(&format!("**{}", &paragraph[..end]));
        assert!(quotations.contains(&rule), "no test quotes: {rule}");
        rules += 1;
    }
    assert_eq!(rules, 182, "a rule was added or lost");
}
