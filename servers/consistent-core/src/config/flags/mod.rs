//! The etcd flags and `ETCD_*` variables that `consistent-core run` accepts.

mod file;
mod inert;
pub(crate) mod sources;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::LazyLock;

use clap::builder::BoolishValueParser;
use clap::{Args, Command};
use paxos::settings::LogFormat;
use server_kit::usage::address;

use crate::config::http_options::HttpOptions;
use crate::config::options::Options;
use crate::config::url::{List, Url};
use crate::server::tls::Policy;

/// The flags of one member.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub(crate) struct Flags {
    /// A YAML file in etcd's format, which replaces all other flags and variables
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// The member's name in `etcdctl member list`
    #[arg(long, default_value = "default", value_parser = name)]
    pub(crate) name: String,
    /// The member's directory [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where to listen for clients
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2379")]
    pub(crate) listen_client_urls: List<Url>,
    /// Where to serve JSON and pages. The client URLs then serve only gRPC
    #[arg(long, value_name = "URLS")]
    pub(crate) listen_client_http_urls: Option<List<Url>>,
    /// The client URLs in the member list [default: --listen-client-urls]
    #[arg(long, value_name = "URLS")]
    pub(crate) advertise_client_urls: Option<List<Url>>,
    /// Where to serve only metrics and health checks
    #[arg(long, value_name = "URLS")]
    pub(crate) listen_metrics_urls: Option<List<Url>>,
    /// Where to serve /readyz, /livez and /metrics over plain HTTP, without etcd's checks and metrics
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub(crate) status: Option<String>,
    /// Where to listen for other members [default: the advertised peer URL]
    #[arg(long, value_name = "URL")]
    pub(crate) listen_peer_urls: Option<List<Url>>,
    /// Where other members reach this one [default: NAME's entry in --initial-cluster]
    #[arg(long, value_name = "URL")]
    pub(crate) initial_advertise_peer_urls: Option<List<Url>>,
    /// The members, as NAME=URL,... [default: only this one]
    #[arg(long, value_name = "LIST")]
    pub(crate) initial_cluster: Option<List<Peer>>,
    /// With `existing`, an empty member joins a cluster and never founds one
    #[arg(long, value_name = "STATE", default_value = "new", value_parser = ["new", "existing"])]
    pub(crate) initial_cluster_state: String,
    /// The cluster's name: members with different tokens stay apart
    #[arg(long, value_name = "TEXT")]
    pub(crate) initial_cluster_token: Option<String>,
    /// Milliseconds between heartbeats [default: 100]
    #[arg(long, value_name = "MS")]
    pub(crate) heartbeat_interval: Option<u32>,
    /// Milliseconds without a heartbeat before an election [default: 500]
    #[arg(long, value_name = "MS")]
    pub(crate) election_timeout: Option<u32>,
    /// `debug`, `info`, `warn` or `error`
    #[arg(long, value_name = "LEVEL", value_parser = log_level)]
    pub(crate) log_level: Option<tracing::Level>,
    /// `json`, or `console` for text [default: console]
    #[arg(long, value_name = "FORMAT", value_parser = log_format)]
    pub(crate) log_format: Option<LogFormat>,
    /// Where the log goes: `stderr`, `stdout` or files
    #[arg(long, value_name = "LIST", default_value = "stderr", alias = "log-output")]
    log_outputs: List<String>,
    /// Maximum number of learners [default: any, or 1 with --strict-validation]
    #[arg(long, value_name = "N", alias = "experimental-max-learners")]
    pub(crate) max_learners: Option<usize>,
    #[command(flatten)]
    pub(crate) options: Options,
    #[command(flatten)]
    pub(crate) clients: ClientTls,
    #[command(flatten)]
    pub(crate) peers: PeerTls,
    #[command(flatten)]
    pub(crate) http: HttpOptions,
    /// Log lines about the settings that have no effect.
    #[arg(skip)]
    pub(crate) notes: Vec<String>,
}

