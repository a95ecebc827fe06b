//! Parses the time that an operator gives to choose a backup.

use std::time::SystemTime;

use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;

use super::ArchiveError;

/// Parses a time such as `2027-01-08T17:00:00+01:00`. The seconds or the whole time of day may be
/// left out, and a time without an offset is in UTC.
#[doc(hidden)]
pub fn parse_time(text: &str) -> Result<SystemTime, ArchiveError> {
    let expected =
        "expected a time such as 2027-01-08, 2027-01-08T17:00 or 2027-01-08T17:00:00+01:00";
    let text = text.trim().replacen(' ', "T", 1);
    let completed = |rest| OffsetDateTime::parse(&format!("{text}{rest}"), &Iso8601::PARSING).ok();
    let time = ["", "Z", "T00:00Z"].into_iter().find_map(completed);
    time.filter(|time| *time >= OffsetDateTime::UNIX_EPOCH)
        .map(SystemTime::from)
        .ok_or_else(|| ArchiveError::Invalid(expected.to_owned()))
}
