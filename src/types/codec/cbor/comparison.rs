//! Compares the encoding of a value with given bytes, without storing it.
//!
//! Two equal hash maps iterate differently, so after the first difference only the sums of hashes
//! are compared. These cover each header and each word of a string, wherever it stands.

use ciborium_ll::Header;
use serde::Serialize;

use super::fields::mix;
use super::item::{Item, pull};
use super::writer::{self, Form, Output};
use crate::types::codec::limits::Fault;

/// Returns whether `value` is written with the headers and strings of `bytes`, in any order. Both
/// then have the same [`super::Histogram`], which takes several times as long to find out.
pub(super) fn has_parts_of<T: Serialize>(
    value: &T,
    bytes: &[u8],
    form: Form,
    nesting_max: usize,
) -> Result<bool, Fault> {
    let mut comparison = Comparison::new(bytes);
    writer::write_in_form(value, form, nesting_max, Output(|part: &[u8]| comparison.take(part)))?;
    Ok(comparison.is_equal_with(&[]))
}

/// Like [`has_parts_of`], for an array or map of known length, whichever way the lengths of the two
/// are written. Returns false for other values, and if `value` cannot be written.
pub(crate) fn has_content_of<T: Serialize>(value: &T, bytes: &[u8], nesting_max: usize) -> bool {
    let stored = Item(bytes).header();
    if !matches!(stored, Header::Array(Some(_)) | Header::Map(Some(_))) {
        return false;
    }

    let mut comparison = Comparison::new(Item(bytes).body());
    let mut outermost = None;
    let output = Output(|part: &[u8]| match outermost {
        Some(_) => comparison.take(part),
        None => outermost = Some(Item(part).header()),
    });
    if writer::write_in_form(value, Form::Array, nesting_max, output).is_err() {
        return false;
    }

    match (stored, outermost) {
        (Header::Array(_), Some(Header::Array(None)))
        | (Header::Map(_), Some(Header::Map(None))) => comparison.is_equal_with(END_MARKER),
        _ => outermost == Some(stored) && comparison.is_equal_with(&[]),
    }
}

/// Ends an array or map of indefinite length.
const END_MARKER: &[u8] = &[0xff];

struct Comparison<'a> {
    bytes: &'a [u8],
    /// This and `sum` begin at the first difference.
    unmatched: &'a [u8],
    sum: Option<u64>,
}

impl<'a> Comparison<'a> {
    #[inline]
    fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, unmatched: bytes, sum: None }
    }

    #[inline]
    fn take(&mut self, part: &[u8]) {
        if self.sum.is_none()
            && let Some(rest) = self.unmatched.strip_prefix(part)
        {
            self.unmatched = rest;
        } else {
            self.sum = Some(add(self.sum.unwrap_or_default(), part));
        }
    }

    /// Returns whether the parts taken are those of the bytes, and `extra`.
    #[inline]
    fn is_equal_with(&self, extra: &[u8]) -> bool {
        if self.sum.is_none() {
            return self.unmatched.is_empty() && extra.is_empty();
        }
        sum_of_last(self.bytes, self.unmatched.len()).map(|sum| add(sum, extra)) == self.sum
    }
}

/// Returns the sum over the parts in the last `len` bytes.
fn sum_of_last(mut rest: &[u8], len: usize) -> Option<u64> {
    let mut sum = 0;
    while !rest.is_empty() {
        let before = rest;
        let (_, content) = pull(&mut rest)?;
        let from_content = rest.len() + content.len();
        if before.len() <= len {
            sum = add(sum, &before[..before.len() - from_content]);
        }
        if from_content <= len {
            sum = add(sum, content);
        }
    }
    Some(sum)
}

/// No word's hash depends on another's, so the processor works on several at once.
#[inline]
fn add(mut sum: u64, mut part: &[u8]) -> u64 {
    while let Some((word, tail)) = part.split_first_chunk() {
        sum = sum.wrapping_add(mix(0, u64::from_le_bytes(*word)));
        part = tail;
    }
    if part.is_empty() {
        return sum;
    }
    // The leading one keeps the length.
    sum.wrapping_add(mix(1, part.iter().fold(1, |word, byte| word << 8 | u64::from(*byte))))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap};

    use super::*;
    use crate::types::codec::DEFAULT_NESTING_MAX;
    use crate::types::codec::cbor::encode_one_way;

    /// Has an indefinite length.
    #[derive(Serialize)]
    struct Flattened<T> {
        #[serde(flatten)]
        entries: T,
    }

    #[test]
    fn content_is_compared_in_any_order_and_with_any_form_of_length() {
        for len in 1..40_u32 {
            let entry = |key: u32| (key.to_string(), "x".repeat((key * len % 30) as usize));
            let sorted: BTreeMap<_, _> = (0..len).map(entry).collect();
            let bytes = encode_one_way(&sorted).expect("a flat map");
            let long = [&[0xbb, 0, 0, 0, 0, 0, 0, 0, len as u8][..], Item(&bytes).body()].concat();
            let verdicts = |entries: &HashMap<String, String>| {
                let flattened = has_content_of(&Flattened { entries }, &long, DEFAULT_NESTING_MAX);
                [
                    has_content_of(entries, &bytes, DEFAULT_NESTING_MAX),
                    has_content_of(entries, &long, DEFAULT_NESTING_MAX),
                    flattened,
                ]
            };

            let mut entries: HashMap<_, _> = (0..len).map(entry).collect();
            assert!(has_content_of(&Flattened { entries: &sorted }, &long, DEFAULT_NESTING_MAX));
            assert_eq!(verdicts(&entries), [true; 3]);
            entries.insert("0".to_owned(), "y".to_owned());
            assert_eq!(verdicts(&entries), [false; 3]);
            entries.remove("0");
            assert_eq!(verdicts(&entries), [false; 3]);
        }
    }
}
