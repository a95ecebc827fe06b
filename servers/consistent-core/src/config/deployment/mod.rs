//! Turns etcd's flags into the library's [`Settings`] and the member's ports, and checks that they
//! fit together.

use std::path::{Path, PathBuf};
use std::time::Duration;

use paxos::quic::listen_address;
use paxos::settings::Credentials;
use paxos::{Secret, Settings};
use server_kit::listen::Protections;

use crate::config::flags::Flags;
use crate::config::url::{List, Url};
use crate::server::tls::{KeyPair, TlsFiles};

/// The default of `--initial-cluster-token` in etcd, which is the same as giving none.
const TOKEN_DEFAULT: &str = "etcd-cluster";
const PEER_DEFAULT: &str = "localhost:2380";
/// The secret of members that have neither certificates nor a secret of their own.
const PUBLIC_SECRET: &str = "consistent-core: http peers are not authenticated";

/// The configuration of one member under `run`.
#[derive(Debug)]
pub(crate) struct Deployment {
    pub(crate) settings: Settings,
    pub(crate) client_urls: Vec<Url>,
    /// If there are any, only these serve JSON and pages.
    pub(crate) http_urls: Vec<Url>,
    pub(crate) advertised_urls: Vec<Url>,
    pub(crate) metrics_urls: Vec<Url>,
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) warnings: Vec<String>,
    /// Whether other machines can reach the peer port, and need no credentials there.
    pub(crate) has_open_peer_port: bool,
    has_https_peers: bool,
}

/// Returns whether a directory holds a member of `run`.
pub(crate) fn holds_member(dir: &Path) -> bool {
    dir.join("replica").exists()
}

/// Refuses a directory with data that `run` would silently leave behind.
fn check_vacant(dir: &Path) -> Result<(), String> {
    let shown = dir.display();
    if ["member/wal", "member/snap"].iter().any(|name| dir.join(name).exists()) {
        return Err(format!(
            "{shown} holds etcd's data, which this program cannot read. Copy the data from the \
             running etcd with `consistent-core import`. On the other members, move {shown}/member \
             away, and keep it until the imported cluster serves: nothing in it is carried over"
        ));
    }

    if ["core.toml", "1/core.toml"].iter().any(|name| dir.join(name).exists()) {
        return Err(format!(
            "{shown} was made by `consistent-core init`: start it with `consistent-core serve`, or \
             restore a snapshot of it into another directory"
        ));
    }
    Ok(())
}

impl Deployment {
    /// Combines the flags with `settings`, which they override.
    pub(crate) fn new(flags: &Flags, settings: Settings) -> Result<Self, String> {
        let client_urls = flags.listen_client_urls.0.clone();
        let given = |urls: &Option<List<Url>>| urls.clone().map(|urls| urls.0);
        let mut deployment = Self {
            settings,
            advertised_urls: given(&flags.advertise_client_urls).unwrap_or(client_urls.clone()),
            metrics_urls: given(&flags.listen_metrics_urls).unwrap_or_default(),
            client_urls,
            http_urls: given(&flags.listen_client_http_urls).unwrap_or_default(),
            has_open_peer_port: false,
            has_https_peers: false,
            tls: None,
            warnings: Vec::new(),
        };
        let settings = &mut deployment.settings;
        let dir = flags.data_dir.clone().or(settings.dir.take());
        settings.dir = Some(dir.unwrap_or_else(|| PathBuf::from(format!("{}.etcd", flags.name))));
        let token = flags.initial_cluster_token.clone();
        let token = token.filter(|token| !token.is_empty() && token != TOKEN_DEFAULT);
        settings.cluster_name = token.or(settings.cluster_name.take());
        settings.founding &= flags.initial_cluster_state != "existing";

        if let Some(millis) = flags.heartbeat_interval {
            settings.config.heartbeat_interval = Duration::from_millis(millis.into());
        }
        if let Some(millis) = flags.election_timeout {
            let timeout = Duration::from_millis(millis.into());
            settings.config.election_timeout = timeout;
            settings.config.election_jitter = timeout / 2;
            settings.config.disk_stall = settings.config.disk_stall.max(timeout * 2);
            settings.node.request_timeout = settings.node.request_timeout.max(timeout * 2);
        }
        let interval = settings.config.heartbeat_interval;
        let timeout = settings.config.election_timeout;
        if timeout < interval * 3 {
            return Err(format!(
                "--election-timeout ({timeout:?}) must be at least three times --heartbeat-interval ({interval:?})"
            ));
        }
        deployment.configure_clients(flags)?;
        let own = deployment.configure_addresses(flags)?;
        deployment.configure_credentials(flags, own.as_ref())?;
        deployment.settings.check().map_err(|error| error.to_string())?;
        deployment.default_credentials(flags)?;
        if !holds_member(deployment.dir()) {
            check_vacant(deployment.dir())?;
            if deployment.settings.peers.is_empty() {
                return Err(
                    "--initial-cluster-state is `existing` and the directory is empty, so \
                            --initial-cluster must list another member to join"
                        .to_owned(),
                );
            }
        }
        Ok(deployment)
    }

