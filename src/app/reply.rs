//! [`Reply`]: carries an app's reply as CBOR through the node's postcard encoding.

use core::fmt;
use core::marker::PhantomData;
use std::sync::OnceLock;

use bytes::Bytes;
use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::types::codec::cbor::Compact;
use crate::types::codec::{CodecError, DEFAULT_NESTING_MAX, cbor, short_lived};
use crate::types::error::catching;

/// Begins the reason for a refusal. No CBOR begins with it.
const REFUSED: u8 = 0xff;

/// The reply of an [`crate::App`]. It serializes as a byte string of CBOR, so the types that work
/// in commands also work in cached and remote replies.
///
/// For tables, it may instead hold the reason why a command's rows could not be stored.
#[derive(Clone)]
pub struct Reply<T> {
    value: Result<T, String>,
    /// The node serializes a reply more than once.
    encoded: OnceLock<Result<Compact, CodecError>>,
}

impl<T> Reply<T> {
    /// Wraps a reply.
    pub fn new(value: T) -> Self {
        Self::of(Ok(value))
    }

    pub(crate) fn of(value: Result<T, String>) -> Self {
        Self { value, encoded: OnceLock::new() }
    }

    #[cfg(feature = "tables")]
    pub(crate) fn value(&self) -> &Result<T, String> {
        &self.value
    }

    /// Returns the app's reply.
    ///
    /// # Panics
    ///
    /// Panics if tables have refused the command. [`Reply::into_result`] does not.
    pub fn into_inner(self) -> T {
        self.value.unwrap_or_else(|reason| refused(&reason))
    }

    /// Returns the app's reply, or the reason why tables have refused the command, which then
    /// changed nothing.
    pub fn into_result(self) -> Result<T, String> {
        self.value
    }
}

fn refused(reason: &str) -> ! {
    panic!("the command was refused: {reason}")
}

/// Panics as [`Reply::into_inner`] does.
impl<T> AsRef<T> for Reply<T> {
    fn as_ref(&self) -> &T {
        self.value.as_ref().unwrap_or_else(|reason| refused(reason))
    }
}

impl<T: fmt::Debug> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Ok(value) => value.fmt(f),
            Err(reason) => f.debug_tuple("Refused").field(reason).finish(),
        }
    }
}

impl<T: PartialEq> PartialEq for Reply<T> {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl<T: Eq> Eq for Reply<T> {}

impl<T: Serialize> Serialize for Reply<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let encoded = self.encoded.get_or_init(|| match &self.value {
            Ok(value) => catching(|| Compact::of(value)).map_err(CodecError).flatten(),
            Err(reason) => Ok(Compact::Allocated([&[REFUSED], reason.as_bytes()].concat())),
        });
        serializer.serialize_bytes(encoded.as_ref().map_err(ser::Error::custom)?.as_bytes())
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Reply<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(ReplyVisitor(PhantomData))
    }
}

/// Decodes a reply without copying its bytes.
struct ReplyVisitor<T>(PhantomData<T>);

impl<T: DeserializeOwned> Visitor<'_> for ReplyVisitor<T> {
    type Value = Reply<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte string of CBOR")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Reply<T>, E> {
        if let Some(reason) = bytes.strip_prefix(&[REFUSED]) {
            return Ok(Reply::of(Err(String::from_utf8_lossy(reason).into_owned())));
        }
        let decoded = catching(|| cbor::decode(bytes, DEFAULT_NESTING_MAX));
        decoded.map_err(CodecError).flatten().map(Reply::new).map_err(E::custom)
    }
}

/// The bytes of a query or an answer. They serialize as one string instead of a sequence of numbers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ByteString(pub(super) Bytes);

impl ByteString {
    pub(super) fn copy_of(bytes: &[u8]) -> Self {
        Self(short_lived::copy(bytes).unwrap_or_else(|| Bytes::copy_from_slice(bytes)))
    }
}

impl Serialize for ByteString {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for ByteString {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Self::default())
    }
}

impl Visitor<'_> for ByteString {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte string of CBOR")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Self, E> {
        Ok(Self::copy_of(bytes))
    }
}
