//! The encoding of the protocol's primitive types, and the macro that declares messages.
//!
//! A length is checked against the limits and the remaining input before anything is allocated.
//! In a call's *flexible* versions, lengths are varints that count from 1, and each struct ends in
//! tagged fields. None is written, and all are skipped.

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
    pub(crate) version: i16,
    pub(super) is_flexible: bool,
    elements_left: usize,
}

impl Reader {
    pub(super) fn new(input: Bytes, version: i16) -> Self {
        Self { input, version, is_flexible: false, elements_left: ELEMENTS_MAX }
    }

    pub(crate) fn read<T: Wire>(&mut self) -> Result<T, DecodeError> {
        T::read(self)
    }

    fn read_varint(&mut self) -> Result<i32, DecodeError> {
        const TOO_LARGE: DecodeError = DecodeError::Malformed("a varint is too large");
        let mut value = 0_u64;
        for shift in (0..32).step_by(7) {
            let byte = self.input.try_get_u8().map_err(|_| DecodeError::Truncated)?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return value.try_into().map_err(|_| TOO_LARGE);
            }
        }
        Err(TOO_LARGE)
    }

    /// Reads a length, which is a `T` unless the version is flexible.
    fn read_length<T: Wire + Into<i32>>(&mut self) -> Result<i32, DecodeError> {
        if self.is_flexible { Ok(self.read_varint()? - 1) } else { self.read::<T>().map(T::into) }
    }

    fn count_elements(&mut self, count: usize) -> Result<(), DecodeError> {
        self.elements_left =
            self.elements_left.checked_sub(count).ok_or(DecodeError::TooManyElements)?;
        Ok(())
    }

    pub(crate) fn end_struct(&mut self) -> Result<(), DecodeError> {
        let tagged_fields = if self.is_flexible { self.read_varint()? } else { 0 };
        for _ in 0..tagged_fields {
            self.count_elements(1)?;
            let _tag = self.read_varint()?;
            let length = self.read_varint()?;
            self.take(length)?;
        }
        Ok(())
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
    pub(crate) version: i16,
    pub(super) is_flexible: bool,
}

impl Writer {
    pub(super) fn new(version: i16) -> Self {
        Self {
            chunks: VecDeque::new(),
            tail: BytesMut::with_capacity(128),
            version,
            is_flexible: false,
        }
    }

    pub(super) fn write_raw(&mut self, bytes: &[u8]) {
        self.tail.put_slice(bytes);
    }

    /// Writes a length, or null for `None`. Unless the version is flexible, it takes `width` bytes.
    fn write_length(&mut self, length: Option<usize>, width: usize) {
        let length = length.map_or(Ok(-1), i32::try_from);
        let length = i64::from(length.expect("handlers keep a response under 2 GiB"));
        if !self.is_flexible {
            return self.tail.put_int(length, width);
        }

        let mut rest = (length + 1).cast_unsigned();
        while rest >= 0x80 {
            self.tail.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.tail.put_u8(rest as u8);
    }

    pub(crate) fn end_struct(&mut self) {
        if self.is_flexible {
            self.tail.put_u8(0);
        }
    }

    /// Ends the message, and prefixes it with its length.
    pub(super) fn finish(mut self) -> Frame {
        if !self.tail.is_empty() {
            self.chunks.push_back(self.tail.split().freeze());
        }

        let length = self.chunks.iter().map(Bytes::len).sum();
        self.is_flexible = false;
        self.write_length(Some(length), size_of::<i32>());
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
integer!(u128, try_get_u128, put_u128);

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
        let length = reader.read_length::<i16>()?;
        if length > i16::MAX.into() {
            return Err(DecodeError::Malformed("a string is longer than 32,767 bytes"));
        }

        let text = reader.take(length)?.map(|bytes| String::from_utf8(bytes.to_vec()));
        text.transpose().map_err(|_| DecodeError::Malformed("a string is not UTF-8"))
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(text) => text.write(writer),
            None => writer.write_length(None, size_of::<i16>()),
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

        writer.write_length(Some(length), size_of::<i16>());
        writer.write_raw(&self.as_bytes()[..length]);
    }
}

/// Null is read as empty. The result is a slice of the request, and keeps all of it in memory.
impl Wire for Bytes {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let length = reader.read_length::<i32>()?;
        Ok(reader.take(length)?.unwrap_or_default())
    }

    fn write(&self, writer: &mut Writer) {
        writer.write_length(Some(self.len()), size_of::<i32>());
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
        let length = reader.read_length::<i32>()?;
        let Some(length) = reader.check_length(length)? else { return Ok(None) };
        if length > ARRAY_LENGTH_MAX {
            return Err(DecodeError::ArrayTooLong(length));
        }
        reader.count_elements(length)?;

        let mut elements = Vec::with_capacity(length);
        for _ in 0..length {
            elements.push(reader.read()?);
        }
        Ok(Some(elements))
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(elements) => elements.write(writer),
            None => writer.write_length(None, size_of::<i32>()),
        }
    }
}

/// Null is read as empty.
impl<T: Wire> Wire for Vec<T> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(reader.read::<Option<Self>>()?.unwrap_or_default())
    }

    fn write(&self, writer: &mut Writer) {
        writer.write_length(Some(self.len()), size_of::<i32>());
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

        impl $crate::kafka::Wire for $name {
            fn read(
                reader: &mut $crate::kafka::Reader,
            ) -> Result<Self, $crate::kafka::DecodeError> {
                let message = Self {$(
                    $field: if true $(&& ($versions).contains(&reader.version))? {
                        reader.read()?
                    } else {
                        messages!(@default $($default)?)
                    },
                )*};
                reader.end_struct()?;
                Ok(message)
            }

            fn write(&self, writer: &mut $crate::kafka::Writer) {
                $(if true $(&& ($versions).contains(&writer.version))? {
                    self.$field.write(writer);
                })*
                writer.end_struct();
            }
        }
    )*};
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}

pub(crate) use messages;
