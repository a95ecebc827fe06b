//! The encoding of the protocol's primitive types, and the macro that declares messages.
//!
//! A length is checked against the limits and the remaining input before anything is allocated.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{ARRAY_LENGTH_MAX, DecodeError, ELEMENTS_MAX};

/// Shorter payloads are copied into a frame, which costs less than writing them separately.
const SHARED_BYTES_MIN: usize = 4096;

/// A value with an encoding, which may depend on the message's version.
pub trait Wire: Sized {
    /// Decodes a value.
    fn read(reader: &mut Reader) -> Result<Self, DecodeError>;

    /// Encodes the value.
    fn write(&self, writer: &mut Writer);
}

/// The undecoded part of a message.
#[derive(Debug)]
pub struct Reader {
    input: Bytes,
    pub(super) version: i16,
    elements_left: usize,
}

impl Reader {
    pub(super) fn new(input: Bytes, version: i16) -> Self {
        Self { input, version, elements_left: ELEMENTS_MAX }
    }

    pub(super) fn read<T: Wire>(&mut self) -> Result<T, DecodeError> {
        T::read(self)
    }

    /// Checks that `length` bytes remain. A length of -1 stands for null.
    fn check_length(&self, length: i32) -> Result<Option<usize>, DecodeError> {
        match usize::try_from(length) {
            Ok(length) if length <= self.input.len() => Ok(Some(length)),
            Ok(_) => Err(DecodeError::Truncated),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(DecodeError::Malformed("a length is negative")),
        }
    }

    fn take(&mut self, length: i32) -> Result<Option<Bytes>, DecodeError> {
        Ok(self.check_length(length)?.map(|length| self.input.split_to(length)))
    }
}

/// A message that is being encoded.
#[derive(Debug)]
pub struct Writer {
    /// The output before `tail`. No chunk is empty.
    chunks: VecDeque<Bytes>,
    tail: BytesMut,
    pub(super) version: i16,
}

impl Writer {
    pub(super) fn new(version: i16) -> Self {
        Self { chunks: VecDeque::new(), tail: BytesMut::with_capacity(128), version }
    }

    pub(super) fn write_raw(&mut self, bytes: &[u8]) {
        self.tail.put_slice(bytes);
    }

    fn write_length(&mut self, length: usize) {
        self.tail.put_i32(i32::try_from(length).expect("handlers keep a response under 2 GiB"));
    }

    /// Ends the message, and prefixes it with its length.
    pub(super) fn finish(mut self) -> Frame {
        if !self.tail.is_empty() {
            self.chunks.push_back(self.tail.split().freeze());
        }

        let length = self.chunks.iter().map(Bytes::len).sum();
        self.write_length(length);
        let remaining = self.tail.len() + length;
        self.chunks.push_front(self.tail.freeze());
        Frame { chunks: self.chunks, remaining }
    }
}

/// An encoded message with its length prefix. It shares large payloads instead of copying them.
#[derive(Clone, Debug)]
pub struct Frame {
    chunks: VecDeque<Bytes>,
    remaining: usize,
}

impl Buf for Frame {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| chunk)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
            *slice = IoSlice::new(chunk);
        }
        slices.len().min(self.chunks.len())
    }

    fn advance(&mut self, mut count: usize) {
        self.remaining = self.remaining.checked_sub(count).expect("the count is within the frame");
        while let Some(chunk) = self.chunks.front_mut() {
            if count < chunk.len() {
                return chunk.advance(count);
            }
            count -= chunk.len();
            self.chunks.pop_front();
        }
    }
}

macro_rules! integer {
    ($type:ty, $get:ident, $put:ident) => {
        impl Wire for $type {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                reader.input.$get().map_err(|_| DecodeError::Truncated)
            }

            fn write(&self, writer: &mut Writer) {
                writer.tail.$put(*self);
            }
        }
    };
}

integer!(i8, try_get_i8, put_i8);
integer!(i16, try_get_i16, put_i16);
integer!(i32, try_get_i32, put_i32);
integer!(i64, try_get_i64, put_i64);

