//! Measures how long a node's start takes to build an index, and how much memory that needs.
//!
//! ```sh
//! cargo run --release --example index_build -- 1000000 10000000
//! ```
//!
//! For each number, it fills a table with that many rows under `TMPDIR`, and opens it with a release
//! that adds an index whose keys are in no relation to the rows' order. Linux only.
#![allow(clippy::print_stdout, reason = "a tool prints")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

use std::error::Error;
use std::time::Instant;

use paxos::tables::{AnyIndex, AnyTable, Index, Table, TableApp, Tables, Transaction};
use paxos::{Batch, Context, LogClock, StateDir, StateMachine as _};

const ROWS: Table<u64, u64> = Table::new("rows");
const BY_VALUE: Index<u64, u64, u64> = Index::new("by_value", ROWS, |value| *value);
const ROWS_PER_COMMAND: u64 = 10_000;

struct Release<const HAS_INDEX: bool>;

impl<const HAS_INDEX: bool> TableApp for Release<HAS_INDEX> {
    /// The keys to insert.
    type Command = std::ops::Range<u64>;
    type Reply = ();
    type Error = ();
    const TABLES: &[&dyn AnyTable] = &[&ROWS];
    const INDEXES: &[&dyn AnyIndex] = if HAS_INDEX { &[&BY_VALUE] } else { &[] };

    fn apply(tx: &mut Transaction, _: &Context, keys: Self::Command) -> Result<(), ()> {
        for key in keys {
            tx.insert(ROWS, &key, &scatter(key));
        }
        Ok(())
    }
}

fn scatter(key: u64) -> u64 {
    key.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Returns the highest resident memory of this process so far, as the kernel prints it.
fn peak_memory() -> Result<String, Box<dyn Error>> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    Ok(peak.ok_or("the kernel reports no peak")?.trim().to_owned())
}

async fn measure(rows: u64) -> Result<(), Box<dyn Error>> {
    let scratch = tempfile::tempdir()?;
    let dir = StateDir::unmanaged(scratch.path());
    let mut tables = Tables::<Release<false>>::open(&dir)?;
    for first in (0..rows).step_by(ROWS_PER_COMMAND as usize) {
        let keys = first..rows.min(first + ROWS_PER_COMMAND);
        let slot = tables.applied().next();
        tables.apply(Batch { slot, clock: LogClock::default(), commands: vec![keys] }).await;
    }
    drop(tables);

    let began = Instant::now();
    let tables = Tables::<Release<true>>::open(&dir)?;
    let elapsed = began.elapsed();

    let view = tables.view();
    let is_found = |key| view.index(BY_VALUE).get(&scatter(key)).eq([(key, scatter(key))]);
    if !(0..rows).step_by(997).all(is_found) {
        return Err("the index lacks a row".into());
    }
    println!("{rows} rows: built in {elapsed:.1?}, with a peak of {}", peak_memory()?);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let counts = std::env::args().skip(1).map(|text| text.parse());
    let counts: Vec<u64> = counts.collect::<Result<_, _>>().unwrap_or_default();
    if counts.is_empty() {
        return Err("usage: index_build ROWS...".into());
    }

    for rows in counts {
        measure(rows).await?;
    }
    Ok(())
}
