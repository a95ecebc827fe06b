use std::error::Error;

use ledger::Ledger;
use paxos::Settings;
use tokio::signal::unix::{SignalKind, signal};

/// A query for the balance of an account.
#[derive(serde::Deserialize, serde::Serialize)]
struct Balance(String);

impl paxos::app::Query<Ledger> for Balance {
    type Answer = u64;

    fn answer(self, ledger: &Ledger) -> u64 {
        ledger.balances.get(&self.0).copied().unwrap_or(0)
    }
}

async fn serve(settings: Settings) -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt::init();
    let mut terminate = signal(SignalKind::terminate())?;

    let node = paxos::open(settings, Ledger::default()).await?;
    node.serve_queries::<Balance>();

    tokio::select! {
        _ = terminate.recv() => Ok(node.shutdown().await?),
        error = node.stopped() => Err(error.into()),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let settings = Settings::from_env()?;
    let mut args = std::env::args().skip(1);

    match (args.next().as_deref(), args.next()) {
        (Some("serve"), None) => serve(settings).await?,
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
    Ok(())
}
