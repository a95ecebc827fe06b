//! etcd's flags for the HTTP and gRPC server, and the checks that they ask for.

use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use http::uri::Authority;
use http::{HeaderValue, Request, header};

use crate::config::url::List;

const CALLS_MAX: u32 = 4096;
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Args, Clone, Debug, Default, Eq, PartialEq)]
#[command(next_help_heading = "HTTP and gRPC")]
pub(crate) struct HttpOptions {
    /// Serve the API as JSON too [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    enable_grpc_gateway: Option<bool>,
    /// The host names that HTTP requests without TLS may use [default: *]
    #[arg(long, value_name = "LIST")]
    host_whitelist: Option<List<String>>,
    /// The origins of web pages that may read health, status and metrics [default: *]
    #[arg(long, value_name = "LIST")]
    cors: Option<List<String>>,
    /// Maximum number of calls in progress on one connection [default: 4096]
    #[arg(long, value_name = "N")]
    max_concurrent_streams: Option<u32>,
    /// Time between pings to a silent client. 0 disables them [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    grpc_keepalive_interval: Option<Duration>,
    /// Time that a client has to answer a ping [default: 20s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    grpc_keepalive_timeout: Option<Duration>,
}

/// Returns the entries of a list, unless it allows everything.
fn restriction(list: Option<&List<String>>) -> Option<&[String]> {
    list.map(|list| &list.0[..]).filter(|entries| entries.iter().all(|entry| entry != "*"))
}

impl HttpOptions {
    pub(crate) fn has_gateway(&self) -> bool {
        self.enable_grpc_gateway != Some(false)
    }

    pub(crate) fn calls_max(&self) -> u32 {
        self.max_concurrent_streams.filter(|calls| *calls > 0).unwrap_or(CALLS_MAX)
    }

    /// Returns the interval and the timeout of pings, unless they are disabled.
    pub(crate) fn pings(&self) -> Option<[Duration; 2]> {
        let times = [
            self.grpc_keepalive_interval.unwrap_or(PING_INTERVAL),
            self.grpc_keepalive_timeout.unwrap_or(PING_TIMEOUT),
        ];
        let bounded =
            |time: Duration| time.clamp(Duration::from_secs(1), Duration::from_secs(1 << 30));
        (!times.contains(&Duration::ZERO)).then(|| times.map(bounded))
    }

    pub(crate) fn restricts_hosts(&self) -> bool {
        restriction(self.host_whitelist.as_ref()).is_some()
    }

    pub(crate) fn allows_host<B>(&self, request: &Request<B>) -> bool {
        let Some(allowed) = restriction(self.host_whitelist.as_ref()) else { return true };
        let in_header =
            || Authority::try_from(request.headers().get(header::HOST)?.as_bytes()).ok();

        request.uri().authority().cloned().or_else(in_header).is_some_and(|authority| {
            let host = authority.host().trim_matches(['[', ']']);
            allowed.iter().any(|name| name.eq_ignore_ascii_case(host))
        })
    }

    /// Returns the `Access-Control-Allow-Origin` of a read-only endpoint.
    pub(crate) fn allowed_origin<B>(&self, request: &Request<B>) -> Option<HeaderValue> {
        let Some(allowed) = restriction(self.cors.as_ref()) else {
            return Some(HeaderValue::from_static("*"));
        };
        let origin = request.headers().get(header::ORIGIN)?;
        allowed.iter().any(|name| name == origin).then(|| origin.clone())
    }
}
