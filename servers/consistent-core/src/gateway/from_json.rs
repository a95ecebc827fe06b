//! Converts a JSON request to protobuf's wire format, following the proto3 JSON mapping.
//!
//! No tree is built, so memory use is proportional to the size of the text. `serde_json` limits
//! nesting to 128 levels.

use std::fmt;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint};
use serde::de::{
    DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor,
};
use tonic::Status;

use crate::api::schema::{Field, Label, Schema, Type};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);
/// From 2^53 on, a floating-point number may be a rounded integer.
const EXACT_FLOAT_LIMIT: f64 = 9_007_199_254_740_992.0;

/// Appends the message in `json` to `out`. Blank text and `null` stand for the empty message.
pub(super) fn convert(schema: &Schema, json: &[u8], out: &mut Vec<u8>) -> Result<(), Status> {
    if matches!(json.trim_ascii(), b"" | b"null") {
        return Ok(());
    }
    let mut parser = serde_json::Deserializer::from_slice(json);
    let parsed = parser.deserialize_any(Object { schema, out }).and_then(|()| parser.end());
    parsed.map_err(|error| Status::invalid_argument(format!("invalid JSON request: {error}")))
}

/// Returns whether `key` is `name`, as written or in lowerCamelCase.
fn is_name(name: &str, key: &str) -> bool {
    let mut after_underscore = false;
    let camel = name.bytes().filter_map(|byte| {
        let upper = std::mem::replace(&mut after_underscore, byte == b'_');
        (byte != b'_').then(|| if upper { byte.to_ascii_uppercase() } else { byte })
    });
    name == key || camel.eq(key.bytes())
}

/// Decodes either base64 alphabet. Like Go, it ignores line breaks.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok().or_else(|| {
        let standard = text.replace(['\r', '\n'], "").replace('-', "+").replace('_', "/");
        BASE64.decode(standard).ok()
    })
}

/// Writes the fields of one message.
struct Object<'a> {
    schema: &'a Schema,
    out: &'a mut Vec<u8>,
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Err(E::invalid_type(Unexpected::Other("string"), &self))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut seen = 0_u64;
        let mut chosen = None;
        while let Some(key) = map.next_key::<String>()? {
            let mut fields = self.schema.0.iter().enumerate();
            let Some((index, field)) = fields.find(|(_, field)| is_name(field.name, &key)) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen & 1 << index != 0 {
                return Err(Error::duplicate_field(field.name));
            }

            seen |= 1 << index;
            let place = if field.label == Label::Repeated { Place::List } else { Place::Field };
            let before = self.out.len();
            map.next_value_seed(Value { field, place, out: self.out })?;

            if field.label == Label::Oneof
                && self.out.len() > before
                && let Some(other) = chosen.replace(field.name)
            {
                let name = field.name;
                return Err(Error::custom(format!("`{other}` and `{name}` exclude each other")));
            }
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum Place {
    /// The value of a field that is not repeated.
    Field,
    /// The value of a repeated field.
    List,
    /// An element of that list.
    Element,
}

/// Writes one value of a field.
struct Value<'a> {
    field: &'a Field,
    place: Place,
    out: &'a mut Vec<u8>,
}

impl Value<'_> {
    /// Returns the expected type, or `None` if a list is expected.
    fn kind(&self) -> Option<Type> {
        (self.place != Place::List).then_some(self.field.kind)
    }

    /// The error omits the value, which may be large or secret.
    fn invalid<E: Error>(&self) -> E {
        E::custom(format_args!("expected {}", self as &dyn serde::de::Expected))
    }

    fn varint(self, value: u64) {
        encode_key(self.field.tag, WireType::Varint, self.out);
        encode_varint(value, self.out);
    }

    fn bytes(self, bytes: &[u8]) {
        encode_key(self.field.tag, WireType::LengthDelimited, self.out);
        encode_varint(bytes.len() as u64, self.out);
        self.out.extend_from_slice(bytes);
    }

    fn integer<E: Error>(self, value: i128) -> Result<(), E> {
        let wire = match self.kind() {
            Some(Type::Int64) => i64::try_from(value).ok().map(i64::cast_unsigned),
            Some(Type::Uint32) => u32::try_from(value).ok().map(u64::from),
            Some(Type::Uint64) => u64::try_from(value).ok(),
            Some(Type::Enum(_)) => i32::try_from(value).ok().map(|n| i64::from(n).cast_unsigned()),
            _ => None,
        };

        let wire = wire.ok_or_else(|| self.invalid())?;
        self.varint(wire);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind() {
            None => f.write_str("an array"),
            Some(Type::Bool) => f.write_str("true or false"),
            Some(Type::Int64) => f.write_str("a signed 64-bit integer"),
            Some(Type::Uint32) => f.write_str("an unsigned 32-bit integer"),
            Some(Type::Uint64) => f.write_str("an unsigned 64-bit integer"),
            Some(Type::Enum(names)) => write!(f, "one of {}", names.join(", ")),
            Some(Type::Bytes) => f.write_str("a base64 string"),
            Some(Type::Text) => f.write_str("a string"),
            Some(Type::Nested(_)) => f.write_str("an object"),
        }?;
        write!(f, " in `{}`", self.field.name)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if self.place == Place::Element { Err(self.invalid()) } else { Ok(()) }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        let Some(Type::Bool) = self.kind() else { return Err(self.invalid()) };
        self.varint(value.into());
        Ok(())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.integer(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.integer(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        let is_exact = value.fract() == 0.0 && value.abs() < EXACT_FLOAT_LIMIT;
        if is_exact { self.integer(value as i128) } else { Err(self.invalid()) }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        match self.kind() {
            Some(Type::Text) => self.bytes(text.as_bytes()),
            Some(Type::Bytes) => {
                let bytes = decode_base64(text).ok_or_else(|| self.invalid())?;
                self.bytes(&bytes);
            }
            Some(Type::Enum(names)) => {
                let number = names.iter().position(|name| *name == text);
                let number = number.ok_or_else(|| self.invalid())?;
                self.varint(number as u64);
            }
            _ => match (text.parse(), text.parse()) {
                (Ok(integer), _) => self.integer(integer)?,
                (_, Ok(float)) => self.visit_f64(float)?,
                _ => return Err(self.invalid()),
            },
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        if self.place != Place::List {
            return Err(self.invalid());
        }
        let field = self.field;
        let place = Place::Element;
        while elements.next_element_seed(Value { field, place, out: self.out })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        let Some(Type::Nested(schema)) = self.kind() else { return Err(self.invalid()) };
        let mut nested = Vec::new();
        Object { schema, out: &mut nested }.visit_map(map)?;
        self.bytes(&nested);
        Ok(())
    }
}
