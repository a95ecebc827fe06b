//! The three kinds of client (in-process, remote over QUIC, and `kv`) and the request mix.

use std::fmt::Display;

use bytes::Bytes;
use paxos::{Consistency, Delivery, RemoteClient};
use tokio::runtime::Handle;

use crate::cluster::Sink;
use crate::kv::{Connection, Request};
use crate::tally::Kind;

/// The requests that clients send.
#[derive(Clone, Debug)]
pub(crate) struct Mix {
    /// The content of each command.
    pub(crate) payload: Bytes,
    /// The percentage of requests that are reads.
    pub(crate) reads: u64,
    pub(crate) consistency: Consistency,
    pub(crate) delivery: Delivery,
    /// The number of commands per call.
    pub(crate) together: usize,
}

impl Mix {
    /// Returns the kind of request `number`. Reads are spread evenly.
    pub(crate) fn kind(&self, number: u64) -> Kind {
        if number % 100 * self.reads % 100 < self.reads { Kind::Read } else { Kind::Write }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Client {
    Node(paxos::Client<Sink>),
    Hosted(paxos::Client<Sink>, Handle),
    Remote(RemoteClient<Sink>),
    Kv(Connection),
}

impl Client {
    /// Returns the runtime of the client's host, or else `shared`.
    pub(crate) fn runtime<'a>(&'a self, shared: &'a Handle) -> &'a Handle {
        if let Self::Hosted(_, runtime) = self { runtime } else { shared }
    }

    /// Sends a request and waits for the answer. Returns the number of commands or reads completed.
    pub(crate) async fn ask(&self, mix: &Mix, number: u64) -> (Kind, Result<u64, String>) {
        let kind = mix.kind(number);
        let (consistency, delivery) = (mix.consistency, mix.delivery);
        if mix.together > 1 && kind == Kind::Write {
            let commands = vec![mix.payload.clone(); mix.together];
            let replies = match self {
                Self::Node(client) | Self::Hosted(client, _) => client.execute_all(commands).await,
                Self::Remote(client) => client.execute_all(commands).await,
                Self::Kv(_) => return (kind, Err("kv does not support --together".to_owned())),
            };
            return (kind, ended(replies).map(|()| mix.together as u64));
        }
        let outcome = match (self, kind) {
            (Self::Node(client) | Self::Hosted(client, _), Kind::Write) => {
                ended(client.execute_with(delivery, mix.payload.clone()).await)
            }
            (Self::Node(client) | Self::Hosted(client, _), Kind::Read) => {
                ended(client.read(consistency, ()).await)
            }
            (Self::Remote(client), Kind::Write) => {
                ended(client.execute_with(delivery, mix.payload.clone()).await)
            }
            (Self::Remote(client), Kind::Read) => ended(client.read(consistency, ()).await),
            (Self::Kv(connection), Kind::Write) => connection.ask(Request::Set(number)).await,
            (Self::Kv(connection), Kind::Read) => connection.ask(Request::Get(number)).await,
        };
        (kind, outcome.map(|()| 1))
    }
}

fn ended<T, E: Display>(outcome: Result<T, E>) -> Result<(), String> {
    outcome.map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_match_the_percentage_and_are_spread_evenly() {
        for reads in 0..=100 {
            let (delivery, consistency) = (Delivery::default(), Consistency::default());
            let mix = Mix { payload: Bytes::new(), reads, consistency, delivery, together: 1 };
            let count = |range: std::ops::Range<u64>| {
                range.filter(|number| mix.kind(*number) == Kind::Read).count() as u64
            };
            assert_eq!(count(0..100), reads);
            assert!(count(0..50).abs_diff(reads / 2) <= 1, "{reads}");
        }
    }
}
