//! Checks of links through restarts and changes of members.

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{FormerMember, Member};
use paxos_core::port::{Lane, Sent, Transport};

use super::model::{Model, NOTICE};
use super::network::Network;
use super::{QUIET, frame};

pub(super) const LINKS_MEMBERS: &str = "all members must link and exchange frames";
pub(super) const LINKS_ADDED: &str = "`set_members` must link to an added member";
pub(super) const CLOSES_REMOVED: &str = "`set_members` must close the links to other replicas";
const RECONNECTS: &str = "a transport must reconnect to a peer that restarts";

impl<T: Transport> Network<T> {
    /// Runs the checks that need only one more transport, for the second member.
    pub(super) async fn check_basics(&mut self, make: &mut impl AsyncFnMut(ReplicaId) -> T) {
        self.exchange(LINKS_MEMBERS).await;
        self.check_refusals();

        let id = self.members[1].id;
        self.crash(id);
        self.require_down(id, "Down must report the end of a link").await;
        self.exchange("the loss of one peer must leave the other links working").await;
        self.start(id, make(id).await);
        self.send_early(id).await;
        self.exchange(RECONNECTS).await;
    }

    /// Runs the other checks in which the members stay the same.
    pub(super) async fn check_fixed_members(&mut self, make: &mut impl AsyncFnMut(ReplicaId) -> T) {
        self.check_sizes().await;
        self.check_bounds().await;

        // These restarts may be over before a peer notices them.
        for id in self.running() {
            self.stop(id).await;
            self.start(id, make(id).await);
            self.exchange(RECONNECTS).await;
        }
        if self.sets_members {
            self.change_members(self.members.clone());
            self.exchange("`set_members` must keep the links to members").await;
        }

        self.report.skip("links that fall silent: run `suite::half_open`");
        self.report
            .skip("order, coalescing and Drained, which are recommended: run `suite::lanes`");
        self.report.skip("the counters' values, the wording of reasons, and shared buffers");
    }

    pub(super) async fn require_down(&mut self, peer: ReplicaId, rule: &str) {
        for at in self.peers_of(peer) {
            let rule = format!("{rule}: {at} reported no Down for {peer}");
            self.require(&rule, |model| !model.is_up(at, peer)).await;
            let sent = self.send_unlinked(at, peer);
            assert_eq!(sent, Sent::Down, "sending after Down must return Down");
        }
    }

    /// Proposes and applies a change that keeps all keys. A removed replica is not told.
    pub(super) fn change_members(&mut self, members: Vec<Member>) {
        self.members = members;
        let members = &self.members.clone();
        let running = self.running();
        for &id in &running {
            let transport = self.transport(id);
            assert_eq!(transport.admits(members), Ok(()), "`admits` must accept usable members");
            let locked_out = transport.locked_out_by(members);
            assert!(
                !locked_out.iter().any(|id| running.contains(id)),
                "`locked_out_by` must not list a member whose key stays valid: {locked_out:?}"
            );
            transport.set_members(members);
        }
    }

    /// Removes the last member, which keeps running.
    pub(super) fn remove_last(&mut self) -> Member {
        let mut members = self.members.clone();
        let removed = members.pop().expect("the suite has members");
        self.change_members(members);
        removed
    }

    /// Returns a test of whether no member has a link to `peer`.
    pub(super) fn is_unlinked(&self, peer: ReplicaId) -> impl Fn(&Model) -> bool + use<T> {
        let members = self.peers_of(peer);
        move |model| members.iter().all(|at| !model.is_up(*at, peer))
    }

    /// Checks that a removed replica stays out, even after a restart with its old membership.
    pub(super) async fn check_removed(
        &mut self,
        removed: &Member,
        make: &mut impl AsyncFnMut(ReplicaId) -> T,
    ) {
        let id = removed.id;
        self.require_down(id, CLOSES_REMOVED).await;
        self.check_excluded(id, CLOSES_REMOVED).await;
        self.stop(id).await;

        let former = [FormerMember { id, keys: removed.keys.clone() }];
        let notice = frame(Lane::Control, None, vec![NOTICE[..3].into(), NOTICE[3..].into()]);
        self.model.former = Some(id);
        for at in self.running() {
            self.transport(at).set_former(&former, &notice);
        }
        self.start_outsider(removed, make(id).await);
        self.check_excluded(id, "a former member must get no link").await;
        if !self.wait(QUIET, |model| model.is_former_notified).await {
            self.report.skip("the notice of `set_former`, which is optional: none arrived");
        }
        self.exchange("`set_members` must keep the links to members").await;
    }

    /// Starts a replica that lists itself as a member, though the members do not.
    pub(super) fn start_outsider(&mut self, outsider: &Member, transport: T) {
        self.members.push(outsider.clone());
        self.start(outsider.id, transport);
        self.members.pop();
    }
}
