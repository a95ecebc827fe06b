#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn id(number: u16) -> ReplicaId {
    ReplicaId::new(number)
}

/// Applies the due changes after `elapsed`. Each letter is a member: a voter, standby or observer,
/// in lower case if it is down. A removed member becomes `-`.
fn settled(members: &str, elapsed: Duration, settings: &Settings) -> String {
    settled_by(&Policy::of(settings), members, elapsed)
}

fn settled_by(policy: &Policy, members: &str, elapsed: Duration) -> String {
    settled_under(id(1), policy, members, elapsed)
}

fn address(number: u16) -> String {
    format!("node:{number}")
}

fn settled_under(leader: ReplicaId, policy: &Policy, members: &str, elapsed: Duration) -> String {
    let member =
        |id: ReplicaId| Member { addresses: vec![address(id.number())], ..Member::new(id) };
    let ids = |letters: &'static str| {
        let numbered = members.chars().zip(1..);
        numbered.filter(move |(letter, _)| letters.contains(*letter)).map(|(_, number)| id(number))
    };
    let mut membership = Membership::majority(ids("Vv").map(member).collect()).unwrap();
    let standbys = ids("Ss").map(|id| as_standby(&member(id)));
    for observer in ids("Oo").map(member).chain(standbys) {
        membership = membership.changed(Change::AddObserver(observer)).unwrap();
    }

    let up: Vec<_> = ids("VSO").collect();
    let mut presence = Presence::default();
    presence.observe(&membership, &up, Duration::ZERO);
    presence.observe(&membership, &up, elapsed);
    for _ in 0..members.len() {
        if let Some((change, _)) = policy.due_changes(&membership, &presence, leader).first() {
            membership = membership.changed(change.clone()).unwrap();
        }
    }
    assert_eq!(policy.due_changes(&membership, &presence, leader), []);

    let letter = |id| {
        let letter = match membership.members().find(|member| member.id == id) {
            None => '-',
            Some(member) if is_standby(member) => 'S',
            Some(_) if membership.voter_index(id).is_some() => 'V',
            Some(_) => 'O',
        };
        if up.contains(&id) { letter } else { letter.to_ascii_lowercase() }
    };
    ids("VvSsOo").map(letter).collect()
}

/// **J12** The leader adds a voter only while all voters are up, within `voters_max`, and, beyond
/// five, only if the listed and the long-running voters remain a majority. Otherwise a joining node
/// becomes a standby, which exchanges roles with a voter that stays down.
#[test]
fn j12_voters_are_added_only_while_the_quorum_is_safe() {
    let settings = Settings::default();

    assert_eq!(settled("VVvS", Duration::ZERO, &settings), "VVvS");
    assert_eq!(settled("VVvS", MINUTE, &settings), "VVsV");
    assert_eq!(settled("VVvOs", MINUTE, &settings), "VVvOs");
    assert_eq!(settled("VVVSSSS", MINUTE, &settings), "VVVVVSS");
    assert_eq!(settled("VVVSSSS", PROBATION, &settings), "VVVVVVV");
}

/// **J14** A standby that is up takes the vote of a follower with a weaker claim. The members that the
/// leader lists have the strongest claim, and the three oldest members the next.
#[test]
fn j14_joiner_keeps_a_vote_only_while_its_lender_is_down() {
    let plain = Policy::of(&Settings::default());
    let capped = Policy { voters_max: 3, ..plain.clone() };
    let shared_name = Policy { resolved_peers: [1, 2, 4].map(address).into(), ..capped.clone() };
    let elastic = with_zones("------", &[], &[]);

    for (policy, leader, listed, before, after) in [
        (&plain, 1, &[1, 2, 3][..], "VVvVVS", "VVsVVV"),
        (&plain, 1, &[1, 2, 3], "VVSVVV", "VVVVVS"),
        (&plain, 1, &[], "VVSVVV", "VVVVVS"),
        (&plain, 1, &[1, 2, 6], "VVVVVS", "VVVVSV"),
        (&plain, 6, &[1, 2, 3, 6], "VVSVVV", "VVVVSV"),
        (&capped, 1, &[1, 2, 3], "VSSVV", "VVVSS"),
        (&capped, 1, &[1, 2, 3], "VVOV", "VVOV"),
        (&capped, 1, &[1, 2, 3, 4], "VVSV", "VVSV"),
        (&capped, 4, &[1, 4, 5], "VVOVS", "VVOVS"),
        (&shared_name, 1, &[], "VVSV", "VVSV"),
        (&shared_name, 1, &[], "VVVS", "VVSV"),
        (&elastic, 1, &[1, 2, 3], "VVSVVV", "VVVVVS"),
    ] {
        let peers = listed.iter().copied().map(address).collect();
        let policy = Policy { peers, ..policy.clone() };
        assert_eq!(settled_under(id(leader), &policy, before, MINUTE), after, "{listed:?}");
    }
}

