//! Cargo requires a target. Only this package's manifest matters.

fn main() {}
