//! What a node's replica does, event by event, for whoever asks to see it.
//!
//! Owns: [`TraceSink`], which a node's options name, and [`TraceFile`], which writes the events as
//! JSON, one object a line (docs/formats/traces.md). Off unless asked for, and then one comparison an event.
//! Invariants: a sink sees events and changes none; the node never waits for it.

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

/// So many lines may wait for the disk; what comes beyond them is counted and left out.
const LINES_MAX: usize = 65_536;
/// Lines that were written reach the file within this time.
const FLUSH_WITHIN: Duration = Duration::from_millis(100);
/// How long dropping a trace waits for the reader of a pipe or a terminal.
const READER_TIMEOUT: Duration = Duration::from_secs(2);

/// Is shown every event of a node.
pub trait TraceSink: Debug + Send + Sync {
    /// Something happened, at this reading of the node's monotonic clock. Called in the node's task:
    /// it must return at once, and wait for nothing.
    fn event(&self, at: Time, replica: ReplicaId, event: &Event);
}

/// Writes events into a file by a thread of its own. Dropping it writes what is left.
///
/// The path may name a pipe. Its reader is not waited for at the start, and for two seconds at most
/// when this is dropped.
#[derive(Debug)]
pub struct TraceFile {
    lines: Option<SyncSender<String>>,
    /// Left out since the last line that found room.
    lost: AtomicU64,
    writer: Mutex<Option<JoinHandle<()>>>,
    /// Whether the path is a pipe or a device, whose reader may stall.
    is_stream: bool,
}

impl TraceFile {
    /// A new file at this path; what was there is gone.
    ///
    /// # Errors
    ///
    /// If the file cannot be made, or no thread can be started.
    pub fn create(path: &Path) -> io::Result<Self> {
        let is_stream = fs::metadata(path).is_ok_and(|meta| !meta.is_file() && !meta.is_dir());
        // Opening a named pipe blocks until it has a reader, so the thread does that.
        let file = if is_stream { None } else { Some(File::create(path)?) };
        let (lines, waiting) = mpsc::sync_channel(LINES_MAX);
        let path = path.to_owned();
        let writer = thread::Builder::new().name("paxos-trace".into()).spawn(move || {
            let file = file.map_or_else(|| File::create(&path), Ok);
            if let Err(error) = file.and_then(|file| write_all(BufWriter::new(file), &waiting)) {
                tracing::warn!(path = %path.display(), %error, "the trace ends here");
            }
        })?;
        let (lost, writer) = (AtomicU64::new(0), Mutex::new(Some(writer)));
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
        // Without a sender the thread writes what waits, and ends.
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