#[test]
fn cap_and_removal_never_leave_fewer_than_three_voters() {
    let settings = Settings { voters_max: 1, remove_after: Some(MINUTE), ..Settings::default() };

    assert_eq!(settled("VS", MINUTE, &settings), "VS");
    assert_eq!(settled("VVVVV", MINUTE, &settings), "VVVSS");
    assert_eq!(settled("VVVvvo", MINUTE / 2, &settings), "VVVvvo");
    assert_eq!(settled("VVVvvo", MINUTE, &settings), "VVV---");
    assert_eq!(settled("VVv", MINUTE, &settings), "VVv");
    assert_eq!(settled("VVvS", MINUTE, &settings), "VV-V");
}

#[test]
fn dead_standbys_do_not_use_up_the_room_for_observers() {
    let crowded = format!("VVVo{}", "s".repeat(40));
    let expected = format!("VVVo{}{}", "-".repeat(9), "s".repeat(31));

    assert_eq!(settled(&crowded, PROBATION, &Settings::default()), expected);
}

/// Returns the policy of an elastic catalog. Each letter is a host's zone, and `-` stands for none.
fn with_zones(zones: &str, dead: &[u16], leaving: &[u16]) -> Policy {
    let zones = zones.chars().map(|letter| (letter != '-').then(|| letter.to_string()));
    let roster = Roster {
        zones: (1..).map(id).zip(zones).collect(),
        dead: dead.iter().copied().map(id).collect(),
        leaving: leaving.iter().copied().map(id).collect(),
    };
    Policy { roster: Some(roster), ..Policy::of(&Settings::default()) }
}

/// **G4** After the upgrade, the leader keeps three or five voters in group 0, spread over the zones.
/// The other hosts are standbys.
#[test]
fn g4_three_or_five_hosts_vote_and_are_spread_over_the_zones() {
    for (zones, before, after) in [
        ("----", "VVVV", "VVVS"),
        ("-----", "VVVSO", "VVVSO"),
        ("-------", "VVVVVVV", "VVVVVSS"),
        ("----", "VVVSS", "VVVSS"),
        ("-----", "VVVVv", "VVVVv"),
        ("aaabc", "VVVVV", "VSSVV"),
        ("aaabbc", "VVVSSS", "VVSVVV"),
        ("abcac", "VVvSS", "VVsSV"),
    ] {
        assert_eq!(settled_by(&with_zones(zones, &[], &[]), before, MINUTE), after, "{zones}");
    }
    assert_eq!(settled_by(&with_zones("-----", &[5], &[]), "VVVVv", MINUTE), "VVVSs");

    let largest = with_zones(&"-".repeat(HOSTS_MAX), &[], &[]);
    let hosts = |first: &str| first.to_owned() + &"S".repeat(HOSTS_MAX - first.len());
    assert_eq!(settled_by(&largest, &hosts("VVVs"), PROBATION), hosts("VVVsVV"));
}

#[test]
fn leaving_host_gives_up_its_vote_and_is_removed_only_when_it_is_empty() {
    let mut policy = with_zones("----", &[], &[2]);
    assert_eq!(settled_by(&policy, "VVVS", MINUTE), "VSVV");

    policy.emptied.push(id(2));
    assert_eq!(settled_by(&policy, "VVVS", MINUTE), "V-VV");
    assert_eq!(settled_by(&policy, "VVv", MINUTE), "VVv");
}

#[test]
fn joiner_gets_an_unused_id_after_more_removals_than_a_membership_remembers() {
    let member = |number| Member { keys: vec![[number as u8; 32]], ..Member::new(id(number)) };
    let mut membership = Membership::majority((1..=3).map(member).collect()).unwrap();
    let additions = (4..=64).map(member).map(Change::AddObserver);
    for change in additions.chain((4..=64).rev().map(id).map(Change::Remove)) {
        membership = membership.changed(change).unwrap();
    }

    let change =
        crate::service::membership::admit::next_change(&membership, "new:1", [0; 32]).unwrap();
    assert!(membership.changed(change).unwrap().contains(id(65)));
}
