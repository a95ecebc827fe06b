//! Random numbers.

use std::hash::{BuildHasher, RandomState};

/// Returns a number that differs between calls and between processes. Not for keys.
pub fn next_u64() -> u64 {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return process.random();
    }

    RandomState::new().hash_one((std::process::id(), crate::time::system_now()))
}

/// Fills `bytes` with `secure_fill`, or from the seed in a simulated process.
pub fn fill<E>(
    bytes: &mut [u8],
    secure_fill: impl FnOnce(&mut [u8]) -> Result<(), E>,
) -> Result<(), E> {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        bytes.fill_with(|| process.random() as u8);
        return Ok(());
    }

    secure_fill(bytes)
}
