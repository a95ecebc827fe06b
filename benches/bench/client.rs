//! The three kinds of client (in-process, remote over QUIC, and `kv`) and the request mix.

use bytes::Bytes;
use paxos::Consistency;
use paxos::bench::{Answer, Caller};
use paxos::low_level::remote::RemoteClient;
use paxos::types::request::Delivery;
use paxos_benches::cluster::Sink;
use paxos_benches::kv::{Connection, Request};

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
    /// Returns whether request `number` is a read. Reads are spread evenly.
    pub(crate) fn is_read(&self, number: u64) -> bool {
        number % 100 * self.reads % 100 < self.reads
    }
}

/// Returns a payload with all byte values, since CBOR's size can depend on them.
pub(crate) fn payload(len: usize) -> Bytes {
    (0..=u8::MAX).cycle().take(len).collect()
}

/// Defines a function that returns a caller. The two clients have the same methods, but no trait.
macro_rules! sink_caller {
    ($name:ident, $client:ty) => {
        pub(crate) fn $name(client: $client, mix: &Mix) -> Caller {
            Caller::new((client, mix.clone()), |handle, number| async move {
                let (client, mix) = &*handle;
                if mix.is_read(number) {
                    return client.read(mix.consistency, ()).await.map(|_| Answer::Reads(1));
                }

                if mix.together == 1 {
                    client.execute_with(mix.delivery, mix.payload.clone()).await?;
                } else {
                    client.execute_all(vec![mix.payload.clone(); mix.together]).await?;
                }
                Ok(Answer::Writes(mix.together as u32))
            })
        }
    };
}

sink_caller!(local, paxos::low_level::node::Client<Sink>);
sink_caller!(remote, RemoteClient<Sink>);

pub(crate) fn kv(connection: Connection, mix: &Mix) -> Caller {
    Caller::new((connection, mix.clone()), |handle, number| async move {
        let (connection, mix) = &*handle;
        if mix.is_read(number) {
            connection.ask(Request::Get(number)).await.map(|_| Answer::Reads(1))
        } else {
            connection.ask(Request::Set(number)).await.map(|_| Answer::Writes(1))
        }
    })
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
                range.filter(|number| mix.is_read(*number)).count() as u64
            };
            assert_eq!(count(0..100), reads);
            assert!(count(0..50).abs_diff(reads / 2) <= 1, "{reads}");
        }
    }
}
