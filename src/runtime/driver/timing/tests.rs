use super::*;
use crate::runtime::driver::tests::{Fixture, NOW, PEER, THIRD};

#[test]
fn one_far_voter_stretches_the_timeouts_of_work_that_needs_every_replica() {
    let Fixture { env, mut replica, log, mut timing, .. } = Fixture::follower();
    let near = Duration::from_millis(1);
    let [calm, stretched] = [near, Duration::from_secs(2)].map(|far| {
        timing.set_round_trips([(near, PEER), (far, THIRD)].into_iter());
        let stretched = timing.stretch_timeouts(&env, &mut replica, &log, NOW);
        stretched.config.map(|(config, _)| config.election_timeout)
    });

    assert_eq!(calm, Some(env.config.election_timeout));
    assert!(stretched > Some(Duration::from_secs(2)), "{stretched:?}");
    assert!(timing.timeout_for(PEER) < timing.timeout_for(THIRD));
    assert_eq!(timing.slowness().round_trip, Some((Duration::from_secs(2), THIRD)));
}
