//! The protocol versions, cipher suites and client names that the client port accepts.

use std::str::FromStr;

use clap::{Args, ValueEnum};
use rustls::SupportedCipherSuite;
use rustls::crypto::ring::DEFAULT_CIPHER_SUITES;
use rustls::pki_types::ServerName;

use crate::config::url::List;

#[derive(Args, Clone, Debug, Eq, PartialEq)]
#[command(about = None, long_about = None)]
pub(crate) struct Policy {
    /// The oldest version of TLS
    #[arg(long, value_name = "VERSION", default_value = "TLS1.2")]
    tls_min_version: Version,
    /// The newest version of TLS. Members always use 1.3 between them
    #[arg(long, value_name = "VERSION", default_value = "TLS1.3")]
    tls_max_version: Version,
    /// The cipher suites allowed with TLS 1.2 [default: all with ECDHE and AEAD]
    #[arg(long, value_name = "LIST")]
    cipher_suites: Option<List<Suite>>,
    /// Requires a client certificate for one of these hosts
    #[arg(long, value_name = "LIST", requires = "trusted_ca_file")]
    client_cert_allowed_hostname: Option<List<HostName>>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
enum Version {
    #[value(name = "TLS1.2")]
    Tls12,
    #[value(name = "TLS1.3")]
    Tls13,
}

/// The IANA name of a cipher suite, which this server may not offer.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Suite(String);

impl FromStr for Suite {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXCHANGES: [&str; 4] = ["", "RSA_WITH_", "ECDHE_RSA_WITH_", "ECDHE_ECDSA_WITH_"];
        const CIPHERS: [&str; 8] = [
            "AES_128_GCM_SHA256",
            "AES_256_GCM_SHA384",
            "CHACHA20_POLY1305_SHA256",
            "AES_128_CBC_SHA",
            "AES_128_CBC_SHA256",
            "AES_256_CBC_SHA",
            "3DES_EDE_CBC_SHA",
            "RC4_128_SHA",
        ];

        // Go also has names without the hash.
        let name = format!("{text}{}", if text.ends_with("POLY1305") { "_SHA256" } else { "" });
        let ciphers = EXCHANGES.map(|exchange| name.strip_prefix("TLS_")?.strip_prefix(exchange));
        let is_known = ciphers.iter().flatten().any(|cipher| CIPHERS.contains(cipher));
        is_known.then_some(Self(name)).ok_or(format!("{text:?} is not a cipher suite"))
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct HostName(ServerName<'static>);

impl FromStr for HostName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = ServerName::try_from(text.to_owned());
        name.map(Self).map_err(|_| format!("{text:?} is not a host name or an IP address"))
    }
}

impl Policy {
    fn allows(&self, suite: SupportedCipherSuite) -> bool {
        if suite.tls13().is_some() {
            return self.tls_max_version == Version::Tls13;
        }

        let is_same = |listed: &Suite| suite.suite().as_str() == Some(&listed.0);
        self.tls_min_version == Version::Tls12
            && self.cipher_suites.as_ref().is_none_or(|suites| suites.0.iter().any(is_same))
    }

    /// Returns the allowed suites of all allowed versions.
    pub(crate) fn cipher_suites(&self) -> Result<Vec<SupportedCipherSuite>, String> {
        let mut suites = DEFAULT_CIPHER_SUITES.to_vec();
        suites.retain(|suite| self.allows(*suite));

        if suites.is_empty() {
            return Err(
                "--tls-min-version, --tls-max-version and --cipher-suites leave no cipher \
                        suite: allow TLS1.3, or TLS1.2 with ECDHE and GCM"
                    .to_owned(),
            );
        }
        Ok(suites)
    }

    pub(crate) fn client_names(&self) -> Vec<ServerName<'static>> {
        let names = self.client_cert_allowed_hostname.iter().flat_map(|names| &names.0);
        names.map(|name| name.0.clone()).collect()
    }
}
