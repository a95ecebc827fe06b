//! [`Report`]: measurements as a table with notes.

use core::fmt;

use super::latencies::Latency;
use super::measurement::{Costs, Delays, Measurement};

/// The placeholder for a missing value.
const NOTHING: &str = "-";

/// The name and meaning of each column.
const COLUMNS: [(&str, &str); 17] = [
    ("clients", "concurrent clients"),
    ("asked/s", "target requests per second of an open loop"),
    ("answers/s", "requests answered per second"),
    ("kind", "writes go through the log, reads do not"),
    ("p50 us", "median latency, from the scheduled send time"),
    ("p90 us", "90th percentile latency"),
    ("p99 us", "99th percentile latency"),
    ("p99.9 us", "99.9th percentile latency"),
    ("max us", "longest wait, including those of failed requests"),
    ("batch", "mean commands per log slot"),
    ("syncs/cmd", "fsyncs per command, over all nodes"),
    ("bytes/cmd", "bytes sent between nodes per command"),
    ("cpu us", "CPU time of this process per answer"),
    ("frames/cmd", "frames sent between replicas per command"),
    ("udp/cmd", "UDP sends per command, by all processes in the network namespace"),
    ("elections", "elections started, including the warm-up"),
    ("failed", "requests that failed, including the warm-up"),
];
/// The columns from this one on cover writes and reads together.
const FIRST_SHARED_COLUMN: usize = 9;

/// The width of [`Report::for_terminal`].
const TERMINAL_WIDTH: usize = 100;
/// The columns that a terminal always shows, those that it shows next, and those that it never does.
const MAIN_COLUMNS: [&str; 8] =
    ["setup", "clients", "asked/s", "answers/s", "kind", "p50 us", "p99 us", "failed"];
const COST_COLUMNS: [&str; 4] = ["elections", "batch", "cpu us", "syncs/cmd"];
const DETAIL_COLUMNS: [&str; 5] = ["p90 us", "p99.9 us", "bytes/cmd", "frames/cmd", "udp/cmd"];
const GAP: &str = "  ";

/// A table of measurements, which displays as text. Writes and reads have separate lines.
#[derive(Clone, Debug)]
pub struct Report {
    /// The line above the table.
    pub title: String,
    /// The lines below it: each load's bottleneck, delays and failures.
    pub notes: Vec<String>,
    columns: Vec<Column>,
    /// For each line, the index of its measurement.
    sources: Vec<usize>,
}

/// A column of a [`Report`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Column {
    /// The heading.
    pub name: &'static str,
    /// An explanation of the heading.
    pub meaning: &'static str,
    /// One cell for each line.
    pub cells: Vec<String>,
}

impl Column {
    fn width(&self) -> usize {
        self.cells.iter().map(String::len).fold(self.name.len(), usize::max)
    }

    fn is_informative(&self) -> bool {
        self.cells.iter().any(|cell| cell != NOTHING && (self.name != "elections" || cell != "0"))
    }
}

