//! The names and help texts of the protocol's counters.

use paxos_core::output::Counters;

/// A counter's name, help text and value.
pub(crate) type Counted = (&'static str, &'static str, u64);

#[rustfmt::skip]
pub(crate) fn protocol_counters(counters: &Counters) -> [Counted; 33] {
    let c = counters;
    [
        ("campaigns", "Campaigns started.", c.campaigns),
        ("elections_won", "Campaigns won.", c.elections_won),
        ("step_downs", "Times this replica stepped down as leader.", c.step_downs),
        ("transfers_begun", "Leadership transfers started by this leader.", c.transfers_begun),
        ("transfers_done", "Leadership transfers in which this leader promised to the target.", c.transfers_done),
        ("transfers_given_up", "Leadership transfers that timed out.", c.transfers_given_up),
        ("transfers_ignored", "Transfer messages that did not start a campaign.", c.transfers_ignored),
        ("transfers_taken", "Campaigns started by a leadership transfer.", c.transfers_taken),
        ("values_adopted", "Slots in which a new leader adopted a previously accepted value.", c.values_adopted),
        ("gaps_filled", "Slots that a new leader filled with no-ops.", c.gaps_filled),
        ("memberships", "Committed memberships that take effect.", c.memberships),
        ("changes", "Membership changes proposed by this leader.", c.changes),
        ("promotions", "Membership changes that promote a caught-up observer to voter.", c.promotions),
        ("slots_filled", "Slots filled with no-ops so that a new membership takes effect sooner.", c.slots_filled),
        ("retransmissions", "Accept messages retransmitted.", c.retransmissions),
        ("proposals_held_back", "Proposals to a peer delayed by flow control.", c.proposals_held_back),
        ("values_fetched", "Values learned by Fetch.", c.values_fetched),
        ("values_chosen", "Values that this replica, as leader, saw chosen.", c.values_chosen),
        ("reads_asked", "Reads requested from this replica as leader.", c.reads_asked),
        ("read_rounds", "Rounds of Confirm, for reads or to renew a lease.", c.read_rounds),
        ("lease_reads", "Reads served under a lease.", c.lease_reads),
        ("quorum_reads_asked", "Quorum reads requested from this replica.", c.quorum_reads_asked),
        ("quorum_reads_lost", "Quorum reads that got no read index in time.", c.quorum_reads_lost),
        ("surveys", "Rounds of Survey, for quorum reads.", c.surveys),
        ("snapshots_wanted", "Snapshots requested from a peer because the needed slots were trimmed.", c.snapshots_wanted),
        ("snapshots_installed", "Snapshots installed in place of a log prefix.", c.snapshots_installed),
        ("prepares_withheld", "Prepares left unanswered until a lease grant expires.", c.prepares_withheld),
        ("dropped_foreign", "Messages dropped for a wrong cluster, group or sender.", c.dropped_foreign),
        ("dropped_disagreeing", "Messages dropped because the sender disagrees about the membership.", c.dropped_disagreeing),
        ("dropped_stale_life", "Messages dropped because of the sender's incarnation.", c.dropped_stale_life),
        ("dropped_stale", "Messages dropped for an outdated ballot, and duplicate votes.", c.dropped_stale),
        ("dropped_absurd", "Invalid messages, which a correct peer never sends.", c.dropped_absurd),
        ("dropped_beyond_window", "Accept messages dropped for a slot beyond the window.", c.dropped_beyond_window),
    ]
}
