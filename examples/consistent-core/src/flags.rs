//! The etcd flags and `ETCD_*` variables that `consistent-core run` accepts.

use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::BoolishValueParser;
use clap::{Args, Command};

use crate::options::Options;
use crate::url::{List, Url};

const PREFIX: &str = "ETCD_";
/// Variables that images and install scripts set, and that configure nothing.
const IGNORED: [&str; 3] = ["ETCD_UNSUPPORTED_ARCH", "ETCD_VER", "ETCD_VERSION"];

/// The flags of one member.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub(crate) struct Flags {
    /// The member's name in `etcdctl member list`
    #[arg(long, default_value = "default", value_parser = name)]
    pub(crate) name: String,
    /// The member's directory [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where to listen for clients
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2379")]
    pub(crate) listen_client_urls: List<Url>,
    /// The client URLs in the member list [default: --listen-client-urls]
    #[arg(long, value_name = "URLS")]
    pub(crate) advertise_client_urls: Option<List<Url>>,
    /// Where to serve only metrics and health checks
    #[arg(long, value_name = "URLS")]
    pub(crate) listen_metrics_urls: Option<List<Url>>,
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
    #[arg(long, value_name = "LEVEL")]
    pub(crate) log_level: Option<tracing::Level>,
    #[command(flatten)]
    pub(crate) options: Options,
    #[command(flatten)]
    pub(crate) clients: ClientTls,
    #[command(flatten)]
    pub(crate) peers: PeerTls,
    #[command(flatten)]
    no_effect: NoEffect,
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
}

#[derive(Args, Clone, Debug, Eq, PartialEq)]
#[command(next_help_heading = "Accepted without effect")]
struct NoEffect {
    /// Snapshots are triggered by the size of the log
    #[arg(long, value_name = "N")]
    snapshot_count: Option<u64>,
    /// Only `InitialCorruptCheck`: members always compare their states
    #[arg(long, value_name = "LIST", value_parser = feature_gates)]
    feature_gates: Option<String>,
    /// The same, for etcd 3.5
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    experimental_initial_corrupt_check: Option<bool>,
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

fn feature_gates(text: &str) -> Result<String, String> {
    let is_known = |gate: &&str| {
        matches!(gate.trim(), "" | "InitialCorruptCheck=true" | "InitialCorruptCheck=false")
    };
    match text.split(',').find(|gate| !is_known(gate)) {
        Some(gate) => Err(format!("the feature gate {gate:?} is not supported")),
        None => Ok(text.to_owned()),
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

/// Rewrites the forms that Go's flag parser allows, `-name x` and a boolean without a value, as
/// `--name=x`. Other arguments stay as they are.
pub(crate) fn normalize(arguments: &[String]) -> Vec<String> {
    let known = names::<Flags>();
    let mut arguments = arguments.iter();
    let mut normal = Vec::new();
    while let Some(argument) = arguments.next() {
        let Some(flag) = argument.strip_prefix('-').filter(|flag| flag.len() > 1) else {
            normal.push(argument.clone());
            continue;
        };

        let flag = flag.strip_prefix('-').unwrap_or(flag);
        let value = match known.iter().find(|(name, _)| name == flag) {
            Some((_, true)) => arguments.next().map(String::as_str),
            Some((_, false)) => Some("true"),
            None => None,
        };
        normal.push(value.map_or_else(|| format!("--{flag}"), |value| format!("--{flag}={value}")));
    }
    normal
}

/// Returns whether a normalized argument is a flag that only `run` has.
pub(crate) fn implies_run(argument: &str) -> bool {
    let flag = argument.strip_prefix("--").and_then(|rest| rest.split('=').next());
    let is_among =
        |names: Vec<(String, bool)>| names.iter().any(|(name, _)| Some(&name[..]) == flag);
    is_among(names::<Flags>()) && !is_among(names::<Options>())
}

/// Returns the flag that an `ETCD_*` variable stands for, with its value. `None` for any other
/// variable, an empty one, and those that Kubernetes sets for a Service named `etcd` or `etcd-*`.
pub(crate) fn of_variable(name: &str, value: &str) -> Option<Result<String, String>> {
    let flag = name.strip_prefix(PREFIX)?.to_ascii_lowercase().replace('_', "-");
    if value.is_empty() {
        return None;
    }
    if names::<Flags>().iter().any(|(known, _)| *known == flag) {
        return Some(Ok(format!("--{flag}={value}")));
    }

    let words: Vec<_> = name.split('_').collect();
    let is_of_service = name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"))
        || words.windows(3).any(|words| matches!(words, ["PORT", _, "TCP" | "UDP" | "SCTP"]));

    let refusal = format!(
        "the variable {} is not supported: unset it; see consistent-core run --help",
        name.escape_debug()
    );
    (!is_of_service && !IGNORED.contains(&name)).then_some(Err(refusal))
}
