//! Messages in postcard over TCP. A connection has one purpose, which its first byte names.

use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_util::bytes::{BufMut as _, BytesMut};
use tokio_util::codec::{Decoder, Encoder, Framed, LengthDelimitedCodec};

use crate::machine::{Put, Record};

pub(crate) const APPENDS: u8 = 0;
pub(crate) const VOTES: u8 = 1;
pub(crate) const SNAPSHOTS: u8 = 2;
pub(crate) const CALLS: u8 = 3;

/// A message must hold a whole snapshot.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// With the default of 8 KiB, a batch would take many system calls.
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Deserialize, Serialize)]
pub(crate) enum Request {
    Put(Put),
    Get(u64),
}

/// A read's record, or nothing for a write.
pub(crate) type Answer = Result<Option<Arc<Record>>, String>;
/// Tells apart the clients that share a connection.
pub(crate) type ClientId = usize;

pub(crate) type Connection<In, Out> = Framed<TcpStream, Codec<In, Out>>;

pub(crate) async fn connect<In, Out>(
    address: SocketAddr,
    purpose: u8,
) -> io::Result<Connection<In, Out>> {
    let mut socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    socket.write_u8(purpose).await?;
    Ok(framed(socket))
}

pub(crate) fn framed<In, Out>(socket: TcpStream) -> Connection<In, Out> {
    let frames = LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES_MAX).new_codec();
    Framed::with_capacity(socket, Codec { frames, messages: PhantomData }, BUFFER_BYTES)
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; postcard::serialized_size(value).map_err(io::Error::other)?];
    postcard::to_slice(value, &mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(io::Error::other)
}

pub(crate) struct Codec<In, Out> {
    frames: LengthDelimitedCodec,
    messages: PhantomData<fn(Out) -> In>,
}

impl<In: DeserializeOwned, Out> Decoder for Codec<In, Out> {
    type Item = In;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<In>> {
        self.frames.decode(buffer)?.map(|frame| decode(&frame)).transpose()
    }
}

impl<In, Out: Serialize> Encoder<Out> for Codec<In, Out> {
    type Error = io::Error;

    /// Writes the frame in place, which saves the copy that `LengthDelimitedCodec` would make.
    fn encode(&mut self, message: Out, buffer: &mut BytesMut) -> io::Result<()> {
        let len = postcard::serialized_size(&message).map_err(io::Error::other)?;
        buffer.put_u32(len as u32);

        let start = buffer.len();
        buffer.resize(start + len, 0);
        postcard::to_slice(&message, &mut buffer[start..]).map(drop).map_err(io::Error::other)
    }
}
