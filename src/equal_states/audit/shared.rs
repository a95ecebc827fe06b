//! Shares the audit between the tasks of a node, shows its findings in health, and keeps them in a
//! file. See docs/formats/app.md for the layout.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use paxos_core::ids::{GroupId, Slot};
use paxos_env::fs::{self, File};

use super::{
    Audit, AuditDir, AuditOptions, AuditStatus, Budget, Durability, Findings, Output, Provenance,
    Remedy, Subject,
};
use crate::base::blocking::spawn_blocking;
use crate::base::problem::{Problem, Problems};
use crate::equal_states::visibility::Visibility;

const VERSION: u8 = 1;
const FINDINGS_FILE: &str = "standing";
const DIVERGED: &str = "state_diverged";
const ALARM: &str = "divergence_alarm";

const REPLAY_REMEDY: &str = "a member that still has the earlier state and the same fields repairs \
    this one; otherwise start the previous release, which still has that state, and put the change \
    behind a level (`App::level` or `TableApp::LEVEL`) or run `paxosctl snapshot` on every node before you upgrade; to \
    change the past instead, or until `apply` is made deterministic, start with the setting \
    `accept_changed_replay` (PAXOS_ACCEPT_CHANGED_REPLAY, if the program reads its environment)";

const REPAIR_REMEDY: &str = "the replica rebuilds its state from a member of its own release; if \
    this lasts, start all members with the newest release, or replace this one";

const TABLES_CHOICE_REMEDY: &str = "start any absent voter, which may decide between the states, \
    or compare the rows: stop each node in turn, run `paxosctl dump DIR`, and start it again. Then \
    run `paxosctl keep-state` on the node whose state is right";

fn encode(findings: &Findings) -> Vec<u8> {
    let mut bytes = postcard::to_vec(&(VERSION, findings)).expect("findings are plain data");
    // An earlier release ignores these. Only a suspended replica is outdated.
    bytes.extend(findings.is_suspended.then_some(1));
    bytes.extend(findings.is_outdated.then_some(1));
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Findings> {
    let (body, check) = bytes.split_last_chunk()?;
    let (findings, rest) = postcard::take_from_bytes(body.strip_prefix(&[VERSION])?).ok()?;
    let is_suspended = rest.starts_with(&[1]);
    let is_outdated = rest.starts_with(&[1, 1]);
    let findings = Findings { is_suspended, is_outdated, ..findings };
    (crc32c::crc32c(body) == u32::from_le_bytes(*check)).then_some(findings)
}

/// Reads a group's findings. If they are damaged, the replica serves only after the next audit.
fn read_findings(dir: &AuditDir) -> Findings {
    let path = dir.path().join(FINDINGS_FILE);
    let findings = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Findings::default()),
        read => read.ok().and_then(|bytes| decode(&bytes)),
    };
    findings.unwrap_or_else(|| {
        let cause = format!("{} is unreadable, so the state may differ", path.display());
        Findings {
            provenance: Provenance::Lossy,
            diverged: Some(cause.clone()),
            alarm: Some(cause),
            ..Findings::default()
        }
    })
}

#[derive(Debug)]
pub(crate) struct SharedAudit {
    pub(crate) subject: Subject,
    dir: AuditDir,
    problems: Problems,
    /// Locked before the node's problems and its published status.
    audit: Mutex<Audit>,
    /// The findings on disk. Locked while they are written, and before `audit`.
    stored: Mutex<Findings>,
    visibility: Arc<Visibility>,
}

impl SharedAudit {
    /// Removes the findings of a retired replica, so that the next one does not inherit them.
    #[cfg(feature = "service")]
    pub(crate) async fn remove(data_dir: &std::path::Path, group: GroupId) -> io::Result<()> {
        let dir = AuditDir::of(data_dir, group).path().to_owned();
        let remove = move || match fs::remove_file(dir.join(FINDINGS_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| File::open(dir)?.sync_all()),
        };
        spawn_blocking(remove).await?
    }

