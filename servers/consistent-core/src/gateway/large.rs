//! Converts one large response to JSON as it arrives, so that neither form is ever whole in memory.
//!
//! The elements of a repeated field must be adjacent, as they are in this server's responses.

use std::fmt::Write as _;
use std::mem;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use prost::encoding::{decode_key, decode_varint};
use tonic::body::Body;

use crate::api::schema::{Field, Label, Schema, Type};
use crate::gateway::to_json::{next_field, write_value};

/// Converts a gRPC body with one message.
pub(super) fn convert(schema: &'static Schema, body: Body) -> Body {
    let mut converter = Converter {
        schema,
        input: BytesMut::new(),
        position: 0,
        open: Vec::new(),
        json: String::new(),
    };

    Body::new(body.map_frame(move |frame| {
        converter.input.extend_from_slice(&frame.into_data().unwrap_or_default());
        while converter.step().is_some() {}
        Frame::data(Bytes::from(mem::take(&mut converter.json)))
    }))
}

struct Converter {
    schema: &'static Schema,
    input: BytesMut,
    /// The number of bytes that have been converted.
    position: usize,
    /// The messages that have begun and not ended, outermost first.
    open: Vec<Open>,
    json: String,
}

struct Open {
    schema: &'static Schema,
    end: usize,
    last: Option<&'static Field>,
}

impl Open {
    /// Writes what comes before a field's value, or the end of the message for `None`.
    fn punctuate(&mut self, next: Option<&'static Field>, json: &mut String) {
        let last = mem::replace(&mut self.last, next);
        if last.zip(next).is_some_and(|(last, next)| last.tag == next.tag) {
            return json.push(',');
        }
        if last.is_some_and(|last| last.label == Label::Repeated) {
            json.push(']');
        }

        let Some(next) = next else { return json.push('}') };
        let comma = if last.is_some() { "," } else { "" };
        let bracket = if next.label == Label::Repeated { "[" } else { "" };
        write!(json, "{comma}\"{}\":{bracket}", next.name).expect("a string accepts any text");
    }
}

impl Converter {
    /// Converts one value, or the start or end of a message. Returns `None` if that needs more input.
    fn step(&mut self) -> Option<()> {
        let mut rest = &self.input[..];
        let mut begun = None;
        match self.open.last_mut() {
            None => {
                let _compression = rest.try_get_u8().ok()?;
                begun = Some((self.schema, u64::from(rest.try_get_u32().ok()?)));
            }
            Some(open) if open.end == self.position => {
                open.punctuate(None, &mut self.json);
                self.open.pop();
            }
            Some(open) => {
                let (tag, _) = decode_key(&mut rest).ok()?;
                let field = open.schema.0.iter().find(|field| field.tag == tag)?;
                if let Type::Nested(schema) = field.kind {
                    begun = Some((schema, decode_varint(&mut rest).ok()?));
                    open.punctuate(Some(field), &mut self.json);
                } else {
                    rest = &self.input[..];
                    let (_, value) = next_field(&mut rest)?;
                    open.punctuate(Some(field), &mut self.json);
                    write_value(field.kind, value, &mut self.json)?;
                }
            }
        }

        let taken = self.input.len() - rest.len();
        self.input.advance(taken);
        self.position += taken;
        if let Some((schema, length)) = begun {
            self.json.push('{');
            self.open.push(Open { schema, end: self.position + length as usize, last: None });
        }
        Some(())
    }
}
