//! Converts a response from protobuf's wire format to JSON, as etcd's gateway writes it.
//!
//! Fields have their protobuf names, and are omitted if they have the default value. Integers of 64
//! bits are strings, bytes are base64, and enum values are names.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::api::schema::{Label, Schema, Type};

/// A field's value in the wire format.
#[derive(Clone, Copy)]
pub(super) enum Wire<'a> {
    Varint(u64),
    Delimited(&'a [u8]),
}

/// Appends `message` to `out`. Returns `None` if it does not match the schema.
pub(super) fn convert(schema: &Schema, message: &[u8], out: &mut String) -> Option<()> {
    out.push('{');
    for field in schema.0 {
        let mut rest = message;
        let mut count = 0;
        while !rest.is_empty() {
            let (tag, value) = next_field(&mut rest)?;
            if tag != field.tag {
                continue;
            }

            if !out.ends_with('{') {
                out.push(',');
            }
            if count == 0 {
                let open = if field.label == Label::Repeated { "[" } else { "" };
                write!(out, "\"{}\":{open}", field.name).ok()?;
            }

            count += 1;
            write_value(field.kind, value, out)?;
        }

        if count > 0 && field.label == Label::Repeated {
            out.push(']');
        }
    }

    out.push('}');
    Some(())
}

pub(super) fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, Wire<'a>)> {
    let (tag, wire_type) = decode_key(message).ok()?;
    let number = decode_varint(message).ok()?;
    let value = match wire_type {
        WireType::Varint => Wire::Varint(number),
        WireType::LengthDelimited => Wire::Delimited(message.split_off(..number as usize)?),
        _ => return None,
    };
    Some((tag, value))
}

pub(super) fn write_value(kind: Type, value: Wire<'_>, out: &mut String) -> Option<()> {
    match (kind, value) {
        (Type::Bool, Wire::Varint(number)) => write!(out, "{}", number != 0).ok(),
        (Type::Int64, Wire::Varint(number)) => write!(out, "\"{}\"", number.cast_signed()).ok(),
        (Type::Uint32, Wire::Varint(number)) => write!(out, "{number}").ok(),
        (Type::Uint64, Wire::Varint(number)) => write!(out, "\"{number}\"").ok(),
        (Type::Enum(names), Wire::Varint(number)) => match names.get(number as usize) {
            Some(name) => write!(out, "\"{name}\"").ok(),
            None => write!(out, "{}", number.cast_signed()).ok(),
        },
        (Type::Bytes, Wire::Delimited(bytes)) => {
            out.push('"');
            STANDARD.encode_string(bytes, out);
            out.push('"');
            Some(())
        }
        (Type::Text, Wire::Delimited(bytes)) => {
            write!(out, "{}", serde_json::Value::from(str::from_utf8(bytes).ok()?)).ok()
        }
        (Type::Nested(schema), Wire::Delimited(message)) => convert(schema, message, out),
        _ => None,
    }
}
