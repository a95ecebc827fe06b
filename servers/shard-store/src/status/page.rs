//! Renders a [`Report`] as HTML. All variable text passes through [`escape`].

use core::time::Duration;

use bytesize::ByteSize;

use super::report::{MergeRow, Report, State};
use crate::shard::Usage;
use crate::vitals::Vitals;
use crate::{HostRow, Overview, ShardRow, SplitRow};

const STYLE: &str = include_str!("style.css");
const REFRESH_SECONDS: u32 = 2;
/// The columns that are aligned to the right.
const QUANTITIES: [&str; 7] =
    ["Keys", "Size", "Locks", "Requests/s", "Failures/s", "Median", "99th percentile"];

enum Cell {
    Text(String),
    Key(String),
    /// Text that needs the operator's attention.
    Problem(String),
    List(Vec<Cell>),
}

impl Cell {
    fn html(&self) -> String {
        match self {
            Self::Text(text) => escape(text),
            Self::Key(key) => format!("<code>{}</code>", escape(key)),
            Self::Problem(text) => format!("<strong>{}</strong>", escape(text)),
            Self::List(cells) => cells.iter().map(Self::html).collect::<Vec<_>>().join(", "),
        }
    }
}

fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

fn text(value: impl ToString + Copy) -> Cell {
    Cell::Text(value.to_string())
}

fn host_list(hosts: &[u16]) -> String {
    hosts.iter().map(u16::to_string).collect::<Vec<_>>().join(", ")
}

/// Escapes the content of an element. The page has no variable attributes.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