    /// Starts the audit of a replica whose stored state includes `restored`.
    pub(crate) fn load(
        options: &AuditOptions,
        group: GroupId,
        subject: Subject,
        restored: Slot,
        cpu: Budget,
        problems: Problems,
        visibility: Arc<Visibility>,
    ) -> Arc<Self> {
        let dir = AuditDir::of(&options.data_dir, group);
        let findings = read_findings(&dir);
        let status = AuditStatus::new(subject, findings.clone(), restored);
        let shared = Self {
            subject,
            dir,
            problems,
            audit: Mutex::new(Audit::new(status, cpu, options.repair_without_evidence)),
            stored: Mutex::new(findings),
            visibility,
        };
        shared.change(|_| {});
        Arc::new(shared)
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Audit) -> T) -> T {
        read(&self.audit.lock())
    }

    pub(crate) fn status<T>(&self, read: impl FnOnce(&AuditStatus) -> T) -> T {
        read(&self.audit.lock().status)
    }

    /// Returns the problem of a changed replay that no voter can repair.
    pub(crate) fn refusal(&self) -> Option<Problem> {
        self.problem().filter(|_| self.status(AuditStatus::is_refused))
    }

    /// Returns why the replica does not serve.
    pub(crate) fn problem(&self) -> Option<Problem> {
        self.status(|status| self.problem_of(status))
    }

    fn problem_of(&self, status: &AuditStatus) -> Option<Problem> {
        let (cause, remedy) = status.fault()?;
        let remedy = match remedy {
            Remedy::PreviousRelease => REPLAY_REMEDY.to_owned(),
            Remedy::Repair => REPAIR_REMEDY.to_owned(),
            Remedy::Choice if self.subject == Subject::Tables => TABLES_CHOICE_REMEDY.to_owned(),
            Remedy::Choice => format!(
                "start any absent voter, which may decide between the states, or compare the state \
                 saved in {} with the other nodes' and run `paxosctl keep-state` on the node whose \
                 state is right",
                self.dir.path().display()
            ),
        };
        Some(Problem::unready(DIVERGED, cause, remedy).quoting_data())
    }

    /// Gives the audit an input of the driver. None of those changes the findings.
    pub(crate) fn drive<T>(&self, input: impl FnOnce(&mut Audit) -> T) -> (T, Vec<Output>) {
        let mut audit = self.audit.lock();
        let before = audit.facts();
        let result = input(&mut audit);
        // Each turn of the driver comes here.
        if audit.facts() != before {
            self.publish(&audit);
        }
        (result, audit.take_outputs())
    }

    /// Changes the status in memory, and the node's health with it.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut AuditStatus) -> T) -> T {
        let mut audit = self.audit.lock();
        let result = change(&mut audit.status);
        self.publish(&audit);
        self.report_problems(&audit.status);
        result
    }

    fn publish(&self, audit: &Audit) {
        self.visibility.change(|facts| facts.audit = audit.facts());
    }

    fn report_problems(&self, status: &AuditStatus) {
        if let Some(problem) = self.problem_of(status) {
            self.problems.report(problem);
        } else {
            self.problems.clear(DIVERGED);
        }
        if let Some(cause) = &status.findings.alarm {
            let remedy = format!(
                "check that `apply` is deterministic and the same in all releases, using the \
                 state saved in {}, then run `paxosctl clear-alarm`",
                self.dir.path().display()
            );
            self.problems.report(Problem::warning(ALARM, cause, remedy).quoting_data());
        } else {
            self.problems.clear(ALARM);
        }
    }

    /// Makes the findings durable, if they have changed.
    pub(crate) async fn store(self: Arc<Self>) -> io::Result<()> {
        let store = move || {
            let mut stored = self.stored.lock();
            let findings = self.status(|status| status.findings.clone());
            if *stored != findings {
                self.dir.write(FINDINGS_FILE, &[&encode(&findings)], Durability::New)?;
                *stored = findings;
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
    async fn findings_survive_a_restart_and_damage_counts_as_divergence() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let options = AuditOptions {
            data_dir: dir.path().to_owned(),
            accept_changed_replay: false,
            repair_without_evidence: false,
        };
        let load = || {
            SharedAudit::load(
                &options,
                GroupId::new(7),
                Subject::App,
                Slot::ZERO,
                Budget::default(),
                Problems::default(),
                Arc::default(),
            )
        };
        let findings = Findings {
            provenance: Provenance::Lossy,
            diverged: None,
            alarm: Some("x".to_owned()),
            mixed_since: Some(4),
            is_suspended: true,
            is_outdated: true,
        };
        let audit = load();
        audit.change(|status| status.findings.clone_from(&findings));
        audit.store().await?;
        assert_eq!(load().status(|status| status.findings.clone()), findings);

        let path = dir.path().join("audit/7/standing");
        let mut bytes = fs::read(&path)?;
        assert_eq!(bytes[..10], [1, 2, 0, 1, 1, b'x', 1, 4, 1, 1]);
        bytes[1] = 0;
        fs::write(&path, bytes)?;
        assert!(load().status(AuditStatus::is_diverged));
        Ok(())
    }
}
