//! Detects which faults this machine supports.
//!
//! Each probe performs the operation and undoes it, since an installed program may lack permission.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::guard::{Guard, Resource};

/// The features available on this machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Capabilities {
    /// Whether strace can inject system call results.
    pub(crate) strace: bool,
    /// Whether size-limited file systems can be mounted.
    pub(crate) small_disks: bool,
    /// The report printed at the start of a run.
    pub(crate) lines: Vec<String>,
}

impl Capabilities {
    /// Probes every feature. `dir` is the run's directory.
    pub(crate) fn find(rootless: bool, dir: &Path, guard: &Guard) -> Result<Self, String> {
        let mut found = Self::default();
        found.say(true, "kill and pause processes");
        found.say(
            true,
            "partition, drop, delay, duplicate and reorder packets (built-in UDP proxy)",
        );
        let rule = "inject=fdatasync:error=EIO:when=1";
        found.strace = succeeds("strace", &[&STRACE[..], &["-e", rule, "true"]].concat());
        found.say(
            found.strace,
            "inject failing, lying, slow and hung fsyncs and failing writes (needs strace \
             --inject)",
        );
        let root = !rootless && output("id", &["-u"]).is_some_and(|id| id.trim() == "0");
        if root {
            let place = dir.join("trial");
            std::fs::create_dir(&place).map_err(|error| format!("{}: {error}", place.display()))?;
            guard.announce(&Resource::Mount(place.clone()))?;
            let place = place.display().to_string();
            found.small_disks =
                succeeds("mount", &["-t", "tmpfs", "-o", "size=64k", "tmpfs", &place])
                    && succeeds("umount", &[&place]);
        }
        found.say(found.small_disks, "fill a disk (needs root, for a small tmpfs)");
        found.say(false, "cut power (kill -9 keeps the page cache; the simulator covers this)");
        Ok(found)
    }

    fn say(&mut self, can: bool, what: &str) {
        self.lines.push(format!("  {} {what}", if can { "can   " } else { "cannot" }));
    }
}

/// Runs strace as a grandchild, so the replica stays our direct child, and stops only at traced
/// calls.
pub(crate) const STRACE: [&str; 6] = ["-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null"];

/// Runs a command and returns whether it succeeded.
fn succeeds(program: &str, arguments: &[&str]) -> bool {
    output(program, arguments).is_some()
}

/// Returns a command's output if it succeeds.
fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(program);
    let output =
        command.args(arguments).stdin(Stdio::null()).stderr(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a command that must succeed. The error is a single line.
pub(crate) fn must(program: &str, arguments: &[&str]) -> Result<String, String> {
    let line = || format!("{program} {}", arguments.join(" "));
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{}: {error}", line()))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        let said = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
        Err(format!("{}: {said}", line()))
    }
}
