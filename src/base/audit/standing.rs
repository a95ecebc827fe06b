//! What audits have found out about this replica, kept in files so that a restart forgets nothing.
//! See docs/formats/app.md for the layout.

use core::sync::atomic::{AtomicBool, Ordering};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use paxos_core::ids::{GroupId, Slot};
use paxos_env::fs::{self, File};
use serde::{Deserialize, Serialize};

use super::{AuditDir, Durability, Evidence, Provenance, Report, Subject};
use crate::base::blocking::spawn_blocking;
use crate::base::problem::{Problem, Problems};

const VERSION: u8 = 1;
const RECORD_FILE: &str = "standing";
const DIVERGED: &str = "state_diverged";
const ALARM: &str = "divergence_alarm";

const REPLAY_REMEDY: &str = "a member that still has the earlier state and the same fields repairs \
    this one; otherwise start the previous release, which still has that state, and put the change \
    behind a level (`App::level` or `TableApp::LEVEL`) or run `paxosctl snapshot` on every node before you upgrade; to \
    change the past instead, or until `apply` is made deterministic, start with the setting \
    `accept_changed_replay` (PAXOS_ACCEPT_CHANGED_REPLAY, if the program reads its environment)";

/// How the replay at startup compares with the state that was recorded at a slot.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum Replay {
    /// There is no record above the snapshot, or it is no evidence for other replicas.
    #[default]
    Unchecked,
    Pending(Slot),
    Unchanged(Slot),
    Changed {
        slot: Slot,
        field: String,
    },
}

/// Why the last verdict kept no state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Impasse {
    Dispute,
    ChangedReplay,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Record {
    pub(crate) provenance: Provenance,
    /// The difference because of which the replica does not serve.
    pub(crate) diverged: Option<String>,
    /// The first difference since an operator cleared the alarm.
    pub(crate) alarm: Option<String>,
    /// The slot from which the replica has run beside a release without audits, until all members
    /// have agreed with it.
    pub(crate) mixed_since: Option<u64>,
    /// Whether `diverged` stems from a dispute, and not from a lost verdict. It is stored in a
    /// further byte, which an earlier release ignores. The fields below are not stored.
    #[serde(skip)]
    pub(crate) is_suspended: bool,
    #[serde(skip)]
    pub(crate) replay: Replay,
    #[serde(skip)]
    pub(crate) impasse: Option<Impasse>,
    /// Whether an operator has chosen this state.
    #[serde(skip)]
    pub(crate) is_chosen: bool,
    /// Whether another program wrote the recorded state.
    #[serde(skip)]
    pub(crate) is_upgraded: bool,
}

impl Record {
    pub(crate) fn has_changed_replay(&self) -> bool {
        matches!(self.replay, Replay::Changed { .. })
    }

    fn is_disputed(&self) -> bool {
        self.impasse.map_or(self.is_suspended, |impasse| impasse == Impasse::Dispute)
    }

    /// Notes that a verdict has decided for or against the state.
    pub(crate) fn settle(&mut self) {
        self.is_suspended = false;
        self.is_chosen = false;
        self.impasse = None;
    }

    pub(crate) fn evidence(&self) -> Evidence {
        let Self { is_suspended, is_chosen, is_upgraded, .. } = *self;
        let evidence = Evidence { is_suspended, is_chosen, is_upgraded, ..Evidence::default() };
        match self.replay {
            Replay::Unchecked | Replay::Pending(_) => evidence,
            Replay::Unchanged(slot) => Evidence { unchanged_at: slot.number(), ..evidence },
            Replay::Changed { slot, .. } => {
                Evidence { changed_at: Some(slot.number()), ..evidence }
            }
        }
    }

