//! The application that the tests replicate.

use std::collections::HashMap;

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
}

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

pub fn kinds() -> Kinds {
    Kinds::new().app("bank", |_| Bank::default())
}