impl Report {
    /// Creates a report.
    pub fn new<'a>(
        title: impl Into<String>,
        measurements: impl IntoIterator<Item = &'a Measurement>,
    ) -> Self {
        let columns = COLUMNS.map(|(name, meaning)| Column { name, meaning, cells: Vec::new() });
        let mut report = Self {
            title: title.into(),
            notes: Vec::new(),
            columns: columns.into(),
            sources: Vec::new(),
        };

        for (index, measurement) in measurements.into_iter().enumerate() {
            for line in lines(measurement) {
                report
                    .columns
                    .iter_mut()
                    .zip(line)
                    .for_each(|(column, cell)| column.cells.push(cell));
                report.sources.push(index);
            }

            let label = &measurement.label;
            report.notes.extend(notes(measurement).iter().map(|note| format!("{label}: {note}")));
        }
        report
    }

    /// Creates one report for several setups, such as your own adapter and the built-in ones. Each
    /// has a name, which starts its lines and its notes.
    ///
    /// ```
    /// # use paxos::bench::{Measurement, Report};
    /// # let [lone, peak, own] = [0, 0, 1].map(|unsent| {
    /// #     let mut measurement = Measurement::default();
    /// #     measurement.unsent = unsent;
    /// #     measurement
    /// # });
    /// let report = Report::compare("transports", [("quic", vec![lone, peak]), ("own", vec![own])]);
    /// assert!(report.notes[0].starts_with("own, "));
    /// assert_eq!(report.for_terminal(&[]).columns()[0].cells, ["quic", "quic", "own"]);
    /// ```
    pub fn compare<'a>(
        title: impl Into<String>,
        setups: impl IntoIterator<Item = (&'a str, impl IntoIterator<Item = Measurement>)>,
    ) -> Self {
        let mut names = Vec::new();
        let mut all = Vec::new();
        for (name, measurements) in setups {
            for mut measurement in measurements {
                measurement.label = format!("{name}, {}", measurement.label);
                names.push(name);
                all.push(measurement);
            }
        }

        let mut report = Self::new(title, &all);
        report.insert_column(0, "setup", "what was measured", |index| Some(names[index].into()));
        report
    }

    /// Returns the columns from left to right.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// Inserts a column at `position`, or last if that is beyond the end. `cell` gets the index of
    /// a measurement.
    pub fn insert_column(
        &mut self,
        position: usize,
        name: &'static str,
        meaning: &'static str,
        cell: impl Fn(usize) -> Option<String>,
    ) {
        let cells = self.sources.iter().map(|index| cell(*index).unwrap_or(NOTHING.to_owned()));
        let column = Column { name, meaning, cells: cells.collect() };
        self.columns.insert(position.min(self.columns.len()), column);
    }

    /// Fits the report in 100 characters: keeps the main columns and as many others as have room,
    /// first those named in `preferred`, and wraps the title and the notes.
    #[must_use]
    pub fn for_terminal(mut self, preferred: &[&str]) -> Self {
        let others = self.columns.iter().map(|column| column.name);
        let others = others.filter(|name| !DETAIL_COLUMNS.contains(name));

        let mut kept = Vec::new();
        let mut width = 0;
        let wanted =
            [&MAIN_COLUMNS[..], preferred, &COST_COLUMNS, &others.collect::<Vec<_>>()].concat();
        for name in wanted {
            if let Some(column) = self.columns.iter().find(|column| column.name == name)
                && !kept.contains(&column.name)
                && column.is_informative()
                && width + column.width() <= TERMINAL_WIDTH
            {
                width += column.width() + GAP.len();
                kept.push(column.name);
            }
        }

        self.columns.retain(|column| kept.contains(&column.name));
        self.title = wrap(&self.title);
        self.notes = self.notes.iter().map(|note| wrap(note)).collect();
        self
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![Vec::new(); self.sources.len() + 1];
        for column in &self.columns {
            let width = column.width();
            let cells = [column.name].into_iter().chain(column.cells.iter().map(String::as_str));
            lines
                .iter_mut()
                .zip(cells)
                .for_each(|(line, cell)| line.push(format!("{cell:>width$}")));
        }

        f.write_str(&self.title)?;
        lines.iter().try_for_each(|line| write!(f, "\n{}", line.join(GAP)))?;
        self.notes.iter().try_for_each(|note| write!(f, "\n{note}"))
    }
}

