//! Lists the items of an encoded command, so that single fields can be compared and edited.
//!
//! Nothing here recurses, and edits leave all other bytes as they are.

use core::ops::Range;
use std::collections::BTreeMap;

use crate::types::codec::DEFAULT_NESTING_MAX;
use crate::types::codec::inspector::{Outline, mix, mix_bytes};

const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const BREAK: u8 = 0xff;
const FLOAT_16: u8 = 0xf9;
const FLOAT_32: u8 = 0xfa;
const FLOAT_64: u8 = 0xfb;

/// A path names at most this many of the innermost fields and variants.
const SEGMENTS_MAX: usize = 4;
const SEGMENT_CHARS_MAX: usize = 48;

/// One CBOR item. Its contents follow it in the list.
#[derive(Debug)]
pub(super) struct Item<'a> {
    pub(super) range: Range<usize>,
    pub(super) parent: Option<usize>,
    /// The index of its key, if it is a value in a map.
    key: Option<usize>,
    pub(super) is_key: bool,
    pub(super) text: Option<&'a str>,
    /// Hashes the keys and indexes that lead to it.
    pub(super) location: u64,
    /// Hashes its content, in any order.
    pub(super) digest: u64,
}

/// An array, map or tag whose contents are being read.
struct Container {
    index: usize,
    is_map: bool,
    /// The number of items in it, or `None` if a break ends it.
    len: Option<u64>,
    read: u64,
    last: usize,
}

/// The items of one command, in the order of their first bytes.
#[derive(Debug)]
pub(super) struct Items<'a> {
    bytes: &'a [u8],
    pub(super) list: Vec<Item<'a>>,
}

/// Reads the header at `offset`. Returns its major type, its argument unless that is "indefinite",
/// and its end.
fn header(bytes: &[u8], offset: usize) -> Option<(u8, Option<u64>, usize)> {
    let first = *bytes.get(offset)?;
    let start = offset + 1;
    match first & 31 {
        small @ ..24 => Some((first >> 5, Some(small.into()), start)),
        size @ 24..28 => {
            let digits = bytes.get(start..start + (1 << (size - 24)))?;
            let argument = digits.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
            Some((first >> 5, Some(argument), start + digits.len()))
        }
        31 if matches!(first >> 5, ARRAY | MAP) => Some((first >> 5, None, start)),
        _ => None,
    }
}

