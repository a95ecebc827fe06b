//! Prints the state in a stopped node's directory or in a backup as JSON. `paxosctl dump` does this
//! without your program.
//!
//! The output is one object. It has `state` for an [`crate::App`], or `tables` with a list of rows
//! for each table. `slot` is the last slot that those include. `slots_behind` counts the later slots
//! with commands, which only the program can apply.

use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::Path;

use paxos_core::ids::{GroupId, Slot};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use paxos_env::fs;

use crate::app;
use crate::operations::backup::sink::{Sink, copy_snapshot};
use crate::operations::backup::state_files::TABLES;
use crate::operations::backup::{BackupError, StoppedLog, file};
use crate::runtime::snapshot::image::HeadReader;
use crate::service::{has_commands, not_found, open_log, select_group, slots_after};
#[cfg(feature = "tables")]
use crate::tables::copies::json::RowWriter;
#[doc(hidden)]
pub use crate::types::codec::cbor::json::render;

const TABLES_MAGIC: &[u8] = b"PAXOSTAB";

/// Writes one group's state as JSON. Its methods block on the disk, and change no file.
///
/// ```no_run
/// # #[cfg(feature = "tables")]
/// # fn show<Bank: paxos::TableApp>() -> std::io::Result<()> {
/// paxos::dump::Dump::of_tables::<Bank>()?.write("/var/lib/bank", std::io::stdout())?;
/// # Ok(())
/// # }
/// ```
#[derive(Default)]
pub struct Dump {
    group: GroupId,
    rows: RowWriter,
}

impl core::fmt::Debug for Dump {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Dump").field(&self.group).finish()
    }
}

impl Dump {
    /// Reads the main group without its types. A key of a table then shows only its elements.
    pub fn new() -> Self {
        Self::default()
    }

    /// Decodes the keys of tables, so that they show their fields and variants (feature `tables`).
    #[cfg(feature = "tables")]
    pub fn of_tables<A: crate::TableApp>() -> io::Result<Self> {
        Ok(Self { rows: RowWriter::with_types::<A>()?, ..Self::default() })
    }

    /// Selects another group of a node's directory.
    #[must_use]
    pub fn group(self, group: GroupId) -> Self {
        Self { group, ..self }
    }

    /// Writes the state in a stopped node's directory or a backup file. Returns `slots_behind`.
    ///
    /// # Errors
    ///
    /// Fails if the node runs, if a file is damaged, or if the state is only in the log. The output is
    /// then incomplete.
    pub fn write(self, source: impl AsRef<Path>, out: impl Write) -> io::Result<u64> {
        let source = source.as_ref();
        if !fs::is_dir(source) {
            return self.write_backup(source, fs::File::open(source)?, out);
        }

        let (mut log, _) = open_log(source, self.group)?;
        self.write_from(&mut log, source, out)
    }

    /// Like [`Dump::write`], for the node in `source`, whose log is open already.
    #[doc(hidden)]
    pub fn write_from(
        mut self,
        log: &mut dyn StoppedLog,
        source: &Path,
        out: impl Write,
    ) -> io::Result<u64> {
        let state_dir = select_group(log, source, self.group)?;
        let mut out = BufWriter::new(out);
        let slot = if fs::exists(state_dir.join(TABLES))? {
            out.write_all(b"{")?;
            self.rows.write_stored(&state_dir, &mut out)?
        } else {
            let snapshot = log.recovered().map_err(io::Error::other)?.snapshot;
            let meta = snapshot.ok_or_else(|| only_in_log(source))?;
            if log.shallow_snapshot(&meta).is_some() {
                return Err(other_machine());
            }
            let reader = log.open_snapshot(&meta).map_err(io::Error::other)?;
            let mut reader = reader.ok_or_else(other_machine)?;

            let mut printer = Printer::new(self.rows, &mut out);
            let copied = copy_snapshot(reader.as_mut(), &meta, &mut printer);
            printer.result(copied)?;
            meta.slot
        };
        finish(slot, slots_after(log, slot).map_err(io::Error::other)?, &mut out)
    }

    /// Like [`Dump::write`], for a backup file that is read from `input`. Errors call it `name`.
    pub fn write_backup(self, name: &Path, input: impl Read, out: impl Write) -> io::Result<u64> {
        let mut out = BufWriter::new(out);
        let mut printer = Printer::new(self.rows, &mut out);
        let read = file::read(name, BufReader::new(input), &mut printer);
        let slots_behind = printer.slots_behind;

        let snapshot = printer.result(read)?.snapshot.ok_or_else(|| only_in_log(name))?;
        finish(snapshot.slot, slots_behind, &mut out)
    }
}

