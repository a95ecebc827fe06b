#![doc = include_str!("../README.md")]

#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod cost;
#[doc(hidden)]
pub mod fs;
#[doc(hidden)]
pub mod names;
#[doc(hidden)]
pub mod platform;
#[doc(hidden)]
pub mod random;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod sim;
#[doc(hidden)]
pub mod thread;
#[doc(hidden)]
pub mod time;

/// Returns whether this thread is running a simulated process.
#[doc(hidden)]
#[inline]
pub fn is_simulated() -> bool {
    cfg_select! {
        feature = "sim" => sim::current().is_some(),
        _ => false,
    }
}
