//! Deduplicates commands with the session table and caches their replies (the Idempotent Receiver
//! pattern; protocol.md §13).
//!
//! The table must see every batch of the log in order, from the first slot or from a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::Slot;
use paxos_core::session::{SessionTable, Verdict};
use paxos_core::value::{Batch, Command, CommandKind, Level};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::runtime::snapshot::image::Head;
use crate::types::codec::{Limits, checked};
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::SnapshotError;
use crate::types::machine::catalog::{self, CatalogMachine};
use crate::types::machine::founding;
use crate::types::metrics::Meters;

/// The action to take for a command in the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Disposition {
    /// Passed to the state machine.
    Apply,
    /// A control command, handled here.
    Done,
    /// Skipped: it was applied before.
    Repeated,
    /// Skipped: its session has acknowledged its number.
    Stale,
    /// Skipped: its session is unknown.
    NoSession,
    /// Skipped: its session cannot track another request.
    Crowded,
}

impl Disposition {
    /// Returns the rejection for a skipped command, if it was never applied.
    fn refusal(self) -> Option<Rejection> {
        match self {
            Self::Apply | Self::Done | Self::Repeated => None,
            Self::Stale => Some(Rejection::StaleRequest),
            Self::NoSession => Some(Rejection::SessionUnknown),
            Self::Crowded => Some(Rejection::Busy),
        }
    }
}

/// The replicated state that the node keeps beside the state machine's.
#[derive(Debug)]
pub(crate) struct SessionState {
    pub(crate) table: SessionTable,
    /// The log's level.
    pub(crate) level: Level,
    /// The catalog of groups in a snapshot.
    pub(crate) catalog_image: Option<Bytes>,
}

impl SessionState {
    pub(crate) fn new(table: SessionTable) -> Self {
        Self { table, level: Level::default(), catalog_image: None }
    }

    /// Restores the catalog of groups. Fails if there is one and the node runs none. Rule U2.
    pub(crate) fn restore_catalog(
        &self,
        catalog: Option<&dyn CatalogMachine>,
        known: Level,
    ) -> Result<(), SnapshotError> {
        if !known.covers(self.level) {
            return Err(SnapshotError::Level { needed: self.level, known });
        }

        let Some((catalog, image)) = catalog.zip(self.catalog_image.as_ref()) else {
            return Ok(());
        };
        catalog.restore(image).map_err(|error| SnapshotError::Io(std::io::Error::other(error)))
    }
}

/// The reason why this release cannot apply a batch.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Unsupported {
    /// It has an entry that the catalog cannot read, for this reason.
    CatalogEntry(String),
    /// It has a command of an unknown kind.
    Kind(CommandKind),
    /// It raises the log to this level.
    Level(Level),
}

/// The state before the current batch, for the copies and snapshots of a replica that pauses there.
#[derive(Debug)]
struct Earlier {
    /// It follows one batch behind, and keeps no replies.
    table: SessionTable,
    /// Whether a batch was decided and is not finished.
    is_open: bool,
    /// Present if that batch also changes the level or the catalog.
    head: Option<Head>,
}

/// Decides which commands reach the state machine.
#[derive(Debug)]
pub(crate) struct Dedup {
    table: SessionTable,
    earlier: Option<Box<Earlier>>,
    level: Level,
    /// The highest level that this release supports.
    known: Level,
    /// Present if this is group 0 of a program with further groups.
    pub(crate) catalog: Option<Arc<dyn CatalogMachine>>,
    /// One per command of the current batch.
    dispositions: Vec<Disposition>,
    /// The positions of the current batch's skipped commands.
    unapplied: Vec<usize>,
    reply_limits: Limits,
    /// Whether a reply that cannot be kept was logged. Only the first is.
    has_warned: bool,
    meters: Arc<Meters>,
}

impl Dedup {
    pub(crate) fn new(
        session_state: SessionState,
        known: Level,
        nesting_max: usize,
        meters: Arc<Meters>,
    ) -> Self {
        let SessionState { table, level, .. } = session_state;
        // The list of a run's replies is one more level.
        let reply_limits = Limits::response(nesting_max.saturating_add(1));
        Self {
            table,
            earlier: None,
            level,
            known,
            catalog: None,
            dispositions: Vec::new(),
            unapplied: Vec::new(),
            reply_limits,
            has_warned: false,
            meters,
        }
    }

    pub(crate) fn level(&self) -> Level {
        self.level
    }

    pub(crate) fn table(&self) -> &SessionTable {
        &self.table
    }

