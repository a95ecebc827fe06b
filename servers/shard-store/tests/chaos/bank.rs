//! The bank workload: transfers under `WATCH`, and snapshots of all accounts with `MGET`.

use paxos::sim::Rng;
use paxos::sim::transactions::Outcome;

use crate::connection::{Connection, number, numbers};
use crate::{Run, spread};

const ACCOUNTS: u64 = 12;
const OPENING_BALANCE: i64 = 100;
pub(crate) const TOTAL: i64 = ACCOUNTS.cast_signed() * OPENING_BALANCE;

#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) transfers: Vec<Outcome>,
    pub(crate) snapshots: Vec<Vec<i64>>,
}

fn account(index: u64) -> String {
    spread("account", index)
}

pub(crate) fn open_accounts(connection: &mut Connection<'_>) {
    let pairs = (0..ACCOUNTS).map(|index| format!("{} {OPENING_BALANCE}", account(index)));
    let command = format!("MSET {}", pairs.collect::<Vec<_>>().join(" "));
    // An attempt that takes effect late still leaves the right total.
    connection.insist(|connection| connection.call(&command));
}

pub(crate) fn snapshot(connection: &mut Connection<'_>) -> Result<Vec<i64>, Outcome> {
    let accounts: Vec<_> = (0..ACCOUNTS).map(account).collect();
    Ok(numbers(&connection.call(&format!("MGET {}", accounts.join(" ")))?))
}

pub(crate) fn client(run: &Run, database: u64, mut rng: Rng) -> Ledger {
    let mut connection = Connection::new(run, database, rng.fork());
    let mut ledger = Ledger::default();
    while run.pace(&mut rng) {
        if !connection.connect() {
            continue;
        }
        if rng.chance(300) {
            ledger.snapshots.extend(snapshot(&mut connection));
        } else {
            let result = transfer(&mut connection, &mut rng);
            ledger.transfers.push(result.err().unwrap_or(Outcome::Committed));
        }
    }
    ledger
}

fn transfer(connection: &mut Connection<'_>, rng: &mut Rng) -> Result<(), Outcome> {
    let from = rng.below(ACCOUNTS);
    let (from, to) = (account(from), account((from + rng.between(1, ACCOUNTS - 1)) % ACCOUNTS));
    let mut prepare = |command: String| connection.call(&command).map_err(|_| Outcome::Aborted);
    prepare(format!("WATCH {from} {to}"))?;
    let source: i64 = number(&prepare(format!("GET {from}"))?);
    let target: i64 = number(&prepare(format!("GET {to}"))?);
    let amount = source.min(rng.between(1, 30).cast_signed());
    let writes =
        [format!("SET {from} {}", source - amount), format!("SET {to} {}", target + amount)];
    connection.transact(&writes).map(drop)
}
