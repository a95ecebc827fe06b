//! A share of the searches and walks, and the situations that they reach too seldom.

use paxos_core::ids::{ReplicaId, Slot};

use super::*;
use crate::equal_states::skips::{Entry, Instance, Remedy, Skips, Start};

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
    let malformed = world.log.iter().position(|value| **value == Value::Malformed)?;
    world.clients.shown(Slot::new(malformed as u64 + 1))
}

#[test]
fn promises_hold_in_the_first_step_of_each_part() {
    for part in PARTS {
        assert!(Part { steps: 1, ..part }.search().expect("the promises hold") > 5);
    }
}

#[test]
fn promises_hold_in_random_walks() {
    // The last three fail if a member applies a slot before the build list names it (rule H24).
    assert_eq!((0..100).chain([565, 1314, 4293]).try_for_each(walk), Ok(()));
}

#[test]
fn replay_of_an_empty_node_is_rebuilt_without_an_operator() {
    for (part, joiner, outcome) in [(REPLAYS, STRICT, 0), (UPGRADES, CORRECT, 1)] {
        let mut path = part.origin([PANICS; 3]);
        path.steps.push(Step::Join(joiner));
        let mut world = path.world().expect("each step is possible");

        // The joiner is listed before the leader has panicked, so the skip must wait for it.
        let listing = [Step::Connect(IDS.to_vec()), Step::Ask(JOINER, FIRST), Step::Propose];
        for step in listing.iter().chain(&[Step::Choose, Step::Run(JOINER)]) {
            world = world.after(step).expect("each step is possible");
        }
        assert_eq!(world.nodes[&JOINER].applied, world.end());
        assert_eq!(world.serves(&IDS), Ok(true));
        assert_eq!(world.nodes[&JOINER].tables.outcomes[0].1, outcome);
    }
}

#[test]
fn majority_keeps_an_unconfirmed_write_that_the_correction_has_refused() {
    let mut path = Path::listed([PANICS, PANICS, STRICT]);
    path.steps.insert(1, Step::Command(Value::Fragile));
    path.steps.extend([THIRD, FIRST, SECOND].map(Step::Run));
    let mut world = path.world().expect("each step is possible");

    assert_eq!(world.serves(&IDS[..3]), Ok(true));
    assert_eq!(world.nodes[&THIRD].tables.outcomes[0].1, 0);
}

#[test]
fn replays_are_not_kept_while_the_confirmed_voter_waits_at_a_panic() {
    let steps = vec![
        Step::Command(Value::Fragile),
        Step::Settle(vec![FIRST, THIRD]),
        Step::Command(Value::Malformed),
        Step::Restart(THIRD, Stop::TornNote, STRICT),
    ];
    let path = Path { builds: [PANICS, STRICT, CORRECT], has_faulty_machine: false, steps };
    assert_eq!(path.world().expect("each step is possible").check(), Ok(()));
}

#[test]
fn voter_that_has_missed_a_rejection_stops_serving_at_the_next_panic() {
    let steps =
        [Step::Settle(vec![SECOND, THIRD]), Step::Join(PANICS), Step::Command(Value::Malformed)];
    assert_eq!(world_after([CORRECT, PANICS_ON_016, PANICS], &steps).check(), Ok(()));
}

#[test]
fn confirmed_tables_behind_a_trimmed_log_are_not_replaced_by_a_replay() {
    let steps = [
        Step::Command(Value::Fragile),
        Step::Settle(vec![FIRST, SECOND]),
        Step::Connect(vec![FIRST, THIRD]),
        Step::Command(Value::Ordinary),
        Step::Exchange(vec![FIRST, THIRD]),
        Step::Exchange(vec![FIRST, THIRD]),
        Step::Run(THIRD),
        Step::Trim(THIRD),
    ];
    let path =
        Path { builds: [CORRECT, CORRECT, STRICT], has_faulty_machine: false, steps: steps.into() };
    let mut world = path.world().expect("each step is possible");
    assert_eq!(world.serves(&[SECOND, THIRD]), Ok(false));
    assert!(!world.nodes[&THIRD].serves());

    let mut chosen = world.after(&Step::KeepState(THIRD)).expect("health offers the choice");
    assert_eq!(chosen.serves(&[SECOND, THIRD]), Ok(true));
    assert_eq!(world.serves(&IDS[..3]), Ok(true));
    assert_eq!(world.nodes[&THIRD].tables.outcomes[0].1, 0);
}