    /// Returns why the replica does not serve.
    fn problem(&self, dir: &AuditDir) -> Option<Problem> {
        if let Replay::Changed { slot, field } = &self.replay {
            let cause = format!(
                "replaying the log changed `{field}`, which had another value after {slot} before \
                 this start: `apply` or the initial state has changed, or is not deterministic"
            );
            return Some(Problem::unready(DIVERGED, cause, REPLAY_REMEDY));
        }

        let cause = self.diverged.as_ref()?;
        Some(if self.impasse == Some(Impasse::ChangedReplay) {
            let cause = "replaying the log changed the state of another member, whose health names \
                         the field, and this one has no record to check its own replay against";
            Problem::unready(DIVERGED, cause, REPLAY_REMEDY)
        } else if self.is_disputed() {
            let remedy = format!(
                "start the absent voters, which decide between the states, or compare the state \
                 saved in {} with the other nodes' and run `paxosctl keep-state` on the node whose \
                 state is right",
                dir.path().display()
            );
            Problem::unready(DIVERGED, cause, remedy)
        } else {
            let remedy = "the replica rebuilds its state from a member of its own release; if \
                          this lasts, start all members with the newest release, or replace \
                          this one";
            Problem::unready(DIVERGED, cause, remedy)
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_stdvec(&(VERSION, self)).expect("a record is plain data");
        bytes.extend(self.is_suspended.then_some(1));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, check) = bytes.split_last_chunk()?;
        let (record, rest) = postcard::take_from_bytes(body.strip_prefix(&[VERSION])?).ok()?;
        let record = Self { is_suspended: rest.first() == Some(&1), ..record };
        (crc32c::crc32c(body) == u32::from_le_bytes(*check)).then_some(record)
    }
}

#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) subject: Subject,
    dir: AuditDir,
    problems: Problems,
    record: Mutex<Record>,
    /// The record on disk. Locked while it is written, and before `record`.
    stored: Mutex<Record>,
    is_diverged: AtomicBool,
    is_unverified: AtomicBool,
    /// Whether a majority has kept the tables since they were started or copied.
    is_confirmed: AtomicBool,
    /// Whether an unverified state answers reads, because no leader is there to compare it.
    is_leaderless: AtomicBool,
}

