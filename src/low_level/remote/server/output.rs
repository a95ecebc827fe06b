//! The bytes that wait for a client's link.
//!
//! # Invariants
//!
//! - Bytes leave in the order in which they were added.
//! - A shared payload is dropped when its last byte has left, so its owner can account for its memory.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};

#[derive(Debug, Default)]
pub(crate) struct Output {
    /// What precedes `tail`. No part is empty.
    parts: VecDeque<Bytes>,
    parts_bytes: usize,
    tail: BytesMut,
}

impl Output {
    /// Returns the buffer to append to.
    pub(crate) fn tail(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    /// Appends a payload without copying it.
    pub(crate) fn share(&mut self, payload: Bytes) {
        for part in [self.tail.split().freeze(), payload] {
            self.parts_bytes += part.len();
            self.parts.extend(Some(part).filter(|part| !part.is_empty()));
        }
    }

    #[cfg(test)]
    pub(crate) fn split(&mut self) -> BytesMut {
        self.copy_to_bytes(self.remaining()).into()
    }
}

impl Buf for Output {
    fn remaining(&self) -> usize {
        self.parts_bytes + self.tail.len()
    }

    fn chunk(&self) -> &[u8] {
        self.parts.front().map_or(&self.tail[..], |part| &part[..])
    }

    fn advance(&mut self, mut count: usize) {
        while count > 0
            && let Some(part) = self.parts.front_mut()
        {
            let taken = count.min(part.len());
            part.advance(taken);
            count -= taken;
            self.parts_bytes -= taken;
            self.parts.pop_front_if(|part| part.is_empty());
        }
        self.tail.advance(count);
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::sim::Rng;

    use super::*;

    #[test]
    fn copied_and_shared_bytes_leave_in_order() {
        let mut rng = Rng::new(1);
        let mut output = Output::default();
        let mut model = Vec::new();
        for _ in 0..2000 {
            let bytes: Vec<_> = (0..rng.bits() % 9).map(|_| rng.bits() as u8).collect();
            model.extend_from_slice(&bytes);
            if rng.chance(500) {
                output.share(bytes.into());
            } else {
                output.tail().extend_from_slice(&bytes);
            }

            let count = model.len().min((rng.bits() % 10) as usize);
            assert!(output.copy_to_bytes(count).into_iter().eq(model.drain(..count)));
            assert_eq!(output.remaining(), model.len());
        }
    }
}
