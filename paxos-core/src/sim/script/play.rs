//! Text scenarios, modelled on the data-driven interaction tests of etcd's Raft.
//!
//! A script consists of blocks. Each block has one or more commands, a `----` line, and a
//! transcript up to the next empty line. Lines that start with `#` are comments. [`play`] runs the
//! commands and returns the script with fresh transcripts, so an up-to-date script comes back
//! unchanged.
//!
//! Election timers are staggered, so the first eligible replica becomes the leader: replica 1,
//! unless the script sets another order. Every message takes one millisecond and every write ten
//! microseconds. Transcripts show only the order of events, without times or heartbeats.
//!
//! An invariant violation, or a wait that times out, gives an error instead of a transcript.
//!
//! # Examples
//!
//! ```
//! let script = "\
//! cluster 3
//! run until leader 1
//! hide Prepare Promise
//! propose 1 A
//! run 20ms
//! log
//! ";
//! let told = paxos_core::sim::play(script).unwrap();
//! assert!(told.ends_with("log: 1 = A\n"), "{told}");
//! ```

mod awaits;
mod changes;
mod commands;
mod transcript;

use core::fmt;

use crate::ids::ReplicaId;
use crate::port::Format;
use crate::sim::cluster::Cluster;
use crate::sim::env::disk::{CrashStorage, SimDisk};
use transcript::Transcriber;

/// A function that formats a replica's storage.
type Make<'a> = &'a mut dyn FnMut(Format) -> Box<dyn CrashStorage>;

/// The error that stopped a script.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PlayError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the mistake in the line, or of the failure it caused.
    pub why: String,
}

impl fmt::Display for PlayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.why)
    }
}

impl std::error::Error for PlayError {}

/// Runs a script on simulated disks and returns it with fresh transcripts.
pub fn play(script: &str) -> Result<String, PlayError> {
    play_on(script, &mut |format| Box::new(SimDisk::new(format)))
}

/// Runs a script like [`play`], on storages formatted by `make`.
pub fn play_on(script: &str, make: Make<'_>) -> Result<String, PlayError> {
    let mut player = Player { cluster: None, transcriber: Transcriber::default(), requests: 0 };
    let mut told = String::new();
    let mut transcript = String::new();
    let mut in_transcript = false;
    let mut in_commands = false;

    // An extra empty line ends the last block.
    for (index, line) in script.lines().chain([""]).enumerate() {
        let line = line.trim_end();
        if line.is_empty() {
            if in_commands {
                told.push_str("----\n");
                told.push_str(if transcript.is_empty() { "ok\n" } else { &transcript });
                transcript.clear();
            }
            in_commands = false;
            in_transcript = false;
            told.push('\n');
        } else if line == "----" {
            in_transcript = true;
        } else if !in_transcript {
            told.push_str(line);
            told.push('\n');
            if !line.starts_with('#') {
                in_commands = true;
                let at = |why| PlayError { line: index + 1, why };
                player.act(line, make, &mut transcript).map_err(at)?;
            }
        }
    }

    // Remove the extra empty line.
    told.pop();
    while told.ends_with("\n\n") {
        told.pop();
    }
    Ok(told)
}

/// The state of a running script.
struct Player {
    cluster: Option<Cluster>,
    transcriber: Transcriber,
    requests: u64,
}

impl Player {
    fn cluster(&mut self) -> Result<&mut Cluster, String> {
        self.cluster.as_mut().ok_or_else(|| "a script must begin with `cluster`".to_owned())
    }

    fn id(&self, word: &str) -> Result<ReplicaId, String> {
        let cluster = self.cluster.as_ref().ok_or("a script must begin with `cluster`")?;
        let number = word.trim_start_matches('r').parse().ok();
        let options = cluster.options();
        let places = options.replicas + options.newcomers;
        let known = number.filter(|number| (1..=places).contains(number));
        known.map(ReplicaId::new).ok_or_else(|| format!("there is no replica {word}"))
    }

    fn ids(&self, words: &[&str]) -> Result<Vec<ReplicaId>, String> {
        words.iter().map(|word| self.id(word)).collect()
    }
}
