//! The part of `chaos` that benches/peers uses too.

pub mod preset;
