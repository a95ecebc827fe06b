//! The HTTP client of a bucket.

use core::time::Duration;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::TryStreamExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use reqwest::StatusCode;
use reqwest::header::CONTENT_RANGE;

use super::errors::{Cause, describe};
use super::trust::Trust;

pub(super) const USER_AGENT: &str = concat!("multi-paxos/", env!("CARGO_PKG_VERSION"));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes of a listing's page or of an error's reply.
const TEXT_BYTES_MAX: usize = 16 << 20;

/// Turns every failure into a [`Cause`], before `object_store` turns it into text.
#[derive(Clone, Debug)]
pub(super) struct Http {
    client: reqwest::Client,
    has_failed: Arc<AtomicBool>,
}

impl Http {
    /// Creates a client for HTTPS if there is a `trust`, and otherwise for HTTP.
    pub(super) fn new(trust: Option<Trust>) -> io::Result<Self> {
        // Another crate may enable decompression, which would change the sizes of objects.
        let builder = reqwest::Client::builder().no_gzip().no_brotli().no_zstd().no_deflate();
        let builder = builder
            .user_agent(USER_AGENT)
            .connect_timeout(CONNECT_TIMEOUT)
            .http1_only()
            .https_only(trust.is_some())
            .tls_backend_preconfigured(trust.unwrap_or_else(Trust::nobody).into_config()?);
        Ok(Self { client: builder.build().map_err(describe)?, has_failed: Arc::default() })
    }

    /// Returns whether a TLS handshake has failed, which newer certificate files may cure.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let server = request.uri().authority().map_or_default(ToString::to_string);
        let mut response = self.client.call(request).await.map_err(|error| {
            let of_tls = Cause::of_tls(&error, &server);
            self.has_failed.fetch_or(of_tls.is_some(), Ordering::Relaxed);
            of_tls.unwrap_or_else(|| Cause::of_connection(&error, &server))
        })?;

        let status = response.status();
        // rclone sends a range with the status of a whole object.
        if status == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        if status.is_success() {
            return Ok(response);
        }
        Err(Cause::of_reply(status, &text_of(response).await.unwrap_or_default()).into())
    }
}

pub(super) async fn text_of(response: HttpResponse) -> io::Result<String> {
    let mut pieces = response.into_body().bytes_stream();
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.try_next().await.map_err(describe)? {
        bytes.extend_from_slice(&piece);
        if bytes.len() > TEXT_BYTES_MAX {
            return Err(io::Error::other(format!("the reply exceeds {TEXT_BYTES_MAX} bytes")));
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
