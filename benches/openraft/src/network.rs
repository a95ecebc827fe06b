//! The sending side of the links between nodes. Appends are pipelined, as openraft advises.

use std::io;
use std::net::SocketAddr;

use futures::{SinkExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use openraft::alias::VoteOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Types;
use crate::machine::{Image, Snapshot};
use crate::wire::{self, Connection};

type Append = AppendEntriesRequest<Types>;
type Appended = Result<AppendResult<Types>, RPCError<Types>>;

pub(crate) struct Peers(pub(crate) Vec<SocketAddr>);

impl RaftNetworkFactory<Types> for Peers {
    type Network = Link;

    async fn new_client(&mut self, target: u64, (): &()) -> Link {
        Link { address: self.0[target as usize], appends: None, unanswered: 0 }
    }
}

pub(crate) struct Link {
    address: SocketAddr,
    /// Outlives a stream of appends, because each heartbeat and each round of reads is one.
    appends: Option<Connection<StreamAppendResult<Types>, Append>>,
    /// The appends on that connection that were sent, or begun, and have no answer yet.
    unanswered: usize,
}

impl Link {
    /// Sends requests as they come, until the next answer. Returns `None` once all are answered.
    async fn next_answer(
        &mut self,
        requests: &mut stream::Fuse<impl Stream<Item = Append> + Unpin>,
    ) -> io::Result<Option<AppendResult<Types>>> {
        let Some(connection) = &mut self.appends else { return Ok(None) };
        let answer = loop {
            tokio::select! {
                biased;
                answer = connection.try_next(), if self.unanswered > 0 => break answer,
                Some(request) = requests.next() => {
                    self.unanswered += 1;
                    connection.send(request).await?;
                }
                else => return Ok(None),
            }
        };

        let answer = answer.and_then(|answer| answer.ok_or(io::ErrorKind::UnexpectedEof.into()));
        if matches!(answer, Ok(Ok(_))) {
            self.unanswered -= 1;
        } else {
            // The follower also ends its stream when it refuses an append.
            self.appends = None;
        }
        Ok(Some(answer?.map_err(Into::into)))
    }

    /// Makes a call that is rare enough for a connection of its own.
    async fn call<T: DeserializeOwned>(
        &self,
        purpose: u8,
        request: impl Serialize,
    ) -> Result<T, Unreachable<Types>> {
        let answer = async {
            let mut connection = wire::connect(self.address, purpose).await?;
            connection.send(request).await?;
            connection.try_next().await?.ok_or(io::ErrorKind::UnexpectedEof.into())
        };
        answer.await.map_err(|error| unreachable(&error))
    }
}

fn unreachable(error: &io::Error) -> Unreachable<Types> {
    Unreachable::new(error)
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Image;

    async fn append_entries(&mut self, request: Append, option: RPCOption) -> Appended {
        let mut answers = self.stream_append(stream::iter([request]), option).await?;
        answers.next().await.expect("a request gets an answer or an error")
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<Types>>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // The answers to a dropped stream would be taken for those to this one.
            if self.appends.is_none() || self.unanswered > 0 {
                let connection = wire::connect(self.address, wire::APPENDS).await;
                self.appends = Some(connection.map_err(|error| unreachable(&error))?);
                self.unanswered = 0;
            }

            let answers = stream::try_unfold((self, requests.fuse()), |mut state| async move {
                let answer = state.0.next_answer(&mut state.1).await;
                Ok(answer.map_err(|error| unreachable(&error))?.map(|answer| (answer, state)))
            });
            Ok(Box::pin(answers) as BoxStream<'s, Appended>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(wire::VOTES, request).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        Snapshot { meta, snapshot }: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.call(wire::SNAPSHOTS, (vote, meta, snapshot)).await?)
    }
}
