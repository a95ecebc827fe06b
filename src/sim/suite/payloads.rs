//! Test data in which a lost, repeated or misplaced part shows.

use bytes::Bytes;

/// The length after which the data repeats. As a prime, it is no multiple of a buffer's size.
const PERIOD: usize = 65_521;

/// Hands out different slices of one pseudo-random buffer.
pub(super) struct Payloads {
    buffer: Bytes,
    offset: usize,
}

impl Payloads {
    pub(super) fn new() -> Self {
        let mut state = 1_u32;
        let draw = |_| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        };
        Self { buffer: (0..PERIOD).map(draw).collect(), offset: 0 }
    }

    pub(super) fn take(&mut self, size: usize) -> Bytes {
        self.offset = (self.offset + 101) % PERIOD;
        if self.buffer.len() < self.offset + size {
            self.buffer = self.buffer[..PERIOD].repeat(size / PERIOD + 2).into();
        }
        self.buffer.slice(self.offset..self.offset + size)
    }
}
