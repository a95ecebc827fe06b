//! Deadlines of keys: the commands and options that set and report them.
//!
//! Times are in milliseconds. A key lives through the millisecond of its deadline, so rounding never
//! makes it expire early. [`Expiry`] and [`Requirement`] are part of both servers' log formats.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::arguments::{NAME_MAX, SYNTAX_ERROR, integer, shown, uppercase, wrong_number};
use crate::resp::Reply;

/// The new deadline of a key.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Expiry {
    /// None.
    Never,
    /// The one that it has.
    Keep,
    /// This long after the command is applied.
    After(i64),
    /// This long after the start of 1970.
    At(i64),
}

impl Expiry {
    /// Returns the deadline that replaces `old` at the time `now`.
    pub fn deadline(self, old: Option<u64>, now: u64) -> Option<u64> {
        match self {
            Self::Never => None,
            Self::Keep => old,
            Self::After(millis) => Some(now.saturating_add_signed(millis)),
            Self::At(millis) => Some(millis.try_into().unwrap_or(0)),
        }
    }

    /// Returns whether it deletes the key at once.
    pub fn is_past(self, now: u64) -> bool {
        self.deadline(None, now).is_some_and(|deadline| deadline <= now)
    }
}

/// The condition of an `EXPIRE`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Requirement {
    /// `XX` or `NX`: whether the key must have a deadline.
    has_deadline: Option<bool>,
    /// `GT` or `LT`: whether the new deadline must be later or earlier.
    is_later: Option<bool>,
}

impl Requirement {
    /// The condition of `PERSIST`.
    pub const HAS_DEADLINE: Self = Self { has_deadline: Some(true), is_later: None };

    /// Returns whether the deadline `new` may replace `old`.
    pub fn allows(self, old: Option<u64>, new: Option<u64>) -> bool {
        let order = new.unwrap_or(u64::MAX).cmp(&old.unwrap_or(u64::MAX));
        self.has_deadline.is_none_or(|wanted| wanted == old.is_some())
            && self.is_later.is_none_or(|later| if later { order.is_gt() } else { order.is_lt() })
    }

    fn parse(options: &[Bytes]) -> Result<Self, String> {
        const NAMES: [&[u8]; 4] = [b"NX", b"XX", b"GT", b"LT"];
        let mut given = [false; 4];
        for option in options {
            let known = NAMES.iter().position(|name| option.eq_ignore_ascii_case(name));
            given[known.ok_or_else(|| format!("ERR Unsupported option {}", shown(option)))?] = true;
        }

        let [nx, xx, gt, lt] = given;
        if nx && (xx || gt || lt) {
            return Err(
                "ERR NX and XX, GT or LT options at the same time are not compatible".into()
            );
        }
        if gt && lt {
            return Err("ERR GT and LT options at the same time are not compatible".into());
        }
        Ok(Self { has_deadline: (nx || xx).then_some(xx), is_later: (gt || lt).then_some(gt) })
    }
}

/// The way in which a command writes a time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Scale {
    unit_millis: i64,
    is_absolute: bool,
}

impl Scale {
    /// Returns the scale of a command or option, such as `PEXPIREAT`, `TTL` or `EX`, from its name.
    pub fn of(name: &[u8]) -> Self {
        Self {
            unit_millis: if name.starts_with(b"P") { 1 } else { 1000 },
            is_absolute: name.ends_with(b"AT") || name.ends_with(b"TIME"),
        }
    }

    /// Returns the reply that reports a deadline at the time `now`.
    pub fn report(self, deadline: u64, now: u64) -> Reply {
        let millis = if self.is_absolute { deadline } else { deadline.saturating_sub(now) };
        let millis = i64::try_from(millis).unwrap_or(i64::MAX);
        Reply::Integer(millis.saturating_add(self.unit_millis / 2) / self.unit_millis)
    }

    /// Parses the time of `SET`, `SETEX` or `GETEX`, which must be positive.
    pub fn parse_positive(self, command: &[u8], time: &[u8]) -> Result<Expiry, String> {
        if integer(time)? <= 0 {
            return Err(invalid_time(command));
        }
        self.parse(command, time)
    }

    fn parse(self, command: &[u8], time: &[u8]) -> Result<Expiry, String> {
        let fits = |millis| i128::from(millis) + i128::from(wall_clock()) <= i128::from(i64::MAX);
        match integer(time)?.checked_mul(self.unit_millis) {
            Some(millis) if self.is_absolute => Ok(Expiry::At(millis)),
            Some(millis) if fits(millis) => Ok(Expiry::After(millis)),
            _ => Err(invalid_time(command)),
        }
    }
}

/// Reads this machine's clock.
pub fn wall_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

fn invalid_time(command: &[u8]) -> String {
    format!("ERR invalid expire time in '{}' command", shown(&command.to_ascii_lowercase()))
}

/// Parses what follows `EXPIRE`, `PEXPIRE`, `EXPIREAT` or `PEXPIREAT`.
pub fn parse_expire(command: &[u8], arguments: &[Bytes]) -> Result<(Expiry, Requirement), String> {
    let [_key, time, options @ ..] = arguments else { return Err(wrong_number(command)) };
    let requirement = Requirement::parse(options)?;
    Ok((Scale::of(command).parse(command, time)?, requirement))
}

/// The options of `SET` or `GETEX`.
#[derive(Clone, Copy, Debug, Default)]
pub struct StringOptions {
    /// `XX` or `NX`: whether the key must exist.
    pub must_exist: Option<bool>,
    /// `GET`.
    pub returns_old: bool,
    /// A time, `KEEPTTL` or `PERSIST`.
    pub expiry: Option<Expiry>,
}

impl StringOptions {
    /// Parses the options of `command`. As in Redis, an option may be repeated.
    pub fn parse(command: &[u8], options: &[Bytes]) -> Result<Self, String> {
        let is_set = command != b"GETEX";
        let mut parsed = Self::default();
        let mut time: Option<(Scale, &Bytes)> = None;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match uppercase(option, &mut [0; NAME_MAX]) {
                b"NX" if is_set && parsed.must_exist != Some(true) => {
                    parsed.must_exist = Some(false);
                }
                b"XX" if is_set && parsed.must_exist != Some(false) => {
                    parsed.must_exist = Some(true);
                }
                b"GET" if is_set => parsed.returns_old = true,
                b"KEEPTTL" if is_set && time.is_none() => parsed.expiry = Some(Expiry::Keep),
                b"PERSIST" if !is_set && time.is_none() => parsed.expiry = Some(Expiry::Never),
                name @ (b"EX" | b"PX" | b"EXAT" | b"PXAT")
                    if parsed.expiry.is_none()
                        && time.is_none_or(|(scale, _)| scale == Scale::of(name)) =>
                {
                    time = Some((Scale::of(name), options.next().ok_or(SYNTAX_ERROR)?));
                }
                b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE" if is_set => {
                    let option = shown(option);
                    return Err(format!("ERR the option {option} of SET is not supported here"));
                }
                _ => return Err(SYNTAX_ERROR.into()),
            }
        }

        if let Some((scale, time)) = time {
            parsed.expiry = Some(scale.parse_positive(command, time)?);
        }
        Ok(parsed)
    }
}
