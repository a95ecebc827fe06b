//! A child process that runs `durable_app --node` under a memory cap. It needs Linux's /proc.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use paxos::operations::admin::{Answer, Request};
use paxos::types::cluster::Slot;
use testkit::{PATIENCE, Process, retry_within};

use crate::{Kind, Outcome};

/// The limit on each node's heap, stacks and other private writable memory (`RLIMIT_DATA`).
pub(super) const MEMORY_CAP: u64 = 512 << 20;

pub(super) struct NodeProcess {
    pub(super) kind: Kind,
    pub(super) dir: PathBuf,
    variables: Vec<(&'static str, String)>,
    process: Option<Process>,
    patience: Duration,
    /// The highest resident memory of the runs that have ended.
    pub(super) peak_bytes: u64,
}

impl NodeProcess {
    pub(super) fn new(
        kind: Kind,
        dir: PathBuf,
        variables: Vec<(&'static str, String)>,
        patience: Duration,
    ) -> Self {
        Self { kind, dir, variables, process: None, patience, peak_bytes: 0 }
    }

    pub(super) fn start(&mut self, extra_variables: &[(&str, String)]) -> Outcome<()> {
        let mut command = testkit::command("sh");
        command
            .args(["-c", &format!(r#"ulimit -d {} && exec "$0" "$@" --node"#, MEMORY_CAP >> 10)]);
        command.arg(env::current_exe()?).env("PAXOS_DIR", &self.dir);
        command.args((self.kind == Kind::Tables).then_some("--tables"));
        command.envs(self.variables.iter().chain(extra_variables).cloned());

        self.process = Some(Process::spawn_logged(&mut command, &self.dir.with_extension("log"))?);
        Ok(())
    }

    /// Sends SIGKILL.
    pub(super) fn kill(&mut self) -> Outcome<()> {
        self.peak_bytes = self.peak_bytes.max(self.proc_value("status", "VmHWM:")? << 10);
        self.process = None;
        Ok(())
    }

    /// Returns the bytes that the process has read, from the disk or the page cache.
    pub(super) fn bytes_read(&self) -> Outcome<u64> {
        self.proc_value("io", "rchar:")
    }

    fn proc_value(&self, file: &str, name: &str) -> Outcome<u64> {
        let id = self.process.as_ref().ok_or("the node is not running")?.id();
        value_of(&fs::read_to_string(format!("/proc/{id}/{file}"))?, name)
    }

    fn ask(&self, request: &Request) -> Outcome<Answer> {
        let mut socket = UnixStream::connect(self.dir.join("admin.sock"))?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.write_all(request.to_line().as_bytes())?;

        for line in BufReader::new(socket).split(b'\n') {
            let answer = Answer::from_line(&line?)?;
            if !matches!(answer, Answer::Progress(_)) {
                return Ok(answer);
            }
        }
        Err("the node sent no answer".into())
    }

    /// Returns the URL of a new backup under `dir`.
    pub(super) fn back_up(&self, dir: &Path) -> Outcome<String> {
        let answer =
            self.ask(&Request::Backup { url: Some(format!("file://{}", dir.display())) })?;
        let Answer::BackedUp(report) = answer else {
            return Err(format!("the backup failed: {answer:?}").into());
        };
        Ok(report.url)
    }

    pub(super) fn state_dir(&self) -> Outcome<PathBuf> {
        only_child(&only_child(&self.dir.join("replica/state"))?)
    }

    /// Empties the directory, which may be a mount point.
    pub(super) fn wipe(&self) -> Outcome<()> {
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
        Ok(())
    }

    pub(super) fn counter(&self, name: &str) -> Outcome<u64> {
        let Answer::Metrics(text) = self.ask(&Request::Metrics)? else {
            return Err("the node sent no metrics".into());
        };
        value_of(&text, &format!("paxos_{name}_total"))
    }

    pub(super) fn applied(&self) -> Outcome<Slot> {
        let Answer::Status(status) = self.ask(&Request::Status)? else {
            return Err("the node sent no status".into());
        };
        Ok(status.applied)
    }

    pub(super) fn is_ready(&self) -> Outcome<bool> {
        Ok(matches!(self.ask(&Request::Health)?, Answer::Health(health) if health.ready))
    }

    /// Makes the node sync its state, and trim all of its log. Returns whether it has.
    pub(super) fn sync_and_trim(&self) -> Outcome<bool> {
        Ok(matches!(self.ask(&Request::Snapshot)?, Answer::Snapshot(_))
            && matches!(self.ask(&Request::Trim { through: None })?, Answer::Trimmed(_)))
    }

    /// Polls a condition. Fails at once if the process exits, as it does at the memory cap.
    pub(super) fn wait_until(
        &mut self,
        what: &str,
        holds: impl Fn(&Self) -> Outcome<bool>,
    ) -> Outcome<()> {
        let failure = format!("{} never {what}", self.dir.display());
        let outcome = retry_within(self.patience, || {
            if let Some(status) = self.process.as_mut().and_then(Process::exit_status) {
                return Ok(Err(status.to_string().into()));
            }
            if holds(self)? { Ok(Ok(())) } else { Outcome::Err("timed out".into()) }
        });
        outcome.flatten().map_err(|error| format!("{failure}: {error}").into())
    }
}

fn only_child(dir: &Path) -> Outcome<PathBuf> {
    Ok(fs::read_dir(dir)?.next().ok_or("a state directory is missing")??.path())
}

/// Returns the second word of the first line that starts with `name`.
fn value_of(text: &str, name: &str) -> Outcome<u64> {
    let line = text.lines().find(|line| line.starts_with(name));
    let word = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(word.ok_or_else(|| format!("the node reports no {name}"))?.parse()?)
}
