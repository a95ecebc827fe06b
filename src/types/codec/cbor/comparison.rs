//! Compares the encoding of a value with given bytes, without storing it.
//!
//! Two equal hash maps iterate differently, so after the first difference only the sums of hashes
//! are compared. These cover each header and each word of a string, wherever it stands.

use serde::Serialize;

use super::fields::mix;
use super::item::pull;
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
    // Both begin at the first difference.
    let mut unmatched = bytes;
    let mut sum: Option<u64> = None;
    let output = Output(|part: &[u8]| {
        if sum.is_none()
            && let Some(rest) = unmatched.strip_prefix(part)
        {
            unmatched = rest;
        } else {
            sum = Some(add(sum.unwrap_or_default(), part));
        }
    });
    writer::write_in_form(value, form, nesting_max, output)?;

    Ok(if sum.is_some() {
        sum_of_last(bytes, unmatched.len()) == sum
    } else {
        unmatched.is_empty()
    })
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
