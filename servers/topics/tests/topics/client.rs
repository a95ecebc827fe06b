//! A client that sends single requests, without routing or retries.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};
use topics::kafka::{Call, RequestHeader, decode_response, encode_request};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// A connection to one broker.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    correlation_id: i32,
    unanswered: VecDeque<RequestHeader>,
}

impl Client {
    /// Connects to a broker's client address.
    pub async fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, correlation_id: 0, unanswered: VecDeque::new() })
    }

    /// Sends a request in its newest version, and waits for the response.
    pub async fn call<C: Call>(&mut self, request: &C) -> io::Result<C::Response> {
        self.call_at(*C::VERSIONS.end(), request).await
    }

    /// Sends a request in `version`, and waits for the response.
    pub async fn call_at<C: Call>(&mut self, version: i16, request: &C) -> io::Result<C::Response> {
        self.send_at(version, request).await?;
        self.receive::<C>().await
    }

    /// Sends a request whose response [`Client::receive`] will read.
    pub async fn send<C: Call>(&mut self, request: &C) -> io::Result<()> {
        self.send_at(*C::VERSIONS.end(), request).await
    }

    /// Sends a request that must get no response.
    pub async fn send_one_way<C: Call>(&mut self, request: &C) -> io::Result<()> {
        self.send(request).await?;
        self.unanswered.pop_back();
        Ok(())
    }

    /// Reads the response to the oldest unanswered request.
    pub async fn receive<C: Call>(&mut self) -> io::Result<C::Response> {
        let length = tokio::time::timeout(RESPONSE_TIMEOUT, self.stream.read_u32()).await??;
        let mut frame = vec![0; length as usize];
        tokio::time::timeout(RESPONSE_TIMEOUT, self.stream.read_exact(&mut frame)).await??;

        let header = self.unanswered.pop_front().expect("a request was sent");
        assert_eq!(header.api_key, C::API_KEY);
        Ok(decode_response(&header, frame.into()).unwrap())
    }

    async fn send_at<C: Call>(&mut self, version: i16, request: &C) -> io::Result<()> {
        self.correlation_id += 1;
        let header = RequestHeader {
            api_key: C::API_KEY,
            version,
            correlation_id: self.correlation_id,
            client_id: "test".to_owned(),
        };

        self.stream.write_all_buf(&mut encode_request(&header, request)).await?;
        self.unanswered.push_back(header);
        Ok(())
    }
}
