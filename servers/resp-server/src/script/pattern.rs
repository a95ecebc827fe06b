//! Lua 5.1's `string.find`, within a script's limits.
//!
//! Lua's own matcher cannot be interrupted, though it may backtrack for years, and a long pattern
//! makes it overflow the stack.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

use super::sandbox::Limits;

const DEPTH_MAX: usize = 200;
const CAPTURES_MAX: usize = 32;
/// The bytes that are compared between two looks at the clock.
const STEPS_PER_CHECK: usize = 1 << 14;

/// The text, the pattern, the first position, and whether the pattern is plain text.
type Query = (LuaString, LuaString, Option<i64>, bool);

#[derive(Clone, Copy, Debug)]
enum Capture {
    Position(usize),
    Open(usize),
    Closed(usize, usize),
}

struct Matcher<'a> {
    text: &'a [u8],
    captures: Vec<Capture>,
    steps: usize,
    depth: usize,
    limits: &'a Limits,
}

fn malformed(why: &str) -> Error {
    Error::runtime(format!("ERR malformed pattern ({why})"))
}

/// Returns the first match's first and last positions and its captures, or nil.
pub(super) fn search(lua: &Lua, limits: &Limits, query: Query) -> Result<MultiValue> {
    let (text, pattern, start, is_plain) = query;
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let start = match start.unwrap_or(1) {
        back @ ..0 => text.len().saturating_sub(back.unsigned_abs() as usize),
        start => (start.unsigned_abs() as usize).saturating_sub(1).min(text.len()),
    };
    let anchored = pattern.strip_prefix(b"^").filter(|_| !is_plain);
    let is_plain = is_plain || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte));

    let mut matcher = Matcher { text: &text, captures: Vec::new(), steps: 0, depth: 0, limits };
    for first in start..=anchored.map_or(text.len(), |_| start) {
        let end = if is_plain {
            matcher.literal(first, &pattern)?
        } else {
            matcher.attempt(first, anchored.unwrap_or(&pattern))?
        };
        let Some(end) = end else { continue };

        let captures = matcher.captures.iter().map(|capture| match *capture {
            Capture::Position(at) => lua.pack(at + 1),
            Capture::Closed(from, to) => lua.create_string(&text[from..to]).map(Value::String),
            Capture::Open(_) => Err(malformed("unfinished capture")),
        });
        return [lua.pack(first + 1), lua.pack(end)].into_iter().chain(captures).collect();
    }
    lua.pack_multi(Value::Nil)
}

impl Matcher<'_> {
    fn spend(&mut self, steps: usize) -> Result<()> {
        self.steps += steps;
        if self.steps > STEPS_PER_CHECK {
            self.steps = 0;
            self.limits.check()?;
        }
        Ok(())
    }

    /// Returns the end of the match at `at`. If there is none, the captures are unchanged.
    fn attempt(&mut self, at: usize, pattern: &[u8]) -> Result<Option<usize>> {
        if self.depth == DEPTH_MAX || self.captures.len() > CAPTURES_MAX {
            return Err(malformed("too complex"));
        }

        let captures = self.captures.clone();
        self.depth += 1;
        let end = self.advance(at, pattern)?;
        self.depth -= 1;
        if end.is_none() {
            self.captures = captures;
        }
        Ok(end)
    }

    fn advance(&mut self, mut at: usize, mut pattern: &[u8]) -> Result<Option<usize>> {
        loop {
            self.spend(1)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', rest @ ..] => {
                    let after = rest.strip_prefix(b")");
                    self.captures.push(after.map_or(Capture::Open(at), |_| Capture::Position(at)));
                    return self.attempt(at, after.unwrap_or(rest));
                }
                [b')', rest @ ..] => (Some(self.close_capture(at)?), rest),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = split_class(&pattern[2..])?;
                    self.spend(set.len())?;
                    let is_in = |at| is_in_class(set, self.text.get(at).copied().unwrap_or(0));
                    ((is_in(at) && !is_in(at.wrapping_sub(1))).then_some(at), rest)
                }
                [b'%', b'b' | b'f', ..] => return Err(malformed("incomplete '%b' or '%f'")),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    let capture = self.captures.get(usize::from(digit.wrapping_sub(b'1')));
                    let Some(&Capture::Closed(from, to)) = capture else {
                        return Err(malformed("invalid capture index"));
                    };
                    (self.literal(at, &self.text[from..to])?, rest)
                }
                _ => match split_class(pattern)? {
                    (class, [b'-', rest @ ..]) => return self.shortest(at, class, rest),
                    (class, [count @ (b'?' | b'*' | b'+'), rest @ ..]) => {
                        return self.longest(at, class, *count, rest);
                    }
                    (class, rest) => (self.accepts(at, class)?.then_some(at + 1), rest),
                },
            };

            let Some(next) = next else { return Ok(None) };
            at = next;
            pattern = rest;
        }
    }

    fn close_capture(&mut self, at: usize) -> Result<usize> {
        for capture in self.captures.iter_mut().rev() {
            if let Capture::Open(from) = *capture {
                *capture = Capture::Closed(from, at);
                return Ok(at);
            }
        }
        Err(malformed("no capture is open"))
    }

    fn accepts(&mut self, at: usize, class: &[u8]) -> Result<bool> {
        self.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| is_in_class(class, *byte)))
    }

    fn literal(&mut self, at: usize, literal: &[u8]) -> Result<Option<usize>> {
        self.spend(literal.len())?;
        Ok(self.text[at..].starts_with(literal).then_some(at + literal.len()))
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }

        self.spend(self.text.len() - at)?;
        let mut depth = 1;
        let length = self.text[at + 1..].iter().position(|byte| {
            depth += if *byte == close { -1 } else { i32::from(*byte == open) };
            depth == 0
        });
        Ok(length.map(|length| at + length + 2))
    }

    fn shortest(&mut self, mut at: usize, class: &[u8], rest: &[u8]) -> Result<Option<usize>> {
        loop {
            let end = self.attempt(at, rest)?;
            if end.is_some() || !self.accepts(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn longest(
        &mut self,
        at: usize,
        class: &[u8],
        count: u8,
        rest: &[u8],
    ) -> Result<Option<usize>> {
        let mut last = at;
        while (count != b'?' || last == at) && self.accepts(last, class)? {
            last += 1;
        }

        let mut ends = (at + usize::from(count == b'+')..=last).rev();
        ends.find_map(|end| self.attempt(end, rest).transpose()).transpose()
    }
}

/// Splits off the class of one byte at the start of a pattern: `x`, `%x` or `[...]`.
fn split_class(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let width = |at: usize| 1 + usize::from(pattern.get(at) == Some(&b'%'));
    if !pattern.starts_with(b"[") {
        return pattern.split_at_checked(width(0)).ok_or_else(|| malformed("ends with '%'"));
    }

    let mut at = 1 + usize::from(pattern.starts_with(b"[^"));
    loop {
        at += width(at);
        if *pattern.get(at).ok_or_else(|| malformed("missing ']'"))? == b']' {
            return Ok(pattern.split_at(at + 1));
        }
    }
}

fn is_in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'[', b'^', set @ .., b']'] => !is_in_set(set, byte),
        [b'[', set @ .., b']'] | set => is_in_set(set, byte),
    }
}

fn is_in_set(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match set {
            [] => return false,
            [b'%', name, rest @ ..] => (is_in_named_class(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if is_member {
            return true;
        }
        set = rest;
    }
}

fn is_in_named_class(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member == name.is_ascii_lowercase()
}
