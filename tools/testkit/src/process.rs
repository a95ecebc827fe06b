//! A child process that is killed when it is dropped.

use std::fs::File;
#[cfg(unix)]
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, ExitStatus};
use std::{io, thread};

use crate::poll::{PATIENCE, wait_for, wait_for_within};
use crate::programs::command;

/// The most lines of a process's output that a failed test prints.
const PRINTED_LINES_MAX: usize = 200;

/// A child process. Dropping it kills it and, during a panic, prints the end of its output.
///
/// Build its command with [`command`], which clears the environment.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// A file rather than a pipe, so that the child never waits for a reader.
    log: Option<File>,
}

impl Process {
    /// Starts a process, and collects its standard output and standard error.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        let log = tempfile::NamedTempFile::new().expect("a temporary file");
        match Self::spawn_logged(command, log.path()) {
            Ok(process) => process,
            Err(error) => panic!("cannot start {}: {error}", command.get_program().display()),
        }
    }

    /// Starts a process that appends its standard output and standard error to the file `log`.
    pub fn spawn_logged(command: &mut Command, log: &Path) -> io::Result<Self> {
        let log = File::options().create(true).read(true).append(true).open(log)?;
        let child = command.stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?;
        Ok(Self { child, log: Some(log) })
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the output collected so far.
    pub fn output(&self) -> String {
        let log = self.log.as_ref().expect("the output of this process is collected");
        read_log(log).expect("the log is readable")
    }

    /// Returns the standard output of a process that was started with a pipe for it.
    pub fn stdout(&mut self) -> &mut ChildStdout {
        self.child.stdout.as_mut().expect("the standard output is a pipe")
    }

    /// Waits until the output contains `text`.
    #[track_caller]
    pub fn wait_for_output(&self, text: &str) {
        // The text may follow a server's whole start.
        wait_for_within(2 * PATIENCE, text, || self.output().contains(text).then_some(()));
    }

    /// Returns whether a server has printed `line`, by which it says that it is ready. Panics if it
    /// has exited.
    pub fn is_ready(&mut self, line: &str) -> bool {
        assert!(!self.has_exited(), "the server exited: {}", self.output());
        self.output().contains(line)
    }

    /// Waits until the server [is ready](Self::is_ready).
    #[track_caller]
    pub fn wait_until_ready(&mut self, line: &str) {
        wait_for_within(2 * PATIENCE, line, || self.is_ready(line).then_some(()));
    }

    /// Sends a signal, such as `STOP`. Do not call it once the exit has been observed, because the
    /// id may then belong to another process.
    #[track_caller]
    pub fn signal(&self, name: &str) {
        send_signal(self.id(), name).expect("the process exists");
    }

    /// Returns the exit status, or `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process is a child of this one")
    }

    /// Returns whether the process has exited.
    pub fn has_exited(&mut self) -> bool {
        self.exit_status().is_some()
    }

    /// Waits for the exit. Returns the exit code, or -1 if a signal ended the process.
    #[track_caller]
    pub fn wait(&mut self) -> i32 {
        self.wait_for_exit().code().unwrap_or(-1)
    }

    /// Sends SIGTERM and waits for the exit.
    #[track_caller]
    pub fn terminate(&mut self) -> ExitStatus {
        assert_eq!(self.exit_status(), None, "the process exited before SIGTERM");
        self.signal("TERM");
        self.wait_for_exit()
    }

    /// Like [`Process::terminate`], and panics unless the exit code is 0.
    #[track_caller]
    pub fn stop(&mut self) {
        let status = self.terminate();
        assert!(status.success(), "the process ended with {status} after SIGTERM");
    }

    /// Sends SIGKILL and waits for the exit. Does nothing if the process has exited.
    pub fn kill(&mut self) {
        let _killed = self.child.kill();
        let _status = self.child.wait();
    }

    #[track_caller]
    fn wait_for_exit(&mut self) -> ExitStatus {
        wait_for("the exit of the process", || self.exit_status())
    }
}

/// Takes over a child whose streams the caller has set up. Its output is not collected.
impl From<Child> for Process {
    fn from(child: Child) -> Self {
        Self { child, log: None }
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "the output explains a failed test")]
    fn drop(&mut self) {
        self.kill();

        if thread::panicking()
            && let Some(Ok(output)) = self.log.as_ref().map(read_log)
        {
            let lines: Vec<_> = output.lines().collect();
            let tail = &lines[lines.len().saturating_sub(PRINTED_LINES_MAX)..];
            eprintln!("--- process {}\n{}", self.id(), tail.join("\n"));
        }
    }
}

fn read_log(log: &File) -> io::Result<String> {
    let mut bytes = vec![0; log.metadata()?.len() as usize];
    #[cfg(unix)]
    std::os::unix::fs::FileExt::read_exact_at(log, &mut bytes, 0)?;
    #[cfg(windows)]
    std::os::windows::fs::FileExt::seek_read(log, &mut bytes, 0).map(|len| bytes.truncate(len))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Sends a signal, such as `STOP`, to the process `id`.
pub fn send_signal(id: u32, name: &str) -> Result<(), String> {
    // The standard library sends only SIGKILL, and minimal systems have `kill` only in the shell.
    let mut shell = command("sh");
    shell.args(["-c", r#"kill -s "$0" "$1""#, name, &id.to_string()]);

    let reason = match shell.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(format!("cannot send signal {name} to process {id}: {reason}"))
}

/// Returns a stream whose buffer is full of empty lines, for a child's output, and its reading end.
#[cfg(unix)]
pub fn full_stream() -> (std::os::fd::OwnedFd, UnixStream) {
    let (mut writer, reader) = UnixStream::pair().expect("a pair of sockets");
    writer.set_nonblocking(true).expect("the socket is open");
    assert!((0..1 << 20).any(|_| io::Write::write(&mut writer, &[b'\n'; 64]).is_err()));
    writer.set_nonblocking(false).expect("the socket is open");
    reader.set_read_timeout(Some(PATIENCE)).expect("the socket is open");
    (writer.into(), reader)
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn collects_both_streams_and_the_exit_code() {
        let mut process = Process::spawn(command("sh").args(["-c", "echo a; echo b >&2; exit 3"]));
        assert_eq!(process.wait(), 3);
        assert_eq!(process.output(), "a\nb\n");
    }

    #[test]
    fn terminate_sends_sigterm() {
        assert_eq!(Process::spawn(command("sleep").arg("60")).terminate().signal(), Some(15));
    }

    #[test]
    fn drop_ends_the_process() {
        let process = Process::spawn(command("sleep").arg("60"));
        let id = process.id();
        assert_eq!(send_signal(id, "0"), Ok(()));

        drop(process);
        assert!(send_signal(id, "0").is_err());
    }
}
