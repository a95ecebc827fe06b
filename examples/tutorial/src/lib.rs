use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Default, Deserialize, Serialize)]
pub struct Ledger {
    pub balances: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Command {
    Deposit { account: String, amount: u64 },
    Withdraw { account: String, amount: u64 },
}

impl paxos::App for Ledger {
    type Command = Command;
    type Reply = Result<u64, String>;

    fn apply(&mut self, _: &paxos::Context, command: Command) -> Self::Reply {
        match command {
            Command::Deposit { account, amount } => {
                let balance = self.balances.entry(account).or_default();
                *balance = balance.checked_add(amount).ok_or("the balance is too large")?;
                Ok(*balance)
            }
            Command::Withdraw { account, amount } => {
                let balance = self.balances.get_mut(&account).ok_or("no such account")?;
                *balance = balance.checked_sub(amount).ok_or("insufficient funds")?;
                Ok(*balance)
            }
        }
    }

    // A node that is low on memory or disk space refuses these commands.
    fn adds_data(command: &Command) -> bool {
        matches!(command, Command::Deposit { .. })
    }
}

#[cfg(test)]
mod tests;
