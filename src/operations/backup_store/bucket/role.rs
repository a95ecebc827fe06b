//! The HTTP client that fetches the key of an instance's, a task's or a pod's role.
//!
//! The client of `object_store` would need a process-wide provider for rustls.

use std::error::Error;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{NoProxy, Proxy};

use super::trust::Trust;

/// Blocks on the disk when it connects.
#[derive(Debug)]
pub(super) struct RoleConnector;

impl HttpConnector for RoleConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let failed = |source| object_store::Error::Generic { store: "S3", source };
        client(options).map(HttpClient::new).map_err(failed)
    }
}

fn client(options: &ClientOptions) -> Result<reqwest::Client, Box<dyn Error + Send + Sync>> {
    let option = |key| options.get_config_value(&key);
    let allows_http = option(ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
    let mut trust = match Trust::load(None) {
        // A minimal image has no certificates, and needs none for HTTP.
        Err(_) if allows_http => Trust::nobody(),
        loaded => loaded?,
    };

    let mut builder = reqwest::Client::builder().user_agent(super::http::USER_AGENT);
    if let Some(limit) = option(ClientConfigKey::Timeout) {
        builder = builder.timeout(humantime::parse_duration(&limit)?);
    }
    if let Some(limit) = option(ClientConfigKey::ConnectTimeout) {
        builder = builder.connect_timeout(humantime::parse_duration(&limit)?);
    }
    if let Some(url) = option(ClientConfigKey::ProxyUrl) {
        let excluded = option(ClientConfigKey::ProxyExcludes).unwrap_or_default();
        builder = builder.proxy(Proxy::all(url)?.no_proxy(NoProxy::from_string(&excluded)));
        trust = trust.with_pem(&option(ClientConfigKey::ProxyCaCertificate).unwrap_or_default());
    }
    let builder = builder.http1_only().https_only(!allows_http);
    Ok(builder.tls_backend_preconfigured(trust.into_config()?).build()?)
}