fn after(world: World, steps: &[Step]) -> World {
    steps.iter().fold(world, |world, step| world.after(step).expect("each step is possible"))
}

#[test]
fn joiner_does_not_pass_on_a_wrong_copy_under_its_own_digest() {
    let world = Path::returning([PANICS, PANICS, STRICT]).world().expect("each step is possible");
    let mut world = after(world, &[Step::Join(PANICS), Step::Connect(IDS.to_vec())]);

    // The first voter lists the others, but does not reach the command yet.
    for id in [THIRD, JOINER] {
        world = after(world, &[Step::Ask(id, FIRST)]);
    }
    while world.read(FIRST, &IDS).is_some() {}
    world = after(world, &[Step::Propose, Step::Choose, Step::Run(THIRD), Step::Run(JOINER)]);
    world.ask(JOINER, THIRD);
    world.copy(JOINER, false);

    assert_eq!(world.serves(&IDS), Ok(true));
    assert!(world.nodes.values().all(|node| node.tables.outcomes[1].1 == 0));
}

#[test]
fn denial_makes_no_majority_for_the_panic_of_one_machine() {
    let mut path = Path::returning([CORRECT, CORRECT, STRICT]);
    path.has_faulty_machine = true;
    path.steps.push(Step::Run(SECOND));
    let mut world = path.world().expect("each step is possible");

    assert_eq!(world.serves(&[FIRST, THIRD]), Ok(false));
    assert_eq!(world.serves(&IDS[..3]), Ok(true));
}

#[test]
fn panic_before_the_first_build_list_does_not_wait_for_a_dead_leader_of_016() {
    let steps =
        vec![Step::Elect(THIRD), Step::Settle(IDS[..3].to_vec()), Step::Command(Value::Malformed)];
    let path = Path { builds: [PANICS, PANICS, PANICS_ON_016], has_faulty_machine: false, steps };
    assert_eq!(path.world().expect("each step is possible").serves(&IDS[..2]), Ok(true));
}

#[test]
fn only_a_known_difference_raises_the_alarm_of_a_correction_that_is_rebuilt() {
    for (old, new, has_alarm) in [(PANICS, CORRECT, false), (PANICS, STRICT, true)] {
        let world = Path::returning([old, old, new]).world().expect("each step is possible");
        let listing = [Step::Connect(IDS[..3].to_vec()), Step::Ask(THIRD, FIRST), Step::Propose];
        let mut world = after(after(world, &listing), &[Step::Choose, Step::Run(THIRD)]);

        assert_eq!(world.serves(&IDS[..3]), Ok(true));
        assert_eq!(world.nodes[&THIRD].status.findings.alarm.is_some(), has_alarm);
    }
}

#[test]
fn verdict_on_an_earlier_check_does_not_undo_a_denial() {
    let steps = vec![
        Step::Command(Value::Fragile),
        Step::Settle(vec![FIRST, SECOND]),
        Step::Restart(SECOND, Stop::Clean, PANICS),
        Step::Settle(vec![SECOND, THIRD]),
        Step::Restart(THIRD, Stop::Clean, STRICT),
        Step::Exchange(vec![FIRST, THIRD]),
        Step::Check,
        Step::Command(Value::Malformed),
        Step::Exchange(IDS[..3].to_vec()),
        Step::Judge(Some(audits::Fault::LostNotices(THIRD))),
    ];
    let path = Path { builds: [PANICS, STRICT, PANICS], has_faulty_machine: false, steps };
    assert_eq!(path.world().expect("each step is possible").check(), Ok(()));
}

#[test]
fn wrong_replay_does_not_serve_after_a_restart_while_the_confirmed_voter_waits() {
    let exchange = || Step::Exchange(vec![SECOND, THIRD]);
    let mut path = Path::returning([PANICS, PANICS, STRICT]);
    path.steps.extend([Step::Restart(SECOND, Stop::Clean, STRICT), exchange(), exchange()]);
    path.steps.extend([Step::Run(THIRD), Step::Restart(THIRD, Stop::Clean, STRICT)]);
    let mut world = path.world().expect("each step is possible");

    assert_eq!(world.serves(&[FIRST, THIRD]), Ok(false));
    assert!(world.nodes[&THIRD].status.is_diverged());
}

