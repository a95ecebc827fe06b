//! Makes calls to other hosts, over the links of the replicas.

use core::time::Duration;

use bytes::Bytes;
use paxos_core::ids::ReplicaId;
use tokio::time::timeout;

use crate::runtime::switch::{CallError, Switch};

/// The service numbers in requests.
pub(crate) const APPLICATION: u64 = 0;
pub(crate) const GOSSIP: u64 = 1;
pub(crate) const CENSUS: u64 = 2;
pub(crate) const CONDITIONS: u64 = 3;
pub(crate) const ROUTING: u64 = 4;
pub(crate) const LEADERS: u64 = 5;
pub(crate) const REBUILD: u64 = 6;
pub(crate) const BACKUPS: u64 = 9;
pub(crate) const REPAIR: u64 = 10;
pub(crate) const DAMAGE: u64 = 11;
pub(crate) const SURVEY: u64 = 12;
pub(crate) const FEED: u64 = 13;
pub(crate) const FEED_HISTORY: u64 = 14;

pub(crate) async fn call(
    switch: &Switch,
    host: ReplicaId,
    service: u64,
    request: Bytes,
    limit: Duration,
) -> Result<Bytes, CallError> {
    let outcome = timeout(limit, switch.call(host, service, request)).await;
    outcome.unwrap_or(Err(CallError::TimedOut(host, limit)))
}