impl<'a> Items<'a> {
    /// Returns `None` unless `bytes` are one well-formed item within the nesting limit.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut items = Self { bytes, list: Vec::new() };
        let mut open: Vec<Container> = Vec::new();
        let mut offset = 0;
        loop {
            let container = items.push(&mut offset, open.last_mut())?;
            open.push(container);
            if open.len() > DEFAULT_NESTING_MAX + 1 {
                return None;
            }

            while let Some(container) = open.last() {
                match container.len {
                    Some(len) if len == container.read => {}
                    None if bytes.get(offset) == Some(&BREAK) => offset += 1,
                    Some(_) | None => break,
                }
                items.finish(container.index, offset);
                open.pop();
            }
            if open.is_empty() {
                return (offset == bytes.len()).then_some(items);
            }
        }
    }

    /// Adds the item at `offset`. A scalar is returned as a container of nothing.
    fn push(&mut self, offset: &mut usize, parent: Option<&mut Container>) -> Option<Container> {
        let start = *offset;
        let (major, argument, content) = header(self.bytes, start)?;
        let content_len = if matches!(major, BYTES | TEXT) { argument? as usize } else { 0 };
        *offset = content.checked_add(content_len)?;
        let content = self.bytes.get(content..*offset)?;
        let len = match major {
            ARRAY => argument,
            MAP => argument.map(|entries| entries.saturating_mul(2)),
            TAG => Some(1),
            _ => Some(0),
        };

        let index = self.list.len();
        let mut item = Item {
            range: start..*offset,
            parent: None,
            key: None,
            is_key: false,
            text: if major == TEXT { Some(str::from_utf8(content).ok()?) } else { None },
            location: 0,
            digest: match major {
                ARRAY | MAP => mix(0, major.into()),
                _ => mix_bytes(0, &self.bytes[start..*offset]),
            },
        };
        if let Some(parent) = parent {
            item.parent = Some(parent.index);
            item.is_key = parent.is_map && parent.read.is_multiple_of(2);
            item.key = (parent.is_map && !item.is_key).then_some(parent.last);
            let step = item.key.map_or(parent.read, |key| self.list[key].digest);
            item.location = mix(self.list[parent.index].location, step);
            parent.read += 1;
            parent.last = index;
        }
        self.list.push(item);
        Some(Container { index, is_map: major == MAP, len, read: 0, last: index })
    }

    fn finish(&mut self, index: usize, end: usize) {
        self.list[index].range.end = end;
        let Item { parent: Some(parent), key, digest, .. } = self.list[index] else { return };
        let entry = mix(mix(digest, key.map_or(0, |key| self.list[key].digest)), 0);
        self.list[parent].digest = self.list[parent].digest.wrapping_add(entry);
    }

    pub(super) fn digest(&self) -> u64 {
        self.list[0].digest
    }

    /// Returns the item's key, if that is a text.
    pub(super) fn key(&self, index: usize) -> Option<&'a str> {
        self.list[self.list[index].key?].text
    }

    /// Returns whether the item is zero, false, null or empty.
    pub(super) fn is_empty(&self, index: usize) -> bool {
        matches!(
            self.bytes[self.list[index].range.clone()],
            [0x00 | 0x40 | 0x60 | 0x80 | 0xa0 | 0xf4 | 0xf6] | [FLOAT_16, 0, 0]
        )
    }

    /// Returns the width in bits of an item that is a float.
    pub(super) fn float_bits(&self, index: usize) -> Option<u8> {
        match self.bytes[self.list[index].range.start] {
            FLOAT_16 => Some(16),
            FLOAT_32 => Some(32),
            FLOAT_64 => Some(64),
            _ => None,
        }
    }

    /// Returns the fields and variants that lead to the item, as in `Deposit.fee`, and then `value`.
    /// Indexes and the keys of maps are left out.
    pub(super) fn path(&self, index: usize, value: Option<&str>, outline: &Outline) -> String {
        let mut segments = Vec::from_iter(value);
        let mut inner = index;
        while let Some(parent) = self.list[inner].parent
            && segments.len() < SEGMENTS_MAX
        {
            let is_name = |key: &&str| segments.is_empty() || outline.names.contains(*key);
            let key = self.key(inner).filter(is_name);
            segments.extend(key);

            // A tag is the first value of its map.
            let first_value =
                self.list.get(parent + 2).filter(|_| key.is_some() && inner != parent + 2);
            segments.extend(
                first_value.and_then(|tag| tag.text).filter(|tag| outline.tags.contains(*tag)),
            );
            inner = parent;
        }

        let printable = |segment: &&str| segment.escape_debug().take(SEGMENT_CHARS_MAX).collect();
        segments.iter().rev().map(printable).collect::<Vec<String>>().join(".")
    }

    /// Returns the command with each of these items replaced by `value`.
    pub(super) fn replace(&self, indexes: &[usize], value: &[u8]) -> Vec<u8> {
        self.edit(
            indexes.iter().map(|index| (self.list[*index].range.clone(), value.to_vec())).collect(),
        )
    }

    /// Returns the command without these values of maps and their keys.
    pub(super) fn remove(&self, indexes: &[usize]) -> Vec<u8> {
        let mut edits = Vec::new();
        let mut removed = BTreeMap::<usize, u64>::new();
        for item in indexes.iter().map(|index| &self.list[*index]) {
            if let Some((map, key)) = item.parent.zip(item.key) {
                edits.push((self.list[key].range.start..item.range.end, Vec::new()));
                *removed.entry(self.list[map].range.start).or_default() += 1;
            }
        }

        for (start, count) in removed {
            let Some((_, Some(len), end)) = header(self.bytes, start) else { continue };
            let len = len - count;
            let edit = match end - start - 1 {
                0 => (start..end, vec![MAP << 5 | len as u8]),
                width => {
                    (start + 1..end, len.to_le_bytes()[..width].iter().rev().copied().collect())
                }
            };
            edits.push(edit);
        }
        self.edit(edits)
    }

    /// Applies the edits, except those inside another.
    fn edit(&self, mut edits: Vec<(Range<usize>, Vec<u8>)>) -> Vec<u8> {
        edits.sort_by_key(|(range, _)| range.start);
        let mut edited = Vec::with_capacity(self.bytes.len());
        let mut copied = 0;
        for (range, replacement) in edits {
            if range.start >= copied {
                edited.extend_from_slice(&self.bytes[copied..range.start]);
                edited.extend_from_slice(&replacement);
                copied = range.end;
            }
        }

        edited.extend_from_slice(&self.bytes[copied..]);
        edited
    }
}
