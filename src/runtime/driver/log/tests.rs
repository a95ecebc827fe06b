use bytes::Bytes;
use paxos_core::ids::{LogClock, RequestNumber};
use paxos_core::output::Output;
use paxos_core::value::Command;

use super::*;
use crate::runtime::driver::client_id;
use crate::runtime::driver::tests::{Fixture, NOW};

#[test]
fn writes_of_one_step_reach_the_journal_as_one_job() {
    let Fixture { env, mut replica, mut log, jobs_rx, .. } = Fixture::leader();
    for number in 1..=2 {
        let request = RequestNumber::new(number);
        let command = Command::apply(client_id(env.id, env.incarnation), request, Bytes::new());
        assert!(replica.propose(vec![command], LogClock::default(), NOW).is_ok());
        for _ in 0..10 {
            if let Output::Persist(batch) = replica.poll_output() {
                log.persist(&env, batch, NOW);
            }
        }
    }

    assert!(log.disk().is_writing() && jobs_rx.try_recv().is_err());
    log.submit(&mut Vec::new());
    let jobs: Vec<_> = jobs_rx.try_iter().collect();
    assert!(matches!(&jobs[..], [Job::Persist(batches)] if batches.len() == 2), "{jobs:?}");
}

#[test]
fn restored_state_is_not_reported_before_the_replica_has_its_slots() {
    let Fixture { env, mut replica, mut log, .. } = Fixture::follower();
    env.shared.set_applied(Slot::new(9));
    log.on_applied(&env, &mut replica, NOW);
    assert_eq!(log.reported(), Slot::ZERO);
}
