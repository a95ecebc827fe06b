//! Runs the `maelstrom` binary as a child process.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;

use testkit::{built, wait_for};

fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| built(&["maelstrom"]).join("maelstrom"))
}

/// A running program. Killed when dropped.
#[derive(Debug)]
pub(crate) struct Process {
    child: testkit::Process,
    /// Feeds a writer thread, since writing to a paused process would block.
    input: Option<Sender<Vec<u8>>>,
    errors: Arc<Mutex<String>>,
}

impl Process {
    /// Starts the process. Each line of its stdout goes to `on_line`.
    pub(crate) fn start(on_line: impl FnMut(String) + Send + 'static) -> Self {
        let mut child = testkit::command(binary())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let (input, lines) = channel::<Vec<u8>>();
        thread::spawn(move || {
            for line in lines {
                if stdin.write_all(&line).is_err() {
                    return;
                }
            }
        });
        each_line(child.stdout.take().unwrap(), on_line);
        let errors = Arc::new(Mutex::new(String::new()));
        let collected = Arc::clone(&errors);
        each_line(child.stderr.take().unwrap(), move |line| {
            let mut collected = collected.lock().unwrap();
            collected.push_str(&line);
            collected.push('\n');
        });
        Self { child: child.into(), input: Some(input), errors }
    }

    /// Returns a sender of complete lines. Lines sent after the process exits are dropped.
    pub(crate) fn input(&self) -> Sender<Vec<u8>> {
        self.input.clone().expect("the input was not closed")
    }

    pub(crate) fn write(&self, line: &[u8]) {
        let _ended = self.input().send([line, b"\n"].concat());
    }

    /// Returns the process's stderr so far.
    pub(crate) fn errors(&self) -> String {
        self.errors.lock().unwrap().clone()
    }

    /// Sends a signal by name.
    pub(crate) fn signal(&self, signal: &str) {
        self.child.signal(signal);
    }

    /// Closes stdin unless another sender exists, waits for the exit, and returns the exit code.
    pub(crate) fn end(&mut self) -> Option<i32> {
        self.input = None;
        wait_for("the end of the process", || self.child.exit_status()).code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("--- process {}\n{}", self.child.id(), self.errors());
        }
    }
}

fn each_line(stream: impl Read + Send + 'static, mut take: impl FnMut(String) + Send + 'static) {
    thread::spawn(move || {
        for line in BufReader::new(stream).lines() {
            let Ok(line) = line else { break };
            take(line);
        }
    });
}
