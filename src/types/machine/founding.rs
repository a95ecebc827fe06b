//! The entry with which a new group on tables records that it needs no migration up to its first
//! level. Rule W7.

use bytes::Bytes;
use paxos_core::ids::{RequestNumber, SessionId};
use paxos_core::value::CommandKind;

use super::catalog;

/// The kind of that entry. No client has this session, so an earlier release ignores it.
pub(crate) const ENTRY: CommandKind = CommandKind::InSession {
    session: SessionId::new(u128::from_le_bytes(*b"paxos founded\xff\xff\xff")),
    request: RequestNumber::new(0),
};

/// Returns whether a command of this kind is for the state machine, and not the library's own.
pub(crate) fn is_for_machine(kind: CommandKind) -> bool {
    matches!(kind, CommandKind::Apply | CommandKind::InSession { .. })
        && !matches!(kind, catalog::ENTRY | ENTRY)
}

/// What a founder needs to know about its tables.
#[derive(Debug)]
#[cfg_attr(not(feature = "tables"), allow(dead_code, reason = "only for tables"))]
pub struct Founding {
    /// The payload of the entry.
    pub(crate) entry: Bytes,
    /// The highest level of a migration that the release has retired. It cannot run below that.
    pub(crate) retired_level: u32,
    /// Whether the tables included no slot when they were opened.
    pub(crate) is_blank: bool,
}
