//! Parses the time that an operator gives to choose a backup.

use std::time::{SystemTime, UNIX_EPOCH};

use super::ArchiveError;

/// Parses a time such as `2027-01-08T17:00:00+01:00`. The seconds or the whole time of day may be
/// left out, and a time without an offset is in UTC.
pub fn parse_time(text: &str) -> Result<SystemTime, ArchiveError> {
    let expected =
        "expected a time such as 2027-01-08, 2027-01-08T17:00 or 2027-01-08T17:00:00+01:00";
    parse(text.trim()).ok_or_else(|| ArchiveError::Invalid(expected.to_owned()))
}

fn parse(text: &str) -> Option<SystemTime> {
    let (date, rest) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let (clock, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let local = in_utc(date, clock)?;

    let offset = |clock| in_utc("1970-01-01", clock)?.duration_since(UNIX_EPOCH).ok();
    match zone.split_at_checked(1) {
        None | Some(("Z", "")) => Some(local),
        Some(("+", clock)) => local.checked_sub(offset(clock)?),
        Some(("-", clock)) => local.checked_add(offset(clock)?),
        Some(_) => None,
    }
}

fn in_utc(date: &str, clock: &str) -> Option<SystemTime> {
    let seconds = if clock.len() == "00:00".len() { ":00" } else { "" };
    let is_plain = clock.bytes().all(|byte| byte.is_ascii_digit() || b":.".contains(&byte));
    humantime::parse_rfc3339(&format!("{date}T{clock}{seconds}Z")).ok().filter(|_| is_plain)
}
