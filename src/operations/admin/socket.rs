//! Creates and removes the admin socket's file.
//!
//! Connecting requires write permission on the file, which other users could have between `bind`
//! and `chmod`. So the socket is bound inside a 0700 directory, set to 0600, and then renamed.
//!
//! # Invariants
//!
//! - The file has mode 0600 from the moment it appears at its path.
//! - An existing file is replaced only if it is a socket with no listener.
//! - Only the file that was created here is removed.

#![expect(clippy::disallowed_methods, reason = "a simulated process has no admin socket")]

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use paxos_env::platform::{fs as system, socket};

use crate::base::platform::socket::{Listener, is_abandoned};
use crate::operations::admin::options::{AdminError, PATH_BYTES_MAX};

/// The name of the socket inside its private directory.
const TEMPORARY_NAME: &str = "s";

/// The file of a listening socket, removed on drop.
#[derive(Debug)]
pub(crate) struct Socket {
    path: PathBuf,
    /// The file's device and inode numbers.
    file: (u64, u64),
}

impl Socket {
    /// Creates the socket and starts listening.
    pub(crate) async fn bind(path: &Path) -> Result<(Self, Listener), AdminError> {
        check_replaceable(path).await?;
        let failed = |error| AdminError::Socket { path: path.to_owned(), error };
        let private = create_private_dir(path)?;
        let bound = bind_within(&private.join(TEMPORARY_NAME), path);
        // A cleanup error must not hide the result of binding.
        let _removed = fs::remove_dir_all(&private);
        let (listener, file) = bound.map_err(failed)?;
        // Construct the guard first, so that the file is removed if a later step fails.
        let socket = Self { path: path.to_owned(), file };
        Ok((socket, Listener::new(listener).map_err(failed)?))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if system::symlink_metadata(&self.path)
            .is_ok_and(|file| (file.dev(), file.ino()) == self.file)
        {
            let _removed = fs::remove_file(&self.path);
        }
    }
}

fn bind_within(temporary: &Path, path: &Path) -> io::Result<(socket::Listener, (u64, u64))> {
    let listener = socket::bind(temporary)?;
    let file = system::symlink_metadata(temporary)?;
    system::rename(temporary, path)?;
    Ok((listener, (file.dev(), file.ino())))
}

/// Creates a directory of mode 0700 beside the socket.
///
/// Process ids repeat in containers, so a name may be taken by a crashed process or by a live one
/// that shares the volume. Such names are skipped.
fn create_private_dir(path: &Path) -> Result<PathBuf, AdminError> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    loop {
        let process = std::process::id();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = path.with_file_name(format!(".{process}-{number}"));
        let bytes = dir.join(TEMPORARY_NAME).as_os_str().len().max(path.as_os_str().len());
        if bytes > PATH_BYTES_MAX && !socket::ALLOWS_LONG_PATHS {
            return Err(AdminError::PathTooLong { path: path.to_owned() });
        }

        match system::create_dir(&dir, 0o700, false) {
            Ok(()) => return Ok(dir),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(AdminError::Socket { path: path.to_owned(), error }),
        }
    }
}

/// Succeeds if `path` does not exist or is a socket with no listener.
async fn check_replaceable(path: &Path) -> Result<(), AdminError> {
    let file = match fs::symlink_metadata(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(AdminError::Socket { path: path.to_owned(), error }),
    };
    if !socket::is_socket(path, &file) {
        return Err(AdminError::NotASocket { path: path.to_owned() });
    }

    if is_abandoned(path).await { Ok(()) } else { Err(AdminError::InUse { path: path.to_owned() }) }
}
