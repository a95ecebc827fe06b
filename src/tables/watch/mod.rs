//! Watches: exact copies of some rows, in any process (docs/protocol/reads.md, "Watches").
//!
//! A replica keeps the recent changes of its watched tables in a `history`, where requests wait as
//! `waiters`. A request says what its consumer has, and `page` takes that to a later state. No node
//! remembers a consumer. The `consumer` gathers pages until it has a whole state.

pub(crate) mod consumer;
pub(crate) mod history;
pub(crate) mod page;
mod scope;
mod step;
mod waiters;
