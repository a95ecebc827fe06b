//! Fetches a member's report: over its link, through a neighbour, or over a new connection.

use core::time::Duration;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;
use tokio::time::{Instant, timeout};

use crate::operations::admin::StatusReport;
use crate::runtime::switch::{CallError, Incoming, Switch};
use crate::runtime::wire::call_frame::CallKind;
use crate::service::control::{calls, exchange};
use crate::service::error::OperationError;
use crate::service::protocol::message::{Request, Response, decode};
use crate::service::survey::picture::{Route, route};
use crate::service::survey::reports::Reply;
use crate::service::survey::{Surveyor, run_of};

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
            // Dials to one address share their failure, so either timeout may come first.
            Err(reason) if route == Route::Dial && reason.starts_with("no answer") => {
                Reply::Silence("nothing answers at its address".to_owned())
            }
            Ok(reply) => reply,
            Err(reason) => Reply::Silence(reason),
        };
        let round_trip = round_trip.filter(|_| matches!(reply, Reply::Report(_)));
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
            Response::Failed(OperationError::Unavailable(reason)) => Ok(Reply::Starting(reason)),
            Response::Failed(error) => Err(error.to_string()),
            other @ (Response::Description(_)
            | Response::Accepted
            | Response::Changed(_)
            | Response::Transferred(_)
            | Response::Gossip(_)) => Err(exchange::failure(Ok(other)).to_string()),
        }
    }

    /// Answers a call for this node's report or update, or passes it on to the member that it names.
    pub(crate) async fn answer_call(self: Arc<Self>, switch: Switch, call: Incoming) {
        let report = self.encoded_report(&switch, &call.request.body).await;
        switch.answer(&call, report.ok_or(CallKind::NotServed));
    }

    async fn encoded_report(&self, switch: &Switch, request: &[u8]) -> Option<Bytes> {
        let (member, update) = request.split_first_chunk()?;
        let member = ReplicaId::new(u16::from_le_bytes(*member));
        let own = run_of(self.state.node()?);
        if member != own.replica {
            let (_, limit) = route(&switch.links(), own.replica, member);
            let request = request_for(member);
            return calls::call(switch, member, calls::SURVEY, request, limit).await.ok();
        }
        if let Ok(update) = decode(update) {
            return self.answer_update(own, update);
        }

        let mut bytes = Vec::new();
        ciborium::into_writer(&self.own_report()?, &mut bytes).ok()?;
        Some(bytes.into())
    }
}

pub(super) fn request_for(member: ReplicaId) -> Bytes {
    Bytes::copy_from_slice(&member.number().to_le_bytes())
}
