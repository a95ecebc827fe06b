//! Standard output and standard error that never block a running server.
//!
//! After [`start`], lines go through a bounded queue per stream and a thread writes them.
//! docs/adr/0023-server-output-and-descriptors.md explains why it is not `tracing-appender`.
//!
//! # Invariants
//!
//! - A full queue drops its oldest lines, so the last error of a process is the last to go.
//! - On standard error, a line in place of the dropped ones says how many they were.
//! - Exit waits for a stalled reader for a bounded time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, mem, panic, thread};

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// The most bytes that wait for one stream.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// How long exit waits for the whole backlog.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);
/// How much of the backlog is kept after that, and how long exit waits for it.
const TAIL_BYTES: usize = 4 << 10;
const TAIL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before retrying a full stream that the parent process made non-blocking.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

static STDOUT: OnceLock<Arc<Queue>> = OnceLock::new();
static STDERR: OnceLock<Arc<Queue>> = OnceLock::new();
/// The streams of the log, if that is not just standard error.
static LOG: OnceLock<Vec<Arc<Queue>>> = OnceLock::new();

/// Makes all later output of this module, and panic messages, non-blocking.
pub fn start() -> Result<(), String> {
    let spawn = |stream: BorrowedFd<'_>, notice| {
        let queue = stream.try_clone_to_owned().and_then(|fd| Queue::spawn(File::from(fd), notice));
        queue.map_err(|error| format!("cannot start the thread that writes the log: {error}"))
    };
    let stdout = spawn(io::stdout().as_fd(), None)?;
    let stderr = spawn(io::stderr().as_fd(), Some(dropped_notice))?;
    STDOUT.get_or_init(|| stdout);

    let stderr = STDERR.get_or_init(|| stderr);
    // The default hook would block the panicking thread, and its node would never stop.
    panic::set_hook(Box::new(|info| {
        let backtrace = std::backtrace::Backtrace::capture();
        let thread = thread::current();
        let mut text = format!("thread '{}' {info}\n", thread.name().unwrap_or("<unnamed>"));
        if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
            text.push_str(&backtrace.to_string());
        }
        stderr.push(text);
        // The process may abort next.
        stderr.wait_until_written(Instant::now() + BACKLOG_TIMEOUT);
    }));
    Ok(())
}

/// Sends the log to each of `outputs`: `stdout`, `stderr`, or a file to append to. Call it after
/// [`start`].
pub fn log_to<'a>(outputs: impl Iterator<Item = &'a str>) -> Result<(), String> {
    let open = |output| match (output, STDOUT.get(), STDERR.get()) {
        ("stdout", Some(queue), _) | ("stderr", _, Some(queue)) => Ok(Arc::clone(queue)),
        _ => File::options()
            .append(true)
            .create(true)
            .open(output)
            .and_then(|file| Queue::spawn(file, Some(dropped_notice)))
            .map_err(|error| format!("cannot write the log to {output}: {error}")),
    };

    let queues = outputs.map(open).collect::<Result<_, _>>()?;
    LOG.get_or_init(|| queues);
    Ok(())
}

/// Waits until queued lines are written, for three seconds at most. Call it just before exit.
pub fn finish() {
    let standard = [&STDOUT, &STDERR].into_iter().filter_map(OnceLock::get);
    let queues: Vec<_> = standard.chain(LOG.get().into_iter().flatten()).collect();
    let deadline = Instant::now() + BACKLOG_TIMEOUT;
    for queue in &queues {
        queue.wait_until_written(deadline);
        queue.lock().trim(TAIL_BYTES);
    }
    for queue in &queues {
        queue.wait_until_written(deadline + TAIL_TIMEOUT);
    }
}

/// Prints text and a newline on standard output.
pub fn say(text: impl fmt::Display) {
    print(&STDOUT, io::stdout(), format!("{text}\n"));
}

/// Prints one line on standard error, with control characters escaped.
pub fn error_line(text: &str) {
    print(&STDERR, io::stderr(), escaped_line(text));
}

fn escaped_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len() + 1);
    for char in text.chars() {
        if char.is_control() {
            line.extend(char.escape_default());
        } else {
            line.push(char);
        }
    }

    line.push('\n');
    line
}

fn print(queue: &OnceLock<Arc<Queue>>, mut stream: impl io::Write, line: String) {
    match queue.get() {
        Some(queue) => queue.push(line),
        // There is nowhere to report a closed stream.
        None => drop(stream.write_all(line.as_bytes())),
    }
}

/// The writer for `tracing-subscriber`, which hands it each event in one call.
#[derive(Debug)]
pub struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        match LOG.get() {
            Some(queues) => queues.iter().for_each(|queue| queue.push(escaped_line(&text))),
            None => error_line(&text),
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the UTC time in RFC 3339 format, to the millisecond.
pub fn timestamp() -> String {
    let mut time = String::new();
    SystemTime.format_time(&mut Writer::new(&mut time)).expect("a string accepts any text");
    if let Some(point) = time.rfind('.') {
        time.replace_range(point + 4.., "Z");
    }
    time
}

fn dropped_notice(lines: u64) -> String {
    let time = timestamp();
    format!("{time} WARN  dropped {lines} log lines: standard error did not accept them in time\n")
}

/// Lines waiting for one stream.
#[derive(Debug, Default)]
pub struct Queue {
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Backlog {
    lines: VecDeque<String>,
    bytes: usize,
    /// Lines dropped just before the first of `lines`.
    dropped: u64,
    /// Whether the thread holds a line that it has not finished writing.
    writing: bool,
}

impl Backlog {
    fn pop(&mut self) -> Option<String> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }

    /// Drops the oldest lines until the rest fit. The newest line always stays.
    fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.lines.len() > 1 {
            self.pop();
            self.dropped += 1;
        }
    }
}

impl Queue {
    /// Starts the thread that writes to `stream`. `notice` words the line that reports a gap.
    pub fn spawn(stream: File, notice: Option<fn(u64) -> String>) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let writer = Arc::clone(&queue);
        thread::Builder::new().name("console".into()).spawn(move || writer.run(&stream, notice))?;
        Ok(queue)
    }

    /// Queues a line. A full queue drops its oldest ones.
    pub fn push(&self, line: String) {
        let mut backlog = self.lock();
        backlog.bytes += line.len();
        backlog.lines.push_back(line);
        backlog.trim(QUEUE_BYTES_MAX);
        self.changed.notify_all();
    }

    fn wait_until_written(&self, deadline: Instant) {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let pending = |backlog: &mut Backlog| backlog.writing || !backlog.lines.is_empty();
        drop(self.changed.wait_timeout_while(self.lock(), timeout, pending));
    }

    fn lock(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, stream: &File, notice: Option<fn(u64) -> String>) {
        let mut backlog = self.lock();
        loop {
            let Some(mut line) = backlog.pop() else {
                self.changed.notify_all();
                backlog = self.changed.wait(backlog).unwrap_or_else(PoisonError::into_inner);
                continue;
            };

            let dropped = mem::take(&mut backlog.dropped);
            backlog.writing = true;
            drop(backlog);

            if let Some(notice) = notice.filter(|_| dropped > 0) {
                line.insert_str(0, &notice(dropped));
            }

            let written = write_all(stream, line.as_bytes());
            backlog = self.lock();
            backlog.writing = false;

            // A closed pipe or a full disk. The latter may accept a later line.
            if written.is_err() {
                backlog.dropped += dropped + 1;
            }
        }
    }
}

fn write_all(mut stream: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match stream.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(RETRY_PAUSE),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
