//! The application that the tests replicate.

use std::collections::HashMap;

use paxos::app::{Query, Read};
use paxos::sim::{Limits, Question, Simulation};
use paxos::{App, Context, Kinds, StateDigest};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Bank {
    pub balances: HashMap<String, u64>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub enum Command {
    Deposit {
        account: String,
        amount: u64,
    },
    /// Needs level 1.
    Close(String),
}

pub fn deposit(account: &str, amount: u64) -> Command {
    Command::Deposit { account: account.to_owned(), amount }
}

impl Bank {
    pub fn with(balances: &[(&str, u64)]) -> Self {
        let balances = balances.iter().map(|&(account, amount)| (account.to_owned(), amount));
        Self { balances: balances.collect() }
    }

    pub fn total(&self) -> u64 {
        self.balances.values().sum()
    }
}

/// Implements every method of the trait.
impl App for Bank {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, _: &Context, command: Command) -> u64 {
        match command {
            Command::Deposit { account, amount } => {
                let balance = self.balances.entry(account).or_default();
                *balance += amount;
                *balance
            }
            Command::Close(account) => self.balances.remove(&account).unwrap_or(0),
        }
    }

    fn level(&self) -> u32 {
        1
    }

    fn level_of(command: &Command) -> u32 {
        u32::from(matches!(command, Command::Close(_)))
    }

    fn digest(&self) -> Option<StateDigest> {
        paxos::app::digest(self)
    }
}

#[derive(Deserialize, Serialize)]
pub struct Total;

impl Query<Bank> for Total {
    type Answer = u64;

    fn answer(self, bank: &Bank) -> u64 {
        bank.total()
    }
}

pub fn kinds() -> Kinds {
    Kinds::new().app("bank", |_| Bank::default())
}

#[test]
fn an_app_passes_the_simulation() {
    let simulation = Simulation::for_app(Bank::default, |rng| match rng.below(3) {
        0 => Question::Query(Read::new(Bank::total)),
        _ => Question::Command(deposit("a", rng.between(1, 9))),
    });
    let limits = Limits { replicas_max: 3, commands: 20, ..Limits::default() };

    let report = simulation.limits(limits).linearizable_as_app().seeds(0..2).run().unwrap();
    assert_eq!(report.totals.seeds, 2);
}
