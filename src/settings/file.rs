//! Reads text files as editors save them, and turns TOML into entries.

use std::io::Read as _;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use paxos_env::fs::File;
use toml::de::{DeTable, DeValue};

use super::apply::Entry;
use super::error::Origin;
use super::value::Value;
use super::{SettingsError, keys};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark. An error omits the path.
pub(super) fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;

    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err("it is larger than 1 MiB; check the path".to_owned());
    }

    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed && encoding == UTF_8 {
        let line = line_at(&bytes, Encoding::utf8_valid_up_to(&bytes));
        return Err(format!("line {line} is not UTF-8 text; save the file as UTF-8"));
    }

    // NUL is valid UTF-8, but here it means UTF-32, UTF-16 without its mark, or binary data.
    if is_malformed || text.contains('\0') {
        return Err("it is not UTF-8 text; save the file as UTF-8".to_owned());
    }
    Ok(text.into_owned())
}

fn line_at(text: &[u8], offset: usize) -> usize {
    text[..offset.min(text.len())].split(|byte| *byte == b'\n').count()
}

/// Parses TOML into entries, in the order of its lines.
pub(super) fn entries(text: &str, path: Option<&Path>) -> Result<Vec<Entry>, SettingsError> {
    let text = text.trim_start_matches('\u{feff}');
    let origin = |offset| Origin::Line(path.map(Into::into), line_at(text.as_bytes(), offset));
    // The parser's own `Display` and `Debug` quote the text, which may hold a secret.
    let document = DeTable::parse(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        origin(offset).error(format!(
            "invalid TOML: {}{}",
            error.message(),
            paste_hint(text, offset)
        ))
    })?;

    let mut found = Vec::new();
    flatten("", document.get_ref(), &mut found);
    found.sort_by_key(|(offset, ..)| *offset);
    found.into_iter().map(|(at, name, value)| Entry::named(&name, value, origin(at))).collect()
}

/// Points out characters on the line at `offset` that come from pasting and are hard to see.
fn paste_hint(text: &str, offset: usize) -> &'static str {
    let line = text.lines().nth(line_at(text.as_bytes(), offset) - 1).unwrap_or_default();
    if line.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
        "; replace the no-break space on this line with a plain one"
    } else if line.contains(['\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}']) {
        "; replace the curly quotes on this line with straight ones"
    } else {
        ""
    }
}

/// Collects the offset, dotted name and value of every key.
fn flatten(prefix: &str, table: &DeTable<'_>, found: &mut Vec<(usize, String, Value)>) {
    for (key, value) in table {
        let name = format!("{prefix}{}", key.get_ref());
        match value.get_ref().as_table() {
            Some(inner) if keys::is_table(&name) => flatten(&format!("{name}."), inner, found),
            // The key inside a misspelt table gives a better suggestion than the table's name.
            Some(inner)
                if prefix.is_empty() && !inner.is_empty() && keys::find(&name).is_none() =>
            {
                flatten(&format!("{name}."), inner, found);
            }
            _ => found.push((key.span().start, name, convert(value.get_ref()))),
        }
    }
}

fn convert(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => Value::Text(text.to_string()),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
            .map_or(Value::Other("a huge number"), Value::Integer),
        DeValue::Boolean(flag) => Value::Boolean(*flag),
        DeValue::Array(items) => {
            Value::List(items.iter().map(|item| convert(item.get_ref())).collect())
        }
        DeValue::Float(_) => Value::Other("a decimal number"),
        DeValue::Datetime(_) => Value::Other("a date or time"),
        DeValue::Table(_) => Value::Other("a table"),
    }
}
