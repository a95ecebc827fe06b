//! Encodes a value with the names of its types, which CBOR leaves out.

use core::cell::RefCell;

use serde::Serialize;

use super::error;
use super::writer::{self, Form, Mark, Output};
use crate::types::codec::{CodecError, DEFAULT_NESTING_MAX};

#[derive(Default)]
#[cfg_attr(not(feature = "tables"), allow(dead_code, reason = "only keys of tables need it"))]
pub(crate) struct Named {
    pub(crate) bytes: Vec<u8>,
    /// The offset and the name of each struct, in order, the outer ones first.
    pub(crate) types: Vec<(usize, &'static str)>,
}

#[cfg_attr(not(feature = "tables"), allow(dead_code, reason = "only keys of tables need it"))]
impl Named {
    pub(crate) fn of<T: Serialize>(value: &T) -> Result<Self, CodecError> {
        let named = RefCell::new(Self::default());
        let observer = |mark| {
            if let Mark::Type(name) = mark {
                let named = &mut *named.borrow_mut();
                named.types.push((named.bytes.len(), name));
            }
        };

        let output = Output(|bytes: &[u8]| named.borrow_mut().bytes.extend_from_slice(bytes));
        writer::write_observed(value, Form::Array, DEFAULT_NESTING_MAX, output, Some(&observer))
            .map_err(|fault| error::<T>("encode", fault))?;
        Ok(named.take())
    }
}
