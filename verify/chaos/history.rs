//! Client operations, and the history file that stores them.
//!
//! The file has one operation per line, after comment lines that start with `#`. Rejected
//! operations are kept, so that the checker can verify that their values never appear.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

/// The first line of a file.
const HEADER: &str = "# chaos history 1";

/// A request on one key. Values contain no spaces.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Call {
    Get,
    /// `SET key value`.
    Set(String),
    /// `SET key value NX`: sets the key only if it is absent.
    SetAbsent(String),
    /// `SET key value GET`: returns the old value.
    Swap(String),
    /// `GETDEL key`: deletes the key and returns its value.
    Take,
    /// `INCR key`.
    Increment,
    /// `APPEND key value`.
    Append(String),
}

/// The result of a request, as the client saw it.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Outcome {
    Done,
    Value(Option<String>),
    Integer(i64),
    /// Definitely not executed. Holds the first word of the error.
    Rejected(String),
    /// May have been executed, or may still be.
    Unknown,
}

/// One request of one client. Times are nanoseconds since the run began.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Operation {
    pub(crate) client: u32,
    /// The replica that received the request.
    pub(crate) node: u16,
    pub(crate) start: u64,
    /// The time of the reply. Meaningless if the outcome is unknown.
    pub(crate) end: u64,
    pub(crate) key: String,
    pub(crate) call: Call,
    pub(crate) outcome: Outcome,
}

impl Call {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (name, value) = match text.split_once(' ') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        Some(match (name, value) {
            ("get", None) => Self::Get,
            ("set", Some(value)) => Self::Set(value),
            ("setnx", Some(value)) => Self::SetAbsent(value),
            ("swap", Some(value)) => Self::Swap(value),
            ("take", None) => Self::Take,
            ("incr", None) => Self::Increment,
            ("append", Some(value)) => Self::Append(value),
            _ => return None,
        })
    }
}

impl Outcome {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (name, value) = match text.split_once(' ') {
            Some((name, value)) => (name, Some(value)),
            None => (text, None),
        };
        Some(match (name, value) {
            ("done", None) => Self::Done,
            ("nil", None) => Self::Value(None),
            ("value", Some(value)) => Self::Value(Some(value.to_owned())),
            ("integer", Some(value)) => Self::Integer(value.parse().ok()?),
            ("rejected", Some(word)) => Self::Rejected(word.to_owned()),
            ("unknown", None) => Self::Unknown,
            _ => return None,
        })
    }
}

impl fmt::Display for Call {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get => formatter.write_str("get"),
            Self::Set(value) => write!(formatter, "set {value}"),
            Self::SetAbsent(value) => write!(formatter, "setnx {value}"),
            Self::Swap(value) => write!(formatter, "swap {value}"),
            Self::Take => formatter.write_str("take"),
            Self::Increment => formatter.write_str("incr"),
            Self::Append(value) => write!(formatter, "append {value}"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => formatter.write_str("done"),
            Self::Value(None) => formatter.write_str("nil"),
            Self::Value(Some(value)) => write!(formatter, "value {value}"),
            Self::Integer(number) => write!(formatter, "integer {number}"),
            Self::Rejected(word) => write!(formatter, "rejected {word}"),
            Self::Unknown => formatter.write_str("unknown"),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, node, start, end, key, call, outcome } = self;
        write!(formatter, "{start} {end} c{client} n{node} {key} | {call} | {outcome}")
    }
}

impl Operation {
    fn parse(line: &str) -> Option<Self> {
        let (head, tail) = line.split_once(" | ")?;
        let (call, outcome) = tail.split_once(" | ")?;
        let fields: Vec<_> = head.split(' ').collect();
        let [start, end, client, node, key] = fields[..] else {
            return None;
        };
        Some(Self {
            client: client.strip_prefix('c')?.parse().ok()?,
            node: node.strip_prefix('n')?.parse().ok()?,
            start: start.parse().ok()?,
            end: end.parse().ok()?,
            key: key.to_owned(),
            call: Call::parse(call)?,
            outcome: Outcome::parse(outcome)?,
        })
    }
}

/// Writes a history, with one comment line per note.
pub(crate) fn write(path: &Path, notes: &[String], history: &[Operation]) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    writeln!(file, "{HEADER}")?;
    for note in notes {
        writeln!(file, "# {}", note.replace('\n', " "))?;
    }
    writeln!(file, "# start end client node key | call | outcome (times in nanoseconds)")?;
    for operation in history {
        writeln!(file, "{operation}")?;
    }
    file.flush()
}

/// Reads a history file. The error is a single line.
pub(crate) fn read(path: &Path) -> Result<Vec<Operation>, String> {
    let failed = |error: io::Error| format!("cannot read {}: {error}", path.display());
    let mut history = Vec::new();
    let lines = BufReader::new(File::open(path).map_err(failed)?).lines();
    for (number, line) in (1..).zip(lines) {
        let line = line.map_err(failed)?;
        if number == 1 && line != HEADER {
            return Err(format!("{} is not a chaos history file", path.display()));
        }
        if !line.starts_with('#') {
            let operation = Operation::parse(&line);
            history.push(operation.ok_or_else(|| {
                format!("{}, line {number}: not an operation: {line}", path.display())
            })?);
        }
    }
    Ok(history)
}
