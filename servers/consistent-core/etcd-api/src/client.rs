//! A minimal etcd v3 client for tests and benchmarks. It also works against etcd, and never
//! retries.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::mpsc;
use tonic::client::Grpc;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::messages::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest,
    WatchRequest, WatchRequestUnion, WatchResponse,
};

const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// A connection to one member. Clones share it.
#[derive(Clone, Debug)]
pub struct Client(Channel);

impl Client {
    /// Connects to `HOST:PORT`.
    pub async fn connect(address: &str) -> Result<Self, Status> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let channel = endpoint.connect_timeout(CONNECT_WITHIN).tcp_nodelay(true).connect().await;
        channel.map(Self).map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Calls a unary method.
    pub async fn call<A, B>(&self, method: &'static str, request: Request<A>) -> Result<B, Status>
    where
        A: Message + 'static,
        B: Message + Default + 'static,
    {
        let mut grpc = self.ready().await?;
        let path = PathAndQuery::from_static(method);
        let answer = grpc.unary(request, path, ProstCodec::<A, B>::default()).await?;
        Ok(answer.into_inner())
    }

    /// Puts a value and returns its revision.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64, Status> {
        let key = key.into();
        let value = value.into();
        let request = Request::new(PutRequest { key, value, ..PutRequest::default() });
        let answer: PutResponse = self.call("/etcdserverpb.KV/Put", request).await?;
        Ok(revision(answer.header))
    }

    /// Reads a key, linearizably.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<RangeResponse, Status> {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        self.call("/etcdserverpb.KV/Range", Request::new(request)).await
    }

    /// Opens a watch stream.
    pub async fn watch(&self) -> Result<Watching, Status> {
        self.watch_with(MetadataMap::new(), None).await
    }

    /// Opens a watch stream with its first watch. etcd does not answer an empty stream.
    pub async fn watch_of(&self, request: WatchCreateRequest) -> Result<Watching, Status> {
        let request_union = Some(WatchRequestUnion::CreateRequest(request));
        self.watch_with(MetadataMap::new(), Some(WatchRequest { request_union })).await
    }

    /// Opens a watch stream that fails if its member has no leader for a while.
    pub async fn watch_while_led(&self) -> Result<Watching, Status> {
        let mut metadata = MetadataMap::new();
        metadata.insert("hasleader", MetadataValue::from_static("true"));
        self.watch_with(metadata, None).await
    }

    async fn watch_with(
        &self,
        metadata: MetadataMap,
        first: Option<WatchRequest>,
    ) -> Result<Watching, Status> {
        let (requests, mut given) = mpsc::unbounded_channel();
        let later = stream::poll_fn(move |context| given.poll_recv(context));
        let outgoing = stream::iter(first).chain(later);
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
        let mut request = Request::new(outgoing);
        *request.metadata_mut() = metadata;

        let answers = self.ready().await?.streaming(request, path, codec).await?;
        Ok(Watching { requests, answers: answers.into_inner() })
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }
}

/// Returns the revision in a response header.
pub fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// A watch stream.
#[derive(Debug)]
pub struct Watching {
    /// Dropping this closes the sending side. Existing watches continue.
    pub requests: mpsc::UnboundedSender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl Watching {
    /// Sends a request. If the stream has ended, [`next`](Self::next) reports it.
    pub fn ask(&self, union: WatchRequestUnion) {
        let _sent = self.requests.send(WatchRequest { request_union: Some(union) });
    }

    /// Asks for a new watch.
    pub fn create(&self, request: WatchCreateRequest) {
        self.ask(WatchRequestUnion::CreateRequest(request));
    }

    /// Returns the next response. The end of the stream is an error.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        let ended = || Err(Status::unavailable("the stream has ended"));
        self.answers.next().await.unwrap_or_else(ended)
    }
}
