//! One server process, with its directory and its addresses.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use testkit::{Process, Rng, send_signal};

use super::Target;
use super::probe::{Probe, START_LINE};
use crate::capabilities::must;
use crate::layout::addresses;

/// Small enough that a new replica needs a snapshot, and that a directory is quick to copy.
const SETTINGS: [(&str, &str); 3] = [
    ("PAXOS_SNAPSHOT_SLOTS", "512"),
    ("PAXOS_TRIM_TAIL_SLOTS", "64"),
    ("PAXOS_WAL_SEGMENT_BYTES", "2MiB"),
];
/// With the default timers, unoptimized hosts on a busy machine keep losing their leaders.
const HOST_TIMERS: [(&str, &str); 2] =
    [("PAXOS_HEARTBEAT_INTERVAL", "250ms"), ("PAXOS_ELECTION_TIMEOUT", "1250ms")];
/// Longer than most actions keep a member down that is to return with its directory.
const REMOVE_AFTER: (&str, &str) = ("PAXOS_REMOVE_AFTER", "20s");
/// Shorter than that, so that repair comes first.
const DEAD_AFTER: (&str, &str) = ("PAXOS_HOST_DEAD_AFTER", "8s");
/// The number of loopback addresses that are used in turn.
const ADDRESSES: usize = 250;

/// Creates the machines of a run. They share a program and a secret.
pub(super) struct Provider {
    program: PathBuf,
    target: Target,
    dir: PathBuf,
    secret: String,
    addresses_used: usize,
}

impl Provider {
    pub(super) fn new(program: PathBuf, target: Target, dir: &Path) -> Self {
        let mut rng = Rng::new(std::process::id().into(), 0);

        Self {
            program,
            target,
            dir: dir.to_owned(),
            secret: [(); 4].map(|()| format!("{:016x}", rng.next_u64())).concat(),
            addresses_used: 0,
        }
    }

    /// Returns two free addresses.
    fn next_addresses(&mut self) -> (SocketAddr, SocketAddr) {
        self.addresses_used += 1;
        addresses(self.addresses_used % ADDRESSES, None)
    }

    pub(super) fn peer_address(&mut self) -> SocketAddr {
        self.next_addresses().1
    }

    /// Returns a stopped machine without a directory.
    pub(super) fn machine(&mut self, name: &str) -> Result<Machine, String> {
        let (clients, address) = self.next_addresses();
        let (status, _) = self.next_addresses();
        let probe = Probe {
            name: name.to_owned(),
            clients,
            status,
            log: self.dir.join(format!("{name}.log")),
        };

        let mut machine = Machine {
            probe,
            dir: self.dir.join(name),
            address,
            zone: "other",
            may_exit: false,
            child: None,
        };
        machine.wipe()?;
        Ok(machine)
    }

    /// Starts the server of a stopped machine.
    pub(super) fn start(&self, machine: &mut Machine, peers: &[SocketAddr]) -> Result<(), String> {
        let Machine { probe, dir, address, zone, child, .. } = machine;
        assert!(child.is_none(), "{} is stopped before it is started", probe.name);
        let peers: Vec<_> = peers.iter().map(SocketAddr::to_string).collect();

        let mut command = testkit::command(&self.program);
        command.envs(SETTINGS).env("PAXOS_SECRET", &self.secret);
        command.envs([REMOVE_AFTER]);
        command.args(["run", "--dir"]).arg(&dir).args(["--peers", &peers.join(",")]);
        command.args([format!("--listen={address}"), format!("--advertise={address}")]);
        command.arg(format!("--clients={}", probe.clients));
        command.arg(format!("--status={}", probe.status));
        if self.target == Target::Hosts {
            command.arg("--clock-bound=1ms").envs(HOST_TIMERS);
            command.envs([DEAD_AFTER, ("PAXOS_HOST_ZONE", *zone)]);
        }

        let failed = |error: io::Error| format!("cannot start {}: {error}", probe.name);
        let mut log =
            OpenOptions::new().create(true).append(true).open(&probe.log).map_err(failed)?;
        let state = if dir.exists() { "with a directory" } else { "empty" };
        writeln!(log, "{START_LINE} {} at {address}, {state}", probe.name).map_err(failed)?;
        command.stdout(Stdio::null()).stderr(log);
        *child = Some(command.spawn().map_err(failed)?.into());
        Ok(())
    }
}

/// Dropping a machine kills its server.
pub(super) struct Machine {
    pub(super) probe: Probe,
    pub(super) dir: PathBuf,
    /// The address for its peers.
    pub(super) address: SocketAddr,
    /// Short-lived hosts share a zone, so that no group's quorum comes to depend on them.
    pub(super) zone: &'static str,
    /// Whether the operator has given the server a reason to exit.
    pub(super) may_exit: bool,
    child: Option<Process>,
}

impl Machine {
    /// Returns the exit status of a server that has exited, unless it was killed.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.exit_status()
    }

    pub(super) fn has_exited(&mut self) -> bool {
        self.exit_status().is_some()
    }

    /// Returns whether the server has finished starting, for better or worse.
    pub(super) fn is_ready_or_has_exited(&mut self) -> bool {
        self.has_exited() || self.probe.readiness().is_ok()
    }

    pub(super) fn signal(&mut self, signal: &str) -> Result<(), String> {
        // The pid of a child that has been reaped may belong to another process.
        if !self.has_exited()
            && let Some(child) = &self.child
        {
            send_signal(child.id(), signal)?;
        }
        Ok(())
    }

    /// Sends SIGKILL and waits for the exit.
    pub(super) fn kill(&mut self) {
        self.child = None;
        self.may_exit = false;
    }

    /// Kills the server and deletes its directory.
    pub(super) fn wipe(&mut self) -> Result<(), String> {
        self.kill();
        match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failure(&error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Kills the server and moves its directory aside.
    pub(super) fn unmount(&mut self) -> Result<(), String> {
        self.kill();
        fs::rename(&self.dir, self.volume()).map_err(|error| self.failure(&error))
    }

    /// Kills the server and puts the unmounted directory back, in place of any other.
    pub(super) fn mount(&mut self) -> Result<(), String> {
        self.wipe()?;
        fs::rename(self.volume(), &self.dir).map_err(|error| self.failure(&error))
    }

    /// Copies the directory while the server is paused, as a disk snapshot does.
    pub(super) fn copy_to(&mut self, other: &Self) -> Result<(), String> {
        self.signal("STOP")?;
        must("cp", &["-a", &self.dir.to_string_lossy(), &other.dir.to_string_lossy()])?;
        self.signal("CONT")
    }

    fn volume(&self) -> PathBuf {
        self.dir.with_extension("volume")
    }

    fn failure(&self, error: &io::Error) -> String {
        format!("{}: {error}", self.dir.display())
    }
}
