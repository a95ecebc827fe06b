//! The tables, their commands and the remote query.

use std::collections::HashMap;
use std::time::Duration;

use paxos::app::Query;
use paxos::tables::{AnyTable, Table, Transaction, View};
use paxos::{Context, TableApp};
use serde::{Deserialize, Serialize};

use crate::keys::{Sample, samples};

pub const VALUES: Table<String, String> = Table::new("values");
/// The additions to each key, numbered across all keys.
pub const HISTORY: Table<(String, u64), Addition> = Table::new("history");
/// The position of each of the [`samples`].
pub const SAMPLES: Table<Sample, usize> = Table::new("samples");

/// Its fields are of the kinds that the digest treats specially.
#[derive(Deserialize, Serialize)]
pub struct Addition {
    pub amount: i64,
    previous: Option<String>,
    #[serde(default)]
    totals: HashMap<String, i64>,
}

#[derive(Deserialize, Serialize)]
pub enum Command {
    Set { key: String, value: String },
    Remove { key: String },
    Add { key: String, amount: i64 },
    AddSamples,
    Panic { key: String },
    Faulty { key: String },
    AddSlowly { key: String },
}

#[derive(Debug, Deserialize, Serialize)]
pub enum Refusal {
    NotANumber,
    OutOfRange,
}

pub struct Store;

impl TableApp for Store {
    type Command = Command;
    /// The total after an addition, or the number of rows that were removed.
    type Reply = Option<i64>;
    type Error = Refusal;
    const TABLES: &[&dyn AnyTable] = &[&VALUES, &HISTORY, &SAMPLES];

    fn apply(tx: &mut Transaction, _: &Context, command: Command) -> Result<Option<i64>, Refusal> {
        match command {
            Command::Set { key, value } => tx.insert(VALUES, &key, &value),
            Command::Remove { key } => return Ok(Some(tx.remove(VALUES, &key).is_some().into())),
            Command::Add { key, amount } => return add(tx, key, amount).map(Some),
            Command::AddSlowly { key } => {
                std::thread::sleep(Duration::from_millis(200));
                return add(tx, key, 1).map(Some);
            }
            Command::AddSamples => {
                for (position, sample) in samples().iter().enumerate() {
                    tx.insert(SAMPLES, sample, &position);
                }
            }
            Command::Panic { key } => {
                tx.insert(VALUES, &key, &"not undone".to_owned());
                panic!("the client asked for it");
            }
            Command::Faulty { key } => {
                tx.insert(VALUES, &key, &key);
                // One build must always panic alike, so all processes of an executable need the same value.
                let is_corrected = std::env::var_os("TABLE_STORE_CORRECTED").is_some();
                assert!(is_corrected, "the client asked for it");
            }
        }
        Ok(None)
    }

    fn adds_data(command: &Command) -> bool {
        !matches!(command, Command::Remove { .. })
    }
}

fn add(tx: &mut Transaction, key: String, amount: i64) -> Result<i64, Refusal> {
    let previous = tx.get(VALUES, &key);
    let before: i64 = previous.as_deref().unwrap_or("0").parse().or(Err(Refusal::NotANumber))?;
    let after = before.checked_add(amount).ok_or(Refusal::OutOfRange)?;

    let number = tx.len(HISTORY);
    let totals = HashMap::from([("before".into(), before), ("after".into(), after)]);
    tx.insert(VALUES, &key, &after.to_string());
    tx.insert(HISTORY, &(key, number), &Addition { amount, previous, totals });

    // Checked last, so that the library has writes to undo.
    if after < 0 { Err(Refusal::OutOfRange) } else { Ok(after) }
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Get(pub String);

impl Query<View> for Get {
    type Answer = Option<String>;

    fn answer(self, view: &View) -> Option<String> {
        view.get(VALUES, &self.0)
    }
}
