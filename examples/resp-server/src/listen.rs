//! The client address of a server whose directory remembers `--clients`.

use std::fs;
use std::path::Path;

use tokio::net::TcpListener;

/// The file in which a directory remembers `--clients`.
const CLIENTS_FILE: &str = "clients";
const CLIENTS_DEFAULT: &str = "127.0.0.1:6379";

/// Listens for clients on the given address, or else on the one that the directory remembers.
pub async fn listen(dir: &Path, given: Option<String>) -> Result<(TcpListener, String), String> {
    let file = dir.join(CLIENTS_FILE);
    let remembered = fs::read_to_string(&file).ok().filter(|text| !text.trim().is_empty());
    let remembered = remembered.map(|text| text.trim().to_owned());
    let address = given.or(remembered.clone()).unwrap_or_else(|| CLIENTS_DEFAULT.to_owned());
    let listener = TcpListener::bind(&address).await.map_err(|error| {
        format!("cannot listen for clients on {address}: {error}; choose another with --clients")
    })?;

    if remembered.as_ref() != Some(&address)
        && let Err(error) = fs::write(&file, &address)
    {
        tracing::warn!(%error, "cannot remember --clients in {}", file.display());
    }
    Ok((listener, address))
}
