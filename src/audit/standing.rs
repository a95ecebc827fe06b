//! What audits have found out about this replica, kept in files so that a restart forgets nothing.
//! See docs/formats/app.md for the layout.

use core::sync::atomic::{AtomicBool, Ordering};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use paxos_core::ids::GroupId;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::Provenance;
use crate::problem::{Problem, Problems};

const VERSION: u8 = 1;
const RECORD_FILE: &str = "standing";
const DIVERGED: &str = "state_diverged";
const ALARM: &str = "divergence_alarm";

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
}

impl Record {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_stdvec(&(VERSION, self)).expect("a record is plain data");
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, check) = bytes.split_last_chunk()?;
        let record = postcard::from_bytes(body.strip_prefix(&[VERSION])?).ok()?;
        (crc32c::crc32c(body) == u32::from_le_bytes(*check)).then_some(record)
    }
}

#[derive(Debug)]
pub(crate) struct Standing {
    dir: PathBuf,
    problems: Problems,
    record: Mutex<Record>,
    /// The record on disk. Locked while it is written, and before `record`.
    stored: Mutex<Record>,
    is_diverged: AtomicBool,
}

fn lock(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().unwrap_or_else(PoisonError::into_inner)
}

fn dir_of(data_dir: &Path, group: GroupId) -> PathBuf {
    data_dir.join("audit").join(group.number().to_string())
}

impl Standing {
    /// Removes the record of a retired replica, so that the next one does not inherit it.
    #[cfg(feature = "service")]
    pub(crate) async fn remove(data_dir: &Path, group: GroupId) -> io::Result<()> {
        let dir = dir_of(data_dir, group);
        let remove = move || match fs::remove_file(dir.join(RECORD_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| File::open(dir)?.sync_all()),
        };
        spawn_blocking(remove).await?
    }

    /// Reads a group's record. If it is damaged, the replica serves only after the next audit.
    pub(crate) fn load(data_dir: &Path, group: GroupId, problems: Problems) -> Arc<Self> {
        let dir = dir_of(data_dir, group);
        let path = dir.join(RECORD_FILE);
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
                mixed_since: None,
            }
        });

        let standing = Self {
            dir,
            problems,
            record: Mutex::new(record.clone()),
            stored: Mutex::new(record),
            is_diverged: AtomicBool::new(false),
        };
        standing.change(|_| {});
        Arc::new(standing)
    }

    pub(crate) fn is_diverged(&self) -> bool {
        self.is_diverged.load(Ordering::Acquire)
    }

    pub(crate) fn record(&self) -> Record {
        lock(&self.record).clone()
    }

    /// Changes the record in memory, and the node's health with it.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Record)) {
        let mut record = lock(&self.record);
        change(&mut record);

        self.is_diverged.store(record.diverged.is_some(), Ordering::Release);
        if let Some(cause) = &record.diverged {
            let remedy = "the replica rebuilds its state from a member of its own release; if \
                          this lasts, start all members with the newest release, or replace \
                          this one";
            self.problems.report(Problem::unready(DIVERGED, cause, remedy));
        } else {
            self.problems.clear(DIVERGED);
        }
        if let Some(cause) = &record.alarm {
            let remedy = format!(
                "check that `apply` is deterministic and the same in all releases, using the \
                 state saved in {}, then run `paxosctl clear-alarm`",
                self.dir.display()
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
            if *stored != record {
                self.write(RECORD_FILE, &record.encode())?;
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
        spawn_blocking(move || self.write(name, &state)).await?
    }

    /// Replaces a file atomically and durably.
    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.dir.join(name);
        let temporary = path.with_extension("tmp");
        let mut options = File::options();
        options.write(true).create(true).truncate(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);

        let write = || {
            fs::create_dir_all(&self.dir)?;
            let mut file = options.open(&temporary)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            self.dir.ancestors().take(3).try_for_each(|dir| File::open(dir)?.sync_all())
        };
        write().map_err(|error| {
            // A partial file would keep a full disk full.
            let _ = fs::remove_file(&temporary);
            io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn record_survives_a_restart_and_damage_counts_as_divergence() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let load = || Standing::load(dir.path(), GroupId::new(7), Problems::default());
        let record = Record {
            provenance: Provenance::Lossy,
            diverged: None,
            alarm: Some("x".to_owned()),
            mixed_since: Some(4),
        };
        let standing = load();
        standing.change(|stored| stored.clone_from(&record));
        standing.store().await?;
        assert_eq!(load().record(), record);

        let path = dir.path().join("audit/7/standing");
        let mut bytes = fs::read(&path)?;
        assert_eq!(bytes[..8], [1, 2, 0, 1, 1, b'x', 1, 4]);
        bytes[1] = 0;
        fs::write(&path, bytes)?;
        assert!(load().is_diverged());
        Ok(())
    }
}
