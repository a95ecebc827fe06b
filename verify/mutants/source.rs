//! The product code of the library crates, and the search for a mutant's edits in it.
//!
//! Tests, the simulators and the fuzzing exports are left out: a mutant there would prove nothing.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::catalogue::{Edit, Entry};
use crate::lexer::{Token, tokens};

/// A module with one of these names is not product code.
const EXCLUDED_MODULES: [&str; 3] = ["fuzzing", "sim", "tests"];

/// A replacement of a byte range in a file.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    /// Relative to the repository root.
    pub(crate) file: PathBuf,
    pub(crate) span: Range<usize>,
    pub(crate) text: String,
}

/// A function that has a body and is not nested in another function.
pub(crate) struct Function {
    pub(crate) name: String,
    /// The type of the enclosing `impl` block, or an empty string.
    owner: String,
    /// The byte offset of `fn`.
    pub(crate) start: usize,
    /// The bytes between the braces.
    pub(crate) body: Range<usize>,
    /// The `const` keyword, if there is one.
    pub(crate) constness: Option<Range<usize>>,
}

/// One file.
pub(crate) struct Source {
    pub(crate) text: String,
    tokens: Vec<Token>,
    pub(crate) functions: Vec<Function>,
}

impl Source {
    fn new(text: String) -> Self {
        let tokens = without_test_modules(&tokens(&text));
        Self { functions: functions(&tokens), tokens, text }
    }

    /// Returns the byte ranges that match `edit`.
    fn find(&self, edit: &Edit, wanted: &[Token]) -> Vec<Range<usize>> {
        let in_scope = |span: &Range<usize>| {
            let Some(scope) = &edit.function else { return true };
            let (owner, name) = scope.split_once("::").unwrap_or(("", scope));
            self.functions.iter().any(|function| {
                function.name == name
                    && (owner.is_empty() || function.owner == owner)
                    && (function.start..=function.body.end).contains(&span.start)
            })
        };
        let span = |found: &[Token]| {
            let end = found[found.len() - 1].span.end;
            let comma = edit.find.trim_end().ends_with(',') && self.text[end..].starts_with(',');
            found[0].span.start..end + usize::from(comma)
        };
        self.tokens
            .windows(wanted.len())
            .filter(|found| found.iter().zip(wanted).all(|(one, other)| one.key == other.key))
            .map(span)
            .filter(in_scope)
            .collect()
    }
}

/// All product files, by path relative to the repository root.
pub(crate) struct Sources(pub(crate) BTreeMap<PathBuf, Source>);

impl Sources {
    /// Reads those of `files` that are product code.
    pub(crate) fn read(root: &Path, files: &[PathBuf]) -> Result<Self, String> {
        let mut sources = BTreeMap::new();
        for file in files.iter().filter(|file| package_of(file).is_some()) {
            let text = fs::read_to_string(root.join(file))
                .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
            sources.insert(file.clone(), Source::new(text));
        }
        Ok(Self(sources))
    }

    /// Finds each edit of `entry`, which must match exactly once in its package.
    pub(crate) fn locate(&self, package: &str, entry: &Entry) -> Result<Vec<Change>, String> {
        let mut changes: Vec<Change> = Vec::new();
        for edit in entry.edits() {
            let change = self.locate_edit(package, &edit).map_err(|why| {
                let find = edit.find.split_whitespace().collect::<Vec<_>>().join(" ");
                let scope = edit.function.as_deref().unwrap_or(package);
                format!("`{find}` {why} in {scope}")
            })?;
            let Change { file, span, .. } = &change;
            if changes.iter().any(|other| {
                other.file == *file && other.span.start < span.end && span.start < other.span.end
            }) {
                return Err("two of its edits overlap".to_owned());
            }
            changes.push(change);
        }
        Ok(changes)
    }

    fn locate_edit(&self, package: &str, edit: &Edit) -> Result<Change, String> {
        let wanted = tokens(&edit.find);
        if wanted.is_empty() {
            return Err("has no code to look for".to_owned());
        }
        let mut found = Vec::new();
        for (file, source) in self.0.iter().filter(|(file, _)| package_of(file) == Some(package)) {
            let change = |span| Change { file: file.clone(), span, text: edit.replace.clone() };
            found.extend(source.find(edit, &wanted).into_iter().map(change));
        }
        if found.len() > 1 {
            let place = |change: &Change| {
                let line = self.0[&change.file].text[..=change.span.start].lines().count();
                format!("{}:{line}", change.file.display())
            };
            let places: Vec<_> = found.iter().map(place).collect();
            return Err(format!("matches {} times ({})", places.len(), places.join(", ")));
        }
        found.pop().ok_or_else(|| "is not found".to_owned())
    }

    /// Returns the new text of each file that `changes` touch.
    pub(crate) fn mutated(&self, changes: &[Change]) -> BTreeMap<PathBuf, String> {
        let text_of = |file: &PathBuf| {
            let text = &self.0[file].text;
            splice(text, 0..text.len(), changes.iter().filter(|change| change.file == *file))
        };
        changes.iter().map(|change| (change.file.clone(), text_of(&change.file))).collect()
    }
}

/// Returns `text[range]` with `changes` applied. They lie in the range and do not overlap.
pub(crate) fn splice<'a>(
    text: &str,
    range: Range<usize>,
    changes: impl Iterator<Item = &'a Change>,
) -> String {
    let mut changes: Vec<_> = changes.collect();
    changes.sort_by_key(|change| (change.span.start, change.span.end));
    let (mut out, mut done) = (String::new(), range.start);
    for change in changes {
        out += &text[done..change.span.start];
        out += &change.text;
        done = change.span.end;
    }
    out + &text[done..range.end]
}

