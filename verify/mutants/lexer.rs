//! Splits Rust text into tokens for matching.
//!
//! Catalogue entries are fragments with unbalanced brackets, which `proc-macro2` rejects. Comments,
//! whitespace and commas produce no tokens, since rustfmt adds and removes trailing commas.

use std::ops::Range;

/// A word, a literal or one punctuation character.
#[derive(Clone, Debug)]
pub(crate) struct Token {
    /// The text that is compared. All plain string literals share one key, so that rewording a
    /// message does not affect a match.
    pub(crate) key: String,
    /// Byte offsets in the text.
    pub(crate) span: Range<usize>,
}

pub(crate) fn tokens(text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut start = 0;
    while let Some(first) = text[start..].chars().next() {
        let rest = &text[start..];
        let comment = comment_len(rest);
        let len = comment.or_else(|| literal_len(rest)).unwrap_or_else(|| {
            let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_');
            word.unwrap_or(rest.len()).max(first.len_utf8())
        });
        if comment.is_none() && !first.is_whitespace() && first != ',' {
            let key = if first == '"' { "\"" } else { &rest[..len] };
            tokens.push(Token { key: key.to_owned(), span: start..start + len });
        }
        start += len;
    }
    tokens
}

/// Returns the length of the comment that `text` starts with.
fn comment_len(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let body = text.strip_prefix("/*")?;
    Some(body.find("*/").map_or(text.len(), |end| end + "/**/".len()))
}

/// Returns the length of the string or character literal that `text` starts with.
fn literal_len(text: &str) -> Option<usize> {
    let rest = text.strip_prefix('b').unwrap_or(text);
    if let Some(raw) = rest.strip_prefix('r') {
        let quoted = raw.trim_start_matches('#');
        let close = format!("\"{}", &raw[..raw.len() - quoted.len()]);
        let body = quoted.strip_prefix('"')?;
        return Some(text.len() - body.len() + body.find(&close)? + close.len());
    }
    let quote = rest.chars().next().filter(|c| ['"', '\''].contains(c))?;
    let body = &rest[1..];
    if quote == '\'' && !body.starts_with('\\') && body.chars().nth(1) != Some('\'') {
        // A lifetime or a label.
        return None;
    }
    let mut chars = body.char_indices();
    while let Some((at, c)) = chars.next() {
        if c == '\\' {
            chars.next();
        } else if c == quote {
            return Some(text.len() - body.len() + at + 1);
        }
    }
    None
}
