//! Building, validating and changing a `Membership`.

use std::error::Error;
use std::time::Duration;

use paxos_core::ids::{Epoch, ReplicaId};
use paxos_core::membership::{
    ADDRESS_BYTES_MAX, ADDRESSES_MAX, Change, ChangeError, LeaseTerms, Member, Membership,
    MembershipError, OBSERVERS_MAX, WINDOW_DEFAULT, WINDOW_MAX,
};
use paxos_core::quorum::{QuorumError, QuorumRule, VOTERS_MAX, VoterSet};

fn ids(ids: &[u16]) -> Vec<Member> {
    ids.iter().map(|id| Member::new(ReplicaId::new(*id))).collect()
}

fn build(voters: Vec<Member>, observers: Vec<Member>) -> Result<Membership, MembershipError> {
    Membership::new(Epoch::FIRST, voters, observers, QuorumRule::Majority, 8)
}

/// Extracts the quorum error from a rejected membership.
fn why(refused: Result<Membership, MembershipError>) -> QuorumError {
    match refused {
        Err(MembershipError::Quorum { error, .. }) => error,
        other => panic!("expected a quorum error, got {other:?}"),
    }
}

#[test]
fn members_are_sorted_by_id() {
    let membership = build(ids(&[5, 1, 3]), ids(&[9, 7])).unwrap();
    let order: Vec<u16> = membership.members().map(|member| member.id.number()).collect();
    assert_eq!(order, [1, 3, 5, 7, 9]);
    assert_eq!(membership.voter_index(ReplicaId::new(5)), Some(2));
    assert_eq!(membership.voter_index(ReplicaId::new(7)), None);
    assert!(membership.contains(ReplicaId::new(7)));
    assert!(!membership.contains(ReplicaId::new(2)));
    assert_eq!(membership.all_voters().len(), 3);
}

#[test]
fn weights_follow_their_voters_when_members_are_sorted() {
    let rule = QuorumRule::Weights { weights: vec![5, 1, 1], prepare: 5, accept: 5 };
    let membership = Membership::new(Epoch::FIRST, ids(&[3, 1, 2]), Vec::new(), rule, 8).unwrap();
    let heavy = membership.voter_index(ReplicaId::new(3)).unwrap();
    let mut set = VoterSet::EMPTY;
    set.insert(heavy);
    assert!(membership.quorums().is_accept_quorum(set), "replica 3 has the weight");
    let mut others = membership.all_voters();
    others =
        others.iter().filter(|voter| *voter != heavy).fold(VoterSet::EMPTY, |mut set, voter| {
            set.insert(voter);
            set
        });
    assert!(!membership.quorums().is_accept_quorum(others));
}

#[test]
fn duplicate_id_is_rejected() {
    let twice = Err(MembershipError::Duplicate(ReplicaId::new(2)));
    assert_eq!(build(ids(&[1, 2, 2]), Vec::new()), twice);
    assert_eq!(build(ids(&[1, 2]), ids(&[2])), twice);
}

#[test]
fn member_count_and_window_limits_are_enforced() {
    assert_eq!(why(build(Vec::new(), Vec::new())), QuorumError::VoterCount(0));
    let numbers: Vec<u16> = (1..=40).collect();
    assert_eq!(why(build(ids(&numbers), Vec::new())), QuorumError::VoterCount(40));
    assert!(build(ids(&numbers[..VOTERS_MAX]), Vec::new()).is_ok());

    let observers: Vec<u16> = (100..).take(OBSERVERS_MAX + 1).collect();
    assert_eq!(build(ids(&[1]), ids(&observers)), Err(MembershipError::TooMany));
    assert!(build(ids(&[1]), ids(&observers[1..])).is_ok());

    for window in [0, WINDOW_MAX + 1] {
        let refused =
            Membership::new(Epoch::FIRST, ids(&[1]), Vec::new(), QuorumRule::Majority, window);
        assert_eq!(refused, Err(MembershipError::Window(window)));
    }
}

