#![doc = include_str!("../README.md")]

#[cfg(feature = "sim")]
pub mod cost;
pub mod fs;
pub mod names;
#[doc(hidden)]
pub mod platform;
pub mod random;
#[cfg(feature = "sim")]
pub mod sim;
pub mod thread;
pub mod time;

/// Returns whether this thread is running a simulated process.
#[inline]
pub fn is_simulated() -> bool {
    cfg_select! {
        feature = "sim" => sim::current().is_some(),
        _ => false,
    }
}
