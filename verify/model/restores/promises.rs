//! The promises of docs/backup.md, judged by what really happened.

use crate::rules::{Decision, Meeting, peers_of};
use crate::service::lineage::verdict::Verdict;
use crate::world::{CLUSTERS, Origin, Set, Stage, World};

pub(crate) type Promise = &'static str;

pub(crate) const ONLY_BY_CHOICE: Promise = "a majority stops only on an operator's choice";
pub(crate) const RESTORE_WAITS: Promise = "a restore that could stop a running majority waits";
pub(crate) const ONE_RESTORE: Promise = "of two restores among the same peers, one starts";
pub(crate) const ONE_READY: Promise = "a cluster and its replacement are not both ready";
pub(crate) const ONE_STOPS: Promise = "two clusters do not stop for each other";
pub(crate) const RESTORE_STARTS: Promise = "the manual's restores and drills start";
pub(crate) const RESTORE_PREVAILS: Promise = "the manual's restore stops old nodes that return";
pub(crate) const RECOVERY_STARTS: Promise = "the manual's recovery starts";
pub(crate) const RECOVERY_PREVAILS: Promise = "a recovered survivor stops old nodes that return";
pub(crate) const REFUSAL_LASTS: Promise = "a recovered cluster refuses while a write may be lost";
pub(crate) const REFUSAL_ENDS: Promise = "that refusal ends if the old nodes stop without a write";
pub(crate) const NO_DEAD_END: Promise = "the commands that health names lead to service";

/// Checks the decision of an unstarted node, while the machines `up` answered. `has_seen_data`
/// says whether it has ever heard of another node's data.
pub(crate) fn check_start(
    world: &World,
    at: usize,
    up: Set,
    decision: Decision,
    has_seen_data: bool,
) -> Result<(), Promise> {
    let cluster = world.clusters[world.cluster_at(at)];
    let Origin::Restored(backup) = cluster.origin else {
        let is_as_typed = world.in_stage(Stage::Empty).with(at).covers(up) && !has_seen_data;
        return require(!is_as_typed || decision == Decision::Run, RECOVERY_STARTS);
    };
    let peers = world.nodes[at].peers;
    let listed = peers.with(at);
    let old = backup.voters;

    if decision != Decision::Run {
        let empty = world.in_stage(Stage::Empty).and(up).with(at);
        let is_as_typed = empty.covers(listed)
            && (!listed.meets(old) || listed.has_quorum_size(old) || empty.covers(old));
        return require(!is_as_typed || has_seen_data, RESTORE_STARTS);
    }
    if cluster.history.given_up != Set::NONE {
        return Ok(());
    }

    let starting = up.minus(world.in_stage(Stage::Running)).and(listed.or(old));
    if starting.and(listed).meets(old) {
        let may_be_running = old.minus(up).has_quorum_size(old);
        require(!may_be_running || starting.has_quorum_size(old), RESTORE_WAITS)?;
        require(!world.running(backup.cluster.into()).and(up).meets(old), RESTORE_WAITS)?;
    }

    let is_rival = |other: usize| {
        world.clusters[other].history.started_among == peers && world.running(other) != Set::NONE
    };
    require(!peers.has(at) || !(0..CLUSTERS).any(is_rival), ONE_RESTORE)
}

/// Checks the verdicts of the members on the machines `up`.
pub(crate) fn check_meeting(world: &World, up: Set, meeting: &Meeting) -> Result<(), Promise> {
    let reachable = world.only(up);
    let has_verdict = |own, rival, wanted: &[Verdict]| {
        meeting.verdicts.iter().any(|(at, other, verdict)| {
            world.cluster_at(*at) == own
                && world.cluster_at(*other) == rival
                && wanted.contains(verdict)
        })
    };
    let stops = |own, rival| has_verdict(own, rival, &[Verdict::Obey, Verdict::Yield]);
    let serves = |own, rival| {
        reachable.leader(own).is_some()
            && !stops(own, rival)
            && !has_verdict(own, rival, &[Verdict::Refuse])
    };

    for &(at, other, verdict) in &meeting.verdicts {
        let old = world.cluster_at(at);
        let new = world.cluster_at(other);
        let own = world.clusters[old];
        let theirs = world.clusters[new];
        let is_source = theirs.history.ancestors.has(old);
        let is_given_up = theirs.history.given_up.has(old);
        let has_objected = own.history.given_up.has(new);
        let has_enough = u32::from(theirs.history.starters) * 2 > own.voters.count();
        let is_in_place = reachable.running(new).meets(own.voters);

        if is_source
            && has_enough
            && is_in_place
            && !has_objected
            && theirs.origin != Origin::Recovered
        {
            let gives_way = reachable.leader(new).is_some() && !serves(new, old);
            require(stops(old, new) && !gives_way, RESTORE_PREVAILS)?;
        }
        let is_survivor = |at| own.voters.has(at) && own.disks[at] == world.nodes[at].disk;
        if is_given_up
            && is_source
            && !has_objected
            && reachable.running(new).iter().any(is_survivor)
        {
            require(stops(old, new), RECOVERY_PREVAILS)?;
        }
        require(!(stops(old, new) && stops(new, old)), ONE_STOPS)?;
        require(!((is_source || is_given_up) && serves(old, new) && serves(new, old)), ONE_READY)?;

        let shares_peers =
            peers_of(world, at, meeting.old_peers) == peers_of(world, other, meeting.old_peers);
        let is_allowed = match verdict {
            Verdict::Continue => true,
            Verdict::Refuse => !is_source || has_objected,
            Verdict::Obey => is_given_up || (has_enough && (is_in_place || shares_peers)),
            // Rule J15, which does not apply between a cluster and a copy of it.
            Verdict::Yield => {
                !is_source
                    && !own.history.ancestors.has(new)
                    && own.voters.count() <= theirs.voters.count()
            }
        };
        // The silent members count, because they may be serving.
        require(is_allowed || world.leader(old).is_none(), ONLY_BY_CHOICE)?;
    }
    Ok(())
}

fn require(holds: bool, promise: Promise) -> Result<(), Promise> {
    if holds { Ok(()) } else { Err(promise) }
}
