//! The client address of a server whose directory remembers `--clients`.

use std::fs;
use std::path::Path;

use tokio::net::TcpListener;

use crate::access::AccessOptions;

/// The file in which a directory remembers `--clients`.
const CLIENTS_FILE: &str = "clients";
/// The file that lists the flags which protected that address, one on each line.
const PROTECTIONS_FILE: &str = "clients-protections";
const CLIENTS_DEFAULT: &str = "127.0.0.1:6379";

/// Listens for clients on the given address, or else on the one that the directory remembers.
pub async fn listen(
    dir: &Path,
    given: Option<String>,
    access: &AccessOptions,
) -> Result<(TcpListener, String), String> {
    keep_protections(dir, given.is_some(), access)?;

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

/// Refuses to reopen a remembered address with less protection than it had.
fn keep_protections(dir: &Path, has_address: bool, access: &AccessOptions) -> Result<(), String> {
    let file = dir.join(PROTECTIONS_FILE);
    let remembered = fs::read_to_string(&file).unwrap_or_default();
    let protections = access.protections();
    if !has_address && let Some(flag) = remembered.lines().find(|it| !protections.contains(it)) {
        return Err(format!(
            "the client port was last protected by {flag}: pass it again, or pass --clients to \
             serve without it"
        ));
    }

    let text = protections.join("\n");
    if text == remembered {
        return Ok(());
    }
    fs::write(&file, text)
        .and_then(|()| fs::File::open(&file)?.sync_all())
        .map_err(|error| format!("cannot write {}: {error}", file.display()))
}
