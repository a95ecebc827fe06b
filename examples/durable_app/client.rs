//! A client of either ledger.

use paxos::low_level::remote::RemoteClient;
use paxos::service::connect_machine;
use paxos::tables::Tables;
use paxos::{AppClient, ClientError, ServiceError, Settings};

use crate::Kind;
use crate::ledger::{Deposit, Ledger, Query};
use crate::table_ledger::{self, Totals};

pub(crate) enum Client {
    OwnDatabase(RemoteClient<Ledger>),
    Tables(AppClient<Tables<table_ledger::Ledger>>),
}

impl Client {
    pub(crate) async fn connect(kind: Kind, settings: Settings) -> Result<Self, ServiceError> {
        match kind {
            Kind::OwnDatabase => connect_machine(settings).await.map(Self::OwnDatabase),
            Kind::Tables => paxos::connect(settings).await.map(Self::Tables),
        }
    }

    /// Returns the new balance, or why the ledger refuses the deposit.
    pub(crate) async fn deposit(
        &self,
        deposit: Deposit,
    ) -> Result<Result<u64, String>, ClientError> {
        match self {
            Self::OwnDatabase(client) => client.execute(deposit).await.map(Ok),
            Self::Tables(client) => {
                let Deposit { number, account, amount, receipt } = deposit;
                client.execute(table_ledger::Deposit { number, account, amount, receipt }).await
            }
        }
    }

    /// Returns the number of deposits and their sum.
    pub(crate) async fn totals(&self) -> Result<(u64, u64), ClientError> {
        match self {
            Self::OwnDatabase(client) => {
                Ok((client.query(Query::Count).await?, client.query(Query::Total).await?))
            }
            Self::Tables(client) => client.query(Totals).await,
        }
    }
}
