//! [`Reply`]: carries an app's reply as CBOR through the node's postcard encoding.

use core::fmt;
use std::sync::OnceLock;

use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::codec::{CodecError, DEFAULT_NESTING_MAX, cbor};

/// The reply of an [`crate::App`]. It serializes as a byte string of CBOR, so the types that work
/// in commands also work in cached and remote replies.
#[derive(Clone)]
pub struct Reply<T> {
    value: T,
    /// The node serializes a reply more than once.
    encoded: OnceLock<Result<Vec<u8>, CodecError>>,
}

impl<T> Reply<T> {
    /// Wraps a reply.
    pub fn new(value: T) -> Self {
        Self { value, encoded: OnceLock::new() }
    }

    /// Returns the app's reply.
    pub fn into_inner(self) -> T {
        self.value
    }
}

impl<T> AsRef<T> for Reply<T> {
    fn as_ref(&self) -> &T {
        &self.value
    }
}

impl<T: fmt::Debug> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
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
        let encoded = self.encoded.get_or_init(|| cbor::encode_one_way(&self.value));
        serializer.serialize_bytes(encoded.as_ref().map_err(ser::Error::custom)?)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Reply<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ByteString(bytes) = ByteString::deserialize(deserializer)?;
        cbor::decode(&bytes, DEFAULT_NESTING_MAX).map(Self::new).map_err(de::Error::custom)
    }
}

/// Bytes that serialize as one string instead of a sequence of numbers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ByteString(pub(super) Vec<u8>);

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
        Ok(Self(bytes.to_vec()))
    }
}
