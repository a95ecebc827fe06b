//! Keeps the catalog and the memberships in step: reports each group's members to the catalog, and
//! changes a group's members toward its target. A group's leader does both.
//!
//! # Invariants
//!
//! - A membership is reported only once no earlier one is needed (M6), so the replicas that it
//!   dropped can be deleted.
//! - A change is made only from the membership that the catalog lists.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::pacing::Backoff;
use tokio::time::{sleep, timeout};

use crate::low_level::node::access::NodeAccess;
use crate::runtime::status::Leadership;
use crate::service::groups::{Command, Groups};

/// The pause after a failed step. It doubles this many times, and then the failure is logged.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const DOUBLINGS: u32 = 5;

/// The next thing that a group's leader does.
enum Step {
    Report,
    Change(Change),
}

/// Returns a node's membership, if it is in effect and no earlier one is needed.
pub(super) fn settled(node: &NodeAccess) -> Option<Arc<Membership>> {
    node.published(|published| match &published.memberships[..] {
        [(Some(_), only)] => Some(Arc::clone(only)),
        _ => None,
    })
}

pub(super) fn leads(node: &NodeAccess) -> bool {
    matches!(node.leadership(), Leadership::Leads(_))
}

/// Returns the next change toward `target`. There is none while a wanted voter is catching up.
pub(super) fn next_change(membership: &Membership, target: &BTreeSet<ReplicaId>) -> Option<Change> {
    let mut joining = membership.joining().iter().map(|joining| joining.id).peekable();
    if joining.peek().is_some() {
        return joining.find(|id| !target.contains(id)).map(Change::Remove);
    }

    let old = membership.voters().iter().map(|voter| voter.id).find(|id| !target.contains(id));
    let new = target.iter().find(|id| membership.voter_index(**id).is_none());
    match (old, new.copied().map(Member::new)) {
        (Some(old), Some(new)) => Some(Change::Replace { old, new }),
        (None, new) => new.map(Change::AddVoter),
        (Some(old), None) => Some(Change::Remove(old)),
    }
}

impl Groups {
    /// Gives away the main group's leadership whenever a drained host has it. Other groups do that
    /// by their priorities. Runs until it is cancelled.
    pub(crate) async fn keep_main_group_drained(self: Arc<Self>) {
        let mut leadership = self.hosts.watch_leadership();
        loop {
            tokio::select! {
                Ok(()) = leadership.changed() => {}
                () = self.hosts.drained().notified() => {}
            }

            // The drain makes the first attempts itself, and reports their outcome.
            sleep(self.settings.config.heartbeat_interval).await;
            while self.host.is_draining() && leads(&self.hosts) {
                // A failed transfer is tried again.
                let _ = self.hosts.transfer(None).await;
                sleep(self.settings.config.election_timeout).await;
            }
        }
    }

    /// Does the next step for a group, if this host leads it and one is due. Retries until then.
    pub(super) async fn advance_move(self: &Arc<Self>, group: GroupId, node: &NodeAccess) {
        let mut failures = 0;
        while self.next_step(group, node).is_some() {
            let Err(error) = self.try_step(group, node).await else { return };
            if failures == DOUBLINGS {
                tracing::warn!(error, "cannot move the replicas of {group} yet; retrying");
            }
            sleep(Backoff::with_doublings(RETRY_PAUSE, DOUBLINGS).pause_after(failures)).await;
            failures += 1;
        }
    }

    fn next_step(&self, group: GroupId, node: &NodeAccess) -> Option<(Arc<Membership>, Step)> {
        let membership = settled(node).filter(|_| leads(node))?;
        let is_alone = node.level_hold().is_set() && membership.voters().len() == 1;
        let unreachable = is_alone.then(|| self.unreachable_hosts());
        let catalog = self.catalog();
        let entry = catalog.entry(group).ok()?;
        let step = match membership.epoch().cmp(&entry.membership.epoch()) {
            core::cmp::Ordering::Greater => Step::Report,
            core::cmp::Ordering::Equal => {
                let mut target = entry.target.clone();
                // A founder that is removed could not raise the group to its first level.
                if node.level_hold().is_set() {
                    target.extend(entry.voters());
                }
                // Commands wait for a second voter, so a dead joiner must not keep a live one out.
                if let Some(unreachable) = unreachable
                    && target.iter().filter(|host| !unreachable.contains(host)).count() > 1
                {
                    target.retain(|host| !unreachable.contains(host));
                }
                let change = next_change(&entry.membership, &target)?;
                Step::Change(entry.with_replica_ids(change)?)
            }
            core::cmp::Ordering::Less => return None,
        };
        Some((membership, step))
    }

    async fn try_step(self: &Arc<Self>, group: GroupId, node: &NodeAccess) -> Result<(), String> {
        let _permit = self.moves.acquire().await;
        match self.next_step(group, node) {
            None => Ok(()),
            Some((membership, Step::Report)) => {
                let report = Command::Report { group, membership: Membership::clone(&membership) };
                self.execute(report).await.map_err(|error| error.to_string())
            }
            Some((membership, Step::Change(change))) => {
                if membership
                    .changed(change.clone())
                    .is_ok_and(|next| node.drops_needed_member(&next))
                {
                    return Err(
                        "only the replica that would be removed may have applied a command"
                            .to_owned(),
                    );
                }
                let changing = node.reconfigure_from(change, Some(membership.epoch()));
                let changed = timeout(self.hosts.request_timeout(), changing).await;
                changed.map_err(|_| "timed out")?.map(drop).map_err(|error| error.to_string())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_lead_to_any_target_and_drop_an_unwanted_joiner() {
        let ids =
            |numbers: &[u16]| numbers.iter().copied().map(ReplicaId::new).collect::<BTreeSet<_>>();
        let first = Membership::voters_only(ids(&[1, 2, 3])).expect("three voters");
        let joined = first.changed(Change::AddVoter(Member::new(ReplicaId::new(9)))).expect("new");
        assert_eq!(next_change(&joined, &ids(&[1, 2, 9])), None);

        for (target, count) in [(&[1, 2, 3][..], 1), (&[2], 3), (&[4, 5, 6], 4), (&[1, 2, 4, 5], 3)]
        {
            let target = ids(target);
            let mut membership = joined.clone();
            let mut changes = 0;
            while let Some(change) = next_change(&membership, &target) {
                membership = membership.changed(change).expect("valid");
                changes += 1;
                if let Some(joining) = membership.joining().first() {
                    membership = membership.promoted(*joining).expect("valid");
                }
            }

            assert_eq!(membership.members().map(|voter| voter.id).collect::<BTreeSet<_>>(), target);
            assert_eq!(changes, count);
        }
    }
}
