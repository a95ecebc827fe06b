//! Sockets that are named by a path, and private to their user.

use std::ffi::OsStr;
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::time::Duration;

use crate::fs::Permissions;

pub use std::os::unix::net::{UnixListener as Listener, UnixStream as Stream};

pub use super::short_path::{ALLOWS_LONG_PATHS, ShortPath};

/// Creates a socket of mode 0600. Its directory must be private, because the mode is set last.
pub fn bind(path: &Path) -> io::Result<Listener> {
    let listener = Listener::bind(ShortPath::to(path)?)?;
    super::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Connects to a socket. Blocks.
pub fn connect(path: &Path) -> io::Result<Stream> {
    Stream::connect(ShortPath::to(path)?)
}

/// Returns whether the entry with this path and metadata is a socket.
pub fn is_socket(_path: &Path, metadata: &std::fs::Metadata) -> bool {
    metadata.file_type().is_socket()
}

/// Sends a datagram to a path or, on Linux, to an abstract name that starts with `@`.
pub fn send_datagram(name: &OsStr, bytes: &[u8]) -> io::Result<()> {
    let address = match name.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', rest @ ..] => SocketAddr::from_abstract_name(rest)?,
        _ => SocketAddr::from_pathname(name)?,
    };

    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(Duration::from_secs(1)))?;
    socket.send_to_addr(bytes, &address).map(drop)
}
