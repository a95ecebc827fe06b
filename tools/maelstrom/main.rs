//! Runs the protocol core as a node of Maelstrom, Kyle Kingsbury's Jepsen workbench.
//!
//! ```text
//! cargo build --release --example maelstrom
//! maelstrom test -w lin-kv --bin target/release/examples/maelstrom --node-count 3 \
//!     --concurrency 4n --rate 100 --time-limit 60 --nemesis partition --nemesis-interval 5
//! ```
//!
//! Maelstrom is a separate Java program (`./maelstrom` in its directory). It starts the nodes,
//! routes their messages, injects partitions and delays, and checks the `lin-kv` history.
//!
//! One thread reads stdin. Another owns the [`node::Node`] and sleeps until a line arrives or a
//! timer is due. There is no async runtime: `node.rs` has the loop that every host of
//! `paxos_core::replica::Replica` needs.
//!
//! The log is in memory and never trimmed. Maelstrom does not restart nodes, and peers refuse a
//! restarted one because it has forgotten its votes.
//!
//! # Invariants
//!
//! - Stdout carries only messages. Everything else goes to stderr.
//! - Malformed input never ends the program, but a halted replica does.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::print_stderr, reason = "Maelstrom collects standard error as the node's log")]

mod node;
mod store;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;
use std::io::{self, BufRead, Read as _, Write as _};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use paxos_core::ids::Time;

use crate::node::Node;
use crate::wire::{Answer, Body, Code, Incoming, line};

/// The number of queued lines at which the reading thread blocks.
const LINES_MAX: usize = 1024;
/// Far above any message, since values travel hex-encoded in pages limited by
/// [`paxos_core::config::Config`].
const LINE_BYTES_MAX: u64 = 32 << 20;
/// The sleep time when no timer is set.
const LONG: Duration = Duration::from_secs(3600);

fn main() -> ExitCode {
    let (sender, receiver) = sync_channel(LINES_MAX);
    thread::spawn(move || read(io::stdin().lock(), &sender));
    match run(&receiver) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("maelstrom: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Forwards lines until the input or the channel closes.
fn read(mut input: impl BufRead, sender: &SyncSender<Vec<u8>>) {
    loop {
        let mut bytes = Vec::new();
        match input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes) {
            Ok(0) => return,
            Ok(_) if sender.send(bytes).is_err() => return,
            Ok(_) => {}
            Err(error) => return eprintln!("maelstrom: standard input: {error}"),
        }
    }
}

/// Feeds lines and time to the node and prints its output, until the input ends.
fn run(receiver: &Receiver<Vec<u8>>) -> Result<(), String> {
    let origin = Instant::now();
    let now = || Time::ZERO.after(origin.elapsed());
    let mut node = None;
    let mut wake_at = None;
    loop {
        let sleep = wake_at.map_or(LONG, |at: Time| at.since(now()));
        let mut output = String::new();
        match receiver.recv_timeout(sleep) {
            Ok(first) => {
                // Handle all queued input before producing output.
                let more = receiver.try_iter().take(LINES_MAX);
                for bytes in std::iter::once(first).chain(more) {
                    take_in(&bytes, &mut node, now(), &mut output);
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        if let Some(node) = &mut node {
            wake_at = node.settle(now(), &mut output)?;
        }
        let mut stdout = io::stdout().lock();
        let written = stdout.write_all(output.as_bytes()).and_then(|()| stdout.flush());
        written.map_err(|error| format!("standard output: {error}"))?;
    }
}

/// Handles one line. `init` creates the node.
fn take_in(bytes: &[u8], node: &mut Option<Node>, now: Time, output: &mut String) {
    let Incoming { src, dest, msg_id, body } = match Incoming::parse(bytes) {
        Ok(incoming) => incoming,
        Err(error) => {
            eprintln!("maelstrom: ignoring a malformed line: {error}");
            return;
        }
    };
    let answer = match (node, body) {
        (_, Err(refused)) => refused,
        (node @ None, Ok(Body::Init { node_id, node_ids })) => {
            let seed = RandomState::new().hash_one(Instant::now());
            match Node::new(&node_id, &node_ids, seed, now) {
                Ok(new) => {
                    *node = Some(new);
                    Answer::Init
                }
                Err(why) => Answer::error(Code::Malformed, &why),
            }
        }
        (None, Ok(Body::Ask(_) | Body::Forward(_))) => {
            Answer::error(Code::Unavailable, "this node is not initialised yet")
        }
        // Peers may start earlier. The core retransmits what it needs.
        (None, Ok(Body::Paxos(_) | Body::Reply { .. })) => return,
        (Some(node), Ok(body)) => match node.take(&src, msg_id, body, now) {
            Ok(()) => return,
            Err(refused) => refused,
        },
    };
    match (msg_id, &answer) {
        (Some(msg_id), _) => output.push_str(&line(&dest, &src, &answer.body(msg_id))),
        (None, Answer::Error(code, text)) => {
            eprintln!("maelstrom: ignoring a message without msg_id from {src}: {code:?}: {text}");
        }
        (None, _) => {}
    }
}
