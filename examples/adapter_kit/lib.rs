//! What the example adapters share: a resolver of names, a scenario to pass and a measurement.

mod measure;
mod names;
pub mod scenario;

pub use crate::measure::measure;
pub use crate::names::Names;