    /// Replaces the state with that of a snapshot.
    pub(crate) fn restore(&mut self, session_state: SessionState) -> Result<(), SnapshotError> {
        session_state.restore_catalog(self.catalog.as_deref(), self.known)?;
        self.table = session_state.table;
        if self.earlier.is_some() {
            self.keep_earlier_state();
        }
        self.level = self.level.join(session_state.level);
        self.meters.sessions.set(self.table.len());
        Ok(())
    }

    /// Lets [`Dedup::head`] ignore a batch until it is finished.
    pub(crate) fn keep_earlier_state(&mut self) {
        let table = self.table.clone().without_replies();
        self.earlier = Some(Box::new(Earlier { table, is_open: false, head: None }));
    }

    /// Returns whether the batch after `applied` has yet to be decided.
    pub(crate) fn begin(&mut self, applied: Slot, batch: &Batch) -> Result<bool, String> {
        if self.earlier.as_ref().is_none_or(|earlier| earlier.is_open) {
            return Ok(self.earlier.is_none());
        }

        let is_special =
            |own: &Command| matches!(own.kind, CommandKind::Raise { .. } | catalog::ENTRY);
        let is_mixed =
            batch.commands().iter().any(is_special) && !batch.commands().iter().all(is_special);
        let head = is_mixed.then(|| self.head(applied)).transpose()?;
        if let Some(earlier) = &mut self.earlier {
            earlier.is_open = true;
            earlier.head = head;
        }
        Ok(true)
    }

    /// Notes that the state machine includes the last decided batch.
    pub(crate) fn finish(&mut self, batch: &Batch) {
        let Some(Earlier { table, is_open, head }) = self.earlier.as_deref_mut() else { return };
        *is_open = false;
        *head = None;

        table.begin(batch.clock());
        for command in batch.commands() {
            if let CommandKind::InSession { session, request } = command.kind {
                let _verdict = table.decide(session, request, command.acknowledged_below);
            } else if let CommandKind::OpenSession { session, ttl } = command.kind {
                table.open(session, ttl);
            } else if let CommandKind::CloseSession { session } = command.kind {
                table.close(session);
            }
        }
    }

    /// Returns the head of an image of the state after `slot`.
    pub(crate) fn head(&self, slot: Slot) -> Result<Head, String> {
        let table = match self.earlier.as_deref() {
            Some(Earlier { head: Some(head), .. }) => return Ok(head.clone()),
            Some(Earlier { table, is_open: true, .. }) => table,
            Some(_) | None => &self.table,
        };
        let head = Head::of(slot, table, self.level);
        match self.catalog.as_ref().filter(|_| self.level.library >= catalog::LEVEL) {
            Some(catalog) => Ok(head.with_catalog(&catalog.snapshot()?)),
            None => Ok(head),
        }
    }

    /// Drops the cached replies, which a diverged state may have produced.
    pub(crate) fn forget_replies(&mut self) {
        let empty = SessionTable::new(self.table.bounds());
        self.table = core::mem::replace(&mut self.table, empty).without_replies();
    }

    /// Returns the dispositions of the last decided batch, in command order.
    pub(crate) fn dispositions(&self) -> &[Disposition] {
        &self.dispositions
    }

    /// Returns the positions of the last decided batch's skipped commands, in ascending order.
    pub(crate) fn unapplied(&self) -> &[usize] {
        &self.unapplied
    }

    /// Decides the disposition of each command of the next batch. Rule U2.
    pub(crate) fn decide(&mut self, batch: &Batch) -> Result<(), Unsupported> {
        let mut expired = self.table.begin(batch.clock());
        let mut repeated = 0;
        let mut without_session = 0;
        let mut refused = 0;
        self.dispositions.clear();
        self.unapplied.clear();

        for command in batch.commands() {
            let disposition = match command.kind {
                CommandKind::Apply => Disposition::Apply,
                catalog::ENTRY if self.level.library >= catalog::LEVEL => {
                    let catalog = self.catalog.as_ref().ok_or(Unsupported::Level(self.level))?;
                    catalog.apply(&command.payload).map_err(Unsupported::CatalogEntry)?;
                    Disposition::Done
                }
                founding::ENTRY => Disposition::Done,
                CommandKind::InSession { session, request } => {
                    match self.table.decide(session, request, command.acknowledged_below) {
                        Verdict::Apply => Disposition::Apply,
                        Verdict::Repeated => Disposition::Repeated,
                        Verdict::Stale => Disposition::Stale,
                        Verdict::NoSession => Disposition::NoSession,
                        Verdict::Crowded => Disposition::Crowded,
                    }
                }
                CommandKind::OpenSession { session, ttl } => {
                    expired += usize::from(self.table.open(session, ttl).is_some());
                    Disposition::Done
                }
                CommandKind::CloseSession { session } => {
                    self.table.close(session);
                    Disposition::Done
                }
                CommandKind::Raise { level } => {
                    if !self.known.covers(level) {
                        return Err(Unsupported::Level(level));
                    }
                    self.level = self.level.join(level);
                    Disposition::Done
                }
                kind => return Err(Unsupported::Kind(kind)),
            };

            repeated += u64::from(disposition == Disposition::Repeated);
            without_session += u64::from(disposition == Disposition::NoSession);
            refused += u64::from(matches!(disposition, Disposition::Stale | Disposition::Crowded));

            if !matches!(disposition, Disposition::Apply | Disposition::Done) {
                self.unapplied.push(self.dispositions.len());
            }
            self.dispositions.push(disposition);
        }

        let meters = &self.meters;
        let counts = [
            (&meters.commands_repeated, repeated),
            (&meters.commands_astray, without_session),
            (&meters.commands_refused, refused),
            (&meters.sessions_expired, expired as u64),
        ];

        for (counter, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            counter.add(count);
        }

        meters.sessions.set(self.table.len());
        Ok(())
    }

