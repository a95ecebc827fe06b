//! Requests to and from hosts of release 0.1.2, which lack the library's routing. Only a rolling
//! upgrade uses them.

use core::time::Duration;

use paxos::ClientError;
use paxos::sharding::placement::{MAP_GROUP, MapCommand, ShardMap};
use paxos::types::cluster::GroupId;
use paxos::types::error::Rejection;
use serde::de::DeserializeOwned;

use super::network::{Network, Request, encode, failure};
use crate::environment::Failure;
use crate::shard::{Command, Query, Reply};

/// A little more than the time that such a host gives a command.
const CALL_TIMEOUT: Duration = Duration::from_millis(3300);

/// The request had no effect, because all reachable hosts of its group run that release.
pub(super) const NOT_ROUTED: ClientError = ClientError::Rejected(Rejection::NotRouted);

fn absent(group: GroupId) -> Failure {
    Failure::rejected(format!("{group} is not running on its host yet"))
}

impl Network {
    /// Asks a group's hosts in turn, until one may have acted on the request.
    pub(super) async fn ask_old_hosts<T: DeserializeOwned>(
        &self,
        group: GroupId,
        request: Request,
    ) -> Result<T, Failure> {
        let request = encode(&request);
        let mut last = absent(group);
        for host in self.service.placement(group).map(|of| of.voters).unwrap_or_default() {
            match self.call(host, request.clone(), CALL_TIMEOUT).await {
                Err(failure) if !failure.is_unknown => last = failure,
                outcome => return outcome,
            }
        }
        Err(last)
    }

    pub(super) async fn execute_for_old_host(
        &self,
        group: GroupId,
        command: Command,
    ) -> Result<Reply, Failure> {
        self.replica(group).ok_or_else(|| absent(group))?;
        self.shard(group).await?.execute(command).await.map_err(failure)
    }

    pub(super) fn query_for_old_host(
        &self,
        group: GroupId,
        query: &Query,
    ) -> Result<Reply, Failure> {
        Ok(self.replica(group).ok_or_else(|| absent(group))?.state().query(query))
    }

    pub(super) async fn map_for_old_host(
        &self,
        command: Option<MapCommand>,
    ) -> Result<ShardMap, Failure> {
        let map = self.map_group().await?;
        map.node().ok_or_else(|| absent(MAP_GROUP))?;
        self.update_map(map, command).await.map_err(failure)
    }
}