#[test]
fn address_and_key_limits_are_enforced() {
    let with = |addresses: Vec<String>, keys: usize| {
        let member = Member { id: ReplicaId::new(1), addresses, keys: vec![[0; 32]; keys] };
        build(vec![member], Vec::new())
    };
    assert!(with(vec!["a:1".into(); ADDRESSES_MAX], ADDRESSES_MAX).is_ok());
    assert_eq!(with(vec!["a:1".into(); ADDRESSES_MAX + 1], 0), Err(MembershipError::TooMany));
    assert_eq!(with(Vec::new(), ADDRESSES_MAX + 1), Err(MembershipError::TooMany));
    assert!(with(vec!["a".repeat(ADDRESS_BYTES_MAX)], 0).is_ok());
    assert_eq!(
        with(vec!["a".repeat(ADDRESS_BYTES_MAX + 1)], 0),
        Err(MembershipError::Address(ReplicaId::new(1)))
    );
}

#[test]
fn non_intersecting_rule_is_rejected() {
    let rule = QuorumRule::Counts { prepare: 2, accept: 2 };
    let refused = Membership::new(Epoch::FIRST, ids(&[40, 20, 30, 10]), Vec::new(), rule, 8);
    let words = refused.clone().unwrap_err().to_string();
    let [prepare, accept] = [VoterSet::first(2), VoterSet::first(4).without(VoterSet::first(2))];
    assert_eq!(why(refused), QuorumError::Apart { prepare, accept });
    assert_eq!(
        words,
        "the prepare quorum of replica 10 and replica 20 and the accept quorum of replica 30 and \
         replica 40 share no voter, so that a leader could miss what was chosen: make one of them \
         larger"
    );
}

/// Grid positions follow the order in which the voters were given, not their ids.
#[test]
fn sets_follow_their_voters_when_members_are_sorted() {
    let rule = QuorumRule::grid(2, 3).unwrap();
    let given = ids(&[9, 2, 5, 1, 8, 3]);
    let membership = Membership::new(Epoch::FIRST, given, Vec::new(), rule, 8).unwrap();
    let of = |ids: &[u16]| -> VoterSet {
        ids.iter().map(|id| membership.voter_index(ReplicaId::new(*id)).unwrap()).collect()
    };
    for row in [[9, 2, 5], [1, 8, 3]] {
        assert!(membership.quorums().is_prepare_quorum(of(&row)), "{row:?}");
    }
    for column in [[9, 1], [2, 8], [5, 3]] {
        assert!(membership.quorums().is_accept_quorum(of(&column)), "{column:?}");
        assert!(!membership.quorums().is_prepare_quorum(of(&column)));
    }
    assert!(!membership.quorums().is_prepare_quorum(of(&[1, 2, 3])), "the first three by id");
    assert!(!membership.quorums().is_accept_quorum(of(&[9, 2])));
}

/// Invalid weights and sets give an error that names the replicas, never a panic.
#[test]
fn invalid_rule_error_names_the_replicas() {
    let sets = |prepare: &[&[usize]], accept: &[&[usize]]| {
        let sets =
            |sets: &[&[usize]]| sets.iter().map(|set| set.iter().copied().collect()).collect();
        let rule = QuorumRule::Sets { prepare: sets(prepare), accept: sets(accept) };
        let refused = Membership::new(Epoch::FIRST, ids(&[7, 3, 5]), Vec::new(), rule, 8);
        refused.unwrap_err().to_string()
    };
    assert_eq!(
        sets(&[&[0, 1]], &[&[1]]),
        "replica 5 is in no quorum: add it to one, or make it an observer"
    );
    assert_eq!(
        sets(&[&[0, 1, 2], &[0, 1]], &[&[0, 1]]),
        "the prepare quorum of replica 3, replica 5 and replica 7 is redundant because it \
         contains that of replica 3 and replica 7: leave it out"
    );
    assert_eq!(
        sets(&[&[0, 5]], &[&[0, 1, 2]]),
        "one of the prepare quorums names voter index 5, but the 3 voters have indexes 0 to 2"
    );
    assert_eq!(
        sets(&[&[0, 3]], &[&[0, 1, 2]]),
        "one of the prepare quorums names voter index 3, but the 3 voters have indexes 0 to 2"
    );
    let rule = QuorumRule::Weights { weights: vec![1, 1], prepare: 2, accept: 2 };
    let refused = Membership::new(Epoch::FIRST, ids(&[7, 3, 5]), Vec::new(), rule, 8);
    assert_eq!(why(refused), QuorumError::WeightCount { weights: 2, voters: 3 });
}

