//! The simulators of nodes and of the protocol.

use std::time::Duration;

use paxos::core::sim::{
    Ambush, Blow, Cue, Fault, Options, Profile, Script, Target, Temper, Weather, run_seed,
};
use paxos::sim::{Limits, Question, SimDisk, Simulation, digest_of};

use crate::adapters::Decimal;
use crate::machine::{Counter, Op};

fn limits() -> Limits {
    Limits { profile: Profile::Uniform, replicas_max: 3, commands: 20, ..Limits::default() }
}

#[test]
fn a_state_machine_passes_the_simulation() {
    let simulation = Simulation::new(Counter::default, |rng| match rng.below(3) {
        0 => Question::Query(()),
        _ => Question::Command(Op::Add(rng.between(1, 9))),
    });
    let simulation = simulation
        .limits(limits())
        .codec(Decimal)
        .storage(|format| Box::new(SimDisk::new(format)))
        .digest(digest_of)
        .linearizable_as_itself();
    assert!(simulation.run_seed(7, &limits()).violation.is_none());
    assert_eq!(simulation.seeds(0..2).run().unwrap().totals.seeds, 2);
}

#[test]
fn a_failed_check_names_its_seed() {
    let simulation = Simulation::new(Counter::default, |_| Question::Command(Op::Add(1)));
    let simulation = simulation.limits(limits()).check(|_history| Err("refused".to_owned()));
    let failure = simulation.seeds(3..4).run().unwrap_err();
    assert_eq!(failure.seed, 3);
    assert!(failure.to_string().contains("refused"));
}

#[test]
fn the_protocol_passes_a_seed_and_a_script() {
    assert!(run_seed(1, &limits()).violation.is_none());

    let mut script = Script::with(Options { temper: Temper::Hurried, ..Options::new(1, 3) });
    script.cluster().suffer(&Fault::Weather(Weather { duplication: 100, ..Weather::CALM }));
    let leader = script.expect_leader(20);
    let slot = script.commit(leader, b"hello", 20);
    let blow = Blow::Pause(Duration::from_millis(50));
    let ambush = Ambush { whom: Target::Any, cue: Cue::Leading, after: 0, times: 1, blow };
    script.cluster().suffer(&Fault::Ambush(ambush));
    script.crash(leader);
    script.expect_leader_among(20, |id| id != leader);
    assert_eq!(script.payloads(slot), [b"hello"]);
    script.assert_safe();
}
