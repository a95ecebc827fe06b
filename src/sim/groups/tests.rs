use async_trait::async_trait;
use paxos_core::sim::{Limits, Totals};

use super::world::{ELECTED, STRUCK};
use crate::sim::{Question, Simulation};
use crate::types::machine::{Batch, StateMachine};

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Counter(u64);

#[async_trait]
impl StateMachine for Counter {
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<()>) -> Vec<u64> {
        let first = self.0;
        self.0 += batch.commands.len() as u64;
        (first..self.0).collect()
    }

    fn is_in_memory(&self) -> bool {
        true
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }
}

fn simulation() -> Simulation<Counter> {
    Simulation::new(Counter::default, |rng| {
        if rng.chance(300) { Question::Query(()) } else { Question::Command(()) }
    })
}

#[test]
#[ignore = "slow"]
fn seeds_pass_and_their_faults_strike_quiescent_groups() {
    let simulation = simulation().linearizable_as_itself();
    let mut totals = Totals::default();
    for seed in 0..200 {
        // Few seeds leave a quiescent group without its leader.
        if seed >= 20 && totals.met[ELECTED] > 0 {
            break;
        }

        let outcome = simulation.run_seed_on_hosts(seed, &Limits::default());
        assert_eq!(outcome.violation, None, "seed {seed}");
        totals.add(&outcome.totals);
    }
    assert!(totals.met[STRUCK] > 100 && totals.met[ELECTED] > 0, "{totals}");
}
