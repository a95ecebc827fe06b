//! Decides to which level the log can be raised.

use std::io;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::value::Level;

use crate::base::blocking::spawn_blocking;
use crate::types::error::RaiseError;
use crate::types::machine::migrations::Migrations;

/// Returns the level to raise the log to: `wanted` for the state machine, and for the library the
/// highest that all members support. Rule U1.
pub(crate) fn target_level(
    wanted: u32,
    own: Level,
    peers: Vec<(ReplicaId, Option<Level>)>,
) -> Result<Level, RaiseError> {
    if wanted > own.machine {
        return Err(RaiseError::NotKnown { known: own.machine });
    }

    let mut library = own.library;
    let mut lacking = Vec::new();
    for (peer, known) in peers {
        match known {
            Some(known) if known.machine >= wanted => library = library.min(known.library),
            Some(_) | None => lacking.push((peer, known)),
        }
    }

    if lacking.is_empty() {
        Ok(Level { library, machine: wanted })
    } else {
        Err(RaiseError::Members(lacking))
    }
}

/// Refuses a raise that would skip a migration.
pub(super) async fn check_migrations(migrations: Arc<dyn Migrations>) -> Result<(), RaiseError> {
    let checked = spawn_blocking(move || migrations.check_raise()).await;
    checked
        .map_err(io::Error::from)
        .flatten()
        .map_err(|error| RaiseError::Migration(error.to_string()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    const PEER: ReplicaId = ReplicaId::new(2);

    fn level(library: u16, machine: u32) -> Level {
        Level { library, machine }
    }

    /// **U1** The log's level is raised by a command in a slot that names the new level. A node
    /// proposes that command only after every member has announced, in the incarnation in which it
    /// was last linked, that it supports the level.
    #[test]
    fn u1_raises_only_to_level_every_member_supports() {
        let peers = |known: [Option<Level>; 2]| {
            [2, 3].map(ReplicaId::new).into_iter().zip(known).collect::<Vec<_>>()
        };
        let own = level(4, 7);
        let of = |wanted, known| target_level(wanted, own, peers(known));
        assert_eq!(of(7, [Some(level(4, 7)), Some(level(5, 9))]), Ok(level(4, 7)));
        assert_eq!(of(6, [Some(level(3, 7)), Some(level(5, 6))]), Ok(level(3, 6)));
        assert_eq!(of(8, [Some(level(9, 9)); 2]), Err(RaiseError::NotKnown { known: 7 }));

        let old = Some(level(4, 6));
        let lacking = RaiseError::Members(vec![(PEER, old)]);
        assert_eq!(of(7, [old, Some(level(4, 7))]), Err(lacking));

        let unheard = RaiseError::Members(vec![(PEER, None)]);
        assert!(unheard.to_string().contains("has not announced"), "{unheard}");
        assert_eq!(of(1, [None, Some(level(4, 7))]), Err(unheard));
        assert_eq!(
            target_level(3, own, Vec::new()),
            Ok(level(4, 3)),
            "a single member needs no peers"
        );
    }
}
