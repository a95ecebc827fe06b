//! The bytes of a remote query: its CBOR, and then the name of its type. See docs/formats/app.md.
//!
//! # Invariants
//!
//! - A node answers no query of which it would ignore a part. Only the client knows the defaults of
//!   its fields, so it repeats a refused query without those that hold them.
//! - A node answers a query only as the one type that has its name. Two types can read the same
//!   bytes and have the same type of answer, so nothing else tells them apart.
//! - A revised query is shorter, so revisions end.

mod name;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::name::Name;
use super::reply::ByteString;
use crate::runtime::compat;
use crate::types::codec::cbor::item::Item;
use crate::types::codec::cbor::{self, inspect, scratch};
use crate::types::codec::{Cbor, CodecError, CommandCodec as _, DEFAULT_NESTING_MAX};

/// What tells whether a query is of one type.
#[derive(Clone, Copy)]
pub(super) struct QueryType {
    declared: Option<&'static str>,
    in_rust: &'static str,
    /// Decodes a value, and returns the name that a client would have sent with it.
    read_name: fn(&[u8]) -> Result<Name, CodecError>,
}

impl QueryType {
    pub(super) fn of<Q: Serialize + DeserializeOwned>() -> Self {
        Self {
            declared: name::declared::<Q>(),
            in_rust: name::in_rust::<Q>(),
            read_name: |value| Ok(Name::of(&cbor::decode::<Q>(value, DEFAULT_NESTING_MAX)?)),
        }
    }

    fn shown(&self) -> String {
        format!("`{}`", self.declared.unwrap_or(self.in_rust))
    }
}

/// The reason why a node takes a query for none of its types.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unmatched {
    #[error(transparent)]
    Unreadable(#[from] CodecError),
    #[error(
        "it serves no query named `{sent:.100}`, only {served}. Pass the type to `serve_queries` or \
         `Kinds::queries` on every node. Only if it is the client's name for one of those, \
         give it that one's name, as in `#[serde(rename = \"{like}\")]`{detail}"
    )]
    Unknown { sent: String, served: String, like: &'static str, detail: String },
    #[error(
        "it could be any of {0}. Give each of these types a name of its own with \
         `#[serde(rename)]`, and upgrade a client that sends no name"
    )]
    Ambiguous(String),
}

pub(super) fn encode<Q: Serialize + DeserializeOwned>(query: &Q) -> Result<ByteString, CodecError> {
    let value = Cbor.encode_short_lived(query)?;
    let name = Name::of(query).text();

    scratch::with(|bytes| {
        bytes.extend_from_slice(&value);
        cbor::append(&name, DEFAULT_NESTING_MAX, bytes)?;
        Ok(ByteString::copy_of(bytes))
    })
}

/// Returns the entry of the query's type, and the query's value.
pub(super) fn select<'a, 'b, T>(
    served: &'a [(QueryType, T)],
    bytes: &'b [u8],
) -> Result<(&'a T, &'b [u8]), Unmatched> {
    let (Item(value), Item(name)) = Item::split_first(bytes);
    // The format lets a client leave the name out (docs/formats/app.md).
    let sent: Option<String> =
        if name.is_empty() { None } else { cbor::decode(name, DEFAULT_NESTING_MAX)? };

    let is_declared = |of: &QueryType| sent.is_some() && of.declared == sent.as_deref();
    let mut declaring = served.iter().filter(|(of, _)| is_declared(of));
    let first = declaring.next();
    if let (Some((_, entry)), None) = (first, declaring.next()) {
        return Ok((entry, value));
    }

    let mut matches = Vec::new();
    let mut like = None;
    let mut unreadable = None;
    for (of, entry) in served.iter().filter(|(of, _)| first.is_none() || is_declared(of)) {
        match ((of.read_name)(value), sent.as_deref()) {
            (Ok(own), Some(sent)) if own.text() != sent => like = like.or(Some(own.text())),
            (Ok(Name::Struct(own)), None) if !name.is_empty() => like = like.or(Some(own)),
            (Ok(_), _) => matches.push((of, entry)),
            (Err(error), None) => unreadable = unreadable.or(Some(error)),
            (Err(error), Some(_)) if first.is_some() || of.declared.is_none() => {
                unreadable = unreadable.or(Some(error));
            }
            (Err(_), Some(_)) => {}
        }
    }

    match (&matches[..], like, unreadable) {
        ([(_, entry)], ..) => Ok((*entry, value)),
        ([], None, Some(error)) if sent.is_none() || first.is_some() => Err(error.into()),
        ([], like, unreadable) => Err(Unmatched::Unknown {
            sent: sent.unwrap_or_else(|| "null".to_owned()),
            served: listed(served.iter().map(|(of, _)| of)),
            like: like.unwrap_or(".."),
            // A type that declares no name may have been meant.
            detail: unreadable.map_or_default(|error| format!(". Otherwise: {error}")),
        }),
        _ => Err(Unmatched::Ambiguous(listed(matches.iter().map(|(of, _)| *of)))),
    }
}

fn listed<'a>(types: impl Iterator<Item = &'a QueryType>) -> String {
    types.map(QueryType::shown).collect::<Vec<_>>().join(", ")
}

/// Decodes a query's value. It may ignore only the fields that this release has `removed`.
pub(super) fn decode<Q: Serialize + DeserializeOwned>(
    value: &[u8],
    removed: &[&str],
) -> Result<Q, CodecError> {
    let (query, may_have_loss) = inspect::decode::<Q>(value, DEFAULT_NESTING_MAX)?;
    if may_have_loss {
        compat::check_query(inspect::schema::<Q>(), value, removed).map_err(|lost| {
            CodecError(format!(
                "{lost}. If that is new, upgrade this node. If this release has removed it, list it \
                 in `REMOVED_FIELDS`"
            ))
        })?;
    }
    Ok(query)
}

/// Returns the same query in a form that may meet a node's objection: without fields that hold
/// their defaults.
pub(super) fn revise<Q: Serialize + DeserializeOwned>(
    bytes: &[u8],
    objection: &str,
) -> Option<Vec<u8>> {
    let (Item(value), Item(name)) = Item::split_first(bytes);
    // After an unknown field, serde lists those that the node needs.
    let objection = objection.split_once(", expected ").map_or(objection, |(start, _)| start);
    let revised =
        [&compat::strip(inspect::schema::<Q>(), value, objection).ok()?[..], name].concat();
    (revised.len() < bytes.len()).then_some(revised)
}