pub(super) fn render(report: &Report, refreshes: bool) -> String {
    let title =
        report.overview.own.map_or("shard-store: waiting to join a cluster".to_owned(), |id| {
            format!("shard-store: host {id}")
        });
    let (refresh, toggle) = if refreshes {
        let refresh = format!(r#"<meta http-equiv="refresh" content="{REFRESH_SECONDS}">"#);
        (refresh, r#"<a href="paused">Pause updates</a>"#)
    } else {
        (String::new(), r#"<a href="details">Resume updates</a>"#)
    };

    let (class, state) = match report.verdict.state {
        State::Healthy => ("healthy", "Healthy"),
        State::Degraded => ("degraded", "Degraded"),
        State::PartlyDown => ("down", "Partly down"),
        State::Down => ("down", "Down"),
    };
    let reason = escape(&report.verdict.reason);
    let summary = summary(report);
    let sections = sections(report);

    format!(
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
{refresh}
<title>{title}</title>
<style>{STYLE}</style>
</head>
<body>
<main>
<h1>{title}</h1>
<p class="verdict {class}" role="status"><b>{state}:</b> {reason}.</p>
<p>{summary}
{toggle} &middot; <a href="./">Members and problems</a> &middot; <a href="status.json">JSON</a></p>
{sections}</main>
</body>
</html>
"#
    )
}

fn summary(report: &Report) -> String {
    let Overview { hosts, shards, .. } = &report.overview;
    let reachable = hosts.iter().filter(|host| host.is_reachable).count();
    let serving = shards.iter().filter(|shard| report.outage(shard).is_none()).count();
    let mut sentences = vec![
        format!("Reachable hosts: {reachable} of {}.", hosts.len()),
        format!("Serving shards: {serving} of {}.", shards.len()),
    ];

    if let Some(usages) = shards.iter().map(|shard| shard.usage).collect::<Option<Vec<_>>>() {
        let keys: usize = usages.iter().map(|usage| usage.keys).sum();
        let bytes = size(usages.iter().map(|usage| usage.bytes as u64).sum());
        sentences.push(format!("Keys: {keys}, in {bytes}."));
    }

    sentences.push(format!("Cluster level: {}.", report.level));
    if report.skipped_seconds > 0 {
        let skipped = humantime::format_duration(Duration::from_secs(report.skipped_seconds));
        sentences.push(format!("Skipped time: {skipped}."));
    }
    sentences.join(" ")
}

fn sections(report: &Report) -> String {
    let Overview { hosts, shards, splits, .. } = &report.overview;
    let host_columns = ["Host", "Address", "Reachable", "Clock guard"];
    let load_columns = ["Host", "Requests/s", "Failures/s", "Median", "99th percentile"];
    let shard_columns =
        ["Shard", "State", "From", "Before", "Leader", "Voters", "Keys", "Size", "Locks"];

    [
        section("Hosts", host_columns, hosts.iter().map(host_row)),
        section(
            "Load in the last second",
            load_columns,
            report.vitals.iter().map(|(id, vitals)| load_row(*id, vitals)),
        ),
        section(
            "Splits in progress",
            ["New shard", "Source", "From"],
            splits.iter().map(split_row),
        ),
        section(
            "Merges in progress",
            ["Shard", "Into", "From"],
            report.merges.iter().map(merge_row),
        ),
        section(
            "Moves in progress",
            ["Shard", "Voters", "Target"],
            shards.iter().filter_map(move_row),
        ),
        section("Shards", shard_columns, shards.iter().map(|shard| shard_row(report, shard))),
    ]
    .concat()
}

fn host_row(host: &HostRow) -> [Cell; 4] {
    let yes = text(if host.is_draining { "yes, draining" } else { "yes" });
    let (reachable, clock) = match (host.is_reachable, &host.clock_fault) {
        (false, _) => (Cell::Problem("no".into()), text("unknown")),
        (true, Some(fault)) => (yes, Cell::Problem(fault.clone())),
        (true, None) => (yes, text("ok")),
    };

    [text(host.id), text(&host.address), reachable, clock]
}

fn load_row(id: u16, vitals: &Vitals) -> [Cell; 5] {
    let traffic = vitals.traffic;
    let millis = |micros: u64| match micros {
        ..10_000 => Cell::Text(format!("{}.{:02} ms", micros / 1000, micros % 1000 / 10)),
        _ => Cell::Text(format!("{} ms", micros / 1000)),
    };
    let failures = match traffic.failures_per_second {
        0 => text(0),
        rate => Cell::Problem(rate.to_string()),
    };

    [
        text(id),
        text(traffic.requests_per_second),
        failures,
        traffic.median_micros.map_or(text("idle"), millis),
        traffic.p99_micros.map_or(text("idle"), millis),
    ]
}

fn merge_row(merge: &MergeRow) -> [Cell; 3] {
    [text(merge.source), text(merge.target), Cell::Key(merge.start.clone())]
}

fn split_row(split: &SplitRow) -> [Cell; 3] {
    let source = split.source.map_or(text("none (new cluster)"), text);
    [text(split.target), source, Cell::Key(split.start.clone())]
}

fn move_row(shard: &ShardRow) -> Option<[Cell; 3]> {
    let voters = host_list(&shard.voters);
    let target = host_list(shard.moving_to.as_ref()?);
    Some([text(shard.group), Cell::Text(voters), Cell::Text(target)])
}

fn shard_row(report: &Report, shard: &ShardRow) -> [Cell; 9] {
    let usage = |field: fn(Usage) -> usize| shard.usage.map(field).map_or(text("unknown"), text);
    let voter = |id: &u16| {
        if report.is_reachable(*id) { text(id) } else { Cell::Problem(format!("{id} (down)")) }
    };
    let mut voters: Vec<_> = shard.voters.iter().map(voter).collect();
    if shard.is_degraded() {
        voters.push(Cell::Problem(format!("only {} of {}", voters.len(), shard.replicas)));
    }

    [
        text(shard.group),
        report.outage(shard).map_or(text("serving"), |reason| Cell::Problem(reason.into())),
        Cell::Key(shard.start.clone()),
        shard.end.clone().map_or(text("the end"), Cell::Key),
        shard.leader.map_or(Cell::Problem("none".into()), text),
        Cell::List(voters),
        usage(|usage| usage.keys),
        shard.usage.map_or(text("unknown"), |usage| Cell::Text(size(usage.bytes as u64))),
        usage(|usage| usage.locks),
    ]
}

/// Renders a heading and a table whose first column names each row, or nothing without rows.
fn section<const N: usize>(
    title: &'static str,
    columns: [&'static str; N],
    rows: impl Iterator<Item = [Cell; N]>,
) -> String {
    let classes =
        columns.map(|name| if QUANTITIES.contains(&name) { r#" class="number""# } else { "" });
    let render_cell = |(column, cell): (usize, &Cell)| {
        let content = cell.html();
        match column {
            0 => format!(r#"<th scope="row">{content}</th>"#),
            _ => format!("<td{}>{content}</td>", classes[column]),
        }
    };

    let render_row = |row: [Cell; N]| {
        format!("<tr>{}</tr>\n", row.iter().enumerate().map(render_cell).collect::<String>())
    };
    let body: String = rows.map(render_row).collect();
    let id = title.to_lowercase().replace(' ', "-");
    let heading = format!(r#"<h2 id="{id}">{title}</h2>"#);
    if body.is_empty() {
        return String::new();
    }

    let header = |(name, class)| format!(r#"<th scope="col"{class}>{name}</th>"#);
    let head: String = columns.into_iter().zip(classes).map(header).collect();
    format!(
        r#"<section>{heading}<table aria-labelledby="{id}">
<thead><tr>{head}</tr></thead>
<tbody>
{body}</tbody></table></section>
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_problems_splits_and_moves_with_all_text_escaped() {
        let host = |id, is_reachable| HostRow {
            id,
            address: "<i>address".into(),
            is_reachable,
            is_draining: true,
            replicas: 1,
            leaders: 0,
            clock_fault: Some("<i>skewed".into()),
        };

        let shard = ShardRow {
            group: 7,
            start: "<i>&amp;".into(),
            end: Some("<i>end".into()),
            leader: None,
            voters: vec![1, 2, 3],
            replicas: 5,
            moving_to: Some(vec![1, 2, 4]),
            usage: None,
        };

        let overview = Overview {
            own: Some(1),
            hosts: vec![host(1, true), host(2, false)],
            shards: vec![shard],
            splits: vec![SplitRow { source: Some(7), target: 8, start: "<i>split".into() }],
        };

        let vitals = Vitals::default();
        let report = Report { overview, vitals: [(1, vitals)].into(), ..Report::default() };

        let page = render(&Report { verdict: report.judge(), ..report }, true);
        for expected in [
            "<b>Down:</b> 1 of 1 shards cannot serve (no quorum).",
            "Reachable hosts: 1 of 2. Serving shards: 0 of 1.",
            "<strong>&lt;i&gt;skewed</strong>",
            "<strong>no</strong>",
            "<td>yes, draining</td>",
            "1, <strong>2 (down)</strong>, <strong>3 (down)</strong>, <strong>only 3 of 5<",
            "8</th><td>7</td><td><code>&lt;i&gt;split</code>",
            "7</th><td>1, 2, 3</td><td>1, 2, 4</td>",
            "<code>&lt;i&gt;&amp;amp;</code>",
            "http-equiv=\"refresh\"",
        ] {
            assert!(page.contains(expected), "{expected} is not in {page}");
        }
        assert!(!page.contains("<i>"), "{page}");
    }

    #[test]
    fn a_host_without_a_cluster_says_so_and_a_paused_page_does_not_reload() {
        let page = render(&Report::default(), false);
        assert!(
            page.contains("waiting to join a cluster") && !page.contains("http-equiv"),
            "{page}"
        );
    }
}
