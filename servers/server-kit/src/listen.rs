//! Listeners, and the client address that a server's directory remembers.

use std::path::Path;
use std::{fs, io};

use paxos_storage::atomic::{Access, Fsync, write_atomically};
use tokio::net::TcpListener;

/// The file that lists the flags which protected the client port, one on each line.
const PROTECTIONS_FILE: &str = "clients-protections";

/// The protections of a client port.
#[derive(Debug)]
pub struct Protections {
    /// The flag of each one that is on.
    pub flags: Vec<&'static str>,
    /// Whether there may be fewer than at the last start.
    pub may_drop: bool,
}

/// Listens on an address that the option `flag` determines.
pub async fn bind(address: &str, purpose: &str, flag: &str) -> Result<TcpListener, String> {
    let listener = paxos::process::bind(purpose, address).await;
    listener.map_err(|error| format!("{error}; choose another with {flag}"))
}

/// Listens for clients, and makes the directory remember the address as `clients`.
pub async fn listen(
    dir: &Path,
    address: &str,
    protections: &Protections,
) -> Result<TcpListener, String> {
    keep_protections(dir, protections)?;
    let listener = bind(address, "clients", "--clients").await?;
    remember(dir, "clients", address);
    Ok(listener)
}

/// Returns the value that an option had at the last start.
pub fn remembered(dir: &Path, option: &str) -> Option<String> {
    let text = fs::read_to_string(dir.join(option)).ok()?;
    Some(text.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Stores an option's value for the next start. An empty one stands for none.
pub fn remember(dir: &Path, option: &str, value: &str) {
    let file = dir.join(option);
    if remembered(dir, option).unwrap_or_default() != value
        && let Err(error) = replace_file(&file, value)
    {
        tracing::warn!(%error, "cannot remember --{option} in {}", file.display());
    }
}

/// Refuses to serve clients with less protection than at the last start in `dir`. Call it once the
/// node has locked that directory.
pub fn keep_protections(dir: &Path, protections: &Protections) -> Result<(), String> {
    let Protections { flags, may_drop } = protections;
    let file = dir.join(PROTECTIONS_FILE);
    let remembered = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text.map_err(|error| format!("cannot read {}: {error}", file.display()))?,
    };
    if !may_drop && let Some(flag) = remembered.lines().find(|flag| !flags.contains(flag)) {
        return Err(format!(
            "the client port was last protected by {flag}: pass it again, or pass \
             --drop-protections to serve without it"
        ));
    }

    let text = flags.join("\n");
    if text == remembered {
        return Ok(());
    }

    replace_file(&file, &text).map_err(|error| format!("cannot write {}: {error}", file.display()))
}

fn replace_file(file: &Path, text: &str) -> io::Result<()> {
    let temporary = file.with_extension("tmp");
    write_atomically(
        file,
        &temporary,
        &[text.as_bytes()],
        Access::Unchanged,
        Fsync::FileAndDirectory,
    )
}