    /// Caches the reply of a command in a session.
    pub(crate) fn keep<R: Serialize + DeserializeOwned>(&mut self, command: &Command, reply: &R) {
        let CommandKind::InSession { session, request } = command.kind else { return };
        let keep = |bytes: &[u8]| self.table.keep(session, request, bytes);
        if let Err(error) = checked::encode_kept(reply, self.reply_limits, keep)
            && !core::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, "cannot keep a reply; a retry of its command gets ReplyNotKept");
        }
    }

    /// Returns the cached reply or the error for a command that was skipped in this slot.
    pub(crate) fn cached_reply<R: Serialize + DeserializeOwned>(
        &self,
        command: &Command,
        disposition: Disposition,
        slot: Slot,
    ) -> Result<R, ClientError> {
        if let Some(rejection) = disposition.refusal() {
            return Err(ClientError::Rejected(rejection));
        }

        let cached = if let CommandKind::InSession { session, request } = command.kind {
            self.table.reply(session, request)
        } else {
            None
        };

        // A reply that does not decode counts as not kept.
        let reply = cached.and_then(|bytes| checked::decode_kept(bytes));
        let meters = &self.meters;
        let counter =
            if reply.is_some() { &meters.replies_recalled } else { &meters.replies_not_kept };
        counter.add(1);
        reply.ok_or(ClientError::ReplyNotKept { slot })
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::{ClientId, LogClock, RequestNumber, SessionId, SessionTtl};
    use paxos_core::session::Bounds;
    use testkit::Rng;

    use super::*;

    fn draw_command(rng: &mut Rng, number: u64) -> Command {
        let session = SessionId::new(rng.below(5).into());
        let request = RequestNumber::new(number + rng.below(9));
        let kind = match rng.below(12) {
            0 => CommandKind::Raise { level: Level { library: 0, machine: number as u32 } },
            1 => CommandKind::CloseSession { session },
            2..5 => {
                CommandKind::OpenSession { session, ttl: SessionTtl::from_millis(rng.below(20)) }
            }
            _ => CommandKind::InSession { session, request },
        };
        let acknowledged_below = RequestNumber::new(rng.below(number));
        Command {
            kind,
            acknowledged_below,
            ..Command::apply(ClientId::new(1), request, Bytes::new())
        }
    }

    #[test]
    fn head_ignores_a_batch_until_it_is_finished() {
        let bounds = Bounds { sessions_max: 3, runs_max: 2, ..Bounds::default() };
        let known = Level { library: 0, machine: u32::MAX };
        let new = || {
            Dedup::new(
                SessionState::new(SessionTable::new(bounds)),
                known,
                8,
                Arc::new(Meters::new()),
            )
        };

        for seed in 0..20 {
            let mut rng = Rng::new(seed, 0);
            let mut model = new();
            let mut dedup = new();
            dedup.keep_earlier_state();

            for number in 1..100 {
                let applied = Slot::new(number);
                let mut commands: Vec<_> =
                    (0..rng.below(5)).map(|_| draw_command(&mut rng, number)).collect();
                commands.push(Command::apply(
                    ClientId::new(1),
                    RequestNumber::new(1),
                    Bytes::new(),
                ));
                let batch = Batch::new(LogClock::from_millis(number), commands);

                assert_eq!(dedup.begin(applied, &batch), Ok(true));
                assert_eq!(dedup.decide(&batch), Ok(()));
                assert_eq!(dedup.begin(applied, &batch), Ok(false));
                assert_eq!(dedup.head(applied), model.head(applied), "seed {seed}");

                dedup.finish(&batch);
                assert_eq!(model.decide(&batch), Ok(()));
                assert_eq!(dedup.head(applied.next()), model.head(applied.next()), "seed {seed}");
            }
        }
    }
}