/// Sorting works with the maximum number of voters, and one more voter is rejected.
#[test]
fn sets_follow_their_voters_at_the_voter_limit() {
    let falling: Vec<u16> = (1..=VOTERS_MAX as u16 + 1).rev().collect();
    let build = |given: &[u16]| {
        let (prepare, accept) = (vec![VoterSet::first(1)], vec![VoterSet::first(VOTERS_MAX)]);
        let rule = QuorumRule::Sets { prepare, accept };
        Membership::new(Epoch::FIRST, ids(given), Vec::new(), rule, 8)
    };
    let membership = build(&falling[1..]).unwrap();
    let last = membership.voters_where(|id| id == ReplicaId::new(VOTERS_MAX as u16));
    assert!(membership.quorums().is_prepare_quorum(last), "that voter was listed first");
    assert_eq!(why(build(&falling)), QuorumError::VoterCount(VOTERS_MAX + 1));
}

#[test]
fn first_membership_defaults_to_majority_and_default_window() {
    let membership = Membership::voters_only([1, 2, 3].map(ReplicaId::new)).unwrap();
    assert_eq!(membership.epoch(), Epoch::FIRST);
    assert_eq!(membership.window(), WINDOW_DEFAULT);
    assert_eq!(membership.quorums().rule(), &QuorumRule::Majority);
    assert!(membership.observers().is_empty());
}

/// With the grantor's clock 0.1% fast and the leader's 0.1% slow, a one-second grant expires just
/// before the leader has counted 0.998002 s. The result must be rounded down.
#[test]
fn lease_duration_is_shortened_by_the_drift_limit() {
    let terms = LeaseTerms::new(Duration::from_secs(1), 1000).unwrap();
    assert_eq!((terms.duration(), terms.drift_ppm()), (Duration::from_secs(1), 1000));
    assert_eq!(terms.leader_duration(), Duration::from_nanos(998_001_998));
}

#[test]
fn membership_error_has_quorum_error_as_source() {
    let refused = build(Vec::new(), Vec::new()).unwrap_err();
    let cause = refused.source().unwrap().downcast_ref::<QuorumError>();
    assert_eq!(cause, Some(&QuorumError::VoterCount(0)));
    assert!(MembershipError::TooMany.source().is_none());
}

/// Applies `change` and checks that the epoch advances.
fn changed(membership: &Membership, change: Change) -> Membership {
    let next = membership.changed(change).unwrap();
    assert_eq!(next.epoch(), membership.epoch().next());
    next
}

fn numbers(ids: impl Iterator<Item = ReplicaId>) -> Vec<u16> {
    ids.map(ReplicaId::number).collect()
}

#[test]
fn address_change_affects_only_that_member() {
    let membership = build(ids(&[1, 2, 3]), ids(&[4])).unwrap();
    let moved = |id| Member { addresses: vec!["b:1".into()], ..Member::new(ReplicaId::new(id)) };
    for id in [2, 4] {
        let next = changed(&membership, Change::Addresses(moved(id)));
        let there = next.members().filter(|member| !member.addresses.is_empty());
        assert_eq!(numbers(there.map(|member| member.id)), [id]);
    }
    let unknown = ChangeError::Unknown(ReplicaId::new(5));
    assert_eq!(unknown.to_string(), "replica 5 is not a member");
    assert_eq!(membership.changed(Change::Addresses(moved(5))), Err(unknown));
}

/// Rule M9: a future voter is listed once as an observer, and several may be joining at a time.
#[test]
fn joining_voter_is_listed_once_and_cannot_be_added_twice() {
    let membership = build(ids(&[1, 2, 3]), ids(&[4])).unwrap();
    let add = |id| Change::AddVoter(Member::new(ReplicaId::new(id)));
    let both = changed(&changed(&membership, add(4)), add(5));
    assert_eq!(numbers(both.observers().iter().map(|member| member.id)), [4, 5]);
    assert_eq!(numbers(both.joining().iter().map(|joining| joining.id)), [4, 5]);
    for id in [1, 4, 5] {
        assert_eq!(both.changed(add(id)), Err(ChangeError::Already(ReplicaId::new(id))));
    }
}

#[test]
fn change_error_has_membership_error_as_source() {
    let membership = build(ids(&[1, 2, 3]), Vec::new()).unwrap();
    let rule = QuorumRule::Counts { prepare: 1, accept: 1 };
    let refused = membership.changed(Change::Quorums(rule)).unwrap_err();
    let cause = refused.source().unwrap().downcast_ref::<MembershipError>().unwrap();
    assert!(matches!(cause, MembershipError::Quorum { .. }));
    assert_eq!(refused.to_string(), cause.to_string());
}
