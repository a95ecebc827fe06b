//! The HTTP client that fetches the key of an instance's, a task's or a pod's role.
//!
//! The client of `object_store` would need a process-wide provider for rustls.

use std::error::Error;
use std::io;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{NoProxy, Proxy};

use super::http::USER_AGENT;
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
    let agent = option(ClientConfigKey::UserAgent);
    let mut trust = trust_of(options, || Trust::load(None))?;

    let mut builder = reqwest::Client::builder().user_agent(agent.as_deref().unwrap_or(USER_AGENT));
    if let Some(limit) = option(ClientConfigKey::ReadTimeout) {
        builder = builder.read_timeout(humantime::parse_duration(&limit)?);
    }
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
    let builder = builder.http1_only().https_only(!is_on(options, ClientConfigKey::AllowHttp));
    Ok(builder.tls_backend_preconfigured(trust.into_config()?).build()?)
}

fn trust_of(options: &ClientOptions, system: fn() -> io::Result<Trust>) -> io::Result<Trust> {
    if is_on(options, ClientConfigKey::NoSystemCertificates) {
        return Ok(Trust::nobody());
    }
    match system() {
        // A minimal image has no certificates, and needs none for HTTP.
        Err(_) if is_on(options, ClientConfigKey::AllowHttp) => Ok(Trust::nobody()),
        loaded => loaded,
    }
}

/// Reads a switch in any spelling that `object_store` accepts.
fn is_on(options: &ClientOptions, key: ClientConfigKey) -> bool {
    let value = options.get_config_value(&key).unwrap_or_default();
    ["1", "true", "on", "yes", "y"].iter().any(|on| value.eq_ignore_ascii_case(on))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn switches_in_any_spelling_make_the_systems_certificates_unnecessary() {
        for key in [ClientConfigKey::AllowHttp, ClientConfigKey::NoSystemCertificates] {
            for (value, is_set) in [("true", true), ("1", true), ("Yes", true), ("off", false)] {
                let options = ClientOptions::new().with_config(key, value);
                let trust = trust_of(&options, || Err(io::ErrorKind::NotFound.into()));
                assert_eq!(trust.is_ok(), is_set, "{key:?}={value}");
            }
        }
    }

    #[test]
    fn client_has_the_given_user_agent_and_read_timeout() {
        let options = ClientOptions::new()
            .with_config(ClientConfigKey::NoSystemCertificates, "true")
            .with_config(ClientConfigKey::UserAgent, "shop/1")
            .with_config(ClientConfigKey::ReadTimeout, "7s");
        let shown = format!("{:?}", client(&options).unwrap());
        assert!(shown.contains("shop/1") && shown.contains("read_timeout: 7s"), "{shown}");
    }
}
