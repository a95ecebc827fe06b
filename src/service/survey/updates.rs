//! Exchanges readiness and recent activity with the other members, whether or not anyone looks.
//!
//! Heartbeats show only that a member votes. Health must also know whether it answers, and the charts
//! need its share of the work after it has stopped.

use core::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use paxos_core::ids::{ReplicaId, Slot};
use tokio::time::timeout;

use crate::runtime::switch::Switch;
use crate::service::control::calls;
use crate::service::groups::Groups;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::protocol::message::decode;
use crate::service::protocol::own_report::{OwnReport, Run, Update};
use crate::service::survey::asking::request_for;
use crate::service::survey::picture::{Route, route};
use crate::service::survey::reports::keeps_up;
use crate::service::survey::{Surveyor, run_of};

/// The pause between two rounds. It grows with the groups, because an update adds up their counters.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_PER_GROUP: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_secs(5);

impl Surveyor {
    /// Tells health which members are ready, and which keep up behind a broken link.
    pub(super) async fn keep_exchanging_updates(&self, node: &AnyReplica, groups: &Groups) {
        let switch = &groups.host.resources().switch;
        let mut is_closing = false;
        while !is_closing {
            let applied = node.access().applied();
            let pause = PAUSE + PAUSE_PER_GROUP * groups.host.nodes().len() as u32;
            // A node that shuts down sends its last second of activity.
            is_closing = timeout(pause.min(PAUSE_MAX), self.state.closing()).await.is_ok();

            let own = run_of(node);
            let mut members: Vec<_> = node.membership().members().map(|member| member.id).collect();
            members.retain(|member| *member != own.replica);
            let update = self.update(own, None);
            let asked = members.iter().map(|id| self.exchange(switch, &update, *id, applied));
            let relayed = join_all(asked).await.into_iter().flatten().collect();

            // A node that answers nothing takes no answer away when it stops.
            let is_ready = self.state.health().is_ready();
            members.retain(|member| is_ready && self.measured().unready.contains(member));
            groups.set_peers(relayed, members);
        }
    }

    /// Returns `member`, if only a neighbour reaches it, and it keeps up and has applied `slot`.
    async fn exchange(
        &self,
        switch: &Switch,
        update: &Update,
        member: ReplicaId,
        slot: Slot,
    ) -> Option<ReplicaId> {
        let wants_all = !self.measured().in_touch.remove(&member);
        let own = update.own.run;
        let (Route::Call(host), limit) = route(&switch.links(), own.replica, member) else {
            return None;
        };

        let mut request = request_for(member).to_vec();
        ciborium::into_writer(&Update { wants_all, ..update.clone() }, &mut request).ok()?;
        let reply = calls::call(switch, host, calls::SURVEY, request.into(), limit).await.ok()?;
        if let Ok(update) = decode(&reply) {
            self.keep_update(own, update);
            self.measured().in_touch.insert(member);
            return None;
        }

        // A neighbour passes the request on without the update, so the reply is a report.
        let report: OwnReport = decode(&reply).ok()?;
        self.keep_report(own, &report);
        let is_current = keeps_up(&report.node.health) && report.node.status.applied >= slot;
        (host != member && is_current).then_some(member)
    }

    /// Keeps a member's update, and returns this node's.
    pub(super) fn answer_update(&self, own: Run, update: Update) -> Option<Bytes> {
        let lacking = update.wants_all.then_some(update.own.run);
        self.keep_update(own, update);

        let mut bytes = Vec::new();
        ciborium::into_writer(&self.update(own, lacking), &mut bytes).ok()?;
        Some(bytes.into())
    }

    /// Returns this node's update, with the whole history if a member lacks that.
    fn update(&self, own: Run, lacking: Option<Run>) -> Update {
        let is_ready = self.state.health().is_ready();
        let now = lacking.and(self.state.node()).map(|node| node.access().now());
        let measured = self.measure();
        let ended = lacking.map(|asker| measured.history.ended_shares(asker, self.began.elapsed()));
        Update {
            is_ready,
            wants_all: false,
            own: measured.history.own_share(own, lacking.is_some()),
            ended: ended.unwrap_or_default(),
            events: now.map_or_default(|now| measured.events.seen(now)),
        }
    }

    pub(super) fn keep_report(&self, own: Run, report: &OwnReport) {
        let mut measured = self.measured();
        if report.node.health.ready {
            measured.unready.remove(&report.node.status.replica);
        } else {
            measured.unready.insert(report.node.status.replica);
        }
        if let Some(share) = report.share.clone().filter(|share| share.run != own) {
            measured.history.keep(share, self.began.elapsed());
        }
    }

    fn keep_update(&self, own: Run, update: Update) {
        let mut measured = self.measured();
        if let Some(node) = self.state.node() {
            measured.events.inherit(update.events, node.access().now());
        }
        if update.is_ready {
            measured.unready.remove(&update.own.run.replica);
        } else {
            measured.unready.insert(update.own.run.replica);
        }

        let shares = update.ended.into_iter().chain([update.own]);
        for share in shares.filter(|share| share.run != own) {
            measured.history.keep(share, self.began.elapsed());
        }
    }
}
