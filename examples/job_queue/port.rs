//! The HTTP port: its address and certificates.

use std::env;
use std::error::Error;
use std::sync::Arc;

use paxos::process::tls::{Pem, Tls, TlsOptions};
use paxos::process::{Listener, Process};

/// The default of `QUEUE_HTTP`. It is on loopback because clients need no credentials by default.
const HTTP_DEFAULT: &str = "127.0.0.1:8080";
/// The response to a client over the connection limit.
const REFUSAL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\n\
    connection: close\r\n\r\nmax number of clients reached\n";

pub(crate) async fn listen(process: &mut Process) -> Result<Listener, Box<dyn Error>> {
    let address = env::var_os("QUEUE_HTTP").unwrap_or_else(|| HTTP_DEFAULT.into());
    let listener = process.listen("clients", &address.to_string_lossy(), tls()?).await;
    let listener =
        listener.map_err(|error| format!("{error}; set QUEUE_HTTP to a free HOST:PORT"))?;

    tracing::info!("serving HTTP on {}", listener.local_addr()?);
    Ok(listener.refuse_with(REFUSAL))
}

fn tls() -> Result<Option<Arc<Tls>>, Box<dyn Error>> {
    let variables = ["QUEUE_TLS_CERT_FILE", "QUEUE_TLS_KEY_FILE", "QUEUE_TLS_CA_CERT_FILE"];
    match variables.map(|name| env::var_os(name).map(|path| Pem::File(path.into()))) {
        [None, None, None] => Ok(None),
        [Some(certificate), Some(key), authority] => {
            let mut options = TlsOptions::new(certificate, key);
            options.authority = authority;
            Ok(Some(Tls::load(options)?))
        }
        _ => Err("TLS needs both QUEUE_TLS_CERT_FILE and QUEUE_TLS_KEY_FILE".into()),
    }
}
