//! Detects which rules an input exercised, by comparing a node before and after. See [`Mark`].

use paxos_core::durable::Write;
use paxos_core::message::{Body, Message, SlotState};
use paxos_core::output::Role;
use paxos_core::value::Value;

use crate::marks::{Mark, Marks};
use crate::node::{Input, Node, Outcome};
use crate::reads::Point;

/// Adds the observed marks to `out`.
pub(crate) fn observe(before: &Node, after: &Node, input: &Input<Message>, out: &mut Outcome) {
    let mut marks = Marks::default();
    observe_sent(before, input, out, &mut marks);
    match input {
        Input::Deliver(message) => observe_message(before, after, message, out, &mut marks),
        Input::Sync => {
            let (old, new) = (before.replica.counters(), after.replica.counters());
            marks.add_if(Mark::OwnVoteWasLast, new.values_chosen > old.values_chosen);
            marks.add_if(Mark::AppliedWhenDurable, {
                let committed = before.replica.status().committed;
                out.facts.claims.iter().any(|(slot, value)| value.is_some() && *slot <= committed)
            });
            let known = before.pending_writes().any(|write| matches!(write, Write::Peer { .. }));
            marks.add_if(Mark::IncarnationPersisted, known && !out.sent.is_empty());
        }
        Input::Crash => {
            marks.add_if(Mark::GovernsRecovered, !before.disk.governs().is_empty());
            let lost = |pick: fn(&Write) -> bool| before.pending_writes().any(pick);
            marks.add_if(Mark::PromiseLost, lost(|write| matches!(write, Write::Promised(_))));
            marks.add_if(Mark::VoteLost, lost(|write| matches!(write, Write::Accepted { .. })));
            marks.add_if(Mark::VoteRecovered, before.disk.has_votes());
        }
        Input::Propose(_) => {
            let adopted = before.replica.counters().values_adopted > 0;
            let in_flight = |node: &Node| node.replica.status().slots_in_flight;
            let proposed = in_flight(after) > in_flight(before);
            marks.add_if(Mark::CommandAboveAdopted, adopted && proposed);
            marks.add_if(Mark::LeadsWithoutVote, proposed && before.is_voteless());
        }
        Input::Read => {
            let waits = after.replica.status().reads_waiting;
            marks.add_if(Mark::RoundForLater, waits > 1);
            let asks = out.sent.iter().any(|(_, sent)| matches!(sent.body, Body::Confirm(_)));
            marks.add_if(Mark::ReadWaitsForPast, waits == 1 && !asks);
        }
        Input::Tick(_) => {
            marks.add_if(Mark::LeaseRanOut, before.lease.is_some() && after.lease.is_none());
        }
        Input::Campaign
        | Input::Moment
        | Input::Change(_)
        | Input::ReadQuorum
        | Input::Transfer(_) => {}
    }
    observe_points(before, after, input, out, &mut marks);
    let (old, new) = (before.replica.counters(), after.replica.counters());
    marks.add_if(Mark::Adopted, new.values_adopted > old.values_adopted);
    marks.add_if(Mark::HoleFilled, new.gaps_filled > old.gaps_filled);
    marks.add_if(Mark::ChosenByQuorum, new.values_chosen > old.values_chosen);
    marks.add_if(Mark::Fetched, new.values_fetched > old.values_fetched);
    marks.add_if(Mark::ChosenBeyondGap, after.replica.status().values_ahead > 0);
    marks.add_if(Mark::Governs, new.memberships > old.memberships);
    marks.add_if(Mark::WindowFilled, new.slots_filled > old.slots_filled);
    marks.add_if(Mark::GivenUp, out.facts.gave_up.is_some());
    marks.add_if(Mark::GovernsNothing, {
        let mut claims = out.facts.claims.iter();
        let known = after.replica.membership();
        claims.any(|(_, value)| match value {
            Some(Value::Membership(other)) => other.epoch() == known.epoch() && **other != *known,
            Some(Value::Noop | Value::Batch(_)) | None => false,
        })
    });
    out.marks.0 |= marks.0;
}

/// Observes reads, leases and leadership transfers.
fn observe_points(
    before: &Node,
    after: &Node,
    input: &Input<Message>,
    out: &Outcome,
    marks: &mut Marks,
) {
    let (old, new) = (before.replica.counters(), after.replica.counters());
    let by_lease = new.lease_reads > old.lease_reads;
    marks.add_if(Mark::ReadIndexByLease, by_lease);
    for Point { through, slot } in &out.facts.points {
        marks.add_if(Mark::ReadIndexByRound, !through.of_quorum && slot.is_some() && !by_lease);
        marks.add_if(Mark::ReadsLost, slot.is_none());
        let named = matches!(input, Input::Deliver(Message { body: Body::Surveyed(_), .. }));
        marks.add_if(Mark::ReadIndexByQuorum, through.of_quorum && named);
        marks.add_if(Mark::PointSettled, through.of_quorum && !named);
    }
    marks.add_if(Mark::PrepareWithheld, new.prepares_withheld > old.prepares_withheld);
    marks.add_if(Mark::TransferTaken, new.transfers_taken > old.transfers_taken);
    marks.add_if(Mark::TransferIgnored, new.transfers_ignored > old.transfers_ignored);
    let released =
        |sent: &Message| matches!(&sent.body, Body::Heartbeat(beat) if beat.released > 0);
    let released = out.sent.iter().any(|(_, sent)| released(sent));
    marks.add_if(Mark::LeaseGivenUp, before.lease.is_some() && released);
}

