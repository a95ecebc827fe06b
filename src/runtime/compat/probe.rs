//! Finds out how this release reads a command, by decoding edited copies of it.
//!
//! A field is *ignored* if any value in its place gives the same command, and holds its *default* if
//! the command is the same without it. These tests hold for every serde attribute.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::runtime::compat::items::Items;
use crate::runtime::wire::payload::{self, Payload};
use crate::types::codec::CodecError;
use crate::types::codec::inspector::{Outline, Reencoded, Schema};

/// `["\0", -1]`, which hardly any type accepts.
const OTHER_VALUE: &[u8] = &[0x82, 0x61, 0x00, 0x20];
/// `"\0"`, which names no variant.
const OTHER_TEXT: &[u8] = &[0x61, 0x00];

/// Returns how many edited copies of a command one search may decode.
fn probes_max(command: &[u8]) -> usize {
    ((1 << 20) / command.len().max(1)).clamp(8, 256)
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum LossKind {
    Field,
    /// A field beside which this release has one that the command lacks. It may have been renamed.
    ReplacedField,
    /// A variant that `#[serde(other)]` takes, or a float that is rounded.
    Value,
}

/// A part of a command that decoding ignores.
#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Loss {
    pub(super) path: String,
    pub(super) kind: LossKind,
    pub(super) digest: u64,
    /// Whether the value is zero, false, null or empty.
    pub(super) is_empty: bool,
}

/// Returns whether `bytes` decode to the command with this digest.
fn decodes_to(schema: Schema, bytes: &[u8], digest: u64) -> bool {
    (schema.reencode)(bytes)
        .is_ok_and(|copy| Items::parse(&copy.bytes).is_some_and(|items| items.digest() == digest))
}

/// Returns the parts of `command` that were ignored when it was decoded as `copy`.
pub(super) fn losses(schema: Schema, command: &[u8], copy: &Reencoded) -> BTreeSet<Loss> {
    let mut losses = BTreeSet::new();
    if command == copy.bytes {
        return losses;
    }
    let Some((sent, read)) = Items::parse(command).zip(Items::parse(&copy.bytes)) else {
        return losses;
    };
    if sent.digest() == read.digest() {
        return losses;
    }

    let mut is_lost = vec![false; sent.list.len()];
    let mut probes = 0..probes_max(command);
    for ((kind, path), mut indexes) in suspects(&sent, &read, copy) {
        indexes.retain(|index| !is_lost[*index]);
        let Some(&first) = indexes.first() else { continue };
        let is_rounded = kind == LossKind::Value && sent.float_bits(first).is_some();
        let other = if kind == LossKind::Value { OTHER_TEXT } else { OTHER_VALUE };
        let is_ignored = |_| decodes_to(schema, &sent.replace(&indexes, other), read.digest());
        if !is_rounded && !probes.next().is_some_and(is_ignored) {
            continue;
        }

        for index in indexes {
            let item = &sent.list[index];
            let inside =
                sent.list[index..].partition_point(|next| next.range.start < item.range.end);
            is_lost[index..index + inside].fill(true);
            let is_empty = kind != LossKind::Value && sent.is_empty(index);
            losses.insert(Loss { path: path.clone(), kind, digest: item.digest, is_empty });
        }
    }
    losses
}

/// Returns the items of `sent` that `read` lacks, grouped by path: first the fields, outermost
/// first. Those with an alias or `skip_serializing_if` are among them.
fn suspects(
    sent: &Items<'_>,
    read: &Items<'_>,
    copy: &Reencoded,
) -> Vec<((LossKind, String), Vec<usize>)> {
    let locations = |items: &Items<'_>| -> BTreeMap<u64, usize> {
        items.list.iter().map(|item| item.location).zip(0..).collect()
    };
    let sent_locations = locations(sent);
    let read_locations = locations(read);
    let added = read
        .list
        .iter()
        .filter(|item| !item.is_key && !sent_locations.contains_key(&item.location));
    let extended: BTreeSet<u64> =
        added.filter_map(|item| Some(read.list[item.parent?].location)).collect();

    // How much more often each value occurs in `sent`.
    let mut surplus = BTreeMap::<u64, isize>::new();
    for (items, step) in [(sent, 1), (read, -1)] {
        items.list.iter().for_each(|item| *surplus.entry(item.digest).or_default() += step);
    }
    let is_surplus = |index: usize| surplus[&sent.list[index].digest] > 0;

    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for (index, item) in sent.list.iter().enumerate().filter(|(_, item)| !item.is_key) {
        let mut add = |kind, value| {
            groups.entry((kind, sent.path(index, value, &copy.outline))).or_default().push(index);
        };
        let counterpart = read_locations.get(&item.location);
        if let Some(parent) = item.parent.map(|parent| sent.list[parent].location)
            && counterpart.is_none()
            && sent.key(index).is_some()
            && (read_locations.contains_key(&parent) || is_surplus(index - 1))
        {
            add(
                if extended.contains(&parent) { LossKind::ReplacedField } else { LossKind::Field },
                None,
            );
        }

        let read_bits = counterpart.and_then(|counterpart| read.float_bits(*counterpart));
        let is_rounded = sent.float_bits(index) == Some(64) && matches!(read_bits, Some(..64));
        if is_surplus(index) && (item.text.is_some() || is_rounded) {
            add(LossKind::Value, item.text);
        }
    }

    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|((kind, _), indexes)| (*kind == LossKind::Value, indexes[0]));
    groups
}

