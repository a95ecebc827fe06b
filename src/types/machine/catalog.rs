//! The catalog of groups as a node sees it: replicated state that shares group 0's log and
//! snapshots with the application. See "The catalog beside an application" in protocol.md.

use core::fmt::Debug;

use bytes::Bytes;
use paxos_core::ids::{RequestNumber, SessionId};
use paxos_core::value::CommandKind;

/// The library level from which a log may hold the catalog.
pub(crate) const LEVEL: u16 = 1;

/// The kind of the catalog's entries. No client has this session, and every release can store and
/// forward it, so one without the catalog reaches the raised level and stops there (rule U2).
pub(crate) const ENTRY: CommandKind = CommandKind::InSession {
    session: SessionId::new(u128::from_le_bytes(*b"paxos catalog\xff\xff\xff")),
    request: RequestNumber::new(0),
};

/// The catalog's state machine. The apply task calls it in log order, and stops on an error.
pub(crate) trait CatalogMachine: Debug + Send + Sync {
    fn apply(&self, entry: &[u8]) -> Result<(), String>;

    fn snapshot(&self) -> Result<Bytes, String>;

    fn restore(&self, image: &[u8]) -> Result<(), String>;
}
