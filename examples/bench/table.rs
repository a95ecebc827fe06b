//! Renders a report as text.

use std::fmt::Write as _;

use crate::fault::Dip;
use crate::report::{Delays, Latency, Report, Row};

/// The placeholder for a missing value.
const NOTHING: &str = "-";

/// The name and description of each column. The HTML page uses the same.
pub(crate) const COLUMNS: [(&str, &str); 22] = [
    ("clients", "concurrent clients"),
    ("asked/s", "target requests per second of an open loop"),
    ("answers/s", "requests answered per second"),
    ("kind", "writes go through the log, reads do not"),
    ("p50 us", "median latency, from the scheduled send time"),
    ("p90 us", "90th percentile latency"),
    ("p99 us", "99th percentile latency"),
    ("p99.9 us", "99.9th percentile latency"),
    ("max us", "maximum latency"),
    ("batch", "mean commands per log slot"),
    ("syncs/cmd", "fsyncs per command, over all nodes"),
    ("bytes/cmd", "bytes sent between nodes per command"),
    ("cpu us", "CPU time of this process per answer"),
    ("x floor", "p50 as a multiple of the minimum: a round trip, plus an fdatasync for writes"),
    ("of limit", "throughput as a fraction of one log's limit at this concurrency"),
    ("payload", "bytes per command"),
    ("MB/s", "payload written per second, in millions of bytes"),
    ("groups", "groups on each host"),
    ("frames/cmd", "frames sent between replicas per command"),
    ("udp/cmd", "UDP sends per command, by all processes in the network namespace"),
    ("elections", "elections started, including the warm-up"),
    ("failed", "requests that failed"),
];

/// Returns the lines of a load: one for writes and one for reads. Shared costs appear only once.
pub(crate) fn cells(report: &Report, row: &Row) -> Vec<[String; COLUMNS.len()]> {
    let number = |number: Option<f64>, digits: usize| {
        number.map_or(NOTHING.to_owned(), |number| format!("{number:.digits$}"))
    };
    let costs = row.costs.as_ref();
    let floor = report.floor.as_ref().and_then(|floor| row.above_floor(floor));
    let line = |kind: &str, latency: Option<Latency>| {
        let micros = |of: fn(&Latency) -> f64| number(latency.as_ref().map(of), 1);
        let all = row.writes.iter().chain(&row.reads).map(|latency| latency.count).sum::<u64>();
        let share = latency.map_or(0.0, |latency| latency.count as f64 / all as f64);
        [
            row.clients.to_string(),
            number(row.rate, 0),
            number(Some(row.answers_per_second * share), 0),
            kind.to_owned(),
            micros(|latency| latency.p50),
            micros(|latency| latency.p90),
            micros(|latency| latency.p99),
            micros(|latency| latency.p999),
            micros(|latency| latency.max),
            number(costs.map(|costs| costs.commands_per_batch), 1),
            number(costs.map(|costs| costs.syncs_per_command), 4),
            number(costs.map(|costs| costs.wire_bytes_per_command), 0),
            number(row.processor_us, 2),
            number(floor, 1),
            number(row.of_limit(), 3),
            row.payload.to_string(),
            number(Some(row.megabytes_per_second()), 1),
            number(row.groups.map(|groups| groups as f64), 0),
            number(costs.map(|costs| costs.frames_per_command), 3),
            number(costs.map(|costs| costs.udp_sends_per_command), 3),
            number(row.delays.as_ref().map(|delays| delays.elections as f64), 0),
            row.errors.to_string(),
        ]
    };
    match (row.writes, row.reads) {
        (Some(writes), Some(reads)) => {
            let mut second = line("read", Some(reads));
            second[9..17].fill(NOTHING.to_owned());
            vec![line("write", Some(writes)), second]
        }
        (None, Some(reads)) => vec![line("read", Some(reads))],
        (writes, None) => vec![line("write", writes)],
    }
}

/// Formats the table and its notes.
pub(crate) fn text(report: &Report) -> String {
    let mut lines = vec![COLUMNS.map(|(name, _)| name.to_owned())];
    lines.extend(report.rows.iter().flat_map(|row| cells(report, row)));
    let width = |column: usize| lines.iter().map(|cells| cells[column].len()).max().unwrap_or(0);
    let widths: [usize; COLUMNS.len()] = std::array::from_fn(width);
    let mut text = format!("{}\n", report.setting);
    for cells in &lines {
        let padded = cells.iter().zip(widths).map(|(cell, width)| format!("{cell:>width$}"));
        text.push_str(&padded.collect::<Vec<_>>().join("  "));
        text.push('\n');
    }
    for note in notes(report) {
        writeln!(text, "{note}").expect("writing to a string does not fail");
    }
    text
}

/// Returns the notes printed below the table.
pub(crate) fn notes(report: &Report) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(floor) = &report.floor {
        let mut note = format!("machine baseline: round trip {:.1} us", floor.round_trip_us);
        if let Some((before, after)) = floor.sync_us {
            write!(note, ", fdatasync p50 {before:.0} us before and {after:.0} us after")
                .expect("writing to a string does not fail");
            if before.max(after) > 1.5 * before.min(after) {
                note.push_str(": the disk's speed changed, measure again");
            }
        }
        notes.push(note);
    }
    for row in &report.rows {
        let load = report.label(row);
        if let Some(shares) = &row.processor {
            notes.push(format!("{load}: {shares}"));
        }
        if let Some(delays) = &row.delays {
            notes.push(format!("{load}: {}", longest_answer(row, delays)));
        }
        if let Some((middle, most)) = row.late_us {
            notes.push(format!(
                "{load}: requests were sent {middle:.0} us late at the median and {most:.0} us \
                 at p99, which is included in their latencies"
            ));
        }
        if row.unsent > 0 {
            notes.push(format!(
                "{load}: {} requests were not sent because too many were in flight",
                row.unsent
            ));
        }
        if row.errors > 0 {
            let error = row.error.as_deref().unwrap_or_default();
            notes.push(format!("{load}: {} requests failed, the first with: {error}", row.errors));
        }
    }
    notes.extend(report.dip.iter().map(dip));
    notes
}

/// Describes the longest answer beside its possible causes.
fn longest_answer(row: &Row, delays: &Delays) -> String {
    let Delays { frames_dropped, frames_held, retransmissions, values_fetched, .. } = delays;
    let millis = |micros: &f64| format!("{:.1}", micros / 1e3);
    let answers = row.writes.iter().chain(&row.reads);
    let answer = millis(&answers.map(|latency| latency.max).fold(0.0, f64::max));
    let syncs = delays.longest_sync_us.iter().map(millis).collect::<Vec<_>>().join(", ");
    format!(
        "longest answer {answer} ms, each node's longest sync so far {syncs} ms; {frames_dropped} \
         frames dropped, {frames_held} held, {retransmissions} retransmissions, {values_fetched} \
         values fetched"
    )
}

fn dip(dip: &Dip) -> String {
    let Dip { fault, struck, usual, least, silence_ms, .. } = dip;
    let effect = match (dip.had_effect, dip.recovered_ms) {
        (false, _) => "never below half of that".to_owned(),
        (true, Some(recovered)) => format!("back to half of that after {recovered:.0} ms"),
        (true, None) => "never back to half of that".to_owned(),
    };
    format!(
        "after {struck:.1} s {fault}: {usual:.0} answers/s before, {effect}; minimum \
         {least:.0}, longest gap {silence_ms:.0} ms"
    )
}
