//! Adds this program's columns and notes to the library's table.

use std::fmt::Write as _;

use paxos::bench::Measurement;

use crate::fault::Dip;
use crate::report::{Report, Row};

/// The position of the added columns, after `cpu us`. Scripts rely on their order.
const POSITION: usize = 13;

pub(crate) fn table(report: &Report) -> paxos::bench::Report {
    let labelled = |row: &Row| {
        let mut measurement = row.measurement.clone();
        measurement.label = report.label(row);
        measurement
    };
    let measurements: Vec<_> = report.rows.iter().map(labelled).collect();
    let mut table = paxos::bench::Report::new(&report.setting, &measurements);

    let mut position = POSITION;
    let mut add = |name, meaning, cell: &dyn Fn(&Row) -> Option<String>| {
        table.insert_column(position, name, meaning, |index| cell(&report.rows[index]));
        position += 1;
    };
    add(
        "x floor",
        "p50 as a multiple of the minimum: a round trip, plus an fdatasync for writes",
        &|row| Some(format!("{:.1}", row.above_floor(&report.floor?)?)),
    );
    add("of limit", "throughput as a fraction of one log's limit at this concurrency", &|row| {
        Some(format!("{:.3}", row.of_limit()?))
    });
    add("payload", "bytes per command", &|row| Some(row.payload.to_string()));
    add("MB/s", "payload written per second, in millions of bytes", &|row| {
        Some(format!("{:.1}", row.megabytes_per_second()))
    });
    add("groups", "groups on each host", &|row| Some(row.groups?.to_string()));
    table.insert_column(usize::MAX, "allocs", "allocations of this process per answer", |index| {
        Some(format!("{:.1}", report.rows[index].allocations_per_answer?))
    });
    if report.has_several_transports() {
        table.insert_column(0, "transport", "the transport between nodes", |index| {
            report.rows[index].transport.clone()
        });
    }

    if let Some(floor) = &report.floor {
        let mut note = format!("machine baseline: round trip {:.1} us", floor.round_trip_us);
        if let Some((before, after)) = floor.sync_us {
            write!(note, ", fdatasync p50 {before:.0} us before and {after:.0} us after")
                .expect("writing to a string does not fail");
            if before.max(after) > 1.5 * before.min(after) {
                note.push_str(": the disk's speed changed, measure again");
            }
        }
        table.notes.insert(0, note);
    }
    table.notes.extend(report.dip.iter().map(dip));

    if report.is_repeated {
        table.notes.extend(measurements.chunk_by(|one, next| one.label == next.label).map(spread));
    }
    table
}

/// Describes the rates of one load's runs.
fn spread(runs: &[Measurement]) -> String {
    let mut rates: Vec<_> = runs.iter().map(|run| run.answers_per_second).collect();
    rates.sort_by(f64::total_cmp);

    let count = rates.len();
    let median = f64::midpoint(rates[(count - 1) / 2], rates[count / 2]);
    format!(
        "{}: the median of {count} runs is {median:.0} answers/s, from {:.0} to {:.0}",
        runs[0].label,
        rates[0],
        rates[count - 1]
    )
}

/// Returns the main columns, with those that tell the rows apart.
pub(crate) fn for_terminal(report: &Report) -> paxos::bench::Report {
    let mut preferred = vec!["transport", "groups"];
    if report.has_several_payloads() {
        preferred.extend(["payload", "MB/s"]);
    }
    preferred.extend([
        "elections",
        "max us",
        "batch",
        "cpu us",
        "allocs",
        "of limit",
        "syncs/cmd",
        "x floor",
    ]);
    table(report).for_terminal(&preferred)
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