fn finish(slot: Slot, slots_behind: u64, out: &mut dyn Write) -> io::Result<u64> {
    writeln!(out, ",\n\"slot\": {}, \"slots_behind\": {slots_behind}}}", slot.number())?;
    out.flush().map(|()| slots_behind)
}

fn only_in_log(source: &Path) -> io::Error {
    let what = "no snapshot, and only the program can apply its log; start the node, and read a \
                backup of it from `paxosctl export`";
    not_found(source, what)
}

fn other_machine() -> io::Error {
    let why =
        "this is the state of neither an `App` nor a `TableApp`, so only its program can read it";
    io::Error::new(ErrorKind::Unsupported, why)
}

/// Prints an image as it is read.
struct Printer<'a> {
    rows: RowWriter,
    out: &'a mut dyn Write,
    head: Option<HeadReader>,
    /// All of an app's image, or the start of any other.
    held: Vec<u8>,
    has_tables: bool,
    slots_behind: u64,
    /// The cause of the error that this has given to its reader.
    failure: Option<io::Error>,
}

impl<'a> Printer<'a> {
    fn new(rows: RowWriter, out: &'a mut dyn Write) -> Self {
        Self {
            rows,
            out,
            head: None,
            held: Vec::new(),
            has_tables: false,
            slots_behind: 0,
            failure: None,
        }
    }

    fn result<T>(self, read: Result<T, BackupError>) -> io::Result<T> {
        self.failure.map_or_else(|| read.map_err(io::Error::other), Err)
    }

    fn remember(&mut self, printed: io::Result<()>) -> Result<(), BackupError> {
        self.failure = printed.err();
        let error = |error: &io::Error| Err(BackupError::Damaged { what: error.to_string() });
        self.failure.as_ref().map_or(Ok(()), error)
    }

    fn print(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.has_tables {
            return self.rows.write_image(bytes, self.out);
        }

        self.held.extend_from_slice(bytes);
        self.has_tables = self.held.starts_with(TABLES_MAGIC);
        if self.has_tables {
            self.out.write_all(b"{")?;
            return self.rows.write_image(&self.held, self.out);
        }

        let may_be_app =
            self.held.len() < app::image::HEADER_LEN || app::image::state(&self.held).is_some();
        if may_be_app { Ok(()) } else { Err(other_machine()) }
    }

    fn print_end(&mut self) -> io::Result<()> {
        let head = self.head.take().expect("the metadata precedes the image");
        head.finish().map_err(io::Error::other)?;
        if self.has_tables {
            return self.rows.finish(self.out);
        }

        let state = app::image::state(&self.held).ok_or_else(other_machine)?;
        write!(self.out, "{{\"state\": {:#}", render(state, true))
    }
}

impl Sink for Printer<'_> {
    fn snapshot_meta(&mut self, meta: &SnapshotMeta) -> Result<(), BackupError> {
        self.head = Some(HeadReader::new(meta));
        Ok(())
    }

    fn image(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        let state = self.head.as_mut().expect("the metadata precedes the image").feed(bytes);
        let printed = self.print(state);
        self.remember(printed)
    }

    fn image_end(&mut self) -> Result<(), BackupError> {
        let printed = self.print_end();
        self.remember(printed)
    }

    fn value(&mut self, _: Slot, value: Value) -> Result<(), BackupError> {
        self.slots_behind += u64::from(has_commands(&value));
        Ok(())
    }
}

#[cfg(not(feature = "tables"))]
#[derive(Default)]
struct RowWriter {}

#[cfg(not(feature = "tables"))]
#[expect(clippy::unused_self, reason = "it has the methods of the real one")]
impl RowWriter {
    fn missing<T>() -> io::Result<T> {
        let why = "this state is in tables; build this program with `--features tables`";
        Err(io::Error::new(ErrorKind::Unsupported, why))
    }

    fn write_stored(&mut self, _: &Path, _: &mut dyn Write) -> io::Result<Slot> {
        Self::missing()
    }

    fn write_image(&mut self, _: &[u8], _: &mut dyn Write) -> io::Result<()> {
        Self::missing()
    }

    fn finish(&self, _: &mut dyn Write) -> io::Result<()> {
        Self::missing()
    }
}