    pub(crate) fn dir(&self) -> &Path {
        self.settings.dir.as_deref().expect("`new` chooses the directory")
    }

    pub(crate) fn has_https_peers(&self) -> bool {
        self.has_https_peers
    }

    /// Returns the protections of the client ports, which a restart must keep.
    pub(crate) fn protections(&self, flags: &Flags) -> Protections {
        let given = &flags.clients;
        let has_https = self.client_urls.iter().chain(&self.http_urls).any(|url| url.is_https);
        let all = [
            ("--trusted-ca-file", given.trusted_ca_file.is_some()),
            ("--client-crl-file", given.client_crl_file.is_some()),
            ("--client-cert-allowed-hostname", !given.policy.client_names().is_empty()),
            ("--cert-file", given.cert_file.is_some()),
            ("an https client URL", has_https),
            ("--host-whitelist", flags.http.restricts_hosts()),
        ];
        Protections {
            flags: all.into_iter().filter_map(|(flag, is_on)| is_on.then_some(flag)).collect(),
            may_drop: given.drop_protections == Some(true),
        }
    }

    fn configure_clients(&mut self, flags: &Flags) -> Result<(), String> {
        let given = &flags.clients;
        let authority = given.trusted_ca_file.clone();
        if given.client_cert_auth == Some(true) && authority.is_none() {
            return Err("--client-cert-auth needs --trusted-ca-file".to_owned());
        }

        let mut urls = self.client_urls.iter().chain(&self.http_urls);
        if authority.is_some()
            && let Some(url) = urls.find(|url| !url.is_https && !url.is_loopback())
        {
            return Err(format!(
                "{url} would serve other machines without the certificate that --trusted-ca-file \
                 requires: make it https, or move it to loopback"
            ));
        }

        if let Some(url) = self.http_urls.iter().find(|url| self.client_urls.contains(url)) {
            return Err(format!("{url} is in --listen-client-urls and --listen-client-http-urls"));
        }

        given.policy.cipher_suites()?;
        let mut urls = self.client_urls.iter().chain(&self.http_urls).chain(&self.metrics_urls);
        if let Some(url) = urls.find(|url| url.is_https) {
            let key_pair = match given.cert_file.clone().zip(given.key_file.clone()) {
                Some((certificate, key)) => KeyPair::Files { certificate, key },
                None if given.auto_tls == Some(true) => {
                    KeyPair::self_signed(&self.advertised_urls)?
                }
                None => return Err(format!("{url} needs --cert-file and --key-file")),
            };
            let revocations = given.client_crl_file.clone();
            self.tls =
                Some(TlsFiles { key_pair, authority, revocations, policy: given.policy.clone() });
        } else if authority.is_some() || given.cert_file.is_some() {
            return Err("--cert-file and --trusted-ca-file protect only https URLs: use one in \
                        --listen-client-urls, or remove those flags"
                .to_owned());
        }

        if flags.advertise_client_urls.is_none() {
            self.advertised_urls.retain(|url| url.check_dialable().is_ok());
        }

        if self.advertised_urls.is_empty() {
            return Err(
                "--listen-client-urls names no host: add --advertise-client-urls".to_owned()
            );
        }
        Ok(())
    }

