//! `try-migrations`: lists the rows at which the pending migrations would fail.

use paxos::operations::admin::{Answer, Request, TrialReport};
use serde_json::json;

use crate::args::{OneHost, OneNode, in_group};
use crate::outcome::{Failure, print_line};
use crate::progress;

pub(crate) fn run(target: OneNode) -> Result<(), Failure> {
    let OneNode { node, group, json, timeout } = target;
    let host = OneHost { host: node, json, timeout };
    let report = progress::ask(&host, in_group(group, Request::TryMigrations), |answer| {
        if let Answer::MigrationsTried(report) = answer { Some(report) } else { None }
    })?;

    let objections = objections(&report);
    if json {
        print_line(json!(report));
    } else if !objections.is_empty() {
        report.failures.iter().for_each(print_line);
    } else if report.migrations.is_empty() {
        print_line("nothing to migrate: the release of this node has no pending migration");
    } else {
        print_line(format_args!("all rows pass: {}", report.migrations.join(", ")));
    }

    for warning in report.warnings.iter().filter(|_| !json) {
        print_line(format_args!("warning: {warning}"));
    }

    if objections.is_empty() { Ok(()) } else { Err(Failure::Failed(objections.join("; "))) }
}

fn objections(report: &TrialReport) -> Vec<String> {
    let rows = (report.failed > 0).then(|| {
        format!(
            "rows that would fail: {} ({} listed); correct them or the migration",
            report.failed,
            report.failures.len()
        )
    });
    let raise = report.refusal.as_ref().map(|why| format!("the raise would be refused: {why}"));
    rows.into_iter().chain(raise).collect()
}
