//! Checks that log fields and messages do not repeat the word that an id prints before its number.
//!
//! The checks read text, not types, so they find only the obvious forms.

use crate::source::{all, assert_none, identifiers};

/// Each type whose `Display` starts with a word, and that word.
const PREFIXES: [(&str, &str); 6] = [
    ("Epoch", "epoch"),
    ("GroupId", "group"),
    ("Priority", "priority"),
    ("ReplicaId", "replica"),
    ("SessionId", "session"),
    ("Slot", "slot"),
];

/// Returns whether `line` has a log field that is named `word` and recorded with `Display`.
fn has_display_field(line: &str, word: &str) -> bool {
    let mut fields = line.split(['(', ',', ')']).map(str::trim);
    fields.any(|field| {
        field.strip_prefix('%') == Some(word)
            || field.strip_prefix(word).is_some_and(|rest| rest.starts_with(" = %"))
    })
}

/// Returns the variables that `line` formats right after `word` or its plural.
fn variables_after<'a>(line: &'a str, word: &'a str) -> impl Iterator<Item = &'a str> {
    line.split(word).skip(1).filter_map(|rest| {
        let placeholder = rest.trim_start_matches('s').strip_prefix(" {")?;
        let (variable, _) = placeholder.split_once('}')?;
        Some(variable)
    })
}

/// Returns whether the last of `lines` that appears to bind `variable` declares it as `type_name`.
fn is_declared_as(lines: &[&str], variable: &str, type_name: &str) -> bool {
    let declaration = format!("{variable}: ");
    let binding = lines.iter().rfind(|line| {
        let binds =
            ["let ", "for ", "=>", declaration.as_str()].iter().any(|it| line.contains(*it));
        binds && identifiers(line).any(|identifier| identifier == variable)
    });

    binding
        .and_then(|line| line.split_once(declaration.as_str()))
        .is_some_and(|(_, rest)| identifiers(rest).next() == Some(type_name))
}

/// Returns the numbers of the lines of `text` that would print a word twice.
fn doubling_lines(text: &str) -> Vec<usize> {
    let lines: Vec<&str> = text.lines().collect();
    let mut numbers = Vec::new();

    for (index, line) in lines.iter().enumerate() {
        let doubles = |(type_name, word): (&str, &str)| {
            line.contains(word)
                && (has_display_field(line, word)
                    || variables_after(line, word)
                        .any(|variable| is_declared_as(&lines[..index], variable, type_name)))
        };
        if (line.contains('%') || line.contains('"')) && PREFIXES.into_iter().any(doubles) {
            numbers.push(index + 1);
        }
    }
    numbers
}

#[test]
fn ids_are_not_named_twice() {
    let mut faults = Vec::new();
    for source in all().iter().filter(|source| !source.path.ends_with("/doubled_words.rs")) {
        for number in doubling_lines(&source.text) {
            faults.push(format!("{}:{number}", source.path));
        }
    }

    assert_none(&faults, "an id prints its own word: drop the word, or pass the id's number");
}

#[test]
fn only_doubled_words_are_reported() {
    let text = r#"fn report(applied: Slot, last: u64) {
        info!(replica = %self.id, "stopped");
        info!(%slot, "trimmed");
        println!("at slot {applied}");
        println!("slots {applied} to {last}");
        info!(replica = self.id.number(), peer = %replica, "link up");
        println!("at {applied}, before slot {last}");
        let applied = applied.number();
        println!("at slot {applied}");
    }"#;

    assert_eq!(doubling_lines(text), [2, 3, 4, 5]);
}