    /// Sets the peers' addresses, and returns this member's peer URL. It is `None` if the library's
    /// own settings name the peers.
    fn configure_addresses(&mut self, flags: &Flags) -> Result<Option<Url>, String> {
        let settings = &mut self.settings;
        let cluster = flags.initial_cluster.as_ref().map_or(&[][..], |peers| &peers.0);
        let listening = flags.listen_peer_urls.as_ref().map_or(&[][..], |urls| &urls.0);
        let named = cluster.iter().filter(|peer| peer.name == flags.name);
        let named: Vec<_> = named.map(|peer| peer.url.clone()).collect();
        let advertised = flags.initial_advertise_peer_urls.as_ref().map_or(&named, |urls| &urls.0);

        let own = match (&advertised[..], &named[..]) {
            ([], _) if !cluster.is_empty() => {
                return Err(format!("--initial-cluster does not list --name {}", flags.name));
            }
            ([], _) if !settings.peers.is_empty() => None,
            ([], _) => Some(listening.first().cloned().unwrap_or_else(|| Url::http(PEER_DEFAULT))),
            ([own], [listed]) if own != listed => {
                return Err(format!(
                    "--initial-advertise-peer-urls is {own}, but --initial-cluster has {listed}"
                ));
            }
            ([own], [] | [_]) => Some(own.clone()),
            _ => return Err("a member can advertise only one peer URL".to_owned()),
        };

        let listen = listening.iter().find(|url| Some(*url) == own.as_ref()).or(listening.first());
        if let Some(listen) = listen {
            if listening.len() > 1 {
                self.warnings.push(format!("of --listen-peer-urls, only {listen} is used"));
            }
            settings.listen = Some(listen.address.clone());
        }

        let Some(own) = own else { return Ok(None) };
        own.check_dialable().map_err(|why| format!("--initial-advertise-peer-urls: {why}"))?;

        let mut urls = cluster.iter().map(|peer| &peer.url).chain(listen);
        if let Some(other) = urls.find(|url| url.is_https != own.is_https) {
            return Err(format!("the peer URLs {own} and {other} must have the same scheme"));
        }

        if !cluster.is_empty() {
            settings.peers = cluster.iter().map(|peer| peer.url.address.clone()).collect();
        } else if settings.peers.is_empty() {
            settings.peers = vec![own.address.clone()];
        }

        if flags.initial_cluster_state == "existing" {
            settings.peers.retain(|peer| *peer != own.address);
        }
        settings.listen.get_or_insert_with(|| listen_address(&own.address));

        // As in etcd, a member may restart without the `--initial` flags, and keeps its address.
        if !advertised.is_empty() || !settings.dir.as_deref().is_some_and(holds_member) {
            settings.advertise = Some(own.address.clone());
        }
        Ok(Some(own))
    }

    fn configure_credentials(&mut self, flags: &Flags, own: Option<&Url>) -> Result<(), String> {
        let given = flags.peers.clone();
        if given.peer_client_cert_auth == Some(true) && given.peer_trusted_ca_file.is_none() {
            return Err("--peer-client-cert-auth needs --peer-trusted-ca-file".to_owned());
        }

        if let (Some(authority), Some(certificate), Some(key)) =
            (given.peer_trusted_ca_file, given.peer_cert_file, given.peer_key_file)
        {
            if matches!(self.settings.credentials, Some(Credentials::Secret(_))) {
                return Err("--peer-cert-file and a secret (PAXOS_SECRET, PAXOS_SECRET_FILE) are \
                            both given: remove one of them"
                    .to_owned());
            }
            self.settings.credentials =
                Some(Credentials::Certificates { authority, certificate, key });
        }

        if let Some(names) = given.peer_cert_allowed_hostname {
            // The library's remote clients use the peer port too.
            self.settings.client_names.clone_from(&names.0);
            self.settings.member_names = names.0;
        }

        // Links are encrypted with or without certificates.
        self.has_https_peers =
            matches!(self.settings.credentials, Some(Credentials::Certificates { .. }))
                || (given.peer_auto_tls == Some(true) && own.is_some_and(|own| own.is_https));
        match own {
            Some(own) if own.is_https && !self.has_https_peers() => Err(format!(
                "{own} needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file"
            )),
            Some(own) if !own.is_https && self.has_https_peers() => {
                Err(format!("with peer certificates, {own} must be an https URL"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Gives the public secret to a member without credentials, unless that undoes the protection of
    /// its client ports.
    fn default_credentials(&mut self, flags: &Flags) -> Result<(), String> {
        let settings = &mut self.settings;
        let public = PUBLIC_SECRET.parse::<Secret>().expect("the text is long and varied enough");
        if let Some(credentials) = &settings.credentials {
            // Lets a cluster that started without a secret get one by a restart. A member accepts
            // it only while another one uses it, but an empty node would accept it from anyone.
            if matches!(credentials, Credentials::Secret(_))
                && settings.dir.as_deref().is_some_and(holds_member)
            {
                settings.previous_secret.get_or_insert(public);
            }
            return Ok(());
        }

        settings.credentials = Some(public.into());
        if settings.listen.as_deref().is_some_and(|listen| Url::http(listen).is_loopback()) {
            return Ok(());
        }

        let remedy = "give every member the same PAXOS_SECRET_FILE, or --peer-cert-file, \
                      --peer-key-file and --peer-trusted-ca-file";
        if flags.clients.trusted_ca_file.is_some() {
            return Err(format!(
                "clients need a certificate, but anyone could get the data through the peer port: \
                 {remedy}"
            ));
        }
        self.has_open_peer_port = true;
        self.warnings.push(format!("the peer port has no authentication: {remedy}"));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
