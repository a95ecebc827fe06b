//! A buffer for each thread, so that an encoding is allocated once, at its final length.

use core::cell::Cell;

/// A larger buffer is not kept.
const CAPACITY_MAX: usize = 16 << 10;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Lends `work` an empty buffer. A nested call gets another.
#[inline]
pub(crate) fn with<T>(work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let mut buffer = borrow();
    let result = work(&mut buffer);
    give_back(buffer);
    result
}

fn borrow() -> Vec<u8> {
    BUFFER.try_with(Cell::take).unwrap_or_default()
}

fn give_back(mut buffer: Vec<u8>) {
    if buffer.capacity() <= CAPACITY_MAX {
        buffer.clear();
        // The thread may be ending.
        let _ = BUFFER.try_with(|kept| kept.set(buffer));
    }
}

/// Returns the buffer's content, and leaves it empty.
pub(super) fn take(buffer: &mut Vec<u8>) -> Vec<u8> {
    if buffer.capacity() > CAPACITY_MAX {
        return core::mem::take(buffer);
    }

    let bytes = buffer.clone();
    buffer.clear();
    bytes
}
