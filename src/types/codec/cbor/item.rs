//! Navigates encoded CBOR in place, without a type, an index or recursion.
//!
//! Invalid bytes give meaningless results, but no panic.

use core::fmt::Write as _;
use core::hash::{BuildHasher as _, BuildHasherDefault};
use core::ops::Range;
use std::hash::DefaultHasher;

use ciborium_ll::{Decoder, Header, simple};

use super::STORED_NESTING_MAX;
use crate::types::codec::limits::Fault;

/// The limits of a path in a message.
const SEGMENTS_MAX: usize = 12;
const SEGMENT_CHARS_MAX: usize = 48;

/// The bytes of one value.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Item<'a>(pub(crate) &'a [u8]);

/// Consumes the header of an integer, a string or a container of known length, several times as fast
/// as `ciborium_ll` does. Leaves any other header, and one that is cut short.
#[inline]
pub(super) fn pull_common(rest: &mut &[u8]) -> Option<Header> {
    let (argument, after) = match (rest.first()? & 0x1f, &rest[1..]) {
        (short @ ..24, after) => (u32::from(short), after),
        (24, [byte, after @ ..]) => (u32::from(*byte), after),
        (25, [high, low, after @ ..]) => (u32::from(*high) << 8 | u32::from(*low), after),
        (26, [a, b, c, d, after @ ..]) => (u32::from_le_bytes([*d, *c, *b, *a]), after),
        _ => return None,
    };

    let len = Some(argument as usize);
    let header = match rest[0] >> 5 {
        0 => Header::Positive(argument.into()),
        1 => Header::Negative(argument.into()),
        2 => Header::Bytes(len),
        3 => Header::Text(len),
        4 => Header::Array(len),
        5 => Header::Map(len),
        _ => return None,
    };
    *rest = after;
    Some(header)
}

/// Consumes a header and, for a string, its content.
#[inline]
pub(super) fn pull<'a>(rest: &mut &'a [u8]) -> Option<(Header, &'a [u8])> {
    let header = pull_common(rest).or_else(|| Decoder::from(&mut *rest).pull().ok())?;
    let (Header::Bytes(Some(len)) | Header::Text(Some(len))) = header else {
        return Some((header, &[]));
    };
    Some((header, rest.split_off(..len)?))
}

/// An array, map or tag whose end has not been reached.
struct Container<'a> {
    is_map: bool,
    /// The number of items, with keys and values counted apart. `None` if indefinite.
    len: Option<usize>,
    read: usize,
    key: Option<Item<'a>>,
}

impl Container<'_> {
    fn of(header: Header) -> Option<Self> {
        let len = if let Header::Array(len) = header {
            len
        } else if let Header::Map(entries) = header {
            entries.map(|entries| entries.saturating_mul(2))
        } else if let Header::Tag(_) = header {
            Some(1)
        } else {
            return None;
        };
        Some(Self { is_map: matches!(header, Header::Map(_)), len, read: 0, key: None })
    }
}

/// Consumes one value, and calls `visit` with the key, if any, and the bytes of each scalar in it.
/// A value that is cut short or invalid reaches to the end.
fn take<'a>(
    rest: &mut &'a [u8],
    mut visit: impl FnMut(Option<Item<'a>>, Item<'a>),
) -> Option<Item<'a>> {
    let start = *rest;
    let mut open: Vec<Container<'a>> = Vec::new();
    loop {
        let before = *rest;
        let Some((header, _)) = pull(rest).filter(|_| open.len() <= STORED_NESTING_MAX) else {
            *rest = &[];
            return (!start.is_empty()).then_some(Item(start));
        };
        if header == Header::Break {
            open.pop()?;
        } else {
            let item = Item(&before[..before.len() - rest.len()]);
            let key = open.last_mut().and_then(|parent| {
                let is_key = parent.is_map && parent.read.is_multiple_of(2);
                parent.read += 1;
                core::mem::replace(&mut parent.key, is_key.then_some(item))
            });
            match Container::of(header) {
                Some(container) => open.push(container),
                None => visit(key, item),
            }
        }

        while open.pop_if(|container| container.len == Some(container.read)).is_some() {}
        if open.is_empty() {
            return Some(Item(&start[..start.len() - rest.len()]));
        }
    }
}

impl<'a> Item<'a> {
    /// Splits `bytes` after their first value.
    pub(crate) fn split_first(mut bytes: &'a [u8]) -> (Self, Self) {
        let first = take(&mut bytes, |_, _| {}).unwrap_or(Self(&[]));
        (first, Self(bytes))
    }

    pub(crate) fn header(mut self) -> Header {
        pull(&mut self.0).map_or(Header::Break, |(header, _)| header)
    }

