//! The list-append workload. One history covers both databases: a key's lowest bit is its database.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use paxos::sim::Rng;
use paxos::sim::transactions::{Action, Outcome, Transaction};

use crate::connection::{Connection, numbers};
use crate::{Run, spread};

/// The number of keys in use in each database at one time.
const ACTIVE_KEYS: u64 = 6;
/// The oldest key is replaced after this many appends, which keeps lists short.
const ROTATE_AFTER: u64 = 64;

pub(crate) fn client(run: &Run, database: u64, mut rng: Rng) -> Vec<Transaction> {
    let mut connection = Connection::new(run, database, rng.fork());
    let mut history = Vec::new();
    while run.pace(&mut rng) {
        if connection.connect() {
            let length = *rng.pick(&[1, 1, 2, 3, 4]);
            let actions = (0..length).map(|_| action(run, database, &mut rng)).collect();
            history.push(execute(run, &mut connection, actions));
        }
    }
    history
}

fn action(run: &Run, database: u64, rng: &mut Rng) -> Action {
    let oldest = run.appends.load(Ordering::Relaxed) / ROTATE_AFTER;
    let key = (oldest + rng.below(ACTIVE_KEYS)) * 2 + database;
    if rng.chance(500) {
        Action::Append { key, value: run.appends.fetch_add(1, Ordering::Relaxed) }
    } else {
        Action::Read { key, list: Vec::new() }
    }
}

/// Runs a single action as a plain command and several in `MULTI`, and fills in the reads.
fn execute(run: &Run, connection: &mut Connection<'_>, mut actions: Vec<Action>) -> Transaction {
    let command = |action: &Action| match action {
        Action::Append { key, value } => format!("RPUSH {} {value}", spread("list", *key)),
        Action::Read { key, .. } => format!("LRANGE {} 0 -1", spread("list", *key)),
    };
    let commands: Vec<_> = actions.iter().map(command).collect();
    let now = || run.started.elapsed().as_micros() as u64;
    let start = now();
    let replies = match &commands[..] {
        [command] => connection.call(command).map(|reply| vec![reply]),
        commands => connection.transact(commands),
    };
    let end = now();
    for (action, reply) in actions.iter_mut().zip(replies.iter().flatten()) {
        if let Action::Read { list, .. } = action {
            *list = numbers(reply);
        }
    }
    Transaction { start, end, outcome: replies.err().unwrap_or(Outcome::Committed), actions }
}

/// Reads every list of `database` that `history` uses, so that the checker sees any lost append.
pub(crate) fn read_all(run: &Run, database: u64, history: &mut Vec<Transaction>) {
    let key = |(Action::Append { key, .. } | Action::Read { key, .. }): &Action| *key;
    let keys = history.iter().flat_map(|transaction| &transaction.actions).map(key);
    let keys: BTreeSet<_> = keys.filter(|key| key % 2 == database).collect();
    let reads: Vec<_> = keys.into_iter().map(|key| Action::Read { key, list: vec![] }).collect();
    let mut connection = Connection::new(run, database, Rng::new(database));
    for reads in reads.chunks(16) {
        history.push(connection.insist(|connection| {
            let read = execute(run, connection, reads.to_vec());
            if read.outcome == Outcome::Committed { Ok(read) } else { Err(read.outcome) }
        }));
    }
}