/// Returns the package that `file` is product code of.
fn package_of(file: &Path) -> Option<&str> {
    let parts: Vec<&str> = file.to_str()?.strip_suffix(".rs")?.split('/').collect();
    if parts.iter().any(|part| EXCLUDED_MODULES.contains(part)) {
        return None;
    }
    match parts[..] {
        ["src", ..] => Some("multi-paxos"),
        ["servers", "shard-store", "src", "bin", ..] => None,
        ["servers", "shard-store", "src", ..] => Some("shard-store"),
        [package, "src", ..] if package.starts_with("paxos-") => Some(package),
        _ => None,
    }
}

fn without_test_modules(tokens: &[Token]) -> Vec<Token> {
    const START: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
    let mut kept = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        if tokens[at..].iter().take(START.len()).map(|token| token.key.as_str()).eq(START)
            && let open = header_end(tokens, at)
            && tokens[open - 2].key == "mod"
        {
            at = closing(tokens, open);
        } else {
            kept.push(tokens[at].clone());
        }
        at += 1;
    }
    kept
}

fn functions(tokens: &[Token]) -> Vec<Function> {
    let key = |at: usize| tokens.get(at).map_or("", |token| token.key.as_str());
    let mut found = Vec::new();
    let (mut owner, mut owner_end) = ("", 0);
    let mut at = 0;
    while at < tokens.len() {
        let before = at.checked_sub(1).map_or(";", key);
        if key(at) == "impl" && ["{", "}", "]", ";"].contains(&before) {
            let open = header_end(tokens, at);
            (owner, owner_end) = (self_type(&tokens[at..open]), closing(tokens, open));
            at = open;
        } else if key(at) == "fn" && key(at + 1) != "(" {
            let open = header_end(tokens, at);
            let close = closing(tokens, open);
            if key(open) == "{" {
                found.push(Function {
                    name: key(at + 1).to_owned(),
                    owner: if at < owner_end { owner } else { "" }.to_owned(),
                    start: tokens[at].span.start,
                    body: tokens[open].span.end..tokens[close].span.start,
                    constness: (before == "const").then(|| tokens[at - 1].span.clone()),
                });
            }
            at = close;
        }
        at += 1;
    }
    found
}

/// Returns the name of the type in the header of an `impl` block.
fn self_type(header: &[Token]) -> &str {
    let (mut name, mut depth, mut before) = ("", 0, "");
    for key in header.iter().map(|token| token.key.as_str()).take_while(|key| *key != "where") {
        match key {
            "<" => depth += 1,
            ">" if before != "-" => depth -= 1,
            _ if depth == 0 && key.starts_with(char::is_alphabetic) => name = key,
            _ => {}
        }
        before = key;
    }
    name
}

/// Returns the index of the `{` or `;` that ends the header of the item at `at`.
fn header_end(tokens: &[Token], mut at: usize) -> usize {
    while at + 1 < tokens.len() && !["{", ";"].contains(&tokens[at].key.as_str()) {
        at = (closing(tokens, at) + 1).min(tokens.len() - 1);
    }
    at
}

/// Returns the index of the bracket that closes the one at `open`, or `open` if it is no bracket.
fn closing(tokens: &[Token], open: usize) -> usize {
    let mut depth = 0;
    let length = tokens[open..].iter().position(|token| {
        match token.key.as_str() {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
        depth <= 0
    });
    length.map_or(tokens.len() - 1, |length| open + length)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const TEXT: &str = r#"
impl<T: Fn() -> u8> Queue<T> {
    fn push(&mut self, item: &'static str) {
        assert!(
            self.len < MAX, // The caller checks.
            "the queue is full: '}'",
        );
        self.len += 1;
    }
}
impl Stack {
    fn push(&mut self) { self.len += 1; }
}
#[cfg(test)]
#[allow(unused)]
pub(crate) mod tests {
    fn check() { assert!(self.len < MAX, "full"); }
}"#;

    fn mutate(function: Option<&str>, find: &str, replace: &str) -> Result<String, String> {
        let file = PathBuf::from("src/queue.rs");
        let sources = Sources(BTreeMap::from([(file.clone(), Source::new(TEXT.to_owned()))]));
        let function = function.map(str::to_owned);
        let edit = Edit { function, find: find.to_owned(), replace: replace.to_owned() };
        let change = sources.locate_edit("multi-paxos", &edit)?;
        Ok(sources.mutated(&[change]).remove(&file).unwrap())
    }

    #[test]
    fn match_ignores_layout_comments_messages_and_test_modules() {
        let text = mutate(None, r#"assert!(self.len < MAX, "...");"#, "gone();").unwrap();
        assert!(text.contains("str) {\n        gone();\n        self.len += 1;"), "{text}");
    }

    #[test]
    fn ambiguous_match_is_an_error_until_it_is_scoped() {
        let error = mutate(Some("push"), "len += 1", "len += 2").unwrap_err();
        assert_eq!(error, "matches 2 times (src/queue.rs:8, src/queue.rs:12)");
        let text = mutate(Some("Queue::push"), "len += 1", "len += 2").unwrap();
        assert_eq!(text, TEXT.replacen("len += 1", "len += 2", 1));
    }

    #[test]
    fn part_of_an_identifier_does_not_match() {
        assert_eq!(mutate(None, "len < MA", "true").unwrap_err(), "is not found");
    }
}
