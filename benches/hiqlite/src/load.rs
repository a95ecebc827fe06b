//! Closed loops with the records and keys of `bench --app record`.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use bench_keys::Keys;
use hiqlite::{Client, Param, Row};
use serde_json::{Value, json};

use crate::{Error, Options, Request};

/// The records that one statement adds to the initial state.
const FILL_STEP: u16 = 10_000;
/// The length of the initial records' text.
const FILL_TEXT_LEN: usize = 40;
const WARM_UP: Duration = Duration::from_millis(500);

/// The key is the row id, so a write changes only one B-tree.
const CREATE: &str =
    "CREATE TABLE records (id INTEGER PRIMARY KEY, owner TEXT, text TEXT, version INTEGER)";
/// Puts a record at each key from the first parameter to the second.
const FILL: &str = "INSERT INTO records \
    WITH RECURSIVE ids(id) AS (SELECT $1 UNION ALL SELECT id + 1 FROM ids WHERE id < $2) \
    SELECT id, 'accounting', $3, 0 FROM ids";
const PUT: &str = "REPLACE INTO records VALUES ($1, $2, $3, $4)";
const GET: &str = "SELECT owner, text, version FROM records WHERE id = $1";

/// A row as a lookup returns it.
struct Record {
    _owner: String,
    text: String,
    _version: i64,
}

impl From<&mut Row<'_>> for Record {
    fn from(row: &mut Row<'_>) -> Self {
        Self { _owner: row.get("owner"), text: row.get("text"), _version: row.get("version") }
    }
}

#[derive(Clone)]
pub(crate) struct Table {
    leader: Client,
    request: Request,
    entries: i64,
    keys: Keys,
    payload: usize,
    next_number: Arc<AtomicI64>,
}

impl Table {
    /// Creates the table, with a record at each key.
    pub(crate) async fn create(leader: Client, options: &Options) -> Result<Self, Error> {
        leader.execute(CREATE, Vec::new()).await?;

        let entries: i64 = options.entries.get().into();
        let table = Self {
            leader,
            request: options.request,
            entries,
            keys: options.keys,
            payload: options.payload.into(),
            next_number: Arc::default(),
        };
        for first in (0..entries).step_by(FILL_STEP.into()) {
            let end = entries.min(first + i64::from(FILL_STEP));
            let text = Param::Text("x".repeat(FILL_TEXT_LEN));
            let params = vec![Param::Integer(first), Param::Integer(end - 1), text];
            let added = table.leader.execute(FILL, params).await?;
            if i64::try_from(added)? != end - first {
                return Err(format!("only {added} rows were added from key {first}").into());
            }
        }
        Ok(table)
    }

    /// Returns the rate, and the latencies in microseconds. Fails if any request does.
    pub(crate) async fn measure(&self, clients: u16, duration: Duration) -> Result<Value, Error> {
        self.run(clients, WARM_UP).await?;

        // Answers come in bursts, which a fixed period would cut off. So the time ends with the last.
        let begin = Instant::now();
        let mut latencies = self.run(clients, duration).await?;
        let rate = latencies.len() as f64 / begin.elapsed().as_secs_f64();

        latencies.sort_unstable();
        let percentile = |percent: usize| latencies[latencies.len() * percent / 100].as_micros();
        let longest = latencies.last().map(Duration::as_micros);
        let kind = if matches!(self.request, Request::Write) { "writes" } else { "reads" };
        Ok(json!({
            "clients": clients,
            "answers_per_second": rate,
            kind: { "p50": percentile(50), "p99": percentile(99), "max": longest },
        }))
    }

    /// Sends requests for `duration`, and returns the latencies of all of them.
    async fn run(&self, clients: u16, duration: Duration) -> Result<Vec<Duration>, Error> {
        let end = Instant::now() + duration;
        let tasks: Vec<_> = (0..clients).map(|_| tokio::spawn(self.clone().repeat(end))).collect();

        let mut latencies = Vec::new();
        for task in tasks {
            latencies.extend(task.await??);
        }
        Ok(latencies)
    }

    async fn repeat(self, end: Instant) -> Result<Vec<Duration>, Error> {
        let mut latencies = Vec::new();
        loop {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let sent = Instant::now();
            self.send(number).await?;

            latencies.push(sent.elapsed());
            if Instant::now() >= end {
                return Ok(latencies);
            }
        }
    }

    async fn send(&self, number: i64) -> Result<(), Error> {
        let key = || vec![self.key(number)];
        let has_one_row = match self.request {
            Request::Write => self.leader.execute(PUT, self.record(number)).await? == 1,
            Request::Lookup => {
                let mut rows = self.leader.query_consistent(GET, key()).await?;
                rows.first_mut().is_some_and(|row| Record::from(row).text.len() == FILL_TEXT_LEN)
            }
            Request::StaleLookup => {
                let record: Record = self.leader.query_map_one(GET, key()).await?;
                record.text.len() == FILL_TEXT_LEN
            }
        };

        if !has_one_row {
            return Err(format!("request {number} did not find its row").into());
        }
        Ok(())
    }

    fn key(&self, number: i64) -> Param {
        let key = self.keys.key(number.cast_unsigned(), 0, self.entries.cast_unsigned());
        Param::Integer(key.cast_signed())
    }

    fn record(&self, number: i64) -> Vec<Param> {
        vec![
            self.key(number),
            Param::Text("accounting".to_owned()),
            Param::Text("x".repeat(self.payload)),
            Param::Integer(number),
        ]
    }
}
