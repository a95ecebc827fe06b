//! A clean-up process that removes the run's resources when the main process exits.
//!
//! The main process announces each resource over a pipe before creating it. The OS closes the pipe
//! on any exit, including a panic, Ctrl-C or `kill -9`, so the same code cleans up in every case
//! and needs no `unsafe`. The clean-up process has its own process group, which a terminal's Ctrl-C
//! does not reach.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, BufRead, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The argument that runs this program as the clean-up process.
pub(crate) const ARGUMENT: &str = "--clean-up-after-standard-input";
/// Only directories with this name prefix are ever removed.
pub(crate) const DIR_PREFIX: &str = "paxos-chaos-";
/// The time allowed for killed processes to exit.
const GONE_WITHIN: Duration = Duration::from_secs(10);
/// The number of consecutive empty scans after which all servers count as gone.
const QUIET_LOOKS: u32 = 3;
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// A resource to remove at exit.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Resource {
    /// Every process that serves a directory below this one.
    Servers(PathBuf),
    Mount(PathBuf),
    Directory(PathBuf),
    /// Cancels the removal of a directory.
    Kept(PathBuf),
}

/// A handle to the clean-up process.
#[derive(Debug)]
pub(crate) struct Guard {
    pipe: Mutex<Option<ChildStdin>>,
    child: Mutex<Child>,
}

impl Guard {
    /// Starts the clean-up process from this program's executable.
    pub(crate) fn start() -> Result<Self, String> {
        let failed = |error: io::Error| format!("cannot start the clean-up process: {error}");
        let program = std::env::current_exe().map_err(failed)?;
        let mut child = Command::new(program)
            .arg(ARGUMENT)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        Ok(Self { pipe: Mutex::new(child.stdin.take()), child: Mutex::new(child) })
    }

    /// Registers a resource for removal. Fails if the clean-up process has exited.
    pub(crate) fn announce(&self, resource: &Resource) -> Result<(), String> {
        let mut pipe = self.pipe.lock().unwrap_or_else(PoisonError::into_inner);
        let pipe = pipe.as_mut().expect("the pipe is open until the guard is dropped");
        writeln!(pipe, "{}", resource.line())
            .and_then(|()| pipe.flush())
            .map_err(|error| format!("the clean-up process has exited: {error}"))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        drop(self.pipe.lock().unwrap_or_else(PoisonError::into_inner).take());
        // The clean-up process limits its own waits.
        let _ended = self.child.lock().unwrap_or_else(PoisonError::into_inner).wait();
    }
}

impl Resource {
    fn line(&self) -> String {
        match self {
            Self::Servers(path) => format!("servers {}", path.display()),
            Self::Mount(path) => format!("mount {}", path.display()),
            Self::Directory(path) => format!("directory {}", path.display()),
            Self::Kept(path) => format!("kept {}", path.display()),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let (kind, rest) = line.split_once(' ')?;
        Some(match kind {
            "servers" => Self::Servers(rest.into()),
            "mount" => Self::Mount(rest.into()),
            "directory" => Self::Directory(rest.into()),
            "kept" => Self::Kept(rest.into()),
            _ => return None,
        })
    }
}

/// Reads resources until the pipe closes, then removes them.
pub(crate) fn clean_up_after(input: impl BufRead) {
    let mut announced = Vec::new();
    for line in input.lines() {
        let Ok(line) = line else { break };
        match Resource::parse(&line) {
            Some(Resource::Kept(path)) => {
                announced.retain(|other| *other != Resource::Directory(path.clone()));
            }
            Some(resource) => announced.push(resource),
            None => {}
        }
    }
    // Reverse order removes servers and mounts before their directory.
    for resource in announced.iter().rev() {
        remove(resource);
    }
}

fn remove(resource: &Resource) {
    match resource {
        Resource::Servers(dir) => kill_servers(dir),
        Resource::Mount(path) => quietly(Command::new("umount").arg("--lazy").arg(path)),
        Resource::Directory(path) => {
            let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
            if name.is_some_and(|name| name.starts_with(DIR_PREFIX)) && !holds_a_mount(path) {
                let _gone = fs::remove_dir_all(path);
            }
        }
        Resource::Kept(_) => {}
    }
}

/// Kills the servers of directories below `dir` and waits for them to exit. Repeated scans catch a
/// server that was still starting.
fn kill_servers(dir: &Path) {
    let start = Instant::now();
    let mut quiet = 0;
    while quiet < QUIET_LOOKS && start.elapsed() < GONE_WITHIN {
        let servers = servers(dir);
        for id in servers.iter().flat_map(|id| id.parse()) {
            let _may_have_exited = testkit::send_signal(id, "KILL");
        }
        quiet = if servers.is_empty() { quiet + 1 } else { 0 };
        thread::sleep(LOOK_AGAIN);
    }
}

/// Returns the pids of processes with the argument `serve` or `--dir` before a path below `dir`.
pub(crate) fn servers(dir: &Path) -> Vec<String> {
    let Ok(processes) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let numbers = processes.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    let numbers = numbers.filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()));
    numbers
        .filter(|number| {
            let line = fs::read(format!("/proc/{number}/cmdline")).unwrap_or_default();
            let arguments: Vec<_> = line.split(|byte| *byte == 0).collect();
            arguments.windows(2).any(|pair| {
                let path = Path::new(OsStr::from_bytes(pair[1]));
                matches!(pair[0], b"serve" | b"--dir") && path.starts_with(dir)
            })
        })
        .collect()
}

fn holds_a_mount(dir: &Path) -> bool {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let dir = format!("{}/", dir.display());
    mounts.lines().any(|line| line.split(' ').nth(1).is_some_and(|at| at.starts_with(&dir)))
}

/// Runs a command and ignores failure, which has nowhere to be reported.
fn quietly(command: &mut Command) {
    let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let _status = command.status();
}
