//! Recognizes values that were written for a shell or a template, and arrived without one.
//!
//! Manifests and `docker run --env-file` keep quotes, comments and variable references as they are.
//! Most settings then fail to parse, but any text can be a secret, a name or a path.

use std::path::Path;

use super::error::escaped_path;
use super::{AdminSocket, Credentials, Settings, keys};

const QUOTES: [char; 7] = ['"', '\'', '`', '\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}'];
/// The prefixes with which common tools refer to a secret that is kept elsewhere.
const REFERENCE_PREFIXES: [&str; 6] = ["file:", "env:", "vault:", "arn:aws", "ref+", "@Microsoft."];
const UNEXPANDED: &str = "contains a variable or template that was not expanded";

impl Settings {
    /// Describes the values that are probably not meant literally, if there are any. The text never
    /// contains a secret. Blocks on the disk.
    pub(crate) fn misread_values(&self) -> Option<String> {
        let mut found = Vec::new();
        if let Some(Credentials::Secret(secret)) = &self.credentials {
            found.extend(secret.misreading().map(|why| format!("the secret {why}")));
        }

        let socket = if let AdminSocket::At(path) = &self.admin { Some(path) } else { None };
        for (key, path) in [("dir", self.dir.as_ref()), ("admin", socket)] {
            let Some(path) = path else { continue };
            found
                .extend(of_path(path).map(|why| format!("`{key}` ({}) {why}", escaped_path(path))));
        }
        found.extend(self.commented.iter().map(|key| {
            let variable = keys::variable_of(key);
            format!(
                "{variable} includes a comment (if the # is meant, give `{key}` in a TOML file)"
            )
        }));
        (!found.is_empty()).then(|| found.join("; "))
    }
}

/// Returns why `text` is probably not the intended secret.
pub(super) fn of_secret(text: &str) -> Option<&'static str> {
    let is_enclosed = |(open, close)| text.starts_with(open) && text.ends_with(close);
    let is_url = text.split_once("://").is_some_and(|(scheme, _)| is_name(scheme));
    let is_placeholder = is_enclosed(("<", ">")) && is_words(text.trim_matches(['<', '>']));

    if has_reference(text) || is_enclosed(("$(", ")")) || is_placeholder {
        Some(UNEXPANDED)
    } else if is_quoted(text) {
        Some("includes the quotes around it")
    } else if is_path(text) {
        Some("is a path, which belongs in `secret_file` (PAXOS_SECRET_FILE)")
    } else if is_url || REFERENCE_PREFIXES.iter().any(|prefix| text.starts_with(prefix)) {
        Some("is a reference to a secret that is kept elsewhere")
    } else {
        None
    }
}

pub(super) fn of_path(path: &Path) -> Option<&'static str> {
    let text = path.to_string_lossy();
    if text.split(std::path::is_separator).any(|part| part.starts_with(QUOTES)) {
        Some("includes quotes, which become part of the path")
    } else if has_reference(&text)
        || text.split('$').skip(1).any(|rest| rest.starts_with(is_name_character))
    {
        Some(UNEXPANDED)
    } else if path.starts_with("~") {
        Some("starts with ~, which is not expanded")
    } else if has_comment(&text) {
        Some("includes a comment")
    } else {
        None
    }
}

/// Looks for a `#` after white space, or for a comment alone. A `#` before a digit is a number sign,
/// as in `disk #2`.
pub(super) fn has_comment(text: &str) -> bool {
    text.starts_with("# ")
        || text.match_indices('#').any(|(at, _)| {
            text[..at].ends_with(char::is_whitespace)
                && !text[at + 1..].starts_with(|next: char| next.is_ascii_digit())
        })
}

fn is_quoted(text: &str) -> bool {
    let is_pair = |quote: &char| {
        text.starts_with(*quote)
            && if quote.is_ascii() { text.ends_with(*quote) } else { text.ends_with(QUOTES) }
    };
    QUOTES.iter().any(is_pair)
}

/// Looks for well-formed references only, because a random password may contain any of their signs.
fn has_reference(text: &str) -> bool {
    let encloses = |open, close, is_content: fn(&str) -> bool| {
        let mut rests = text.split(open).skip(1);
        rests.any(|rest| rest.split_once(close).is_some_and(|(content, _)| is_content(content)))
    };
    let is_whole_part = |part: &str| {
        let name = part.strip_prefix("$env:").or_else(|| part.strip_prefix('$'));
        name.or_else(|| part.strip_prefix('%')?.strip_suffix('%')).is_some_and(is_variable)
    };

    encloses("${", "}", |content| content.split([':', '?']).next().is_some_and(is_words))
        || encloses("$(", ")", is_words)
        || encloses("{{", "}}", |content| !content.is_empty())
        || text.split(std::path::is_separator).next().is_some_and(is_whole_part)
}

/// Base64 can start with a slash too, but it has capitals, and no dots, dashes or underscores.
fn is_path(text: &str) -> bool {
    let is_base64 = text.contains(char::is_uppercase) && !text.contains(['.', '-', '_']);
    let is_rooted = ["/", "./", "../", "~/", "@/", "%d/"]
        .iter()
        .any(|root| text.strip_prefix(root).is_some_and(is_words));
    let has_directory = text.contains('/') && is_words(text) && !text.contains(char::is_uppercase);
    (is_rooted && !is_base64) || has_directory || paxos_env::fs::is_present(text)
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn is_name(text: &str) -> bool {
    text.len() > 1 && text.chars().all(is_name_character)
}

/// Returns whether `text` is a name in one case, unlike random characters.
fn is_variable(text: &str) -> bool {
    is_name(text) && !(text.contains(char::is_uppercase) && text.contains(char::is_lowercase))
}

fn is_words(text: &str) -> bool {
    text.len() > 1
        && text.chars().all(|character| is_name_character(character) || " ./-".contains(character))
}
