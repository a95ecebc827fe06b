pub use crate::bootstrap::*;
