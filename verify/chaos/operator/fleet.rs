//! The members of the cluster under test, and the operator's waits for them.
//!
//! # Invariants
//!
//! - Every wait has a limit, and ends at once if a member exits without a reason or a probe finds a
//!   violation.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::thread;
use std::time::{Duration, Instant};

use testkit::Process;

use super::machine::{Machine, Provider};
use super::{Abort, Target};
use crate::capabilities::must;
use crate::cli::Options;
use crate::programs::Program;

/// The longest wait for something that must happen.
const PATIENCE: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const ZONES: [&str; 3] = ["a", "b", "c"];

pub(super) struct Fleet<'run> {
    pub(super) members: Vec<Machine>,
    pub(super) provider: Provider,
    pub(super) target: Target,
    pub(super) dir: &'run Path,
    paxosctl: PathBuf,
    /// The violations that the probes find.
    alarms: Receiver<String>,
    interrupted: &'run AtomicBool,
}

impl<'run> Fleet<'run> {
    pub(super) fn new(
        options: &Options,
        target: Target,
        dir: &'run Path,
        alarms: Receiver<String>,
        interrupted: &'run AtomicBool,
    ) -> Result<Self, String> {
        let server = match target {
            Target::Nodes => Program::Kv,
            Target::Hosts => Program::ShardStore,
        };
        let paxosctl = Program::Paxosctl.find(options)?;
        let mut provider = Provider::new(server.find(options)?, target, dir);

        let members = (1..=options.nodes).map(|id| provider.machine(&format!("member-{id}")));
        let mut members = members.collect::<Result<Vec<_>, _>>()?;
        for (member, zone) in members.iter_mut().zip(ZONES.iter().cycle()) {
            member.zone = zone;
        }
        Ok(Self { members, provider, target, dir, paxosctl, alarms, interrupted })
    }

    /// Starts all members, and writes the markers.
    pub(super) fn found(&mut self) -> Result<(), Abort> {
        (0..self.members.len()).try_for_each(|index| self.start(index))?;
        self.wait_until_ready()?;
        self.require("the first write", |fleet| fleet.members[0].probe.write_markers())
    }

    pub(super) fn peers(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.address).collect()
    }

    /// Starts a member, with the current addresses of all members as its peers.
    pub(super) fn start(&mut self, index: usize) -> Result<(), Abort> {
        let peers = self.peers();
        Ok(self.provider.start(&mut self.members[index], &peers)?)
    }

    /// Stops a member with SIGTERM.
    pub(super) fn stop(&mut self, index: usize) -> Result<(), Abort> {
        self.members[index].may_exit = true;
        self.members[index].signal("TERM")?;
        self.require("an exit after SIGTERM", |fleet| fleet.members[index].has_exited())?;
        self.members[index].kill();
        Ok(())
    }

    /// Runs `paxosctl`. The argument `DIR` stands for a member's directory.
    pub(super) fn paxosctl(&self, index: usize, arguments: &[&str]) -> Result<String, String> {
        let dir = self.members[index].dir.to_string_lossy();
        let arguments: Vec<_> =
            arguments.iter().map(|word| if *word == "DIR" { &*dir } else { *word }).collect();
        must(&self.paxosctl.to_string_lossy(), &arguments)
    }

    /// Starts `paxosctl` in the background, with a member's directory as its last argument.
    pub(super) fn spawn_paxosctl(&self, index: usize, arguments: &[&str]) -> Process {
        let mut command = testkit::command(&self.paxosctl);
        Process::spawn(command.args(arguments).arg(&self.members[index].dir))
    }

    /// Fails if the run must end.
    pub(super) fn supervise(&mut self) -> Result<(), Abort> {
        if self.interrupted.load(Ordering::Relaxed) {
            return Err(Abort::Interrupted);
        }

        for member in self.members.iter_mut().filter(|member| !member.may_exit) {
            if let Some(status) = member.exit_status() {
                let output = member.probe.output();
                let last_line = output.lines().last().unwrap_or_default();
                let name = &member.probe.name;
                return Err(Abort::Violation(format!("{name} exited ({status}): {last_line}")));
            }
        }
        self.alarms.try_recv().map_or(Ok(()), |violation| Err(Abort::Violation(violation)))
    }

    /// Waits until `holds`, for at most `limit`. Returns whether it held.
    pub(super) fn wait(
        &mut self,
        limit: Duration,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, Abort> {
        let start = Instant::now();
        while start.elapsed() < limit {
            self.supervise()?;
            if holds(self) {
                return Ok(true);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    pub(super) fn sleep(&mut self, duration: Duration) -> Result<(), Abort> {
        self.wait(duration, |_| false).map(drop)
    }

    /// Waits until `holds`. It is a violation if that takes too long.
    pub(super) fn require(
        &mut self,
        what: &str,
        holds: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Abort> {
        if self.wait(PATIENCE, holds)? {
            return Ok(());
        }

        let mut lines = vec![format!("waited {PATIENCE:?} in vain for {what}")];
        for Machine { probe, .. } in &self.members {
            let readiness = probe.readiness().err();
            lines.push(format!("{}: {}", probe.name, readiness.as_deref().unwrap_or("ready")));
        }
        Err(Abort::Violation(lines.join("\n  ")))
    }

    pub(super) fn wait_until_ready(&mut self) -> Result<(), Abort> {
        self.require("all members to be ready", |fleet| {
            fleet.members.iter().all(|member| member.probe.readiness().is_ok())
        })
    }

    /// Returns the panic lines in the logs of all servers, members or not.
    pub(super) fn panics(&self) -> Vec<String> {
        let paths = fs::read_dir(self.dir).into_iter().flatten().flatten().map(|file| file.path());
        let logs = paths.filter(|path| path.extension().is_some_and(|ending| ending == "log"));
        let text: String = logs.flat_map(fs::read_to_string).collect();
        text.lines().filter(|line| line.contains("panicked at")).map(str::to_owned).collect()
    }
}
