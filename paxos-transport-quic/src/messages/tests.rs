//! The rules of a hub, without quinn. The suite for carriers of messages tests the whole.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::task::Waker;
use core::time::Duration;
use std::sync::{Arc, mpsc};
use std::time::Instant;

use parking_lot::Mutex;
use quinn::udp::Transmit;
use testkit::{PATIENCE, eventually};

use super::conversation::{Conversation, HOLD, TICK};
use super::format::{self, HEADER_BYTES, Party, Side, Sizes};
use super::hub::Hub;
use crate::limits::Limits;
use crate::send_errors::SendErrors;

const NODE: Party = Party { side: Side::Accepting, conversation: 7 };
const CLIENT: Party = Party { side: Side::Dialling, conversation: 7 };

fn sizes() -> Sizes {
    Sizes::within(2500).unwrap()
}

fn hub() -> Arc<Hub> {
    Hub::new(sizes(), &Limits::default(), SendErrors::new())
}

/// Returns how many calls it begins at `now`, beside those that are `running`.
fn calls_begun(conversation: &mut Conversation, running: usize, now: Instant) -> usize {
    (running..100).take_while(|running| conversation.next_send(*running, now).is_some()).count()
}

#[test]
fn smallest_message_holds_the_packet_of_a_handshake() {
    assert_eq!(Sizes::within(1211).unwrap().packet, 1200);
    assert!(Sizes::within(1210).is_err());
}

#[test]
fn packets_share_messages_and_a_full_queue_drops_them() {
    let limits = Limits { socket_buffer_bytes: 10_000, ..Limits::default() };
    let now = Instant::now();
    let mut conversation = Conversation::new(NODE, sizes(), &limits, now);
    conversation.direct_to("node:1");
    conversation.push(&vec![1; 100_000], 1000, now);

    let lengths = core::iter::from_fn(|| Some(conversation.next_send(0, now)?.1.len()));
    assert_eq!(lengths.collect::<Vec<_>>(), [HEADER_BYTES + 2004; 5]);
}

#[test]
fn held_calls_are_limited_in_number_and_in_time() {
    let now = Instant::now();
    let mut conversation = Conversation::new(CLIENT, sizes(), &Limits::default(), now);
    let mut calls: Vec<_> = (0..20).map(|_| conversation.hold(now)).collect();
    calls.retain_mut(|call| call.try_recv().is_err());
    assert_eq!(calls.len(), 8);

    // The caller of the newest has given up.
    calls.pop();
    conversation.push(b"packet", 6, now);
    assert!(calls.pop().unwrap().try_recv().unwrap().ends_with(b"packet"));

    conversation.release(now + HOLD);
    assert!(calls.iter_mut().all(|call| call.try_recv().unwrap().len() == HEADER_BYTES));
}

#[test]
fn calls_without_packets_follow_only_responses_and_end_with_the_connections() {
    let limits = Limits::default();
    let now = Instant::now();
    let mut conversation = Conversation::new(NODE, sizes(), &limits, now);
    conversation.direct_to("node:1");

    conversation.note_outcome(Ok(0), now);
    assert_eq!(calls_begun(&mut conversation, 0, now + HOLD * 2), 0, "the layer is one-way");
    conversation.note_outcome(Ok(HEADER_BYTES), now);
    assert_eq!(calls_begun(&mut conversation, 0, now), 2);
    conversation.note_outcome(Ok(sizes().message), now);
    assert_eq!(calls_begun(&mut conversation, 2, now), 2, "the node has more to say");

    conversation.note_outcome(Err("down".to_owned()), now);
    assert_eq!(calls_begun(&mut conversation, 0, now), 0);
    assert_eq!(calls_begun(&mut conversation, 0, now + TICK), 1);
    assert_eq!(calls_begun(&mut conversation, 2, now + HOLD * 2), 1, "both may be lost");
    assert_eq!(calls_begun(&mut conversation, 0, now + limits.idle_timeout), 0);
}

#[tokio::test]
async fn message_that_is_cut_short_yields_its_whole_packets() {
    let hub = hub();
    let mut message = NODE.empty_message(0);
    format::append(&mut message, b"one");
    format::append(&mut message, b"two");
    // It is larger than quinn's buffers.
    format::append(&mut message, &vec![0; 15_001]);

    for length in (0..30).chain([message.len()]) {
        hub.deliver("client", message[..length].to_vec().into());
        let packets = core::iter::from_fn(|| hub.next_packet(Waker::noop()));
        assert_eq!(packets.count(), (length.saturating_sub(HEADER_BYTES) / 5).min(2), "{length}");
    }
}

#[tokio::test]
async fn send_that_blocks_its_thread_holds_up_no_other_address() {
    let hub = hub();
    let (unblock, blocked) = mpsc::channel::<()>();
    let blocked = Arc::new(Mutex::new(blocked));
    let (sent, arrived) = mpsc::channel();
    hub.send_with(Arc::new(move |to, _| {
        let blocked = Arc::clone(&blocked);
        let sent = sent.clone();
        Box::pin(async move {
            sent.send(to.to_string()).unwrap();
            if &*to == "dead:1" {
                let _ = blocked.lock().recv();
            }
            Ok(Vec::new())
        })
    }));

    for address in ["dead:1", "alive:1"] {
        let destination = hub.dial(address).unwrap();
        let contents = b"packet";
        hub.transmit(&Transmit {
            destination,
            ecn: None,
            contents,
            segment_size: None,
            src_ip: None,
        });
        assert_eq!(arrived.recv_timeout(PATIENCE).unwrap(), address);
    }
    let fault = eventually("the fault", async || hub.fault("dead:1")).await;
    assert!(fault.contains("has not returned"), "{fault}");

    hub.close();
    assert_eq!(arrived.recv_timeout(Duration::ZERO), Err(mpsc::RecvTimeoutError::Timeout));
    drop(unblock);
    assert_eq!(arrived.recv_timeout(PATIENCE), Err(mpsc::RecvTimeoutError::Disconnected));
}
