//! Checks and verdicts in the world's log. This takes the place of the driver, and decides nothing.
//!
//! Any steps may come between a check, each report, the verdict and its repairs.

use core::time::Duration;

use paxos_core::ids::{ClientId, ReplicaId, Slot, Time};

use super::node::{Value, digest};
use super::view::{TIMEOUT, View, incarnation};
use super::world::World;
use crate::equal_states::audit::{
    Action, Audit, AuditFrame, Budget, Depth, FieldDigest, Fingerprint, Inspected, Marker, Output,
    Proposal, Report, StringHash, Subject, Task,
};

/// Longer than any wait of an audit.
const LONG: Duration = Duration::from_secs(100);
/// A leader repeats a check without a majority once, before it gives a verdict.
const TICKS_MAX: usize = 6;

/// What goes wrong when a leader ends a check.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    LostNotices(ReplicaId),
    LostVerdict,
}

fn frame_of(report: &Report) -> AuditFrame {
    let flags = [report.is_outdated, report.is_idle, report.is_panic_inherited];
    let evidence = Box::new(report.evidence.unwrap_or_default());
    let past = report.past.clone();
    AuditFrame::ReportWithPast(Box::new(report.clone()), evidence, past, flags, report.panicked_at)
}

impl World {
    /// Gives a replica's status to a new [`Audit`], for the inputs that only that takes.
    pub(super) fn audit<T>(
        &mut self,
        id: ReplicaId,
        input: impl FnOnce(&mut Audit, &View) -> T,
    ) -> Option<T> {
        let view = self.nodes.contains_key(&id).then(|| self.view(id))?;
        let node = self.node(id)?;
        let mut audit = Audit::new(core::mem::take(&mut node.status), Budget::default(), false);
        let result = input(&mut audit, &view);
        node.status = audit.status;
        Some(result)
    }

    /// Returns the leader and the members that it hears, each with its client id.
    fn asked(&self) -> Option<Vec<(ReplicaId, u64)>> {
        let leader = self.leader?;
        let node = &self.nodes[&leader];
        let peers = node.heard.iter().filter(|(id, _)| **id != leader && self.members.contains(id));
        Some(peers.map(|(id, client)| (*id, *client)).chain([(leader, node.client)]).collect())
    }

    fn append_markers(&mut self, check: Slot, actions: &[(ReplicaId, Action)]) -> Option<()> {
        let asked = self.asked()?;
        let marker = |&(id, action): &(ReplicaId, Action)| {
            let (_, client) = asked.iter().find(|(known, _)| *known == id)?;
            let to = ClientId::new(*client);
            Some(Marker {
                subject: Subject::Tables,
                to,
                check,
                action,
                strings: StringHash::Chained,
            })
        };
        self.append(Value::Markers(actions.iter().filter_map(marker).collect()));
        Some(())
    }

    pub(super) fn begin_check(&mut self) -> Option<()> {
        let check = |(id, _): &(ReplicaId, u64)| (*id, Action::Check(Depth::Thorough));
        let actions: Vec<_> = self.asked()?.iter().map(check).collect();
        self.append_markers(Slot::ZERO, &actions)?;
        self.check = Some(self.end());
        Some(())
    }

    pub(super) fn apply_markers(&mut self, id: ReplicaId, markers: &[Marker]) -> Option<()> {
        for marker in markers {
            let node = self.node(id)?;
            let own = ClientId::new(node.client);
            let last_command = Slot::new(node.tables.progress.applied);
            let was_diverged = node.status.is_diverged();
            for task in node.status.on_marker(own, node.applied, last_command, *marker) {
                match task {
                    Task::Inspect(_, report) => self.inspect(id, *report)?,
                    Task::Repair(source) => self.node(id)?.repair = Some(source),
                    Task::Snapshot | Task::Store | Task::CountDifference | Task::Stop(..) => {}
                }
            }

            // Worlds that differ only in the wording of the findings count as one.
            let status = &mut self.node(id)?.status;
            status.findings.alarm.iter_mut().for_each(String::clear);
            status.findings.diverged.iter_mut().for_each(String::clear);
            if was_diverged && !status.is_diverged() {
                self.on_kept(id);
            }
        }
        Some(())
    }

