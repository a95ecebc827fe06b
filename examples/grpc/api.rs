//! The application: a replicated set of numbers, with its gRPC service and a client.
//!
//! The service is written out, so that the build needs no `protoc`. It is:
//!
//! ```proto
//! service Numbers {
//!   rpc Insert(google.protobuf.UInt64Value) returns (google.protobuf.Empty);
//!   rpc List(google.protobuf.Empty) returns (NumberList);
//!   // Only for the carrier in unary.rs.
//!   rpc Deliver(google.protobuf.BytesValue) returns (google.protobuf.BytesValue);
//! }
//! message NumberList { repeated uint64 numbers = 1; }
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::uri::{PathAndQuery, Uri};
use paxos::{AppNode, ClientError};
use tokio::sync::{Mutex, RwLock};
use tonic::body::Body;
use tonic::server::{Grpc, NamedService};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::unary::UnaryCarrier;

const INSERT: &str = "/Numbers/Insert";
const LIST: &str = "/Numbers/List";
pub(crate) const DELIVER: &str = "/Numbers/Deliver";
/// A connection is opened anew if its server is silent for this long, and again for a ping.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A set, so that a write with an unknown outcome can be repeated.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Numbers(BTreeSet<u64>);

impl paxos::App for Numbers {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: &paxos::Context, number: u64) {
        self.0.insert(number);
    }
}

#[derive(prost::Message)]
struct NumberList {
    #[prost(uint64, repeated, tag = "1")]
    numbers: Vec<u64>,
}

#[derive(Clone)]
pub(crate) struct Api {
    node: AppNode<Numbers>,
    carrier: UnaryCarrier,
    /// Each request holds this lock for reading.
    is_open: Arc<RwLock<bool>>,
}

impl Api {
    pub(crate) fn new(node: AppNode<Numbers>, carrier: UnaryCarrier) -> Self {
        Self { node, carrier, is_open: Arc::new(RwLock::new(true)) }
    }

    /// Waits for the requests in progress, and refuses later ones.
    pub(crate) async fn close(&self) {
        *self.is_open.write().await = false;
    }

    async fn answer(&self, request: http::Request<Body>) -> http::Response<Body> {
        // A node that is stopping still needs its links, to hand over the lead.
        if request.uri().path() == DELIVER {
            return deliver(&self.carrier, request).await;
        }

        let is_open = self.is_open.read().await;
        if !*is_open {
            return Status::unavailable("the node is stopping").into_http();
        }

        match request.uri().path() {
            INSERT => {
                let insert = service_fn(|call| self.insert(call));
                Grpc::new(ProstCodec::new()).unary(insert, request).await
            }
            LIST => {
                let list = service_fn(|_: Request<()>| self.list());
                Grpc::new(ProstCodec::new()).unary(list, request).await
            }
            _ => Status::unimplemented("the methods are Insert and List").into_http(),
        }
    }

    async fn insert(&self, call: Request<u64>) -> Result<Response<()>, Status> {
        reply(self.node.execute(call.into_inner()).await)
    }

    async fn list(&self) -> Result<Response<NumberList>, Status> {
        let list = |set: &Numbers| NumberList { numbers: set.0.iter().copied().collect() };
        reply(self.node.read(list).await)
    }
}

pub(crate) async fn deliver(
    carrier: &UnaryCarrier,
    request: http::Request<Body>,
) -> http::Response<Body> {
    Grpc::new(ProstCodec::new()).unary(service_fn(|call| carrier.deliver(call)), request).await
}

/// Answers `UNAVAILABLE` only if nothing was applied.
fn reply<T>(outcome: Result<T, ClientError>) -> Result<Response<T>, Status> {
    outcome.map(Response::new).map_err(|error| {
        if error.is_retryable() {
            Status::unavailable(error.to_string())
        } else {
            Status::unknown(error.to_string())
        }
    })
}

impl NamedService for Api {
    const NAME: &str = "Numbers";
}

impl tower::Service<http::Request<Body>> for Api {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let api = self.clone();
        Box::pin(async move { Ok(api.answer(request).await) })
    }
}

/// Calls `Insert` on the server at `address`.
pub(crate) async fn insert(address: &str, number: u64) -> Result<(), Status> {
    Client::default().call(address, INSERT, number).await
}

/// Calls `List` on the server at `address`.
pub(crate) async fn list(address: &str) -> Result<Vec<u64>, Status> {
    Ok(Client::default().call::<(), NumberList>(address, LIST, ()).await?.numbers)
}

/// Makes unary calls, over one connection to each server.
#[derive(Clone, Default)]
pub(crate) struct Client(Arc<Mutex<BTreeMap<String, Channel>>>);

impl Client {
    pub(crate) async fn call<M, R>(
        &self,
        address: &str,
        method: &'static str,
        message: M,
    ) -> Result<R, Status>
    where
        M: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let mut client = tonic::client::Grpc::new(self.channel(address).await?);
        client.ready().await.map_err(|error| Status::from_error(error.into()))?;

        let method = PathAndQuery::from_static(method);
        Ok(client.unary(Request::new(message), method, ProstCodec::new()).await?.into_inner())
    }

    async fn channel(&self, address: &str) -> Result<Channel, Status> {
        let mut channels = self.0.lock().await;
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }

        // The address may come from another node, and must not choose the path.
        let uri = Uri::builder().scheme("http").authority(address).path_and_query("/").build();
        let channel = Endpoint::from(uri.map_err(|error| Status::from_error(error.into()))?)
            .connect_timeout(SILENCE_MAX)
            .http2_keep_alive_interval(SILENCE_MAX)
            .keep_alive_timeout(SILENCE_MAX)
            .connect_lazy();
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