/// Returns the path of the last value that was read before `command` failed to decode.
pub(super) fn failed_at(schema: Schema, command: &[u8]) -> Option<String> {
    let items = Items::parse(command)?;
    let end = (schema.bytes_read)(command);
    let last = items.list.iter().rposition(|item| item.range.start < end)?;

    // Without a decoded command, any key may be a name.
    let outer = core::iter::successors(Some(last), |index| items.list[*index].parent);
    let names = outer.filter_map(|index| items.key(index)).map(str::to_owned).collect();
    Some(items.path(last, None, &Outline { names, ..Outline::default() }))
        .filter(|path| !path.is_empty())
}

/// Returns the paths of the command's fields and unit variants for which `is_new` holds, each with
/// the digest of its default if it has one.
pub(super) fn defaults(
    schema: Schema,
    command: &Reencoded,
    is_new: impl Fn(&str) -> bool,
) -> BTreeMap<String, Option<u64>> {
    let mut defaults = BTreeMap::new();
    let Some(items) = Items::parse(&command.bytes) else { return defaults };
    let is_name = |text: &&str| command.outline.names.contains(*text);
    let mut probes = 0..probes_max(&command.bytes);

    for (index, item) in items.list.iter().enumerate().filter(|(_, item)| !item.is_key) {
        if let Some(variant) = item.text.filter(is_name) {
            let path = items.path(index, Some(variant), &command.outline);
            defaults.extend(is_new(&path).then_some((path, None)));
        }

        if !items.key(index).as_ref().is_some_and(is_name) {
            continue;
        }

        let path = items.path(index, None, &command.outline);
        if !defaults.contains_key(&path) && is_new(&path) && probes.next().is_some() {
            let without = (schema.reencode)(&items.remove(&[index])).ok();
            let default = without.and_then(|without| {
                let list = Items::parse(&without.bytes)?.list;
                Some(list.iter().find(|other| other.location == item.location)?.digest)
            });
            defaults.insert(path, default);
        }
    }
    defaults
}

/// Removes the fields that `objection` names from each command in which they hold their defaults.
/// Returns `None` if there are none.
pub(crate) fn without_defaults(
    schema: Schema,
    payload: &Payload,
    objection: &str,
) -> Option<Payload> {
    let parts = payload::parts(&payload.bytes, payload.is_group);
    let commands = parts.map(|part| strip(schema, &part?, objection));
    let stripped = payload.with_commands(commands.collect::<Result<_, _>>().ok()?);
    (stripped.bytes.len() < payload.bytes.len()).then_some(stripped)
}

/// Like [`without_defaults`], for one command or query.
pub(crate) fn strip(schema: Schema, command: &[u8], objection: &str) -> Result<Bytes, CodecError> {
    let copy = (schema.reencode)(command)?;
    let Some((sent, read)) = Items::parse(command).zip(Items::parse(&copy.bytes)) else {
        return Ok(Bytes::copy_from_slice(command));
    };

    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for index in 0..sent.list.len() {
        if let Some(key) = sent.key(index).filter(|key| copy.outline.names.contains(*key)) {
            groups.entry((sent.path(index, None, &copy.outline), key)).or_default().push(index);
        }
    }
    // The second form is serde's, for `deny_unknown_fields`.
    groups.retain(|(path, key), _| {
        objection.contains(&format!("`{path}`"))
            || objection.contains(&format!("unknown field `{key}`"))
    });

    let mut removed = Vec::new();
    for indexes in groups.into_values().take(probes_max(command)) {
        let more = [&removed[..], &indexes].concat();
        if decodes_to(schema, &sent.remove(&more), read.digest()) {
            removed = more;
        }
    }
    Ok(sent.remove(&removed).into())
}