    fn inspect(&mut self, id: ReplicaId, mut report: Report) -> Option<()> {
        let node = self.node(id)?;
        let slot = node.applied;
        let portable = Some(digest(&node.tables.outcomes));
        report.fingerprint = Some(Fingerprint {
            program: Some(node.build.id()),
            schema: Some(Fingerprint::TABLES_SCHEMA),
            explicit: None,
            fields: vec![FieldDigest { path: 0, form: 0, portable, exact: None }],
        });
        node.status.on_hashed(slot, Vec::new());
        node.report = Some((slot, report.clone(), node.tables.outcomes.clone()));

        let depth = Depth::Thorough;
        let inspected = Inspected { slot, report, depth, cost: Duration::ZERO, is_forked: false };
        self.audit(id, |audit, view| audit.on_inspected(view, inspected, Time::ZERO))
    }

    /// Ends the check, once each member that the leader hears has reported, or cannot.
    pub(super) fn judge(&mut self, fault: Option<Fault>) -> Option<()> {
        let slot = self.check?;
        let leader = self.leader?;
        let mut reports = Vec::new();
        for (id, client) in self.asked()? {
            let Some(node) = self.nodes.get(&id).filter(|node| node.client == client) else {
                continue;
            };
            match node.report.as_ref().filter(|(at, ..)| *at == slot) {
                Some((_, report, _)) => reports.push((id, client, frame_of(report))),
                None => (node.rules.panic().is_some() || self.is_behind(id)).then_some(())?,
            }
        }

        self.check = None;
        let (outputs, verdict) =
            self.audit(leader, |audit, view| lead(audit, view, slot, &reports))?;
        let has_reported = |id: &ReplicaId| reports.iter().any(|(sender, ..)| sender == id);
        let mut present: Vec<_> = self.asked()?.iter().map(|(id, _)| *id).collect();
        // A voter that waits at a panic can contradict only the replicas that have a digest of that slot.
        let copied = reports.iter().map(|(id, ..)| self.nodes[id].snapshot).max();
        let can_object = |id: &ReplicaId| {
            let panic = self.nodes.get(id).and_then(|node| node.rules.panic());
            self.voters.contains(id) && panic.is_none_or(|(slot, _)| Some(slot) > copied)
        };
        present.retain(|id| has_reported(id) || can_object(id));
        let from = (leader, incarnation(self.nodes[&leader].client));
        for output in outputs {
            if let Output::Send(to, _, frame) = output
                && fault != Some(Fault::LostNotices(to))
            {
                self.on_notice(to, &frame, &present, slot);
                self.audit(to, |audit, view| audit.on_frame(view, from, slot, frame));
            }
        }

        if let Some(verdict) = verdict.filter(|_| fault != Some(Fault::LostVerdict)) {
            self.append_markers(slot, &verdict.actions);
            if let Some(repeated) = verdict.repeated {
                self.append_markers(slot, &[repeated]);
            }
        }
        self.answer_clients();
        Some(())
    }

    /// Lets tables wait so long for a comparison that they serve without one.
    pub(super) fn end_verification(&mut self, id: ReplicaId, running: &[ReplicaId]) {
        let was_unverified = self.nodes[&id].status.is_unverified();
        self.audit(id, |audit, view| {
            audit.tick(view, Time::ZERO);
            audit.tick(view, Time::ZERO.after(TIMEOUT));
        });

        if was_unverified && self.nodes[&id].serves() {
            self.check_against(&self.nodes[&id].tables.outcomes.clone(), running);
        }
        self.answer_clients();
    }
}

/// Runs a leader's audit until it has judged these reports. Returns its notices and its verdict.
fn lead(
    audit: &mut Audit,
    view: &View,
    slot: Slot,
    reports: &[(ReplicaId, u64, AuditFrame)],
) -> (Vec<Output>, Option<Proposal>) {
    // The leader's own tables must not time out with the check.
    let status = audit.status.clone();
    let mut now = Time::ZERO;
    let mut verdict = None;
    audit.request_check(view, Slot::ZERO);
    for _ in 0..TICKS_MAX {
        let Some(proposal) = audit.tick(view, now) else {
            now = now.after(LONG);
            continue;
        };
        if proposal.check > Slot::ZERO {
            verdict = Some(proposal);
            break;
        }
        // The next routine check is another step.
        if proposal.actions[0].1 == Action::Check(Depth::Quick) {
            break;
        }

        audit.on_proposed(view, proposal, slot, now);
        for (id, client, frame) in reports {
            audit.on_frame(view, (*id, incarnation(*client)), slot, frame.clone());
        }
    }

    audit.status = status;
    let mut outputs = audit.take_outputs();
    outputs.retain(|output| !matches!(output, Output::Send(_, _, AuditFrame::Recheck)));
    (outputs, verdict)
}
