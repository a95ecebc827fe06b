//! Which cluster serves after a restore or a recovery (docs/protocol.md §20).
//!
//! A cluster replaces another only if an operator's recorded order names it.
//!
//! | Module | Job |
//! |---|---|
//! | `orders`, `store` | The orders, and the file that holds them |
//! | `first_start`, `verdict` | Decide, without I/O, whether a node starts and whether it stops |
//! | `rivals` | Acts on the verdicts of a running member |
//! | `supersede` | Records an explicit order |
//! | `tokens` | Keeps fencing tokens rising |
//! | `advice` | Words the operator's choices |

mod advice;
pub(super) mod first_start;
mod orders;
pub(super) mod rivals;
pub(super) mod store;
pub(super) mod supersede;
pub(super) mod tokens;
mod verdict;

pub(super) use self::advice::Advice;
use self::orders::Sighting;
pub(super) use self::orders::{Lineage, Order};
pub(super) use self::verdict::is_outdated_contact;

#[cfg(test)]
mod tests;
