//! A blocking HTTP client for probes and status pages. A response is its whole text.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::poll::PATIENCE;

/// Sends the text of a request, and reads until the server closes the connection.
pub fn exchange(address: SocketAddr, request: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(request.as_bytes())?;
    io::read_to_string(stream)
}

/// Requests a page with HTTP/1.0.
pub fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    exchange(address, &format!("GET {path} HTTP/1.0\r\n\r\n"), PATIENCE)
}

/// Returns the status code of a response.
pub fn status(response: &str) -> Option<u16> {
    response.split(' ').nth(1)?.parse().ok()
}
