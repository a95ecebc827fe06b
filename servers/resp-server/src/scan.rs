//! The arguments of `SCAN`, `KEYS`, `FLUSHDB` and `FLUSHALL`.

use bytes::Bytes;

use crate::arguments::{NAME_MAX, SYNTAX_ERROR, integer, uppercase, wrong_number};
use crate::failure::Failure;
use crate::glob;

/// The most keys that one page asks for.
pub const PAGE_KEYS: usize = 1000;
/// The default `COUNT` of `SCAN`, as in Redis.
const COUNT_DEFAULT: usize = 10;
/// Matching takes time in proportion to the lengths of the pattern and the key.
const PATTERN_BYTES_MAX: usize = 256;

/// The `MATCH` and `TYPE` options.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Filter {
    pattern: Option<Bytes>,
    kind: Option<Bytes>,
}

impl Filter {
    /// Returns whether a key with this name and type passes.
    pub fn accepts(&self, name: &[u8], kind: &str) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name))
            && self.kind.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(kind.as_bytes()))
    }
}

/// Parses what follows `SCAN` into its cursor, count and filter.
pub fn parse_scan(arguments: &[Bytes]) -> Result<(u64, usize, Filter), String> {
    let [cursor, options @ ..] = arguments else { return Err(wrong_number(b"SCAN")) };
    let cursor = str::from_utf8(cursor).ok().and_then(|cursor| cursor.parse().ok());
    let cursor = cursor.ok_or("ERR invalid cursor")?;

    let mut count = COUNT_DEFAULT;
    let mut filter = Filter::default();
    for option in options.chunks(2) {
        match (uppercase(&option[0], &mut [0; NAME_MAX]), option.get(1)) {
            (b"COUNT", Some(value)) => count = positive(value)?.min(PAGE_KEYS),
            (b"MATCH", Some(value)) => filter.pattern = Some(pattern(value)?),
            (b"TYPE", Some(value)) => filter.kind = Some(value.clone()),
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    Ok((cursor, count, filter))
}

/// Parses what follows `KEYS`.
pub fn parse_keys(arguments: &[Bytes]) -> Result<Filter, String> {
    let [argument] = arguments else { return Err(wrong_number(b"KEYS")) };
    Ok(Filter { pattern: Some(pattern(argument)?), kind: None })
}

/// Checks what follows `FLUSHDB` or `FLUSHALL`.
pub fn check_flush(arguments: &[Bytes]) -> Result<(), String> {
    match arguments {
        [] => Ok(()),
        [mode] if matches!(uppercase(mode, &mut [0; NAME_MAX]), b"SYNC" | b"ASYNC") => Ok(()),
        _ => Err(SYNTAX_ERROR.into()),
    }
}

/// Parses a count or a limit.
pub fn positive(argument: &[u8]) -> Result<usize, String> {
    let number = usize::try_from(integer(argument)?).ok().filter(|number| *number > 0);
    number.ok_or_else(|| SYNTAX_ERROR.into())
}

fn pattern(argument: &Bytes) -> Result<Bytes, String> {
    if argument.len() > PATTERN_BYTES_MAX {
        let why = format!("a pattern has at most {PATTERN_BYTES_MAX} bytes");
        return Err(Failure::TooLarge(why).to_string());
    }
    Ok(argument.clone())
}
