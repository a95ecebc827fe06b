//! Formats the final report.

use std::fmt::Write as _;
use std::time::Duration;

use crate::checker::Findings;
use crate::cluster::Cluster;
use crate::driver::{EpisodeRecord, Run};
use crate::fault::Fault;
use crate::history::{Operation, Outcome};

/// Operation counts, by outcome.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct OutcomeCounts {
    pub(crate) succeeded: u64,
    pub(crate) rejected: u64,
    pub(crate) unknown: u64,
}

pub(crate) fn count<'a>(history: impl IntoIterator<Item = &'a Operation>) -> OutcomeCounts {
    let mut ends = OutcomeCounts::default();
    for operation in history {
        match operation.outcome {
            Outcome::Rejected(_) => ends.rejected += 1,
            Outcome::Unknown => ends.unknown += 1,
            Outcome::Done | Outcome::Value(_) | Outcome::Integer(_) => ends.succeeded += 1,
        }
    }
    ends
}

/// Returns the longest gap between successes that overlaps a time span, in nanoseconds.
fn longest_gap(successes: &[u64], (start, end): (u64, u64)) -> u64 {
    let first = successes.partition_point(|at| *at <= start).saturating_sub(1);
    let last = (successes.partition_point(|at| *at < end) + 1).min(successes.len());
    let within = successes.get(first..last).unwrap_or_default();
    within.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

/// Formats the results of a run.
pub(crate) fn text(run: &Run, findings: &Findings, cluster: &Cluster) -> String {
    let mut successes: Vec<_> = run
        .history
        .iter()
        .filter(|operation| !matches!(operation.outcome, Outcome::Rejected(_) | Outcome::Unknown))
        .map(|operation| operation.end)
        .filter(|end| *end <= run.healed)
        .collect();
    successes.sort_unstable();
    let mut text = String::from(
        "fault        episodes       ok  rejected  unknown  longest gap   when alone\n",
    );
    for fault in Fault::ALL {
        let struck = |past: &&EpisodeRecord| past.faults.contains(&fault);
        let episodes: Vec<_> = run.episodes.iter().filter(struck).collect();
        if episodes.is_empty() {
            continue;
        }
        let during = |operation: &&Operation| {
            episodes.iter().any(|past| (past.start..past.end).contains(&operation.end))
        };
        let ends = count(run.history.iter().filter(during));
        let gap = |past: &&EpisodeRecord| longest_gap(&successes, (past.start, past.end));
        let alone = episodes.iter().filter(|past| past.faults.len() == 1);
        let gaps = (episodes.iter().map(gap).max(), alone.map(gap).max());
        row(&mut text, fault.name(), episodes.len(), ends, gaps);
    }
    let gap = longest_gap(&successes, (0, run.healed));
    row(&mut text, "all", run.episodes.len(), count(&run.history), (Some(gap), None));
    let tally = cluster.proxy.tally();
    let write = writeln!(
        text,
        "an episode may combine several faults\n\
         packets: {} forwarded, {} cut, {} lost, {} duplicated, {} reordered, {} delayed, {} \
         overflowed\n\
         {} kill -9, {} pauses ({} of the leader), {} exits after a failed write or fsync, {} \
         disks reported full\n\
         operations that succeeded during faults: {}",
        tally.forwarded,
        tally.cut,
        tally.lost,
        tally.duplicated,
        tally.reordered,
        tally.delayed,
        tally.overflowed,
        run.kills,
        run.pauses,
        run.leader_pauses,
        run.expected_exits,
        run.full_disks,
        run.succeeded_stressed,
    );
    write.expect("writing to a string does not fail");
    let agreement = run.agreement.as_deref().unwrap_or("none");
    let write = writeln!(
        text,
        "final state of the replicas: {agreement}\n\
         keys checked: {}, the largest with {} operations; wrong: {}, undecided: {}",
        findings.keys, findings.largest, findings.wrong, findings.undecided
    );
    write.expect("writing to a string does not fail");
    text
}

/// Appends one row. `gaps` holds the longest gap in any episode with this fault, and the longest in
/// an episode with no other fault.
fn row(
    text: &mut String,
    name: &str,
    episodes: usize,
    ends: OutcomeCounts,
    gaps: (Option<u64>, Option<u64>),
) {
    let OutcomeCounts { succeeded, rejected, unknown } = ends;
    let seconds = |gap: Option<u64>| {
        let shown = |gap| format!("{:.2} s", Duration::from_nanos(gap).as_secs_f64());
        gap.map_or_else(|| "-".to_owned(), shown)
    };
    let (gap, alone) = (seconds(gaps.0), seconds(gaps.1));
    let line = format!(
        "{name:<12} {episodes:>8} {succeeded:>8} {rejected:>9} {unknown:>8} {gap:>12} {alone:>12}\n"
    );
    text.push_str(&line);
}
