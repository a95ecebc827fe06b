//! Standard output and standard error that never block a running server.
//!
//! After [`start`], lines go through a bounded queue per stream and a thread writes them.
//! docs/adr/dependencies.md explains why it is not `tracing-appender`.
//!
//! # Invariants
//!
//! - A full queue drops its oldest lines, so the last error of a process is the last to go.
//! - On standard error, a line in place of the dropped ones says how many they were.
//! - Exit waits for a stalled reader for a bounded time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, mem, panic, thread};

use parking_lot::{Condvar, Mutex, MutexGuard};
use paxos_env::platform::stdio::duplicate;
use tracing::Level;

use crate::process::error::ProcessError;
pub use crate::process::line::timestamp;
use crate::process::line::{Line, escaped_line};
use crate::settings::LogFormat;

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
static FORMAT: OnceLock<LogFormat> = OnceLock::new();
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// Makes all later output of this module non-blocking, and replaces the panic hook with one that
/// uses it. With [`LogFormat::Json`], each message becomes a JSON object. Further calls do nothing.
#[doc(hidden)]
pub fn start(format: LogFormat) -> Result<(), ProcessError> {
    start_streams(format)?;
    replace_panic_hook();
    Ok(())
}

/// Like [`start`], but leaves the panic hook alone.
pub(super) fn start_streams(format: LogFormat) -> Result<(), ProcessError> {
    if STDERR.get().is_some() {
        return Ok(());
    }

    FORMAT.get_or_init(|| format);
    let spawn = |stream: io::Result<File>, notice| {
        let queue = stream.and_then(|file| Queue::spawn(file, notice));
        queue.map_err(ProcessError::system("start the thread that writes the log"))
    };
    let stdout = spawn(duplicate(&io::stdout()), None)?;
    let stderr = spawn(duplicate(&io::stderr()), Some(dropped_notice))?;
    STDOUT.get_or_init(|| stdout);
    STDERR.get_or_init(|| stderr);
    Ok(())
}

/// The default hook would block the panicking thread, and its node would never stop.
pub(super) fn replace_panic_hook() {
    static REPLACED: Once = Once::new();

    REPLACED.call_once(|| panic::set_hook(Box::new(print_panic)));
}

fn print_panic(info: &panic::PanicHookInfo<'_>) {
    let backtrace = std::backtrace::Backtrace::capture();
    let thread = thread::current();
    let mut text = format!("thread '{}' {info}\n", thread.name().unwrap_or("<unnamed>"));
    if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
        text.push_str(&backtrace.to_string());
    }

    print(&STDERR, io::stderr(), json(Level::ERROR, &text).unwrap_or(text));
    // The process may abort next.
    if let Some(stderr) = STDERR.get() {
        stderr.wait_until_written(Instant::now() + BACKLOG_TIMEOUT);
    }
}

/// Sends the log to each of `outputs`: `stdout`, `stderr`, or a file to append to. Call it after
/// [`start`].
#[doc(hidden)]
pub fn log_to<'a>(outputs: impl Iterator<Item = &'a str>) -> Result<(), ProcessError> {
    let open = |output: &'a str| match (output, STDOUT.get(), STDERR.get()) {
        ("stdout", Some(queue), _) | ("stderr", _, Some(queue)) => Ok(Arc::clone(queue)),
        _ => append_to(Path::new(output))
            .and_then(|file| {
                Queue { path: Some(output.into()), ..Queue::default() }
                    .start(file, Some(dropped_notice))
            })
            .map_err(|source| ProcessError::LogFile { path: output.into(), source }),
    };

    let queues = outputs.map(open).collect::<Result<_, _>>()?;
    LOG.get_or_init(|| queues);
    Ok(())
}

fn append_to(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).open(path)
}

/// Has each log file opened again before its next line, in case it was renamed.
pub(super) fn reopen_files() {
    for queue in LOG.get().into_iter().flatten() {
        queue.lock().should_reopen = true;
    }
}