    /// Returns the bytes after the header of an array or map.
    pub(crate) fn body(mut self) -> &'a [u8] {
        pull(&mut self.0);
        self.0
    }

    pub(super) fn text(mut self) -> Option<&'a str> {
        let (Header::Text(_), content) = pull(&mut self.0)? else { return None };
        str::from_utf8(content).ok()
    }

    /// Returns the elements of an array, or the alternating keys and values of a map.
    pub(crate) fn children(self) -> impl Iterator<Item = Item<'a>> {
        let mut rest = self.body();
        core::iter::from_fn(move || take(&mut rest, |_, _| {}))
    }

    /// Returns the keys and values of a map.
    pub(super) fn entries(self) -> impl Iterator<Item = (Self, Self)> {
        let mut children = self.children();
        core::iter::from_fn(move || Some((children.next()?, children.next()?)))
    }

    /// Returns whether the value is null, false, zero or empty.
    pub(super) fn is_empty(self) -> bool {
        match self.header() {
            Header::Positive(number) => number == 0,
            Header::Float(number) => number == 0.0,
            Header::Simple(value) => value != simple::TRUE,
            Header::Bytes(len) => len == Some(0),
            Header::Text(len) => len == Some(0) || self.zero_digits().is_some(),
            Header::Array(_) | Header::Map(_) => matches!(self.body(), [] | [0xff]),
            Header::Negative(_) | Header::Tag(_) | Header::Break => false,
        }
    }

    /// Returns the digits of a decimal zero, such as `-0.00`.
    fn zero_digits(self) -> Option<&'a str> {
        let text = self.text()?;
        let digits = text.strip_prefix('-').unwrap_or(text);
        (digits == "0" || digits.trim_end_matches('0') == "0.").then_some(digits)
    }

    /// Returns a key that is equal for equal values. A decimal zero has no sign.
    pub(super) fn identity(self) -> (bool, &'a [u8]) {
        self.zero_digits().map_or((false, self.0), |digits| (true, digits.as_bytes()))
    }

    /// Calls `visit` with a hash of each scalar in the value, together with its key.
    pub(super) fn hash_scalars(mut self, mut visit: impl FnMut(u64)) {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        take(&mut self.0, |key, scalar| {
            visit(hasher.hash_one((key.map(Item::identity), scalar.identity())));
        });
    }

    /// Returns the numbers in the value and the scalars of its fields, except empty ones.
    pub(super) fn data(mut self) -> Vec<Self> {
        let mut data = Vec::new();
        take(&mut self.0, |key, scalar| {
            let is_number = matches!(
                scalar.header(),
                Header::Positive(_) | Header::Negative(_) | Header::Float(_)
            );
            data.extend(((is_number || key.is_some()) && !scalar.is_empty()).then_some(scalar));
        });
        data
    }

    /// Returns the position of `inner`, which must be a part of this value.
    pub(super) fn range_of(self, inner: Self) -> Range<usize> {
        let start = inner.0.as_ptr().addr() - self.0.as_ptr().addr();
        start..start + inner.0.len()
    }

    /// Returns the keys and indexes that lead to the byte at `offset`, as in `jobs[2].owner`.
    pub(super) fn path_to(self, offset: usize) -> String {
        let mut path = String::new();
        let mut item = self;
        let holds = |child: Self| self.range_of(child).contains(&offset);
        for _ in 0..SEGMENTS_MAX {
            if let Header::Map(_) = item.header()
                && let Some((key, value)) = item.entries().find(|(_, value)| holds(*value))
            {
                key.append_to(&mut path);
                item = value;
            } else if let Header::Array(_) = item.header()
                && let Some((child, index)) = item.children().zip(0_u64..).find(|at| holds(at.0))
            {
                let _ = write!(path, "[{index}]");
                item = child;
            } else {
                break;
            }
        }
        if path.is_empty() { "self".to_owned() } else { path }
    }

    /// Adds the path of the last of the first `len` bytes to a fault that occurred there.
    #[cold]
    pub(super) fn locate(self, fault: Fault, len: usize) -> Fault {
        match self.path_to(len.saturating_sub(1)).as_str() {
            "self" => fault,
            path => Fault::new(format_args!("{fault} (in `{path}`)")),
        }
    }

    /// Appends this key to a path.
    fn append_to(self, path: &mut String) {
        if let Some(text) = self.text() {
            path.extend((!path.is_empty()).then_some('.'));
            path.extend(text.escape_debug().take(SEGMENT_CHARS_MAX));
        } else if let Header::Positive(number) = self.header() {
            let _ = write!(path, "[{number}]");
        } else {
            path.push_str("[_]");
        }
    }
}
