//! Helpers shared by the fuzz targets of all crates. Not part of the public API.

use std::collections::BTreeMap;

/// The initial corpus of a fuzz target: inputs by name.
pub type Seeds = BTreeMap<String, Vec<u8>>;

/// Reads choices from a fuzzer's bytes. Yields zeros after the end, so every input is valid.
#[derive(Debug)]
pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        let [byte] = self.array();
        byte
    }

    pub fn u16(&mut self) -> u16 {
        u16::from_le_bytes(self.array())
    }

    /// Returns a number below `bound`, from one byte; 0 if `bound` is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        usize::from(self.byte()).checked_rem(bound).unwrap_or_default()
    }

    /// Returns a number below `bound`, from three bytes; 0 if `bound` is 0.
    pub fn place(&mut self, bound: usize) -> usize {
        let [a, b, c] = self.array();
        (u32::from_le_bytes([a, b, c, 0]) as usize).checked_rem(bound).unwrap_or_default()
    }

    /// Up to `len` bytes.
    pub fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Everything that is left.
    pub fn rest(&mut self) -> &'a [u8] {
        self.take(usize::MAX)
    }

    fn array<const N: usize>(&mut self) -> [u8; N] {
        let taken = self.take(N);
        let mut array = [0; N];
        array[..taken.len()].copy_from_slice(taken);
        array
    }
}