fn observe_sent(before: &Node, input: &Input<Message>, out: &Outcome, marks: &mut Marks) {
    let synced = matches!(input, Input::Sync);
    for (_, message) in &out.sent {
        match &message.body {
            Body::Promise(promise) => {
                marks.add_if(Mark::PromiseWaited, synced);
                marks.add_if(Mark::PrefixReported, promise.committed.number() > 0);
                for entry in &promise.entries {
                    match entry.state {
                        SlotState::Accepted(..) => marks.add(Mark::VoteReported),
                        SlotState::Chosen(_) => marks.add(Mark::ChosenReported),
                        SlotState::Unknown(_) => {}
                    }
                }
            }
            Body::Prepare(_) => {
                marks.add_if(Mark::PrepareWaited, synced);
                marks.add_if(Mark::NewVotersAsked, before.replica.role() == Role::Leader);
            }
            Body::Accepted(_) => marks.add_if(Mark::AcceptedWaited, synced),
            Body::Refused(_) => marks.add(Mark::OldIncarnationRefused),
            Body::Fetched(_) => {
                let accept = matches!(input, Input::Deliver(Message { body: Body::Accept(_), .. }))
                    && before.replica.status().committed.number() > 0;
                marks.add_if(Mark::ChosenAnswered, accept);
            }
            Body::Accept(_)
            | Body::Reject(_)
            | Body::Commit(_)
            | Body::Heartbeat(_)
            | Body::Fetch(_)
            | Body::Confirm(_)
            | Body::Confirmed(_)
            | Body::Transfer(_)
            | Body::Removed(_)
            | Body::Survey(_)
            | Body::Surveyed(_) => {}
        }
    }
}

fn observe_message(
    before: &Node,
    after: &Node,
    message: &Message,
    out: &Outcome,
    marks: &mut Marks,
) {
    let (from, body) = (message.origin.replica, &message.body);
    let (old, new) = (before.replica.status(), after.replica.status());
    let (counted, counts) = (before.replica.counters(), after.replica.counters());
    let ended = |role| old.role == role && new.role == Role::Follower;
    let stale = counts.dropped_stale > counted.dropped_stale;
    let rejected = out.sent.iter().any(|(_, sent)| matches!(sent.body, Body::Reject(_)));
    let grew = new.committed > old.committed;
    match body {
        Body::Prepare(_) => {
            marks.add_if(Mark::PrepareRejected, rejected);
            marks.add_if(Mark::DeposedByPrepare, ended(Role::Leader));
            marks.add_if(Mark::CampaignEndedByPrepare, ended(Role::Candidate));
        }
        Body::Accept(accept) => {
            marks.add_if(Mark::AcceptRejected, rejected);
            marks.add_if(Mark::DeposedByAccept, ended(Role::Leader));
            let raised = new.promised == Some(accept.ballot) && old.promised != new.promised;
            marks.add_if(Mark::AcceptRaisedPromise, raised);
            marks.add_if(Mark::ChosenByWatermark, grew);
        }
        Body::Commit(commit) => {
            marks.add_if(Mark::ChosenByWatermark, grew);
            let slot = old.committed.next();
            let other = before.disk.vote(slot).is_some_and(|(voted, _)| *voted != commit.ballot);
            marks.add_if(Mark::WatermarkNotTaken, other && !grew && commit.committed >= slot);
        }
        Body::Promise(promise) => {
            let leads = matches!(old.role, Role::Candidate) && new.role == Role::Leader;
            marks.add_if(Mark::PrefixFetched, leads && promise.committed > new.committed);
            let late = old.role == Role::Leader && new.role == Role::Leader && !stale;
            marks.add_if(Mark::LatePromise, late);
            let adopted = counts.values_adopted > counted.values_adopted;
            marks.add_if(Mark::LateVoteAdopted, late && adopted);
            marks.add_if(Mark::LatePrefix, late && promise.committed > old.committed);
        }
        Body::Accepted(accepted) => {
            let own = before.replica.leader() == Some(accepted.ballot);
            let leads = old.role == Role::Leader;
            marks.add_if(Mark::RepeatedAccepted, stale && leads && own && !grew);
            marks.add_if(Mark::AcceptedOfOtherBallot, stale && leads && !own);
            let governs = before.disk.governs().last();
            let voteless = governs.is_some_and(|governs| {
                accepted.first >= governs.from && governs.membership.voter_index(from).is_none()
            });
            marks.add_if(Mark::VoteOfNoVoter, stale && leads && own && voteless);
        }
        Body::Reject(_) => {
            marks.add_if(Mark::DeposedByReject, ended(Role::Leader));
            marks.add_if(Mark::CampaignEndedByReject, ended(Role::Candidate));
        }
        Body::Confirm(_) => marks.add_if(Mark::ConfirmRejected, rejected),
        Body::Confirmed(_) | Body::Surveyed(_) => observe_answer(before, body, stale, marks),
        Body::Fetched(_)
        | Body::Heartbeat(_)
        | Body::Fetch(_)
        | Body::Refused(_)
        | Body::Transfer(_)
        | Body::Removed(_)
        | Body::Survey(_) => {}
    }
}

/// Observes the handling of `Confirmed` and `Surveyed`.
fn observe_answer(before: &Node, body: &Body, stale: bool, marks: &mut Marks) {
    let status = before.replica.status();
    if let Body::Confirmed(confirmed) = body {
        let own = before.replica.leader() == Some(confirmed.ballot);
        marks.add_if(Mark::ConfirmedBefore, stale && own && status.reads_waiting > 0);
    }
    if let Body::Surveyed(surveyed) = body {
        let other = surveyed.asker != before.replica.incarnation();
        marks.add_if(Mark::ReplyToOldIncarnation, other && status.quorum_reads_waiting > 0);
    }
}
