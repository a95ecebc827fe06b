//! Joins the metrics of all parts into one page.

use std::collections::BTreeSet;

use crate::operations::admin::HealthReport;
use crate::service::control::certificates;
use crate::service::server::Parts;
use crate::types::metrics::{MetricKind, Page};

impl Parts {
    pub(crate) fn prometheus(&self) -> String {
        let state = &self.state;
        let mut page = gauges(&state.report());
        page.merge(certificates::metrics(state.endpoint.credentials()));

        // A host's totals come first, so that they replace the main group's metrics of the same name.
        if let Some(groups) = state.catalog_groups() {
            page.merge(groups.metrics());
        }
        if let Some(main) = state.node().filter(|_| !state.is_host) {
            page.merge(main.access().metrics_page(main.identity));
        }

        if state.node().is_some() {
            page.merge(self.leader_tasks.metrics());
        }
        if let Some(groups) = state.groups.get() {
            page.merge(groups.damage_metrics());
        }
        page.merge(self.routing.feed_metrics());
        page.merge(self.backups.metrics());
        self.metric_sources.append_to(&mut page);
        page.to_string() + self.application_metrics.borrow().as_str()
    }
}

/// Renders the gauges of the report. They have no `replica` label, which an empty node lacks.
fn gauges(report: &HealthReport) -> Page {
    let mut page = Page::default();
    let problems: BTreeSet<_> =
        report.problems.iter().map(|problem| (&problem.name, problem.severity)).collect();
    if !problems.is_empty() {
        let metric = page.metric("paxos_problem", MetricKind::Gauge, "1 for each current problem.");
        for (name, severity) in problems {
            metric.sample(&[("name", name), ("severity", &severity.to_string())], 1);
        }
    }

    for (name, help, value) in [
        ("paxos_can_stop", "Whether the other voters serve without it.", report.can_stop),
        ("paxos_ready", "Whether the node serves requests.", report.ready),
    ] {
        page.gauge(name, help, u8::from(value));
    }
    page
}
