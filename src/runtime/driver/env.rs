//! This node's identity and settings, and its handles to the other tasks.
//!
//! Every part may read it, and only the driver changes it. It holds no part.

use core::cell::Cell;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::ids::{ClientId, GroupId, Incarnation, ReplicaId, Time};
use paxos_core::message::Message;
use paxos_core::replica::Replica;
use paxos_core::trace::{Event, Packet};

use crate::base::clock::Clock;
use crate::base::task::spawn_boxed;
use crate::equal_states::audit::{Audit, AuditStatus, Subject};
use crate::equal_states::copies::Claim;
use crate::equal_states::ids::NodeClient;
use crate::runtime::mailbox::ApplySender;
use crate::runtime::shared::Shared;
use crate::runtime::switch::GroupLink;
use crate::types::error::Rejection;
use crate::types::options::NodeOptions;

pub(super) struct Env {
    /// Included in log lines, since a process may run several nodes.
    pub(super) id: ReplicaId,
    pub(super) group: GroupId,
    pub(super) incarnation: Incarnation,
    /// The settings, with the timeouts that `timing` has put into effect.
    pub(super) config: Config,
    pub(super) options: NodeOptions,
    /// The leader's ballot and this node's role, as of the last outputs that were carried out.
    pub(super) leader: Option<Ballot>,
    pub(super) leads: bool,
    /// The backups' cuts for which this leader proposes nothing, each with the end of its hold.
    pub(super) holds: Vec<(u64, Time)>,
    /// Whether this is a group on a host, other than its main group.
    pub(super) is_hosted: bool,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) shared: Arc<Shared>,
    pub(super) apply_tx: ApplySender,
    /// Present on a host, also in its main group.
    pub(super) link: Option<GroupLink>,
    pub(super) has_status_changed: Cell<bool>,
}

impl Env {
    pub(super) fn new(
        id: ReplicaId,
        group: GroupId,
        incarnation: Incarnation,
        config: Config,
        options: NodeOptions,
        shared: Arc<Shared>,
        apply_tx: ApplySender,
    ) -> Self {
        Self {
            id,
            group,
            incarnation,
            config,
            options,
            leader: None,
            leads: false,
            holds: Vec::new(),
            is_hosted: false,
            clock: Arc::clone(&shared.clock),
            shared,
            apply_tx,
            link: None,
            has_status_changed: Cell::new(true),
        }
    }

    /// Has the status published at the end of this step, and not only with the next heartbeat.
    pub(super) fn mark_status_changed(&self) {
        self.has_status_changed.set(true);
    }

    /// Returns whether the transport is a host's switch.
    pub(super) fn shares_transport(&self) -> bool {
        self.link.is_some()
    }

    pub(super) fn host_link(&self) -> Option<&GroupLink> {
        self.link.as_ref()
    }

    /// Returns the host of a main group.
    pub(super) fn main_link(&self) -> Option<&GroupLink> {
        self.host_link().filter(|_| !self.is_hosted)
    }

    /// Passes an event to the trace sink, if there is one.
    pub(super) fn trace(&self, now: Time, event: impl FnOnce() -> Event) {
        if let Some(sink) = &self.options.trace {
            sink.event(now, self.id, &event());
        }
    }

    /// Returns whether this node and the selected peers are an accept quorum.
    pub(super) fn is_quorum_with(
        &self,
        replica: &Replica,
        is_selected: impl Fn(ReplicaId) -> bool,
    ) -> bool {
        let membership = replica.membership();
        let voters = membership.voters_where(|id| id == self.id || is_selected(id));
        membership.quorums().is_accept_quorum(voters)
    }

    /// Returns `None` if the node takes no part in audits.
    pub(super) fn read_audit<T>(&self, read: impl FnOnce(&Audit) -> T) -> Option<T> {
        Some(self.shared.audit()?.read(read))
    }

    /// Returns what speaks for this node's state. Nothing speaks against one that is not audited.
    pub(super) fn own_claim(&self) -> Claim {
        self.read_audit(|audit| audit.status.claim()).unwrap_or_else(Claim::assumed)
    }

    /// Stops serving for a cause that no check has found, until a verdict or an operator decides.
    pub(super) fn withdraw_state(
        &self,
        cause: &str,
        finding: impl FnOnce(&mut AuditStatus, &str) -> bool,
    ) {
        if let Some(audit) = self.shared.audit()
            && audit.change(|status| finding(status, cause))
        {
            tracing::error!(replica = self.id.number(), "{cause}");
            // If this fails, the check after a restart finds the difference again.
            spawn_boxed(Arc::clone(audit).store());
            self.shared.wake();
        }
    }

    pub(super) fn audit_subject(&self) -> Option<Subject> {
        self.shared.audit().map(|audit| audit.subject)
    }
}

pub(crate) fn client_id(replica: ReplicaId, incarnation: Incarnation) -> ClientId {
    ClientId::new(NodeClient::new(replica, incarnation).0)
}

pub(super) fn packet(message: &Message) -> Packet {
    Packet::Shared(Arc::new(message.clone()))
}

/// Makes the clients of every release try another node. They pass `Busy` on to their callers.
pub(super) const ELSEWHERE: Rejection = Rejection::NoLeader;
