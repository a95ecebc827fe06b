//! Keeps replicas that vote without a state from counting as copies of it.

use paxos_core::ids::{ReplicaId, Time};

use super::offers::REPORT_TIMEOUTS;
use crate::runtime::driver::snapshots::{Deps, Snapshots};
use crate::runtime::driver::{Condition, Leadership};
use crate::runtime::wire::fitness::FitnessReport;

impl Snapshots {
    /// Tells the peers while this replica's state is incomplete or being repaired, and once more
    /// afterwards. Otherwise they would drop its image as soon as its log advances.
    pub(super) fn announce_if_stateless(&mut self, deps: &mut Deps<'_>, now: Time) {
        let needs_state = self.state_wanted_above(deps.env).is_some();
        let announce_at = &mut self.incoming.announce_at;
        if !announce_at.map_or(needs_state, |at| at <= now) {
            return;
        }

        *announce_at = needs_state.then(|| now.after(deps.env.config.election_timeout));
        let peers: Vec<_> = deps.links.connected().collect();
        for peer in peers {
            self.report_fitness(deps, peer, false, now);
        }
    }

    pub(crate) fn recent_report(
        &self,
        leadership: &Leadership,
        peer: ReplicaId,
        now: Time,
    ) -> Option<FitnessReport> {
        leadership.report_within(peer, self.views.timeout * REPORT_TIMEOUTS, now)
    }

    pub(crate) fn is_stateless(&self, leadership: &Leadership, peer: ReplicaId, now: Time) -> bool {
        self.on_disk.is_some()
            && self.recent_report(leadership, peer, now).is_some_and(FitnessReport::is_stateless)
    }

    pub(super) fn report_fitness(&self, deps: &mut Deps<'_>, to: ReplicaId, asks: bool, now: Time) {
        let condition = Condition {
            disk_space: deps.log.disk_space(),
            is_behind: deps.progress.is_behind(),
            replacement: self.replacement(deps.env, now),
            now,
        };
        deps.leadership.send_fitness(deps.env, deps.replica, deps.links, to, asks, condition);
    }

    pub(crate) fn note_report(&mut self, from: ReplicaId, report: FitnessReport) {
        self.views.note_report(from, report.is_stateless());
    }
}
