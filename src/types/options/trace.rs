//! Event tracing for a node's replica.
//!
//! Set a [`TraceSink`] in the node's options to enable it. [`TraceFile`] writes one JSON object per
//! line (docs/formats/traces.md). When disabled, tracing costs one comparison per event. It never
//! changes events or blocks the node.

#![expect(clippy::disallowed_methods, reason = "a trace always goes to a real file")]

use core::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::trace::Event;

/// Maximum lines queued for writing. Further events are counted and dropped.
const LINES_MAX: usize = 65_536;
/// Idle time after which buffered lines are flushed.
const FLUSH_WITHIN: Duration = Duration::from_millis(100);
/// How long dropping a trace waits for the reader of a pipe or a terminal.
const READER_TIMEOUT: Duration = Duration::from_secs(2);

/// A receiver of a node's trace events.
pub trait TraceSink: Debug + Send + Sync {
    /// Records an event that occurred at `at` on the node's monotonic clock. Runs on the driver
    /// task and must not block.
    fn event(&self, at: Time, replica: ReplicaId, event: &Event);
}

/// A sink that writes events to a file from a background thread. Dropping it flushes the queue.
///
/// The path may name a pipe. Creating the sink does not wait for the pipe's reader, and dropping it
/// waits for at most two seconds.
#[derive(Debug)]
pub struct TraceFile {
    lines: Option<SyncSender<String>>,
    /// Events dropped since the last queued line.
    lost: AtomicU64,
    writer: Mutex<Option<JoinHandle<()>>>,
    /// Whether the path is a pipe or a device, whose reader may stall.
    is_stream: bool,
}

impl TraceFile {
    /// Creates the file at `path`, truncating an existing one.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be created or the thread cannot be spawned.
    pub fn create(path: &Path) -> io::Result<Self> {
        let is_stream = fs::metadata(path).is_ok_and(|meta| !meta.is_file() && !meta.is_dir());
        // Opening a named pipe blocks until it has a reader, so the thread does that.
        let file = if is_stream { None } else { Some(File::create(path)?) };
        let (lines, waiting) = mpsc::sync_channel(LINES_MAX);
        let path = path.to_owned();
        let writer = thread::Builder::new().name("paxos-trace".into()).spawn(move || {
            let file = file.map_or_else(|| File::create(&path), Ok);
            if let Err(error) = file.and_then(|file| write_all(BufWriter::new(file), &waiting)) {
                tracing::warn!(path = %path.display(), %error, "cannot write the trace file; tracing has stopped");
            }
        })?;

        let lost = AtomicU64::new(0);
        let writer = Mutex::new(Some(writer));
        Ok(Self { lines: Some(lines), lost, writer, is_stream })
    }
}

fn write_all(mut file: BufWriter<File>, lines: &mpsc::Receiver<String>) -> io::Result<()> {
    loop {
        match lines.recv_timeout(FLUSH_WITHIN) {
            Ok(line) => file.write_all(line.as_bytes())?,
            Err(RecvTimeoutError::Timeout) => file.flush()?,
            Err(RecvTimeoutError::Disconnected) => return file.flush(),
        }
    }
}

impl TraceSink for TraceFile {
    fn event(&self, at: Time, replica: ReplicaId, event: &Event) {
        let mut line = String::new();
        let lost = self.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let text = format!("{lost} events found no room");
            Event::Note { text }.write_json(at, Some(replica), &mut line);
        }

        event.write_json(at, Some(replica), &mut line);
        if self.lines.as_ref().is_none_or(|lines| lines.try_send(line).is_err()) {
            self.lost.fetch_add(lost + 1, Ordering::Relaxed);
        }
    }
}

impl Drop for TraceFile {
    fn drop(&mut self) {
        // Dropping the sender makes the thread write the queued lines and exit.
        self.lines = None;

        let Some(writer) = self.writer.get_mut().ok().and_then(Option::take) else { return };
        let deadline = Instant::now() + READER_TIMEOUT;
        while self.is_stream && !writer.is_finished() {
            if Instant::now() >= deadline {
                tracing::warn!("the end of the trace is dropped: its reader is stalled");
                return;
            }
            thread::sleep(Duration::from_millis(5));
        }

        let _ = writer.join();
    }
}
