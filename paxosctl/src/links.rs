//! The notes of `status` that say what each link runs on.

use std::collections::{BTreeMap, BTreeSet};

use paxos::operations::admin::StatusReport;

/// The most links that a line names. Their number grows with the square of the members.
const NAMED_MAX: usize = 10;

/// Returns one line for each transport.
pub(crate) fn link_notes<'a>(reports: impl Iterator<Item = &'a StatusReport>) -> Vec<String> {
    let mut by_transport = BTreeMap::<_, BTreeSet<_>>::new();
    for report in reports {
        for link in &report.links {
            let own = report.replica.number();
            let peer = link.peer.number();
            let ends = (own.min(peer), own.max(peer));
            by_transport.entry(&link.transport).or_default().insert(ends);
        }
    }

    let mut notes = Vec::new();
    for (transport, links) in by_transport {
        let first = links.iter().take(NAMED_MAX).map(|(one, other)| format!("{one}-{other}"));
        let mut names: Vec<_> = first.collect();
        if links.len() > NAMED_MAX {
            names.push(format!("and {} more", links.len() - NAMED_MAX));
        }
        notes.push(format!("links on {}: {}", transport.escape_debug(), names.join(", ")));
    }
    notes
}
