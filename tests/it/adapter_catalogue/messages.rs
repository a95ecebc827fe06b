//! Carriers of messages with one quirk each.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use paxos::quic::{ChannelCarrier, MessageCarrier, MessageInbox};
use paxos::sim::{simulate, suite};
use tokio::time::sleep;

use super::assert_caught;

const ADDRESSES: [&str; 3] = ["Node:1", "node:2", "node:3"];

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Quirk {
    None,
    /// Loses, repeats and delays some requests, and loses some responses.
    Unreliable,
    SmallestMessages,
    Fails,
    Hangs,
    BlocksItsThread,
    Panics,
    PanicsOnce,
    OneCallAtATime,
    DropsResponses,
    RespondsWithText,
    DropsLargeMessages,
    KeepsItsAddress,
    GivesTheNodesInboxToAClient,
}

/// Unary calls within the process. A client has no server.
#[derive(Clone)]
struct Calls {
    quirk: Quirk,
    servers: Arc<Mutex<BTreeMap<String, MessageInbox>>>,
    count: Arc<AtomicU64>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct Server(Calls, String);

impl Drop for Server {
    fn drop(&mut self) {
        if self.0.quirk != Quirk::KeepsItsAddress {
            self.0.servers.lock().unwrap().remove(&self.1);
        }
    }
}

impl MessageCarrier for Calls {
    type Endpoint = Option<Server>;

    fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<Option<Server>> {
        let Some(address) = address else {
            if self.quirk == Quirk::GivesTheNodesInboxToAClient {
                self.servers.lock().unwrap().insert(ADDRESSES[0].to_owned(), inbox);
            }
            return Ok(None);
        };
        if self.servers.lock().unwrap().insert(address.to_owned(), inbox).is_some() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        Ok(Some(Server(self.clone(), address.to_owned())))
    }

    async fn send(&self, _: &Option<Server>, to: &str, message: Vec<u8>) -> io::Result<Vec<u8>> {
        let server = self.servers.lock().unwrap().get(to).cloned();
        let server = server.ok_or(io::ErrorKind::ConnectionRefused)?;
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        assert!(message.len() <= self.message_bytes_max());

        match (self.quirk, number % 23) {
            (Quirk::Unreliable, 0) => return Err(io::ErrorKind::TimedOut.into()),
            (Quirk::Unreliable, 5) => drop(server.answer(message.clone()).await),
            (Quirk::Unreliable, 9 | 14) => sleep(Duration::from_millis(3)).await,
            (Quirk::Unreliable, 17) | (Quirk::DropsResponses, _) => {
                server.answer(message).await;
                return Ok(Vec::new());
            }
            (Quirk::Fails, _) => return Err(io::Error::other("no credit")),
            (Quirk::Hangs, _) => pending().await,
            (Quirk::BlocksItsThread, _) => std::thread::sleep(Duration::from_secs(600)),
            (Quirk::Panics, _) => panic!("no route"),
            (Quirk::PanicsOnce, _) => assert_ne!(number, 30),
            (Quirk::OneCallAtATime, _) => {
                let _turn = self.turn.lock().await;
                return Ok(server.answer(message).await);
            }
            (Quirk::RespondsWithText, _) => return Ok(b"404 Not Found".to_vec()),
            (Quirk::DropsLargeMessages, _) if message.len() > 50_000 => return Ok(Vec::new()),
            _ => {}
        }
        Ok(server.answer(message).await)
    }

    fn message_bytes_max(&self) -> usize {
        if self.quirk == Quirk::SmallestMessages { 1211 } else { 60 << 10 }
    }
}

async fn run(quirk: Quirk) -> suite::Report {
    let calls =
        Calls { quirk, servers: Arc::default(), count: Arc::default(), turn: Arc::default() };
    suite::message_carrier(ADDRESSES, async |_| calls.clone()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channel_and_calls_pass_on_real_threads() {
    let channel = ChannelCarrier::default();
    let one_way = Box::pin(suite::message_carrier(ADDRESSES, async |_| channel.clone()));
    tokio::join!(one_way, Box::pin(run(Quirk::None)));
}

#[test]
fn calls_that_are_unreliable_or_small_pass() {
    simulate(async {
        Box::pin(run(Quirk::Unreliable)).await;
        Box::pin(run(Quirk::SmallestMessages)).await;
    });
}

#[test]
fn suite_names_what_is_wrong_with_a_carrier_of_messages() {
    let cases = [
        (Quirk::Fails, "`send` failed: no credit"),
        (Quirk::Hangs, "`send` has not returned"),
        (Quirk::Panics, "`send` panicked: no route"),
        (Quirk::PanicsOnce, "must not panic"),
        (Quirk::OneCallAtATime, "several calls at once"),
        (Quirk::DropsResponses, "do messages pass in both directions"),
        (Quirk::RespondsWithText, "other bytes than `answer`"),
        (Quirk::DropsLargeMessages, "`message_bytes_max` must arrive"),
        (Quirk::KeepsItsAddress, "dropping an endpoint must free it"),
        (Quirk::GivesTheNodesInboxToAClient, "take a node's inbox"),
    ];
    simulate(async move { assert_caught(&cases, run).await });
}

/// The runtime has one thread, which the carrier would take if it ran there.
#[tokio::test]
#[ignore = "slow"]
async fn suite_names_a_send_that_blocks_its_thread() {
    assert_caught(&[(Quirk::BlocksItsThread, "`send` has not returned")], run).await;
}
