//! The metrics of the scrub and of repairs.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::service::groups::Groups;
use crate::types::metrics::{MetricKind, Page};

/// Where damage is.
#[derive(Clone, Copy)]
pub(super) enum Place {
    Log,
    Snapshot,
    State,
}

const PLACE_NAMES: [&str; 3] = ["log", "snapshot", "state"];

#[derive(Default)]
pub(crate) struct DamageMeters {
    pub(super) scrubbed_bytes: AtomicU64,
    pub(super) passes: AtomicU64,
    pub(super) last_pass_seconds: AtomicU64,
    pub(super) fetched_bytes: AtomicU64,
    found: [AtomicU64; 3],
    repaired: [AtomicU64; 3],
}

impl DamageMeters {
    pub(super) fn count_found(&self, place: Place) {
        self.found[place as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_repaired(&self, place: Place) {
        self.repaired[place as usize].fetch_add(1, Ordering::Relaxed);
    }
}

impl Groups {
    pub(crate) fn damage_metrics(&self) -> Page {
        let meters = &self.damage_meters;
        let load = |value: &AtomicU64| value.load(Ordering::Relaxed);
        let mut page = Page::default().with_label("replica", &self.host.id().number().to_string());

        for (name, help, value) in [
            ("paxos_scrub_bytes_total", "Bytes that the scrub has read.", &meters.scrubbed_bytes),
            ("paxos_scrub_passes_total", "Completed passes of the scrub.", &meters.passes),
            (
                "paxos_damage_fetched_bytes_total",
                "Bytes fetched to repair parts of states.",
                &meters.fetched_bytes,
            ),
        ] {
            page.counter(name, help, load(value));
        }
        page.gauge(
            "paxos_scrub_last_pass_timestamp_seconds",
            "When the scrub last completed a pass, or 0.",
            load(&meters.last_pass_seconds),
        );

        for (name, help, counts) in [
            ("paxos_damage_found_total", "Damaged files or states.", &meters.found),
            (
                "paxos_damage_repaired_total",
                "Those that were repaired or replaced.",
                &meters.repaired,
            ),
        ] {
            let metric = page.metric(name, MetricKind::Counter, help);
            for (place, count) in PLACE_NAMES.into_iter().zip(counts) {
                metric.sample(&[("place", place)], load(count));
            }
        }
        page
    }
}