impl Flags {
    pub(crate) fn log_outputs(&self) -> impl Iterator<Item = &str> {
        self.log_outputs.0.iter().map(|output| match &output[..] {
            // systemd connects standard error to the journal.
            "default" | "systemd/journal" | "/dev/stderr" => "stderr",
            "/dev/stdout" => "stdout",
            other => other,
        })
    }
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
#[command(next_help_heading = "TLS for clients")]
pub(crate) struct ClientTls {
    /// The certificate chain for https client and metrics URLs
    #[arg(long, value_name = "PEM", requires = "key_file")]
    pub(crate) cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "PEM", requires = "cert_file")]
    pub(crate) key_file: Option<PathBuf>,
    /// Requires a client certificate from one of these authorities
    #[arg(long, value_name = "PEM")]
    pub(crate) trusted_ca_file: Option<PathBuf>,
    /// Implied by --trusted-ca-file, and an error without it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) client_cert_auth: Option<bool>,
    /// Refuses the client certificates in these revocation lists
    #[arg(long, value_name = "FILE", requires = "trusted_ca_file")]
    pub(crate) client_crl_file: Option<PathBuf>,
    /// Without --cert-file, uses a self-signed certificate
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) auto_tls: Option<bool>,
    /// Serves clients with fewer protections than at the last start
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) drop_protections: Option<bool>,
    #[command(flatten)]
    pub(crate) policy: Policy,
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
#[command(next_help_heading = "TLS between members")]
#[allow(clippy::struct_field_names, reason = "the fields are named as the flags")]
pub(crate) struct PeerTls {
    /// The certificate chain for https peer URLs
    #[arg(long, value_name = "PEM", requires_all = ["peer_key_file", "peer_trusted_ca_file"])]
    pub(crate) peer_cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "PEM", requires = "peer_cert_file")]
    pub(crate) peer_key_file: Option<PathBuf>,
    /// The authorities of the members' certificates
    #[arg(long, value_name = "PEM", requires = "peer_cert_file")]
    pub(crate) peer_trusted_ca_file: Option<PathBuf>,
    /// Implied by --peer-trusted-ca-file, and an error without it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) peer_client_cert_auth: Option<bool>,
    /// Requires a peer certificate for one of these hosts
    #[arg(long, value_name = "LIST", requires = "peer_cert_file")]
    pub(crate) peer_cert_allowed_hostname: Option<List<String>>,
    /// Allows https peer URLs without certificates, and so without authentication
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) peer_auto_tls: Option<bool>,
}

/// An entry of `--initial-cluster`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Peer {
    /// Empty for a member that has not started yet.
    pub(crate) name: String,
    pub(crate) url: Url,
}

impl FromStr for Peer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, url) = text.split_once('=').ok_or(format!("{text:?} is not NAME=URL"))?;
        Ok(Self { name: name.trim().to_owned(), url: url.parse()? })
    }
}

fn name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains(|c: char| c.is_control() || matches!(c, ',' | '=')) {
        return Err("a name must not be empty, or contain `,`, `=` or a control character");
    }
    Ok(text.to_owned())
}

fn log_format(text: &str) -> Result<LogFormat, &'static str> {
    match text {
        "json" => Ok(LogFormat::Json),
        "console" => Ok(LogFormat::Text),
        _ => Err("give json or console"),
    }
}

fn log_level(text: &str) -> Result<tracing::Level, &'static str> {
    match &text.to_ascii_lowercase()[..] {
        "dpanic" | "panic" | "fatal" => Ok(tracing::Level::ERROR),
        "warning" => Ok(tracing::Level::WARN),
        other => other.parse().map_err(|_| "give debug, info, warn or error"),
    }
}

/// Returns the long names of a set of flags, with their aliases, and whether each needs a value.
fn names<A: Args>() -> Vec<(String, bool)> {
    let mut names = Vec::new();
    for arg in A::augment_args(Command::new("")).get_arguments() {
        let needs_value = !arg.is_require_equals_set();
        let all = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        names.extend(all.map(|name| (name.to_owned(), needs_value)));
    }
    names
}

/// Returns whether a flag of `run` needs a value, or `None` if there is no such flag.
fn needs_value(flag: &str) -> Option<bool> {
    static IMPLEMENTED: LazyLock<Vec<(String, bool)>> = LazyLock::new(names::<Flags>);
    let found = IMPLEMENTED.iter().find(|(name, _)| name == flag);
    found.map(|(_, needs_value)| *needs_value).or_else(|| inert::needs_value(flag))
}

/// Rewrites the forms that Go's flag parser allows, `-name x` and a boolean without a value, as
/// `--name=x`. Other arguments stay as they are.
pub(crate) fn normalize(arguments: &[String]) -> Vec<String> {
    let mut arguments = arguments.iter();
    let mut normal = Vec::new();
    while let Some(argument) = arguments.next() {
        let Some(flag) = argument.strip_prefix('-').filter(|flag| flag.len() > 1) else {
            normal.push(argument.clone());
            continue;
        };

        let flag = flag.strip_prefix('-').unwrap_or(flag);
        let value = match needs_value(flag) {
            Some(true) => arguments.next().map(String::as_str),
            Some(false) => Some("true"),
            None => None,
        };
        normal.push(value.map_or_else(|| format!("--{flag}"), |value| format!("--{flag}={value}")));
    }
    normal
}

/// Returns whether a flag's name, or a normalized argument, is of a flag that only `run` has.
pub(crate) fn implies_run(argument: &str) -> bool {
    let flag = argument.trim_start_matches('-').split('=').next().unwrap_or_default();
    needs_value(flag).is_some() && names::<Options>().iter().all(|(name, _)| name != flag)
}
