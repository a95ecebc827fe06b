//! The library's own rules, under the paths by which they import each other.

#![allow(dead_code, unused_imports, reason = "the library uses the rest")]

#[path = "../../../src/equal_states/agreement.rs"]
pub(crate) mod agreement;
#[path = "../../../src/equal_states/audit/rules/mod.rs"]
pub(crate) mod audit;
#[path = "../../../src/equal_states/copies.rs"]
pub(crate) mod copies;
#[path = "../../../src/equal_states/ids.rs"]
pub(crate) mod ids;
#[path = "../../../src/equal_states/skips/rules/mod.rs"]
pub(crate) mod skips;
#[path = "../../../src/equal_states/visibility/rules.rs"]
pub(crate) mod visibility;
