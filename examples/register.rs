//! A compare-and-set register stored in three files, built on single-value Paxos with no log and no
//! leader. It stays available while one of the three servers is down.
//!
//! Each change runs its own ballot, so concurrent proposers can only force each other to retry.
//! Here they take turns and messages are function calls, which leaves the essential part: what must
//! be on disk before each reply.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::path::PathBuf;
use std::{env, error::Error, fs, io, io::Write as _};

use paxos::core::single::{Acceptor, Answer, Register, Remembered};
use paxos::types::cluster::{Ballot, Membership, ReplicaId};

type Failure = Box<dyn Error>;

/// An acceptor whose state is one line in a file.
struct Server {
    id: ReplicaId,
    path: PathBuf,
    is_down: bool,
}

impl Server {
    /// Loads the acceptor from disk. This happens for every message, as if the server had crashed.
    fn load(&self) -> Result<Acceptor<u64>, Failure> {
        if !self.path.exists() {
            return Ok(Acceptor::new(self.id));
        }
        let text = fs::read_to_string(&self.path)?;
        let numbers = text.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        let ballot = |at: usize| -> Result<Ballot, Failure> {
            Ok(Ballot::new(numbers[at], ReplicaId::new(u16::try_from(numbers[at + 1])?)))
        };
        let accepted = if numbers.len() > 2 { Some((ballot(2)?, numbers[4])) } else { None };
        Ok(Acceptor::recover(self.id, Remembered { promised: Some(ballot(0)?), accepted }))
    }

    /// Stores the state durably: writes a new file, fsyncs it and renames it over the old one.
    fn store(&self, state: &Remembered<u64>) -> io::Result<()> {
        let words = |ballot: Ballot| format!("{} {} ", ballot.round(), ballot.leader().number());
        let promised = state.promised.map_or_default(words);
        let vote = |(ballot, value)| format!("{}{value}", words(ballot));
        let text = promised + &state.accepted.map_or_default(vote);
        let new = self.path.with_extension("new");
        let mut file = fs::File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &self.path)?;
        self.path.parent().map_or(Ok(()), |folder| fs::File::open(folder)?.sync_all())
    }
}

/// Runs one ballot that applies `change`. Returns `None` if no quorum accepted it, in which case a
/// later ballot may or may not adopt the change.
fn change(
    proposer: &mut Register<u64>,
    servers: &[Server],
    change: impl Fn(u64) -> u64,
) -> Result<Option<u64>, Failure> {
    let (write, gated) = proposer.prepare();
    // These proposers never restart, so they need not persist their ballots.
    let Ok(prepare) = gated.open(&write.into_durable()) else { return Ok(None) };
    let (mut accept, mut settled) = (None, None);
    for server in servers.iter().filter(|server| !server.is_down) {
        match server.load()?.prepare(prepare) {
            Answer::Written(write, gated) => {
                server.store(write.state())?;
                if let Ok(promise) = gated.open(&write.into_durable()) {
                    let found = |value: Option<u64>| change(value.unwrap_or(0));
                    accept = accept.or(proposer.on_promise(server.id, promise, found));
                }
            }
            Answer::Refused(reject) => proposer.on_reject(reject),
        }
    }
    let Some(accept) = accept else { return Ok(None) };
    for server in servers.iter().filter(|server| !server.is_down) {
        match server.load()?.accept(accept) {
            Answer::Written(write, gated) => {
                server.store(write.state())?;
                if let Ok(accepted) = gated.open(&write.into_durable()) {
                    settled = settled.or(proposer.on_accepted(server.id, accepted));
                }
            }
            Answer::Refused(reject) => proposer.on_reject(reject),
        }
    }
    Ok(settled)
}

fn main() -> Result<(), Failure> {
    let folder = env::temp_dir().join(format!("paxos-register-{}", std::process::id()));
    fs::create_dir_all(&folder)?;
    let ids = [1, 2, 3].map(ReplicaId::new);
    let server = |id: ReplicaId| Server { id, path: folder.join(id.to_string()), is_down: false };
    let mut servers = ids.map(server);
    let membership = Membership::voters_only(ids)?;
    let mut proposers = [ids[0], ids[1]].map(|id| Register::recover(id, membership.clone(), None));

    let (mut settled, mut tries) = (0, 0);
    for round in 0..10 {
        // A different server is down in each round. It never has to catch up on what it missed.
        for (place, server) in servers.iter_mut().enumerate() {
            server.is_down = place == round % 3;
        }
        let proposer = &mut proposers[round % 2];
        settled = loop {
            tries += 1;
            if let Some(value) = change(proposer, &servers, |value| value + 1)? {
                break value;
            }
        };
    }
    println!("after 10 increments: {settled}, in {tries} ballots");

    let expected = settled;
    for (proposer, new) in proposers.iter_mut().zip([100, 200]) {
        let set = |value| if value == expected { new } else { value };
        let value = loop {
            if let Some(value) = change(proposer, &servers, set)? {
                break value;
            }
        };
        let word = if value == new { "done" } else { "refused" };
        println!("if it is {expected}, make it {new}: {word}, it is {value}");
    }

    servers[0].is_down = true;
    servers[1].is_down = true;
    let alone = change(&mut proposers[0], &servers, |value| value)?;
    println!("with one server of three, a read returns {alone:?}");
    fs::remove_dir_all(&folder)?;
    Ok(())
}
