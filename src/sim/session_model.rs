//! A minimal reference model of sessions (protocol.md §13, rules S1 to S4).
//!
//! [`SessionModel`] shares no code with the nodes' session table. It remembers every request number
//! for as long as the session exists.

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{LogClock, SessionId};
use paxos_core::value::{Command, CommandKind};

#[derive(Debug)]
struct Known {
    ttl: u64,
    used_at: u64,
    used: u64,
    acknowledged_below: u64,
    applied: BTreeSet<u64>,
}

/// Decides from the log which commands must be applied.
#[derive(Debug)]
pub(super) struct SessionModel {
    sessions_max: usize,
    clock: u64,
    uses: u64,
    sessions: BTreeMap<SessionId, Known>,
}

impl SessionModel {
    pub(super) fn new(sessions_max: usize) -> Self {
        Self { sessions_max, clock: 0, uses: 0, sessions: BTreeMap::new() }
    }

    /// Starts the next batch and expires sessions by its clock.
    pub(super) fn begin(&mut self, clock: LogClock) {
        self.clock = self.clock.max(clock.millis());
        let now = self.clock;
        self.sessions.retain(|_, known| now - known.used_at <= known.ttl);
    }

    /// Processes the batch's next command and returns whether the state machine must apply it.
    pub(super) fn applies(&mut self, command: &Command) -> bool {
        self.uses += 1;
        let now = self.clock;
        let uses = self.uses;
        match command.kind {
            CommandKind::Apply => true,
            CommandKind::InSession { session, request } => {
                let Some(known) = self.sessions.get_mut(&session) else { return false };
                known.used_at = now;
                known.used = uses;
                let below = command.acknowledged_below.number();
                known.acknowledged_below = known.acknowledged_below.max(below);
                let number = request.number();
                number >= known.acknowledged_below && known.applied.insert(number)
            }
            CommandKind::OpenSession { session, ttl } => {
                if !self.sessions.contains_key(&session) && self.sessions.len() == self.sessions_max
                {
                    let oldest = self.sessions.iter().min_by_key(|(_, known)| known.used);
                    let oldest = oldest.map(|(id, _)| *id);
                    oldest.and_then(|id| self.sessions.remove(&id));
                }

                let known = self.sessions.entry(session).or_insert_with(|| Known {
                    ttl: ttl.millis(),
                    used_at: now,
                    used: uses,
                    acknowledged_below: 0,
                    applied: BTreeSet::new(),
                });

                known.used_at = now;
                known.used = uses;
                false
            }
            CommandKind::CloseSession { session } => {
                self.sessions.remove(&session);
                false
            }
            CommandKind::Raise { .. } | _ => false,
        }
    }
}