pub(super) fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

/// Waits until queued lines are written, for three seconds at most. Call it just before exit.
#[doc(hidden)]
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
    let text = format!("{text}\n");
    print(&STDOUT, io::stdout(), json(Level::INFO, &text).unwrap_or(text));
}

/// Prints one line on standard error, with control characters escaped.
#[doc(hidden)]
pub fn error_line(text: &str) {
    print(&STDERR, io::stderr(), json(Level::ERROR, text).unwrap_or_else(|| escaped_line(text)));
}

/// Returns a message as a line of JSON, if that is the format.
fn json(level: Level, message: &str) -> Option<String> {
    let format = FORMAT.get().filter(|format| **format == LogFormat::Json)?;
    Some(Line::new(message.trim()).render(level, *format))
}

/// Writes a complete line to the log's streams.
pub(super) fn log(line: String) {
    match LOG.get() {
        Some(queues) => queues.iter().for_each(|queue| queue.push(line.clone())),
        None => print(&STDERR, io::stderr(), line),
    }
}

fn print(queue: &OnceLock<Arc<Queue>>, mut stream: impl io::Write, line: String) {
    match queue.get() {
        Some(queue) => queue.push(line),
        // There is nowhere to report a closed stream.
        None => drop(stream.write_all(line.as_bytes())),
    }
}

/// The writer for a `tracing-subscriber` of your own. Each write is one line, whose control
/// characters it escapes.
#[derive(Debug)]
pub struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        log(escaped_line(&text));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn dropped_notice(lines: u64) -> String {
    let message = format!("dropped {lines} log lines: standard error did not accept them in time");
    Line::new(&message).render(Level::WARN, FORMAT.get().copied().unwrap_or_default())
}

/// Lines waiting for one stream.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Queue {
    backlog: Mutex<Backlog>,
    changed: Condvar,
    /// The path of the stream, if it is a log file.
    path: Option<PathBuf>,
}

#[derive(Debug, Default)]
struct Backlog {
    lines: VecDeque<String>,
    bytes: usize,
    /// Lines dropped just before the first of `lines`.
    dropped: u64,
    /// Whether the thread holds a line that it has not finished writing.
    writing: bool,
    should_reopen: bool,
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
            DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Queue {
    /// Starts the thread that writes to `stream`. `notice` words the line that reports a gap.
    pub fn spawn(stream: File, notice: Option<fn(u64) -> String>) -> io::Result<Arc<Self>> {
        Self::default().start(stream, notice)
    }

    fn start(self, stream: File, notice: Option<fn(u64) -> String>) -> io::Result<Arc<Self>> {
        let queue = Arc::new(self);
        let writer = Arc::clone(&queue);
        thread::Builder::new().name("console".into()).spawn(move || writer.run(stream, notice))?;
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
        self.changed.wait_while_for(&mut self.lock(), pending, timeout);
    }

    fn lock(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock()
    }

    fn run(&self, mut stream: File, notice: Option<fn(u64) -> String>) {
        let mut backlog = self.lock();
        loop {
            let Some(mut line) = backlog.pop() else {
                self.changed.notify_all();
                self.changed.wait(&mut backlog);
                continue;
            };

            let dropped = mem::take(&mut backlog.dropped);
            let should_reopen = mem::take(&mut backlog.should_reopen);
            backlog.writing = true;
            drop(backlog);

            if should_reopen && let Some(path) = &self.path {
                match append_to(path) {
                    Ok(file) => stream = file,
                    Err(error) => tracing::warn!(%error, "cannot reopen {}", path.display()),
                }
            }
            if let Some(notice) = notice.filter(|_| dropped > 0) {
                line.insert_str(0, &notice(dropped));
            }

            let written = write_all(&stream, line.as_bytes());
            backlog = self.lock();
            backlog.writing = false;

            // A closed pipe or a full disk. The latter may accept a later line.
            if written.is_err() {
                backlog.dropped += dropped + 1;
                DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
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
