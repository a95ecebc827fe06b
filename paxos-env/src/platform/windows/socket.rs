//! Sockets that are named by a path, and private to their user.
//!
//! The path is a private file that holds a loopback TCP port and two random tokens. The client
//! sends one, and the server answers with the other. docs/formats/admin.md has the format.
//!
//! # Invariants
//!
//! - Each listener has new tokens, so a program that takes over its port learns nothing of use.
//! - A client trusts no file that another user owns or can access.

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;
use std::{fmt, fs};

use super::access;
use crate::fs::OpenOptions;

pub use std::net::TcpStream as Stream;

pub use super::lock::Lock;

/// Whether a socket's path may be of any length.
pub const ALLOWS_LONG_PATHS: bool = true;
/// The length of a token.
pub const TOKEN_BYTES: usize = 32;

const MAGIC: &str = "paxos-socket-1";
const FILE_BYTES_MAX: u64 = 256;
/// The system accepts at once for a listener, but takes seconds to report that there is none.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Proves that its sender could read the socket's file.
#[derive(Clone, Copy)]
pub struct Token(pub [u8; TOKEN_BYTES]);

impl Token {
    fn parse(text: &str) -> Option<Self> {
        text.as_bytes().try_into().ok().map(Self)
    }

    /// Compares in a time that does not depend on the contents.
    pub fn matches(&self, received: &[u8; TOKEN_BYTES]) -> bool {
        let differences = self.0.iter().zip(received).map(|(own, other)| own ^ other);
        differences.fold(0, |all, bits| std::hint::black_box(all | bits)) == 0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Token")
    }
}

/// The contents of a socket's file.
#[derive(Debug)]
pub struct Address {
    port: u16,
    /// The name of the lock that the listener holds.
    lock: String,
    /// What the client sends.
    pub client: Token,
    /// What the server answers.
    pub server: Token,
}

impl Address {
    fn parse(text: &str) -> Option<Self> {
        let words: Vec<_> = text.split_whitespace().collect();
        let [MAGIC, port, lock, client, server] = words[..] else { return None };
        Some(Self {
            port: port.parse().ok()?,
            lock: format!("socket-{:x}", u128::from_str_radix(lock, 16).ok()?),
            client: Token::parse(client)?,
            server: Token::parse(server)?,
        })
    }

    fn read(file: fs::File) -> io::Result<Self> {
        let text = io::read_to_string(file.take(FILE_BYTES_MAX))?;
        Self::parse(&text).ok_or_else(|| io::Error::other("it is not a socket"))
    }
}

/// A bound port. Its user must exchange the tokens on each connection.
#[derive(Debug)]
pub struct Listener {
    /// The port.
    pub tcp: TcpListener,
    /// The tokens.
    pub address: Address,
    /// Shows that the socket is in use.
    pub lock: Lock,
}

/// Creates a socket that only this user can connect to.
pub fn bind(path: &Path) -> io::Result<Listener> {
    let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = tcp.local_addr()?.port();
    let text = format!("{MAGIC} {port} {} {} {}\n", random()?, random()?, random()?);
    let address = Address::parse(&text).expect("the text was just formatted");
    let lock = Lock::take(&address.lock)?;

    let file = super::fs::open(path, OpenOptions::new().write(true).create_new(true).mode(0o600))?;
    (&file).write_all(text.as_bytes())?;
    // After a power loss, an empty file would not be recognised, and so not be replaced.
    file.sync_all()?;
    Ok(Listener { tcp, address, lock })
}

fn random() -> io::Result<String> {
    let mut bytes = [0; TOKEN_BYTES / 2];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Connects to a socket. Blocks.
pub fn connect(path: &Path) -> io::Result<Stream> {
    let file = fs::File::open(path)?;
    if !access::is_private(&file)? {
        return Err(ErrorKind::PermissionDenied.into());
    }

    let address = Address::read(file)?;
    let port = (Ipv4Addr::LOCALHOST, address.port).into();
    let mut stream = Stream::connect_timeout(&port, CONNECT_TIMEOUT).map_err(|error| {
        if error.kind() == ErrorKind::TimedOut {
            ErrorKind::ConnectionRefused.into()
        } else {
            error
        }
    })?;

    let mut answer = [0; TOKEN_BYTES];
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(&address.client.0)?;
    stream.read_exact(&mut answer)?;
    if !address.server.matches(&answer) {
        return Err(ErrorKind::ConnectionRefused.into());
    }

    stream.set_read_timeout(None)?;
    Ok(stream)
}

/// Returns whether the entry with this path and metadata is a socket.
pub fn is_socket(path: &Path, metadata: &fs::Metadata) -> bool {
    metadata.is_file() && fs::File::open(path).and_then(Address::read).is_ok()
}

/// Returns whether a socket certainly has no listener.
pub fn is_abandoned(path: &Path) -> bool {
    let address = fs::File::open(path).and_then(Address::read);
    address.is_ok_and(|address| Lock::take(&address.lock).is_ok())
}

/// Fails, because Windows has no local datagram sockets.
pub fn send_datagram(_name: &OsStr, _bytes: &[u8]) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}
