//! Encodes a value with the names of its types, which CBOR leaves out.

use core::cell::RefCell;
use std::io;

use serde::Serialize;

use super::error;
use super::writer::{self, Form, Mark};
use crate::types::codec::{CodecError, DEFAULT_NESTING_MAX};

#[derive(Default)]
pub(crate) struct Named {
    pub(crate) bytes: Vec<u8>,
    /// The offset and the name of each struct, in order, the outer ones first.
    pub(crate) types: Vec<(usize, &'static str)>,
}

impl Named {
    pub(crate) fn of<T: Serialize>(value: &T) -> Result<Self, CodecError> {
        let named = RefCell::new(Self::default());
        let observer = |mark| {
            if let Mark::Type(name) = mark {
                let named = &mut *named.borrow_mut();
                named.types.push((named.bytes.len(), name));
            }
        };

        let output = Output(&named);
        writer::write_observed(value, Form::Array, DEFAULT_NESTING_MAX, output, Some(&observer))
            .map_err(|fault| error::<T>("encode", fault))?;
        Ok(named.take())
    }
}

struct Output<'a>(&'a RefCell<Named>);

impl io::Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
