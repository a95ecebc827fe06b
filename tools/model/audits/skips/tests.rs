//! A share of the searches and walks, and the situations that they reach too seldom.

use paxos_core::ids::{ReplicaId, Slot};

use super::node::Stop;
use super::rules::{Entry, Instance, Skips, Start};
use super::*;

const FIRST: ReplicaId = IDS[0];
const SECOND: ReplicaId = IDS[1];
const THIRD: ReplicaId = IDS[2];
const JOINER: ReplicaId = IDS[3];

fn world_after(builds: [Build; 3], steps: &[Step]) -> World {
    let mut path = Path::listed(builds);
    path.steps.extend_from_slice(steps);
    path.world().expect("each step is possible")
}

/// Returns the rejected commands of the malformed slot, as clients have seen them.
fn rejected(world: &World) -> Option<u32> {
    world.clients.seen.values().next().copied()
}

#[test]
fn promises_hold_in_the_first_step_of_each_part() {
    for part in PARTS {
        assert!(Part { steps: 1, ..part }.search().expect("the promises hold") > 10);
    }
}

#[test]
fn promises_hold_in_random_walks() {
    assert_eq!((0..100).try_for_each(walk), Ok(()));
}

#[test]
fn majority_that_panics_waits_for_the_silent_voter_that_has_answered() {
    let mut world = world_after([Panics, Panics, Correct], &[Step::Run(THIRD)]);
    assert_eq!(world.serves(&IDS[..2]), Ok(false));
    assert_eq!(world.advice(FIRST), Some(promises::Advice::StartOrRemove(THIRD)));

    assert_eq!(world.serves(&IDS[..3]), Ok(true));
    assert_eq!(rejected(&world), Some(0));
}

#[test]
fn second_command_stands_if_one_build_applies_it() {
    for (last, expected) in [(Panics, 0b01), (PanicsInBoth, 0b11)] {
        let mut world = world_after([last, PanicsInBoth, PanicsInBoth], &[]);
        assert_eq!(world.serves(&IDS[..3]), Ok(true));
        assert_eq!(rejected(&world), Some(expected));
    }
}

#[test]
fn quorum_that_has_trimmed_the_build_list_and_restarted_waits_for_a_silent_member() {
    let steps = [FIRST, SECOND].map(|id| [Step::Trim(id), Step::Restart(id, Stop::Kill, Panics)]);
    let mut world = world_after([Panics; 3], steps.as_flattened());
    assert_eq!(world.serves(&IDS[..2]), Ok(false));
    assert!(world.lacks_build_list(&IDS[..2]));

    assert_eq!(world.serves(&IDS[..3]), Ok(true));
}

#[test]
fn member_of_the_leaders_build_is_not_replaced_while_it_alone_has_answered() {
    let steps =
        [Step::Run(THIRD), Step::Join(Panics), Step::Read(FIRST), Step::Timeout(FIRST, THIRD)];
    let world = world_after([Correct, Panics, Correct], &steps);

    let mut world = world.after(&Step::Replace(THIRD)).unwrap_or(world);
    world.restart(FIRST, Stop::Clean, Panics);
    assert_eq!(world.serves(&[FIRST, SECOND, JOINER]), Ok(false));
}

#[test]
fn running_member_is_not_replaced_while_it_alone_has_answered() {
    let steps = [Step::Run(THIRD), Step::Run(FIRST), Step::Join(Panics)];
    let world = world_after([Panics, Panics, Correct], &steps);

    assert!(world.nodes[&FIRST].rules.panic().is_some());
    assert!(world.after(&Step::Replace(THIRD)).is_none());
}

#[test]
fn skip_is_void_if_its_leader_had_not_read_the_last_build_list() {
    let own = Instance { client: 1, build: 1 };
    let [command, list, skip] = [1, 2, 3].map(Slot::new);
    for (read, expected) in [(command, vec![]), (list, vec![0])] {
        let mut rules = Skips::new(own, &Start::default());
        rules.on_chosen(command, None);
        rules.on_chosen(list, Some(Entry::Builds(vec![own])));
        let entry = Entry::Skip { slot: command, round: 0, read, positions: vec![0] };
        rules.on_chosen(skip, Some(entry));

        assert_eq!(rules.begin(command).expect("it is listed").skipped, expected);
    }
}

#[test]
fn silent_copy_of_a_replaced_member_is_waited_for_despite_its_earlier_report() {
    let steps = [
        Step::Run(THIRD),
        Step::Run(FIRST),
        Step::Ask(FIRST, SECOND),
        Step::Ask(FIRST, THIRD),
        Step::Copy { id: FIRST, fails: false },
        Step::Join(Panics),
        Step::Timeout(FIRST, THIRD),
        Step::Propose,
        Step::Choose,
        Step::Run(FIRST),
        Step::Replace(THIRD),
    ];
    let mut world = world_after([Panics, Panics, Correct], &steps);
    assert_eq!(world.serves(&[SECOND, JOINER]), Ok(false));

    assert_eq!(world.serves(&[FIRST, SECOND, JOINER]), Ok(true));
    assert_eq!(rejected(&world), Some(0));
}

#[test]
fn member_is_not_replaced_while_the_leader_has_yet_to_read_the_list_that_names_it() {
    let steps = [
        Step::Join(Correct),
        Step::Connect(IDS.to_vec()),
        Step::Ask(JOINER, FIRST),
        Step::Propose,
        Step::Choose,
        Step::Run(JOINER),
        Step::Timeout(FIRST, JOINER),
    ];
    let world = world_after([Panics; 3], &steps);

    let mut world = world.after(&Step::Replace(JOINER)).unwrap_or(world);
    assert_eq!(world.serves(&IDS[..3]), Ok(false));
}