fn lock(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Standing {
    /// Removes the record of a retired replica, so that the next one does not inherit it.
    #[cfg(feature = "service")]
    pub(crate) async fn remove(data_dir: &Path, group: GroupId) -> io::Result<()> {
        let dir = AuditDir::of(data_dir, group).path().to_owned();
        let remove = move || match fs::remove_file(dir.join(RECORD_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| File::open(dir)?.sync_all()),
        };
        spawn_blocking(remove).await?
    }

    /// Reads a group's record. If it is damaged, the replica serves only after the next audit.
    pub(crate) fn load(
        data_dir: &Path,
        group: GroupId,
        subject: Subject,
        problems: Problems,
    ) -> Arc<Self> {
        let dir = AuditDir::of(data_dir, group);
        let path = dir.path().join(RECORD_FILE);
        let record = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Record::default()),
            read => read.ok().and_then(|bytes| Record::decode(&bytes)),
        };
        let record = record.unwrap_or_else(|| {
            let cause = format!("{} is unreadable, so the state may differ", path.display());
            Record {
                provenance: Provenance::Lossy,
                diverged: Some(cause.clone()),
                alarm: Some(cause),
                ..Record::default()
            }
        });

        let standing = Self {
            subject,
            dir,
            problems,
            record: Mutex::new(record.clone()),
            stored: Mutex::new(record),
            is_diverged: AtomicBool::new(false),
            is_unverified: AtomicBool::new(subject == Subject::Tables),
            is_confirmed: AtomicBool::new(false),
            is_leaderless: AtomicBool::new(false),
        };
        standing.change(|_| {});
        Arc::new(standing)
    }

    pub(crate) fn is_diverged(&self) -> bool {
        self.is_diverged.load(Ordering::Acquire)
    }

    /// Returns whether these are tables that have not been compared since the start, or since they
    /// were copied. Rule H18.
    pub(crate) fn is_unverified(&self) -> bool {
        self.is_unverified.load(Ordering::Acquire)
    }

    pub(crate) fn set_verified(&self, is_verified: bool) {
        let is_unverified = !is_verified && self.subject == Subject::Tables;
        self.is_unverified.store(is_unverified, Ordering::Release);
        self.is_confirmed.fetch_and(is_verified, Ordering::AcqRel);
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    /// Notes that a majority has kept the tables. Serving without a comparison does not count.
    pub(crate) fn confirm(&self) {
        self.is_confirmed.store(true, Ordering::Release);
    }

    /// Returns whether reads wait for a comparison. Those of a diverged state are rejected instead.
    pub(crate) fn holds_reads(&self) -> bool {
        self.is_unverified() && !self.is_leaderless.load(Ordering::Acquire) && !self.is_diverged()
    }

    /// Returns whether that is a change.
    pub(crate) fn set_leaderless(&self, is_leaderless: bool) -> bool {
        self.is_leaderless.swap(is_leaderless, Ordering::AcqRel) != is_leaderless
    }

    /// Returns the value for [`Report::served_through`]. Rule H19.
    pub(crate) fn served_through(&self) -> u64 {
        if self.subject == Subject::App || !self.may_be_kept() {
            return 0;
        }

        let record = self.record();
        if self.is_confirmed() && !self.is_unverified() || record.is_suspended {
            Report::SERVING
        } else {
            record.evidence().unchanged_at
        }
    }

    pub(crate) fn record(&self) -> Record {
        lock(&self.record).clone()
    }

    /// Returns whether the replica serves, or is only suspended.
    pub(crate) fn may_be_kept(&self) -> bool {
        let record = lock(&self.record);
        (record.diverged.is_none() || record.is_suspended) && !record.has_changed_replay()
    }

    pub(crate) fn set_replay(&self, replay: Replay) {
        self.change(|record| {
            record.replay = replay;
            if record.has_changed_replay()
                && let Some(problem) = record.problem(&self.dir)
            {
                tracing::error!("{problem}");
            }
        });
    }

    /// Returns why no snapshot or digest may come from the replayed state. Rule H15.
    pub(crate) fn replay_objection(&self) -> Option<&'static str> {
        match lock(&self.record).replay {
            Replay::Unchecked | Replay::Unchanged(_) => None,
            Replay::Pending(_) => Some("the replay has not reached the recorded state yet"),
            Replay::Changed { .. } => Some("replaying the log has changed the state"),
        }
    }

    /// Returns the problem of a changed replay that no voter can repair.
    pub(crate) fn refusal(&self) -> Option<Problem> {
        let record = lock(&self.record);
        record.problem(&self.dir).filter(|_| record.impasse == Some(Impasse::ChangedReplay))
    }

    /// Marks a disputed state as an operator's choice, and returns whether there is one.
    pub(crate) fn choose(&self) -> bool {
        let mut record = lock(&self.record);
        record.is_chosen = record.is_disputed() && !record.has_changed_replay();
        record.is_chosen
    }

    /// Changes the record in memory, and the node's health with it.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Record)) {
        let mut record = lock(&self.record);
        change(&mut record);

        let problem = record.problem(&self.dir);
        self.is_diverged.store(problem.is_some(), Ordering::Release);
        if let Some(problem) = problem {
            self.problems.report(problem);
        } else {
            self.problems.clear(DIVERGED);
        }
        if let Some(cause) = &record.alarm {
            let remedy = format!(
                "check that `apply` is deterministic and the same in all releases, using the \
                 state saved in {}, then run `paxosctl clear-alarm`",
                self.dir.path().display()
            );
            self.problems.report(Problem::warning(ALARM, cause, remedy));
        } else {
            self.problems.clear(ALARM);
        }
    }

    /// Makes the record durable, if it has changed.
    pub(crate) async fn store(self: Arc<Self>) -> io::Result<()> {
        let store = move || {
            let mut stored = lock(&self.stored);
            let record = self.record();
            if stored.encode() != record.encode() {
                self.dir.write(RECORD_FILE, &[&record.encode()], Durability::New)?;
                *stored = record;
            }
            Ok(())
        };
        spawn_blocking(store).await?
    }

    /// Saves a diverged state for diagnosis.
    pub(crate) async fn save(
        self: Arc<Self>,
        name: &'static str,
        state: Vec<u8>,
    ) -> io::Result<()> {
        spawn_blocking(move || self.dir.write(name, &[&state], Durability::New)).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn record_survives_a_restart_and_damage_counts_as_divergence() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let load =
            || Standing::load(dir.path(), GroupId::new(7), Subject::App, Problems::default());
        let record = Record {
            provenance: Provenance::Lossy,
            diverged: None,
            alarm: Some("x".to_owned()),
            mixed_since: Some(4),
            is_suspended: true,
            ..Record::default()
        };
        let standing = load();
        standing.change(|stored| stored.clone_from(&record));
        standing.store().await?;
        assert_eq!(load().record(), record);

        let path = dir.path().join("audit/7/standing");
        let mut bytes = fs::read(&path)?;
        assert_eq!(bytes[..9], [1, 2, 0, 1, 1, b'x', 1, 4, 1]);
        bytes[1] = 0;
        fs::write(&path, bytes)?;
        assert!(load().is_diverged());
        Ok(())
    }
}
