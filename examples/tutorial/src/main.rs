use std::error::Error;
use std::process::ExitCode;

use ledger::Ledger;
use paxos::Settings;

/// A query for the balance of an account.
#[derive(serde::Deserialize, serde::Serialize)]
struct Balance(String);

impl paxos::app::Query<Ledger> for Balance {
    type Answer = u64;

    fn answer(self, ledger: &Ledger) -> u64 {
        ledger.balances.get(&self.0).copied().unwrap_or(0)
    }
}

fn main() -> Result<ExitCode, Box<dyn Error>> {
    if std::env::args().skip(1).eq(["serve"]) { Ok(serve()) } else { client() }
}

fn serve() -> ExitCode {
    paxos::process::run(async |process| {
        let node = paxos::open(process.settings(), Ledger::default()).await?;
        node.serve_queries::<Balance>();
        Ok(node.host())
    })
}

#[tokio::main]
async fn client() -> Result<ExitCode, Box<dyn Error>> {
    let settings = Settings::from_env()?;
    let mut args = std::env::args().skip(1);

    match (args.next().as_deref(), args.next()) {
        (Some("send"), Some(json)) => {
            let client = paxos::connect::<Ledger>(settings).await?;
            match client.execute(serde_json::from_str(&json)?).await {
                Ok(reply) => println!("{reply:?}"),
                Err(error) => println!("{error}"),
            }
        }
        (Some("balance"), Some(account)) => {
            let client = paxos::connect::<Ledger>(settings).await?;
            println!("balance: {}", client.query(Balance(account)).await?);
        }
        _ => return Err("usage: ledger serve | send JSON | balance ACCOUNT".into()),
    }
    Ok(ExitCode::SUCCESS)
}
