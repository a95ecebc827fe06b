//! What the example adapters and the shipped carriers share: a scenario to pass.

pub mod scenario;
