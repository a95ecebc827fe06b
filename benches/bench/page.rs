//! Renders a report as a self-contained HTML page.

use std::error::Error;
use std::fmt::Write as _;

use paxos::bench::{Column, Interval};

use crate::plot::{AxisKind, Plot, Scale, Series};
use crate::report::{Report, Row};
use crate::table::table;

const STYLE: &str = "
:root { color-scheme: light }
body { margin: 2rem auto; padding: 0 1rem; max-width: 80rem; color: #222; background: #fff;
  font: 16px/1.5 system-ui, sans-serif }
h1 { font-size: 1.5rem; margin: 0 }
h2 { font-size: 1.1rem; margin: 0 0 .25rem }
p, li { max-width: 48rem }
code { font: 14px ui-monospace, monospace; background: #f3f3f3; padding: .1em .3em }
.wide { overflow-x: auto; margin: 1.5rem 0 }
table { border-collapse: collapse; font-variant-numeric: tabular-nums; font-size: 14px }
th, td { padding: .35rem .5rem; text-align: right; white-space: nowrap; border-bottom: 1px solid #ddd }
th { border-bottom-color: #222 }
.plots { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(30rem, 100%), 1fr)); gap: 2rem }
figure { margin: 0 }
svg { width: 100%; height: auto; display: block }
.legend { list-style: none; display: flex; flex-wrap: wrap; gap: 0 1.2rem; margin: 0; padding: 0; font-size: 14px }
.legend i { display: inline-block; width: 1rem; height: .2rem; margin-right: .4rem; vertical-align: middle }
dl { display: grid; grid-template-columns: max-content 1fr; gap: .1rem 1rem; font-size: 14px }
dt { font-weight: 600 } dd { margin: 0 }
";

pub(crate) fn html(report: &Report) -> Result<String, Box<dyn Error>> {
    let table = table(report);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>bench: {title}</title>\n\
         <style>{STYLE}</style>\n<h1>{title}</h1>\n<p>Measured by <code>bench {arguments}</code></p>\n",
        title = escaped(&report.setting),
        arguments = escaped(&report.arguments),
    );
    page.push_str("<div class=\"wide\"><table>\n<tr>");
    for Column { name, meaning, .. } in table.columns() {
        write!(page, "<th title=\"{}\">{name}</th>", escaped(meaning))?;
    }
    for line in 0..table.columns()[0].cells.len() {
        page.push_str("</tr>\n<tr>");
        for column in table.columns() {
            write!(page, "<td>{}</td>", escaped(&column.cells[line]))?;
        }
    }
    page.push_str("</tr>\n</table></div>\n<div class=\"plots\">\n");
    for plot in plots(report) {
        write!(page, "<figure><h2>{}</h2>{}<ul class=\"legend\">", plot.title, plot.svg()?)?;
        for (place, series) in plot.series.iter().enumerate() {
            let (colour, name) = (Plot::colour(place), escaped(&series.name));
            write!(page, "<li><i style=\"background:{colour}\"></i>{name}</li>")?;
        }
        page.push_str("</ul></figure>\n");
    }
    page.push_str("</div>\n<ul>\n");
    for note in &table.notes {
        writeln!(page, "<li>{}</li>", escaped(note))?;
    }
    page.push_str("</ul>\n<dl>\n");
    for Column { name, meaning, .. } in table.columns() {
        writeln!(page, "<dt>{name}</dt><dd>{}</dd>", escaped(meaning))?;
    }
    page.push_str("</dl>\n</html>\n");
    Ok(page)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn series(name: &str, points: Vec<(f64, f64)>) -> Series {
    Series { name: name.to_owned(), points }
}

fn plot(title: &'static str, x: AxisKind, y: AxisKind, series: Vec<Series>) -> Plot {
    Plot { title, x, y, series, marks: Vec::new(), level: None, has_dots: true }
}

fn load_axis(rows: &[Row]) -> AxisKind {
    let is_open = rows.iter().any(|row| row.measurement.rate.is_some());
    (if is_open { "target requests per second" } else { "clients" }, Scale::Logarithmic)
}

fn over_load(rows: &[Row], of: impl Fn(&Row) -> Option<f64>) -> Vec<(f64, f64)> {
    // Clients and rates cannot share an axis.
    let is_open = rows.iter().any(|row| row.measurement.rate.is_some());
    let load = |row: &Row| {
        if is_open { row.measurement.rate } else { Some(row.measurement.clients as f64) }
    };
    let point = |row: &Row| Some((load(row)?, of(row)?));
    rows.iter().filter_map(point).collect()
}

/// Plots the bytes per second of each load by payload or, with one payload, the answers by load.
/// With several numbers of groups, plots the answers of each load by groups.
pub(crate) fn throughput(report: &Report) -> Plot {
    let rows = &report.rows;
    if report.has_several_groups() {
        let line = |first: &Row| {
            let same = rows.iter().filter(|row| report.load(row) == report.load(first));
            let points = same
                .filter_map(|row| Some((row.groups? as f64, row.measurement.answers_per_second)));
            series(&report.load(first), points.collect())
        };
        let lines = rows.iter().filter(|row| row.groups == rows[0].groups).map(line).collect();
        let y = ("answers per second", Scale::Linear);
        return plot("Throughput", ("groups", Scale::Logarithmic), y, lines);
    }
    if !report.has_several_payloads() {
        let line = |rows: &[Row]| {
            let name = rows[0].transport.as_deref().unwrap_or("answered");
            series(name, over_load(rows, |row| Some(row.measurement.answers_per_second)))
        };
        let lines = rows.chunk_by(|row, next| row.transport == next.transport).map(line).collect();
        let y = ("answers per second", Scale::Linear);
        return plot("Throughput", load_axis(rows), y, lines);
    }
    let line = |first: &Row| {
        let same = rows.iter().filter(|row| report.level(row) == report.level(first));
        let points = same.map(|row| (row.payload.max(1) as f64, row.megabytes_per_second()));
        series(&report.level(first), points.collect())
    };
    let lines = rows.iter().filter(|row| row.payload == rows[0].payload).map(line).collect();
    plot("Throughput", ("bytes per command", Scale::Logarithmic), ("MB/s", Scale::Linear), lines)
}

/// Plots the rate, the mean latency and the longest answer over time, with a line for each load.
fn over_time(report: &Report) -> Vec<Plot> {
    let chart = |title, y, of: fn(&Interval) -> Option<f64>| {
        let line = |row: &Row| {
            let intervals = row.measurement.timeline.iter();
            let points = intervals.filter_map(|interval| Some((interval.seconds, of(interval)?)));
            series(&report.label(row), points.collect())
        };
        let lines = report.rows.iter().map(line).collect();
        Plot { has_dots: false, ..plot(title, ("seconds", Scale::Linear), y, lines) }
    };

    let rate = ("answers per second", Scale::Linear);
    let latency = ("microseconds", Scale::Logarithmic);
    let mut plots = Vec::new();
    // A fault has its own plot of the rate.
    if report.dip.is_none() {
        plots.push(chart("Throughput over time", rate, |at| Some(at.answers_per_second)));
    }
    plots.push(chart("Mean latency over time", latency, |at| at.mean_us));
    plots.push(chart("Longest answer over time", latency, |at| at.max_us));
    plots.retain(|plot| plot.series.iter().any(|line| line.points.len() > 1));
    plots
}

/// Returns the plots for which the report has data.
fn plots(report: &Report) -> Vec<Plot> {
    let rows = &report.rows;
    let mut plots = Vec::new();
    if let Some(dip) = &report.dip {
        plots.push(Plot {
            marks: [Some(dip.struck), dip.mended].into_iter().flatten().collect(),
            has_dots: false,
            ..plot(
                "Throughput around the fault",
                ("seconds", Scale::Linear),
                ("answers per second", Scale::Linear),
                vec![series(&dip.fault, dip.timeline.clone())],
            )
        });
    }
    if rows.len() > 1 {
        plots.push(throughput(report));
    }
    let curve = |row: &Row| series(&report.label(row), row.measurement.curve.clone());
    plots.push(Plot {
        has_dots: false,
        ..plot(
            "Latency",
            ("percentile", Scale::Nines),
            ("microseconds", Scale::Logarithmic),
            rows.iter().map(curve).collect(),
        )
    });
    plots.extend(over_time(report));
    let floor = report.floor.as_ref();
    let above = over_load(rows, |row| row.above_floor(floor?));
    let mut ratios = vec![series("p50 / (round trip + fsync); about 1 is ideal", above)];
    let of_limit = over_load(rows, Row::of_limit);
    if !of_limit.is_empty() {
        ratios.push(series("throughput / limit of one log; about 1 is ideal", of_limit));
    }
    if rows.len() > 1 && floor.is_some() && !report.has_several_payloads() {
        plots.push(Plot {
            level: Some(1.0),
            ..plot("Distance to the floor", load_axis(rows), ("ratio", Scale::Logarithmic), ratios)
        });
    }
    plots
}

#[cfg(test)]
mod tests {
    use paxos::bench::{Latency, Load, Measurement};

    use super::*;
    use crate::fault::Dip;
    use crate::floor::Floor;

    fn row(clients: usize) -> Row {
        let mut latency = Latency::default();
        latency.count = 9;
        latency.p50 = 2.0;

        let mut measurement = Measurement::default();
        measurement.label = Load::closed(clients).to_string();
        measurement.clients = clients;
        measurement.answers_per_second = 1000.0 * clients as f64;
        measurement.writes = Some(latency);
        measurement.curve = vec![(0.0, 1.0), (0.5, 2.0), (0.9, 3.0)];
        measurement.errors = 1;
        measurement.error = Some("<nobody> leads".to_owned());
        Row { commit_limit: Some(10_000.0), ..Row::new(measurement, 1000) }
    }

    #[test]
    fn several_payloads_are_plotted_with_one_line_per_load() {
        let large = |clients| Row { payload: 4000, ..row(clients) };
        let rows = vec![row(1), row(8), large(1), large(8)];
        let plot = throughput(&Report { rows, ..Report::default() });
        let lines: Vec<_> = plot.series.iter().map(|line| line.points.clone()).collect();
        assert_eq!(lines, [[(1000.0, 1.0), (4000.0, 4.0)], [(1000.0, 8.0), (4000.0, 32.0)]]);
        assert!(plot.svg_file().expect("the plot renders").contains("8 clients"));
    }

    #[test]
    fn several_group_counts_are_plotted_with_one_line_per_load() {
        let of = |groups, clients| Row { groups: Some(groups), ..row(clients) };
        let rows = vec![of(1, 1), of(1, 8), of(4, 1), of(4, 8)];
        let report = Report { rows, ..Report::default() };
        let lines: Vec<_> = throughput(&report).series.into_iter().map(|of| of.points).collect();
        assert_eq!(lines, [[(1.0, 1000.0), (4.0, 1000.0)], [(1.0, 8000.0), (4.0, 8000.0)]]);
        assert!(html(&report).expect("the page renders").contains("4 groups, 8 clients"));
    }

    #[test]
    fn pause_is_plotted_with_a_rate_of_zero_and_no_latency() {
        let mut row = row(1);
        for (seconds, rate, max_us) in
            [(1.0, 9.0, Some(5.0)), (2.0, 0.0, None), (3.0, 7.0, Some(1e6))]
        {
            let mut interval = Interval::default();
            interval.seconds = seconds;
            interval.answers_per_second = rate;
            interval.mean_us = max_us.and(Some(2.0));
            interval.max_us = max_us;
            row.measurement.timeline.push(interval);
        }
        let report = Report { rows: vec![row], ..Report::default() };

        let plots = over_time(&report);
        assert_eq!(plots[0].series[0].points, [(1.0, 9.0), (2.0, 0.0), (3.0, 7.0)]);
        assert_eq!(plots[1].series[0].points, [(1.0, 2.0), (3.0, 2.0)]);
        assert_eq!(plots[2].series[0].points, [(1.0, 5.0), (3.0, 1e6)]);
        assert_eq!(html(&report).expect("the page renders").matches("over time</h2>").count(), 3);
    }

    #[test]
    fn page_has_every_plot_and_no_external_resources() {
        let mut report = Report {
            setting: "3 nodes".to_owned(),
            arguments: "--clients 1,8".to_owned(),
            floor: Some(Floor { round_trip_us: 10.0, sync_us: None }),
            rows: vec![row(1), row(8)],
            ..Report::default()
        };
        let page = html(&report).expect("the page renders");
        assert_eq!(page.matches("<svg").count(), 3);
        assert!(page.contains("&lt;nobody&gt; leads"));
        for from_elsewhere in ["src=", "href=", "<script", "@import", "url("] {
            assert!(!page.contains(from_elsewhere), "{from_elsewhere}");
        }
        report.dip = Some(Dip {
            fault: "it breaks".to_owned(),
            struck: 1.0,
            mended: None,
            usual: 9.0,
            least: 0.0,
            silence_ms: 1.0,
            had_effect: true,
            recovered_ms: Some(2.0),
            timeline: vec![(0.1, 9.0), (1.1, 0.0)],
        });
        report.rows.truncate(1);
        let page = html(&report).expect("the page renders");
        assert_eq!(page.matches("<svg").count(), 2);
    }
}
