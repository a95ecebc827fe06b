mod previous;

use paxos::sim::{Failure, Question, Simulation};

use crate::{Command, Ledger};

#[test]
fn survives_faults_and_an_upgrade() -> Result<(), Box<Failure>> {
    let first_release = Simulation::for_app(previous::Ledger::default, |rng| {
        let amount = rng.below(100);
        Question::Command(previous::Command::Deposit { account: "cash".into(), amount })
    });
    let rollout = first_release.upgrade_and_roll_back(Ledger::default, |rng| Command::Withdraw {
        account: "cash".into(),
        amount: rng.below(100),
    });

    rollout.linearizable_as_app().seeds(0..10).run()?;
    Ok(())
}