#[test]
fn removed_member_is_waited_for_without_the_build_list() {
    let steps = [Step::Run(THIRD), Step::Remove(THIRD), Step::Forget(FIRST), Step::Forget(SECOND)];
    let mut world = world_after([PANICS, PANICS, CORRECT], &steps);
    assert_eq!(world.serves(&IDS[..2]), Ok(false));
    assert_eq!(world.advise(FIRST), Some(Remedy::Departed(THIRD)));
}

#[test]
fn member_whose_answer_was_given_up_does_not_bring_it_back() {
    let mut world = world_after([PANICS, PANICS, CORRECT], &[Step::Run(THIRD)]);
    assert_eq!(world.serves(&IDS[..2]), Ok(false));
    let mut world = world.after(&Step::KeepState(FIRST)).expect("it waits at a panic");
    assert_eq!(world.serves(&IDS[..2]), Ok(true));

    world.append(Value::Malformed);
    assert_eq!(world.serves(&IDS[..3]), Ok(true));
    assert!(world.nodes.values().all(|node| node.tables.outcomes[0].1 == 1));
}

#[test]
fn majority_that_panics_waits_for_the_silent_voter_that_has_answered() {
    let mut world = world_after([PANICS, PANICS, CORRECT], &[Step::Run(THIRD)]);
    assert_eq!(world.serves(&IDS[..2]), Ok(false));
    assert_eq!(world.advise(FIRST), Some(Remedy::Silent(THIRD)));

    assert_eq!(world.serves(&IDS[..3]), Ok(true));
    assert_eq!(rejected(&world), Some(0));
}

#[test]
fn second_command_stands_if_one_build_applies_it() {
    for (last, expected) in [(PANICS, 0b01), (PANICS_IN_BOTH, 0b11)] {
        let mut world = world_after([last, PANICS_IN_BOTH, PANICS_IN_BOTH], &[]);
        assert_eq!(world.serves(&IDS[..3]), Ok(true));
        assert_eq!(rejected(&world), Some(expected));
    }
}

#[test]
fn quorum_that_has_trimmed_the_build_list_and_restarted_waits_for_a_silent_member() {
    let steps = [FIRST, SECOND].map(|id| [Step::Trim(id), Step::Restart(id, Stop::Kill, PANICS)]);
    let mut world = world_after([PANICS; 3], steps.as_flattened());
    assert_eq!(world.serves(&IDS[..2]), Ok(false));
    assert!(world.lacks_evidence(&IDS[..2]));

    assert_eq!(world.serves(&IDS[..3]), Ok(true));
}

#[test]
fn member_of_the_leaders_build_is_not_replaced_while_it_alone_has_answered() {
    let steps =
        [Step::Run(THIRD), Step::Join(PANICS), Step::Read(FIRST), Step::Timeout(FIRST, THIRD)];
    let world = world_after([CORRECT, PANICS, CORRECT], &steps);

    let mut world = world.after(&Step::Replace(THIRD)).unwrap_or(world);
    world.restart(FIRST, Stop::Clean, PANICS);
    assert_eq!(world.serves(&[FIRST, SECOND, JOINER]), Ok(false));
}

#[test]
fn running_member_is_not_replaced_while_it_alone_has_answered() {
    let steps = [Step::Run(THIRD), Step::Run(FIRST), Step::Join(PANICS)];
    let world = world_after([PANICS, PANICS, CORRECT], &steps);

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

        assert_eq!(rules.begin(command, None).expect("it is listed").skipped, expected);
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
        Step::Join(PANICS),
        Step::Timeout(FIRST, THIRD),
        Step::Propose,
        Step::Choose,
        Step::Run(FIRST),
        Step::Replace(THIRD),
    ];
    let mut world = world_after([PANICS, PANICS, CORRECT], &steps);
    assert_eq!(world.serves(&[SECOND, JOINER]), Ok(false));

    assert_eq!(world.serves(&[FIRST, SECOND, JOINER]), Ok(true));
    assert_eq!(rejected(&world), Some(0));
}

#[test]
fn member_is_not_replaced_while_the_leader_has_yet_to_read_the_list_that_names_it() {
    let steps = [
        Step::Join(CORRECT),
        Step::Connect(IDS.to_vec()),
        Step::Ask(JOINER, FIRST),
        Step::Propose,
        Step::Choose,
        Step::Run(JOINER),
        Step::Timeout(FIRST, JOINER),
    ];
    let world = world_after([PANICS; 3], &steps);

    let mut world = world.after(&Step::Replace(JOINER)).unwrap_or(world);
    assert_eq!(world.serves(&IDS[..3]), Ok(false));
}
