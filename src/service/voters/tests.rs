#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn id(number: u16) -> ReplicaId {
    ReplicaId::new(number)
}

/// Applies the due changes after `elapsed`. Each letter is a member: a voter, standby or observer,
/// in lower case if it is down. A removed member becomes `-`.
fn settled(members: &str, elapsed: Duration, settings: &Settings) -> String {
    let ids = |letters: &'static str| {
        let numbered = members.chars().zip(1..);
        numbered.filter(move |(letter, _)| letters.contains(*letter)).map(|(_, number)| id(number))
    };
    let mut membership = Membership::voters_only(ids("Vv")).unwrap();
    let standbys = ids("Ss").map(|id| as_standby(&Member::new(id)));
    for observer in ids("Oo").map(Member::new).chain(standbys) {
        membership = membership.changed(Change::AddObserver(observer)).unwrap();
    }

    let up: Vec<_> = ids("VSO").collect();
    let mut presence = Presence::default();
    presence.observe(&membership, &up, Duration::ZERO);
    presence.observe(&membership, &up, elapsed);
    let policy = Policy::of(settings);
    for _ in 0..members.len() {
        if let Some((change, _)) = policy.due_changes(&membership, &presence, id(1)).first() {
            membership = membership.changed(change.clone()).unwrap();
        }
    }
    assert_eq!(policy.due_changes(&membership, &presence, id(1)), []);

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
