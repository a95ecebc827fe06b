//! Renders an [`Overview`] as HTML. All variable text passes through [`escape`].

use crate::shard::Usage;
use crate::{HostRow, Overview, ShardRow, SplitRow};

const STYLE: &str = include_str!("style.css");
const REFRESH_SECONDS: u32 = 2;
/// The columns that are aligned to the right.
const QUANTITIES: [&str; 5] = ["Replicas", "Leaders", "Keys", "Bytes", "Locks"];

enum Cell {
    Text(String),
    Key(String),
    /// Text that needs the operator's attention.
    Problem(String),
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

pub(super) fn render(overview: &Overview, refreshes: bool) -> String {
    let Overview { own, hosts, shards, splits } = overview;
    let title = own.map_or("shard-store: waiting to join a cluster".to_owned(), |id| {
        format!("shard-store: host {id}")
    });
    let (refresh, toggle) = if refreshes {
        let refresh = format!(r#"<meta http-equiv="refresh" content="{REFRESH_SECONDS}">"#);
        (refresh, r#"<a href="paused">Pause updates</a>"#)
    } else {
        (String::new(), r#"<a href="./">Resume updates</a>"#)
    };

    let reachable = hosts.iter().filter(|host| host.is_reachable).count();
    let led = shards.iter().filter(|shard| shard.leader.is_some()).count();
    let degraded = match shards.iter().filter(|shard| shard.is_degraded()).count() {
        0 => String::new(),
        count => format!(" <strong>Degraded shards, with too few voters: {count}.</strong>"),
    };

    let under_replicated = match overview.under_replicated() {
        0 => String::new(),
        count => format!(" <strong>Shards with an unreachable voter: {count}.</strong>"),
    };

    let host_count = hosts.len();
    let shard_count = shards.len();
    let host_columns = ["Host", "Address", "Reachable", "Replicas", "Leaders", "Clock guard"];
    let shard_columns = ["Shard", "From", "Before", "Leader", "Voters", "Keys", "Bytes", "Locks"];
    let sections = [
        section("Hosts", host_columns, hosts.iter().map(host_row)),
        section(
            "Splits in progress",
            ["New shard", "Source", "From"],
            splits.iter().map(split_row),
        ),
        section(
            "Moves in progress",
            ["Shard", "Voters", "Target"],
            shards.iter().filter_map(move_row),
        ),
        section("Shards", shard_columns, shards.iter().map(shard_row)),
    ]
    .concat();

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
<p>Reachable hosts: {reachable} of {host_count}. Shards with a leader: {led} of {shard_count}.{degraded}{under_replicated}
{toggle} &middot; <a href="status.json">JSON</a></p>
{sections}</main>
</body>
</html>
"#
    )
}

fn host_row(host: &HostRow) -> [Cell; 6] {
    let yes = text(if host.is_draining { "yes, draining" } else { "yes" });
    let (reachable, clock) = match (host.is_reachable, &host.clock_fault) {
        (false, _) => (Cell::Problem("no".into()), text("unknown")),
        (true, Some(fault)) => (yes, Cell::Problem(fault.clone())),
        (true, None) => (yes, text("ok")),
    };
    [text(host.id), text(&host.address), reachable, text(host.replicas), text(host.leaders), clock]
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

fn shard_row(shard: &ShardRow) -> [Cell; 8] {
    let usage = |field: fn(Usage) -> usize| shard.usage.map(field).map_or(text("unknown"), text);
    let count = shard.voters.len();
    let voters = host_list(&shard.voters);
    let voters = if shard.is_degraded() {
        Cell::Problem(format!("{voters} (only {count} of {})", shard.replicas))
    } else {
        Cell::Text(voters)
    };

    [
        text(shard.group),
        Cell::Key(shard.start.clone()),
        shard.end.clone().map_or(text("the end"), Cell::Key),
        shard.leader.map_or(Cell::Problem("none".into()), text),
        voters,
        usage(|usage| usage.keys),
        usage(|usage| usage.bytes),
        usage(|usage| usage.locks),
    ]
}

/// Renders a heading and a table whose first column names each row.
fn section<const N: usize>(
    title: &'static str,
    columns: [&'static str; N],
    rows: impl Iterator<Item = [Cell; N]>,
) -> String {
    let classes =
        columns.map(|name| if QUANTITIES.contains(&name) { r#" class="number""# } else { "" });
    let render_cell = |(column, cell): (usize, &Cell)| {
        let content = match cell {
            Cell::Text(text) => escape(text),
            Cell::Key(key) => format!("<code>{}</code>", escape(key)),
            Cell::Problem(text) => format!("<strong>{}</strong>", escape(text)),
        };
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
        return format!("<section>{heading}<p>None.</p></section>\n");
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

        let page = render(&overview, true);
        for expected in [
            "Reachable hosts: 1 of 2. Shards with a leader: 0 of 1. <strong>Degraded shards",
            "<strong>&lt;i&gt;skewed</strong>",
            "Shards with an unreachable voter: 1.",
            "<strong>no</strong>",
            "<td>yes, draining</td>",
            "<strong>1, 2, 3 (only 3 of 5)</strong>",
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
        let page = render(&Overview::default(), false);
        assert!(
            page.contains("waiting to join a cluster") && !page.contains("http-equiv"),
            "{page}"
        );
    }
}
