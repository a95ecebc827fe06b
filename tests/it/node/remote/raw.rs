//! A remote client whose frames are written byte by byte.

use std::sync::{Arc, Mutex};

use paxos::ReplicaId;
use paxos::core::port::ClientLink;

use crate::support::remote_link::{PipeLink, Pipes};
use crate::support::soon;

/// A client that sends arbitrary bytes.
pub(super) struct Hand {
    pub(super) link: PipeLink,
    /// The reason with which the node closed the link.
    pub(super) closed: Arc<Mutex<Option<String>>>,
}

impl Hand {
    pub(super) fn new(pipes: &Pipes, to: ReplicaId, key: u8) -> Self {
        let (link, closed) = pipes.lay(to, Some([key; 32])).unwrap();
        Self { link, closed }
    }

    pub(super) async fn greeted(pipes: &Pipes, to: ReplicaId, key: u8) -> Self {
        let mut hand = Self::new(pipes, to, key);
        hand.say(&hello(7)).await;
        assert_eq!(hand.frame().await[..4], *b"\x02PXC");
        hand
    }

    pub(super) async fn say(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let link = &mut self.link;
            let write = std::future::poll_fn(|cx| link.poll_write(cx, bytes));
            let count = soon("room", write).await.expect("the write to the node failed");
            bytes = &bytes[count..];
        }
    }

    pub(super) async fn read(&mut self, into: &mut [u8]) -> usize {
        let link = &mut self.link;
        let read = std::future::poll_fn(|cx| link.poll_read(cx, into));
        soon("bytes", read).await.unwrap_or(0)
    }

    pub(super) async fn exactly(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        let mut filled = 0;
        while filled < count {
            let read = self.read(&mut bytes[filled..]).await;
            assert!(read > 0, "the link ended: {:?}", self.closed.lock().unwrap());
            filled += read;
        }
        bytes
    }

    pub(super) async fn frame(&mut self) -> Vec<u8> {
        let length = self.exactly(4).await;
        let length = u32::from_le_bytes(length.try_into().unwrap());
        self.exactly(length as usize).await
    }

    /// Reads until the node closes the link, and returns its reason.
    pub(super) async fn ended(&mut self) -> String {
        let mut buffer = [0; 1024];
        while self.read(&mut buffer).await > 0 {}
        self.closed.lock().unwrap().clone().expect("the node gave no close reason")
    }
}

pub(super) fn framed(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_le_bytes()[..], body].concat()
}

pub(super) fn hello(cluster: u128) -> Vec<u8> {
    let mut body = b"\x01PXC\x03\0\0\0".to_vec();
    body.extend_from_slice(&(1_u32 << 20).to_le_bytes());
    body.extend_from_slice(&[0; 4]);
    body.extend_from_slice(&cluster.to_le_bytes());
    body.extend_from_slice(&[0; 8]);
    framed(&body)
}

pub(super) fn request(kind: u8, number: u64, payload: &[u8]) -> Vec<u8> {
    let mut body = vec![kind, 0, 0, 0];
    body.extend_from_slice(&5000_u32.to_le_bytes());
    body.extend_from_slice(&number.to_le_bytes());
    body.extend_from_slice(payload);
    framed(&body)
}

pub(super) fn linearizable(number: u64, name: u8) -> Vec<u8> {
    request(4, number, &[&[0; 8][..], &[name]].concat())
}
