//! The bytes of a remote query: its CBOR, and then the name of its type. See docs/formats/app.md.
//!
//! # Invariants
//!
//! - A node answers a query in this form only if it reads it whole, and as the named type.
//! - A revised query is shorter, so revisions end.

use serde::{Serialize, de::DeserializeOwned};

use crate::runtime::compat;
use crate::types::codec::cbor::item::Item;
use crate::types::codec::cbor::named::Named;
use crate::types::codec::cbor::{self, inspect};
use crate::types::codec::{CodecError, DEFAULT_NESTING_MAX};

/// How a node of release 0.1.5 or earlier refuses the name. Its errors are only texts.
const NAME_IS_UNREAD: &str = "bytes follow the end of the value";

/// Returns the names of the value's struct and of those that it only wraps. An enum needs none,
/// because its bytes name the variant.
fn names_of(query: &impl Serialize) -> Vec<&'static str> {
    let types = Named::of(query).unwrap_or_default().types.into_iter();
    types.map_while(|(offset, name)| (offset == 0).then_some(name)).collect()
}

pub(super) fn encode<Q: Serialize + DeserializeOwned>(query: &Q) -> Result<Vec<u8>, CodecError> {
    let mut bytes = cbor::encode(query)?;
    cbor::append(&names_of(query).first(), DEFAULT_NESTING_MAX, &mut bytes)?;
    Ok(bytes)
}

pub(super) fn decode<Q: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Q, CodecError> {
    let (Item(value), Item(name)) = Item::split_first(bytes);
    let (query, may_have_loss) = inspect::decode::<Q>(value, DEFAULT_NESTING_MAX)?;

    // An earlier client cannot leave out its defaults, and relies on unknown fields being ignored.
    if name.is_empty() {
        return Ok(query);
    }

    if let Some(sent) = cbor::decode::<Option<String>>(name, DEFAULT_NESTING_MAX)?
        && let names = names_of(&query)
        && let Some(served) = names.first().filter(|_| !names.contains(&sent.as_str()))
    {
        return Err(CodecError(format!(
            "it is a `{sent:.100}`, but the node serves `{served}`; make both variants of one enum, \
             or keep a renamed type's old name with `#[serde(rename)]`"
        )));
    }

    if may_have_loss {
        compat::check_query(inspect::schema::<Q>(), value).map_err(CodecError)?;
    }
    Ok(query)
}

/// Returns the same query in a form that may meet a node's objection: without its name, or without
/// fields that hold their defaults.
pub(super) fn revise<Q: Serialize + DeserializeOwned>(
    bytes: &[u8],
    objection: &str,
) -> Option<Vec<u8>> {
    let (Item(value), Item(name)) = Item::split_first(bytes);
    let revised = if objection.ends_with(NAME_IS_UNREAD) {
        value.to_vec()
    } else {
        [&compat::strip(inspect::schema::<Q>(), value, objection).ok()?[..], name].concat()
    };
    (revised.len() < bytes.len()).then_some(revised)
}
