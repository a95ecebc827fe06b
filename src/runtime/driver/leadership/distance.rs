//! Finds the voters that would commit much faster than this one. Rule E18. Does no I/O.

use core::time::Duration;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;

use crate::base::links::{LinkTime, Links, quorum_time};
use crate::types::cluster::replica_ids::{host_in, host_of};

/// A smaller gain is not worth a transfer.
const GAIN_MIN: Duration = Duration::from_millis(20);

/// Returns the voters whose quorums are much nearer than that of `own`, the nearest first.
///
/// The settled and the recent round trips must agree, because links that change together do not settle
/// together. For a voter that `was_nearer`, half of the settled difference is enough, so that a small
/// change does not undo a move.
pub(super) fn nearer_voters(
    links: &Links,
    membership: &Membership,
    own: ReplicaId,
    was_nearer: &[ReplicaId],
) -> Vec<ReplicaId> {
    let own_host = host_in(membership, own);
    // A link that has not settled yet counts against a move.
    let own_link = |to| {
        let works = links.works(own_host, to) == Some(true);
        works.then(|| links.time(own_host, to).unwrap_or_default())
    };
    let own_time = commit_time(membership, own_link).unwrap_or_default();
    if own_time.settled <= GAIN_MIN / 2 {
        return Vec::new();
    }

    let gain = |time: Duration| time / 2 + GAIN_MIN;
    let mut nearer = Vec::new();
    for voter in membership.voters() {
        let host = host_of(voter);
        let Some(time) = commit_time(membership, |to| links.time(host, to)) else { continue };
        let is_nearer = if was_nearer.contains(&voter.id) {
            time.settled + gain(time.settled) / 2 < own_time.settled
        } else {
            let longer = time.settled.max(time.recent);
            longer + gain(longer) < own_time.settled.min(own_time.recent)
        };

        // Members send their requests straight to the leader.
        let mut reached = membership.members().map(host_of).filter(|to| own_link(*to).is_some());
        if is_nearer && reached.all(|to| links.works(host, to) == Some(true)) {
            nearer.push((time, voter.id));
        }
    }

    nearer.sort_unstable();
    nearer.into_iter().map(|(_, id)| id).collect()
}

fn commit_time(
    membership: &Membership,
    link_to_host: impl Fn(ReplicaId) -> Option<LinkTime>,
) -> Option<LinkTime> {
    let is_quorum = |voters| membership.quorums().is_accept_quorum(voters);
    let link = |id| link_to_host(host_in(membership, id));
    Some(LinkTime {
        settled: quorum_time(membership, is_quorum, |id| Some(link(id)?.settled))?,
        recent: quorum_time(membership, is_quorum, |id| Some(link(id)?.recent))?,
    })
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::Time;

    use super::*;
    use crate::base::links::Link;
    use crate::runtime::wire::settled::Settled;

    fn id(index: usize) -> ReplicaId {
        ReplicaId::new(index as u16 + 1)
    }

    fn voters(count: usize) -> Membership {
        Membership::voters_only((0..count).map(id)).expect("valid voters")
    }

    /// Numbers the links in the order 0-1, 0-2, 1-2, 0-3 and so on.
    fn between(one: usize, other: usize) -> usize {
        let higher = one.max(other);
        higher * (higher - 1) / 2 + one.min(other)
    }

    fn time(settled: u64, recent: u64) -> LinkTime {
        LinkTime { settled: Duration::from_millis(settled), recent: Duration::from_millis(recent) }
    }

    /// A round trip of zero stands for a broken link.
    fn links(count: usize, millis: &[u64]) -> Links {
        let steady = |millis: &u64| (*millis > 0).then(|| time(*millis, *millis));
        links_with(count, &millis.iter().map(steady).collect::<Vec<_>>())
    }

    fn links_with(count: usize, times: &[Option<LinkTime>]) -> Links {
        let of = |from: usize| {
            let works = |to: &usize| *to != from && times[between(from, *to)].is_some();
            let link = |to| Link { to: id(to), round_trip: times[between(from, to)] };
            (id(from), (0..count).filter(works).map(link).collect())
        };
        (0..count).map(of).collect()
    }

    fn check_all_patterns(count: usize, choices: &[u64]) {
        let membership = voters(count);
        let link_count = between(count, 0) as u32;
        for pattern in 0..choices.len().pow(link_count) {
            let choice = |link| choices[pattern / choices.len().pow(link) % choices.len()];
            let millis: Vec<_> = (0..link_count).map(choice).collect();
            let commit_millis = |leader| {
                let others = (0..count).filter(|other| *other != leader);
                let mut times: Vec<_> = others.map(|to| millis[between(leader, to)]).collect();
                times.sort_unstable();
                times[count / 2 - 1]
            };
            let best = (0..count).min_by_key(|voter| commit_millis(*voter)).expect("a voter");

            let links = links(count, &millis);
            for leader in 0..count {
                let is_distant = commit_millis(leader) * 2 > commit_millis(best) * 3 + 40;
                let successor =
                    nearer_voters(&links, &membership, id(leader), &[]).first().copied();
                assert_eq!(successor, is_distant.then(|| id(best)), "{leader} in {millis:?}");
            }
        }
    }

    /// **E18** A voter is *distant* if the round trip to its nearest accept quorum exceeds 1.5 times
    /// another voter's plus 20 ms, and that voter has no lower priority and reaches the same members.
    /// A distant leader transfers leadership to the nearest such voter that has just reported being fit.
    /// A distant follower has the last rank in leader balancing.
    #[test]
    fn e18_one_move_reaches_the_best_leader_in_every_pattern() {
        check_all_patterns(3, &[1, 21, 22, 60, 110, 111, 2000]);
        check_all_patterns(4, &[1, 30, 300]);
        check_all_patterns(5, &[1, 300]);
    }

    #[test]
    fn move_is_undone_only_by_a_large_change() {
        let is_distant = |millis, was_nearer: &[ReplicaId]| {
            let links = links(3, &[millis, millis, 40]);
            !nearer_voters(&links, &voters(3), id(0), was_nearer).is_empty()
        };
        assert!(is_distant(81, &[]) && !is_distant(80, &[]));
        assert!(is_distant(61, &[id(1)]) && !is_distant(60, &[id(1)]));
    }

    #[test]
    fn voter_that_misses_a_member_does_not_take_over() {
        let links = links(5, &[90, 90, 1, 90, 1, 1, 90, 0, 0, 90]);
        assert_eq!(nearer_voters(&links, &voters(5), id(0), &[]), [id(3)]);
    }

    #[test]
    fn links_that_change_together_move_nobody_while_they_settle() {
        for recent in [1, 900] {
            let times = [900, 900, 1].map(|settled| Some(time(settled, recent)));
            assert_eq!(nearer_voters(&links_with(3, &times), &voters(3), id(0), &[]), []);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn day_of_changing_jitter_makes_no_voter_distant() {
        let membership = voters(3);
        let mut random = 1_u64;
        let mut settled: [Settled; 3] = Default::default();
        for beat in 0..864_000 {
            let jitter = [1, 400, 50, 200][beat as usize / 6000 % 4];
            for link in &mut settled {
                random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                let sample = Duration::from_millis(1 + (random >> 33) % jitter);
                link.record(sample, 0, Time::from_nanos(beat * 100_000_000));
            }

            if beat % 10 == 0 {
                let links = links_with(3, &settled.each_ref().map(Settled::get));
                let voter = id(beat as usize % 3);
                assert_eq!(nearer_voters(&links, &membership, voter, &[]), [], "{links:?}");
            }
        }
    }
}
