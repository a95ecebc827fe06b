//! Fixtures that `tests/service` includes too. They use only the public API, through `library`.

pub(super) mod groups;
pub(super) mod nodes;
pub(super) mod simulation;

use crate as library;
