//! Fetches a member's report: over its link, through a neighbour, or over a new connection.

use core::time::Duration;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::membership::Member;
use tokio::time::{Instant, sleep, timeout};

use crate::operations::admin::StatusReport;
use crate::runtime::switch::{CallError, Incoming, Switch};
use crate::runtime::wire::call_frame::CallKind;
use crate::service::control::{calls, exchange};
use crate::service::groups::Groups;
use crate::service::groups::any_replica::AnyReplica;
use crate::service::protocol::message::{Request, Response, decode, is_unknown_request};
use crate::service::protocol::own_report::OwnReport;
use crate::service::survey::Surveyor;
use crate::service::survey::picture::{Route, route};
use crate::service::survey::reports::{Reply, keeps_up};

/// The pause between two questions to the members that only a neighbour reaches.
const RELAY_PAUSE: Duration = Duration::from_secs(1);

impl Surveyor {
    /// Returns a member's reply, and the round trip to it.
    pub(super) async fn ask(
        &self,
        switch: &Switch,
        member: &Member,
        own: &StatusReport,
    ) -> (Reply, Option<Duration>) {
        if member.id == own.replica {
            let stopping = Reply::Silence("it is stopping".to_owned());
            return (self.own_report().map_or(stopping, Reply::Report), None);
        }

        let links = switch.links();
        let (route, limit) = route(&links, own.replica, member.id);
        let mut round_trip = links.round_trip(own.replica, member.id);
        let asking = async {
            if let Route::Call(host) = route {
                match switch.call(host, calls::SURVEY, request_for(member.id)).await {
                    Ok(reply) => return decode(&reply).map(Reply::Report),
                    Err(CallError::Disconnected(_)) => return Err("the link has failed".to_owned()),
                    Err(_) => {}
                }
            }
            self.dial(member.addresses.first().map_or("", String::as_str), &mut round_trip).await
        };

        let reply = timeout(limit, asking).await;
        let reply = match reply.unwrap_or_else(|_| Err(format!("no answer in {limit:.1?}"))) {
            Ok(Reply::Report(report))
                if (report.node.status.cluster, report.node.status.replica)
                    != (own.cluster, member.id) =>
            {
                let StatusReport { replica, cluster, .. } = report.node.status;
                Reply::Silence(format!("{replica} of cluster {cluster} has its address"))
            }
            Ok(reply) => reply,
            Err(reason) => Reply::Silence(reason),
        };
        let round_trip = round_trip.filter(|_| !matches!(reply, Reply::Silence(_)));
        (reply, round_trip)
    }

    async fn dial(
        &self,
        address: &str,
        round_trip: &mut Option<Duration>,
    ) -> Result<Reply, String> {
        let connected = self.state.endpoint.connect(address).await;
        let mut link = connected.map_err(|error| error.to_string())?;

        let began = Instant::now();
        exchange::write(&mut *link, &Request::Report).await.map_err(|error| error.to_string())?;
        let mut response = exchange::read(&mut *link).await;
        *round_trip = Some(began.elapsed());
        if matches!(response, Ok(Response::Accepted)) {
            response = exchange::read(&mut *link).await;
        }

        match response.map_err(|error| error.to_string())? {
            Response::Report(report) => Ok(Reply::Report(report)),
            Response::Failed(error) if is_unknown_request(&error) => Ok(Reply::EarlierRelease),
            Response::Failed(error) => Err(error.to_string()),
            other @ (Response::Description(_)
            | Response::Accepted
            | Response::Changed(_)
            | Response::Transferred(_)
            | Response::Gossip(_)) => Err(exchange::failure(Ok(other)).to_string()),
        }
    }

    /// Answers a call for this node's report, or passes it on to the member that it names.
    pub(crate) async fn answer_call(self: Arc<Self>, switch: Switch, call: Incoming) {
        let report = self.encoded_report(&switch, &call.request.body).await;
        switch.answer(&call, report.ok_or(CallKind::NotServed));
    }

    async fn encoded_report(&self, switch: &Switch, request: &[u8]) -> Option<Bytes> {
        let member = ReplicaId::new(u16::from_le_bytes(*request.first_chunk()?));
        let own = self.state.node()?.identity.replica;
        if member != own {
            let (_, limit) = route(&switch.links(), own, member);
            return call(switch, member, member, limit).await;
        }

        let mut bytes = Vec::new();
        ciborium::into_writer(&self.own_report()?, &mut bytes).ok()?;
        Some(bytes.into())
    }

    /// Tells health which members keep up behind a broken link. Sends nothing while there is none.
    pub(super) async fn keep_asking_through_neighbours(&self, node: &AnyReplica, groups: &Groups) {
        let switch = &groups.host.resources().switch;
        loop {
            let applied = node.shared().applied();
            sleep(RELAY_PAUSE).await;

            let members: Vec<_> = node.membership().members().map(|member| member.id).collect();
            let own = node.identity.replica;
            let asked = members.into_iter().map(|member| relayed(switch, own, member, applied));
            groups.set_relayed(join_all(asked).await.into_iter().flatten().collect());
        }
    }
}

/// Returns `member`, if only a neighbour reaches it, and it keeps up and has applied `slot`.
async fn relayed(
    switch: &Switch,
    own: ReplicaId,
    member: ReplicaId,
    slot: Slot,
) -> Option<ReplicaId> {
    let (Route::Call(host), limit) = route(&switch.links(), own, member) else { return None };
    if host == member {
        return None;
    }

    let report: OwnReport = decode(&call(switch, host, member, limit).await?).ok()?;
    (keeps_up(&report.node.health) && report.node.status.applied >= slot).then_some(member)
}

async fn call(
    switch: &Switch,
    host: ReplicaId,
    member: ReplicaId,
    limit: Duration,
) -> Option<Bytes> {
    calls::call(switch, host, calls::SURVEY, request_for(member), limit).await.ok()
}

fn request_for(member: ReplicaId) -> Bytes {
    Bytes::copy_from_slice(&member.number().to_le_bytes())
}
