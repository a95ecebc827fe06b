//! Hosts on a [`Site`], and their groups of counters.

use futures::future::{join_all, try_join_all};
use paxos_core::ids::GroupId;
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually};
use tokio::time::timeout;

use super::nodes::{Site, Words};
use crate::app::{App, Context};
use crate::service::{Group, GroupError, HostService, Kinds, Opener};

/// The sum of all commands. Panics if it overflows.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Counter(pub(crate) u64);

impl App for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &Context, amount: u64) -> u64 {
        self.0 = self.0.checked_add(amount).expect("the counter overflows");
        self.0
    }
}

/// A counter of the kind "sum" starts at its group's id.
pub(crate) fn kinds() -> Kinds {
    Kinds::new()
        .app("words", |_| Words::default())
        .app("sum", |group| Counter(group.number()))
        .app::<Counter>("broken", |_| panic!("no state today"))
}

pub(crate) fn group(number: u64) -> GroupId {
    GroupId::new(number)
}

impl Site {
    pub(crate) async fn host(&self, host: usize) -> HostService {
        Opener::new(self.settings(host)).kinds(kinds()).host().await.unwrap()
    }

    pub(crate) async fn ready_hosts<const N: usize>(&self, hosts: [usize; N]) -> [HostService; N] {
        let hosts = join_all(hosts.map(|host| self.host(host))).await;
        for host in &hosts {
            let outcome = timeout(PATIENCE, host.ready()).await;
            outcome.unwrap_or_else(|_| panic!("not ready: {}", host.health())).unwrap();
        }
        hosts.try_into().unwrap()
    }
}

/// Repeats an operation for as long as the catalog is unavailable.
pub(crate) async fn settled<T>(
    mut call: impl AsyncFnMut() -> Result<T, GroupError>,
) -> Result<T, GroupError> {
    let attempt =
        async || Some(call().await).filter(|it| !it.as_ref().is_err_and(GroupError::is_retryable));
    eventually("the catalog", attempt).await
}

pub(crate) async fn create(host: &HostService, numbers: impl IntoIterator<Item = u64>, kind: &str) {
    let create = async |number| settled(async || host.create(group(number), kind).await).await;
    try_join_all(numbers.into_iter().map(create)).await.unwrap();
}

pub(crate) async fn sum_of(host: &HostService, number: u64) -> Group<Counter> {
    settled(async || host.app(group(number)).await).await.unwrap()
}

pub(crate) async fn add(host: &HostService, number: u64, amount: u64) -> u64 {
    let sum = sum_of(host, number).await;
    let attempt = async || match sum.execute(amount).await {
        Err(error) if error.is_retryable() => None,
        outcome => Some(outcome.unwrap()),
    };
    eventually("a reply", attempt).await
}

pub(crate) async fn total(host: &HostService, number: u64) -> u64 {
    let sum = sum_of(host, number).await;
    eventually("a read", async || sum.read(|sum| sum.0).await.ok()).await
}