impl Wire for bool {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(reader.read::<i8>()? != 0)
    }

    fn write(&self, writer: &mut Writer) {
        i8::from(*self).write(writer);
    }
}

impl Wire for Option<String> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let length: i16 = reader.read()?;
        let text = reader.take(length.into())?.map(|bytes| String::from_utf8(bytes.to_vec()));
        text.transpose().map_err(|_| DecodeError::Malformed("a string is not UTF-8"))
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(text) => text.write(writer),
            None => writer.tail.put_i16(-1),
        }
    }
}

impl Wire for String {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.read::<Option<Self>>()?.ok_or(DecodeError::Malformed("a required string is null"))
    }

    /// Truncates a string that does not fit, such as an error message that quotes a long name.
    fn write(&self, writer: &mut Writer) {
        let mut length = self.len().min(i16::MAX as usize);
        while !self.is_char_boundary(length) {
            length -= 1;
        }

        writer.tail.put_u16(length as u16);
        writer.write_raw(&self.as_bytes()[..length]);
    }
}

/// Null is read as empty. The result is a slice of the request, and keeps all of it in memory.
impl Wire for Bytes {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let length = reader.read()?;
        Ok(reader.take(length)?.unwrap_or_default())
    }

    fn write(&self, writer: &mut Writer) {
        writer.write_length(self.len());
        if self.len() < SHARED_BYTES_MIN {
            writer.write_raw(self);
        } else {
            writer.chunks.push_back(writer.tail.split().freeze());
            writer.chunks.push_back(self.clone());
        }
    }
}

impl<T: Wire> Wire for Option<Vec<T>> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        // Every element takes at least one byte.
        let length = reader.read()?;
        let Some(length) = reader.check_length(length)? else { return Ok(None) };
        if length > ARRAY_LENGTH_MAX {
            return Err(DecodeError::ArrayTooLong(length));
        }
        reader.elements_left =
            reader.elements_left.checked_sub(length).ok_or(DecodeError::TooManyElements)?;

        let mut elements = Vec::with_capacity(length);
        for _ in 0..length {
            elements.push(reader.read()?);
        }
        Ok(Some(elements))
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(elements) => elements.write(writer),
            None => writer.tail.put_i32(-1),
        }
    }
}

/// Null is read as empty.
impl<T: Wire> Wire for Vec<T> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(reader.read::<Option<Self>>()?.unwrap_or_default())
    }

    fn write(&self, writer: &mut Writer) {
        writer.write_length(self.len());
        for element in self {
            element.write(writer);
        }
    }
}

/// Declares structs, each with its encoding, decoding and default.
///
/// Fields are listed in wire order, as `name: Type [versions] = default`. A field without a range
/// is in all supported versions. In a version that lacks the field, it is decoded as its default.
macro_rules! messages {
    ($(
        $(#[$doc:meta])*
        struct $name:ident {$(
            $(#[$field_doc:meta])*
            $field:ident: $type:ty $([$versions:expr])? $(= $default:expr)?,
        )*}
    )*) => {$(
        $(#[$doc])*
        #[allow(missing_docs, reason = "Kafka's protocol guide defines the fields")]
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: messages!(@default $($default)?),)* }
            }
        }

        #[allow(unused_variables, reason = "a message may have no fields")]
        impl $crate::protocol::Wire for $name {
            fn read(
                reader: &mut $crate::protocol::Reader,
            ) -> Result<Self, $crate::protocol::DecodeError> {
                Ok(Self {$(
                    $field: if true $(&& ($versions).contains(&reader.version))? {
                        reader.read()?
                    } else {
                        messages!(@default $($default)?)
                    },
                )*})
            }

            fn write(&self, writer: &mut $crate::protocol::Writer) {$(
                if true $(&& ($versions).contains(&writer.version))? {
                    self.$field.write(writer);
                }
            )*}
        }
    )*};
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}

pub(super) use messages;
