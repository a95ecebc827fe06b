//! Serializes a key.

use serde::ser::{self, Error as _, Impossible, Serialize, Serializer};

use super::{
    BYTES, END, Error, FALSE, FLOAT, MINUS_ONE, NULL, PAST, SEQUENCE, SIGN, SOME, TEXT, TRUE,
    VARIANT, ZERO,
};

type Name = &'static str;

/// Appends `key` to `out`. Returns a hash of the names of its fields and variants, which the bytes
/// do not hold.
pub(crate) fn append(key: &(impl Serialize + ?Sized), out: &mut Vec<u8>) -> Result<u32, Error> {
    let mut writer = Writer { out, names: 0 };
    key.serialize(&mut writer)?;
    Ok(writer.names)
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    names: u32,
}

impl Writer<'_> {
    fn name(&mut self, name: Name) {
        self.names = crc32c::crc32c_append(self.names, name.as_bytes());
    }

    fn variant(&mut self, index: u32, name: Name) -> Result<&mut Self, Error> {
        self.name(name);
        self.out.push(VARIANT);
        self.serialize_u32(index)?;
        Ok(self)
    }

    fn string(&mut self, tag: u8, bytes: &[u8]) {
        self.out.push(tag);
        for byte in bytes {
            self.out.push(*byte);
            self.out.extend((*byte == END).then_some(PAST));
        }
        self.out.extend([END, END]);
    }
}

macro_rules! widen {
    ($($wide:ident: $($method:ident($type:ty)),+;)*) => {$($(
        fn $method(self, value: $type) -> Result<(), Error> {
            self.$wide(value.into())
        }
    )+)*};
}

impl Serializer for &mut Writer<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Impossible<(), Error>;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    widen! {
        serialize_u128: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64);
        serialize_i128: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64);
        serialize_f64: serialize_f32(f32);
    }

    /// The text of an address does not sort as the address does.
    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.out.push(if value { TRUE } else { FALSE });
        Ok(())
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        let bytes = &value.to_be_bytes()[value.leading_zeros() as usize / 8..];
        self.out.push(ZERO + bytes.len() as u8);
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        if let Ok(value) = u128::try_from(value) {
            return self.serialize_u128(value);
        }

        let bytes = &value.to_be_bytes()[value.leading_ones() as usize / 8..];
        self.out.push(MINUS_ONE - bytes.len() as u8);
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    /// All NaNs are one key, and so are both zeros.
    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        let bits = if value.is_nan() { !SIGN } else { (value + 0.0).to_bits() };
        self.out.push(FLOAT);
        self.out.extend(if bits & SIGN == 0 { bits | SIGN } else { !bits }.to_be_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        self.string(TEXT, value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        self.string(BYTES, value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.out.push(NULL);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.out.push(SOME);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _: Name) -> Result<(), Error> {
        self.serialize_none()
    }

    fn serialize_unit_variant(self, _: Name, index: u32, name: Name) -> Result<(), Error> {
        self.variant(index, name).map(drop)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        index: u32,
        name: Name,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.variant(index, name)?)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        self.out.push(SEQUENCE);
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        index: u32,
        name: Name,
        _: usize,
    ) -> Result<Self, Error> {
        self.variant(index, name)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self::SerializeMap, Error> {
        Err(Error::custom("a key cannot hold a map or use `flatten`"))
    }

    fn serialize_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: Name,
        index: u32,
        name: Name,
        _: usize,
    ) -> Result<Self, Error> {
        self.variant(index, name)
    }
}

/// Implements one of serde's compound traits, whose elements follow each other up to an optional end.
macro_rules! compound {
    ($trait:ident: $method:ident($($name:ident)?) $(, $end:ident)?) => {
        impl ser::$trait for &mut Writer<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T>(&mut self, $($name: Name,)? value: &T) -> Result<(), Error>
            where
                T: Serialize + ?Sized,
            {
                $(self.name($name);)?
                value.serialize(&mut **self)
            }

            $(fn skip_field(&mut self, $name: Name) -> Result<(), Error> {
                Err(Error::custom(format_args!("a key cannot skip its field `{}`", $name)))
            })?

            fn end(self) -> Result<(), Error> {
                $(self.out.push($end);)?
                Ok(())
            }
        }
    };
}

compound!(SerializeSeq: serialize_element(), END);
compound!(SerializeTuple: serialize_element());
compound!(SerializeTupleStruct: serialize_field());
compound!(SerializeTupleVariant: serialize_field());
compound!(SerializeStruct: serialize_field(name));
compound!(SerializeStructVariant: serialize_field(name));
