//! Everything that the status page shows, and the verdict that follows from it.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::vitals::Vitals;
use crate::{Environment as _, Hosted, Overview, ShardRow, key, overview};

/// The state of the cluster in one word.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Healthy,
    /// Every shard serves, but something needs attention.
    Degraded,
    PartlyDown,
    #[default]
    Down,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Verdict {
    pub(super) state: State,
    pub(super) reason: String,
}

#[derive(Debug, Serialize)]
pub(super) struct MergeRow {
    pub(super) source: u64,
    pub(super) target: u64,
    pub(super) start: String,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) verdict: Verdict,
    #[serde(flatten)]
    pub(super) overview: Overview,
    pub(super) merges: Vec<MergeRow>,
    /// By host. Those that are unreachable or have yet to report have none.
    pub(super) vitals: BTreeMap<u16, Vitals>,
    pub(super) level: u32,
    pub(super) skipped_seconds: u64,
}

impl Report {
    pub(super) fn collect(hosted: &Hosted) -> Self {
        let map = hosted.store().map();
        let merges = map.merges().filter(|merge| !merge.is_published).map(|merge| MergeRow {
            source: merge.source.number(),
            target: merge.target.number(),
            start: key::describe(&merge.span.start),
        });

        let mut report = Self {
            verdict: Verdict::default(),
            overview: hosted.overview(),
            merges: merges.collect(),
            vitals: overview::vitals(hosted.service()),
            level: hosted.service().level(),
            skipped_seconds: hosted.store().environment().skipped().as_secs(),
        };
        report.remove_data();
        Self { verdict: report.judge(), ..report }
    }

    /// Anyone may read the status port, and the boundaries of shards are users' keys.
    fn remove_data(&mut self) {
        let Overview { shards, splits, .. } = &mut self.overview;
        let of_shards =
            shards.iter_mut().flat_map(|row| row.end.iter_mut().chain([&mut row.start]));
        let of_splits = splits.iter_mut().map(|row| &mut row.start);
        let of_merges = self.merges.iter_mut().map(|row| &mut row.start);
        of_shards.chain(of_splits).chain(of_merges).for_each(key::withhold_name);
    }

    pub(super) fn is_reachable(&self, id: u16) -> bool {
        self.overview.hosts.iter().any(|host| host.id == id && host.is_reachable)
    }

    /// Returns the reason why a shard does not serve.
    pub(super) fn outage(&self, shard: &ShardRow) -> Option<&'static str> {
        let reachable = shard.voters.iter().filter(|voter| self.is_reachable(**voter)).count();
        let mut ahead = self.vitals.values().flat_map(|vitals| &vitals.shards_ahead);
        if reachable * 2 <= shard.voters.len() {
            Some("no quorum")
        } else if shard.leader.is_none() {
            Some("no leader")
        } else {
            ahead.any(|(group, _)| *group == shard.group).then_some("clock ahead")
        }
    }

    pub(super) fn judge(&self) -> Verdict {
        let Overview { hosts, shards, .. } = &self.overview;
        let outages: Vec<_> = shards.iter().filter_map(|shard| self.outage(shard)).collect();
        let reachable = || hosts.iter().filter(|host| host.is_reachable);
        let problems = |id| self.vitals.get(&id).into_iter().flat_map(|vitals| &vitals.problems);

        let (state, reason) = if shards.is_empty() {
            (State::Down, "this host has no map of the shards yet".to_owned())
        } else if let Some(first) = outages.first() {
            let state = if outages.len() == shards.len() { State::Down } else { State::PartlyDown };
            (state, format!("{} of {} shards cannot serve ({first})", outages.len(), shards.len()))
        } else if reachable().all(|host| host.clock_fault.is_some()) {
            (State::Down, "every host refuses requests because of its clock".to_owned())
        } else if reachable()
            .all(|host| problems(host.id).any(paxos::operations::status::Problem::is_unready))
        {
            (State::Down, "no host is ready".to_owned())
        } else if let Some(host) = hosts.iter().find(|host| !host.is_reachable) {
            (State::Degraded, format!("all shards serve, but host {} is unreachable", host.id))
        } else if self.overview.under_replicated() > 0 || shards.iter().any(ShardRow::is_degraded) {
            (State::Degraded, "all shards serve, but some have too few voters".to_owned())
        } else if let Some(host) = reachable()
            .find(|host| host.clock_fault.is_some() || problems(host.id).next().is_some())
        {
            (State::Degraded, format!("host {} reports a problem", host.id))
        } else {
            (State::Healthy, "all hosts are up and all shards serve".to_owned())
        };
        Verdict { state, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HostRow;

    /// Judges four hosts, of which the first `reachable` are up, and the first leads both shards.
    fn state(reachable: u16, clock_fault: Option<&str>) -> State {
        let host = |id| HostRow {
            id,
            address: String::new(),
            is_reachable: id <= reachable,
            is_draining: false,
            replicas: 0,
            leaders: 0,
            clock_fault: clock_fault.map(Into::into),
        };
        let shard = |voters| ShardRow {
            group: 2,
            start: String::new(),
            end: None,
            leader: Some(1),
            voters,
            replicas: 3,
            moving_to: None,
            usage: None,
        };

        let hosts = (1..=4).map(host).collect();
        let shards = vec![shard(vec![1, 2, 3]), shard(vec![1, 3, 4])];
        let overview = Overview { hosts, shards, ..Overview::default() };
        Report { overview, ..Report::default() }.judge().state
    }

    #[test]
    fn verdict_follows_quorums_and_clocks_even_if_a_host_claims_to_lead() {
        let states = [4, 3, 2, 1].map(|reachable| state(reachable, None));
        assert_eq!(states, [State::Healthy, State::Degraded, State::PartlyDown, State::Down]);
        assert_eq!(state(4, Some("skewed")), State::Down);
    }
}
