//! The client address of a server whose directory remembers `--clients`.

use std::path::Path;

use server_kit::listen::remembered;
use tokio::net::TcpListener;

use crate::access::AccessOptions;

const CLIENTS_DEFAULT: &str = "127.0.0.1:6379";

/// Listens for clients on the given address, or else on the one that the directory remembers.
pub async fn listen(
    dir: &Path,
    given: Option<String>,
    access: &AccessOptions,
) -> Result<(TcpListener, String), String> {
    let address = given.or_else(|| remembered(dir, "clients"));
    let address = address.unwrap_or_else(|| CLIENTS_DEFAULT.to_owned());
    let listener = server_kit::listen::listen(dir, &address, &access.protections()).await?;
    Ok((listener, address))
}
