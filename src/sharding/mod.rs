//! Parts for a store that spreads its keys over groups: their placement, and clocks for transactions.

pub mod clocks;
#[cfg(feature = "service")]
pub mod placement;