/// Breaks text between words, and indents the further lines.
fn wrap(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < TERMINAL_WIDTH => line.extend([" ", word]),
            Some(_) => lines.push(format!("{GAP}{word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

fn lines(measurement: &Measurement) -> Vec<[String; COLUMNS.len()]> {
    let number = |number: Option<f64>, digits: usize| {
        number.map_or(NOTHING.to_owned(), |number| format!("{number:.digits$}"))
    };
    let cost = |of: fn(Costs) -> f64, digits| number(measurement.costs.map(of), digits);
    let line = |kind: &str, rate: f64, latency: Option<Latency>| {
        let micros = |of: fn(Latency) -> f64| number(latency.map(of), 1);
        // A failed call does not say whether it was a write or a read, so both lines show it.
        let longest =
            latency.iter().map(|latency| latency.max).chain(measurement.longest_failure_us);
        [
            measurement.clients.to_string(),
            number(measurement.rate, 0),
            number(Some(rate), 0),
            kind.to_owned(),
            micros(|latency| latency.p50),
            micros(|latency| latency.p90),
            micros(|latency| latency.p99),
            micros(|latency| latency.p999),
            number(longest.reduce(f64::max), 1),
            cost(|costs| costs.commands_per_batch, 1),
            cost(|costs| costs.syncs_per_command, 4),
            cost(|costs| costs.wire_bytes_per_command, 0),
            number(measurement.processor_us, 2),
            cost(|costs| costs.frames_per_command, 3),
            number(measurement.costs.and_then(|costs| costs.udp_sends_per_command), 3),
            number(measurement.delays.as_ref().map(|delays| delays.elections as f64), 0),
            measurement.errors.to_string(),
        ]
    };

    let write_rate = measurement.writes_per_second();
    let writes = line("write", write_rate, measurement.writes);
    let mut reads = line("read", measurement.answers_per_second - write_rate, measurement.reads);
    match (measurement.writes, measurement.reads) {
        (_, None) => vec![writes],
        (None, Some(_)) => vec![reads],
        (Some(_), Some(_)) => {
            reads[FIRST_SHARED_COLUMN..].fill(NOTHING.to_owned());
            vec![writes, reads]
        }
    }
}

fn notes(measurement: &Measurement) -> Vec<String> {
    let Measurement { processor, delays, late_us, unsent, errors, error, .. } = measurement;
    let mut notes = Vec::new();
    notes.extend(processor.map(|shares| shares.to_string()));
    notes.extend(delays.as_ref().map(|delays| longest_answer(measurement, delays)));

    if let Some((median, p99)) = late_us {
        notes.push(format!(
            "requests were sent {median:.0} us late at the median and {p99:.0} us at p99, which \
             is included in their latencies"
        ));
    }

    if *unsent > 0 {
        notes.push(format!("{unsent} requests were not sent because too many were in flight"));
    }
    if let Some(micros) = measurement.longest_failure_us {
        notes.push(format!("the longest wait of a failed request was {:.1} ms", micros / 1e3));
    }
    if let Some(error) = error {
        let error = error.replace(char::is_control, " ");
        notes.push(format!("{errors} requests failed, the first with: {error}"));
    }
    notes
}

/// Describes the longest answer beside its possible causes.
fn longest_answer(measurement: &Measurement, delays: &Delays) -> String {
    let Delays { frames_dropped, frames_held, retransmissions, values_fetched, snapshots, .. } =
        delays;
    let millis = |micros: &f64| format!("{:.1}", micros / 1e3);
    let answer = millis(&measurement.latency.unwrap_or_default().max);
    let syncs = delays.longest_sync_us.iter().map(millis).collect::<Vec<_>>().join(", ");
    format!(
        "longest answer {answer} ms, each node's longest sync so far {syncs} ms; {frames_dropped} \
         frames dropped, {frames_held} held, {retransmissions} retransmissions, {values_fetched} \
         values fetched, {snapshots} snapshots"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_wait_is_that_of_an_answer_or_of_a_failure() {
        for (answer, failure, shown) in [
            (Some(7.0), None, "7.0"),
            (Some(7.0), Some(3.0), "7.0"),
            (Some(7.0), Some(5e6), "5000000.0"),
            (None, Some(5e6), "5000000.0"),
            (None, None, NOTHING),
        ] {
            let measurement = Measurement {
                writes: answer.map(|max| Latency { max, ..Latency::default() }),
                longest_failure_us: failure,
                ..Measurement::default()
            };
            let report = Report::new("", [&measurement]);

            let column = report.columns().iter().find(|column| column.name == "max us");
            assert_eq!(column.map(|column| column.cells[0].as_str()), Some(shown));
            assert_eq!(report.to_string().contains("failed request was"), failure.is_some());
        }
    }
}
