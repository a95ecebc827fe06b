//! The flags that turn TLS on for a client port.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use paxos::process::tls::{Pem, Tls, TlsOptions};

use crate::listen::Protections;

/// The options that protect a client port of any protocol.
#[derive(Args, Clone, Debug, Default, Eq, PartialEq)]
pub struct PortOptions {
    /// Serve clients only over TLS, with this PEM certificate chain
    #[arg(long, value_name = "FILE", requires = "tls_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// The PEM key of that certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,
    /// Require a client certificate from an authority in this PEM file
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_ca_cert_file: Option<PathBuf>,
    /// Serve clients with fewer protections than at the last start
    #[arg(long)]
    drop_protections: bool,
}

impl PortOptions {
    /// Reads the files, if TLS is on.
    pub fn load(&self) -> Result<Option<Arc<Tls>>, String> {
        let files = self.tls_cert_file.clone().zip(self.tls_key_file.clone());
        let Some((certificate, key)) = files else { return Ok(None) };

        let mut options = TlsOptions::new(Pem::File(certificate), Pem::File(key));
        options.authority = self.tls_ca_cert_file.clone().map(Pem::File);
        Ok(Some(Tls::load(options)?))
    }

    /// Returns whether every client needs a certificate.
    pub fn authenticates(&self) -> bool {
        self.tls_ca_cert_file.is_some()
    }

    /// Returns the protections that are on.
    pub fn protections(&self) -> Protections {
        let flags = [
            self.tls_cert_file.as_ref().map(|_| "--tls-cert-file"),
            self.tls_ca_cert_file.as_ref().map(|_| "--tls-ca-cert-file"),
        ];
        Protections {
            flags: flags.into_iter().flatten().collect(),
            may_drop: self.drop_protections,
        }
    }
}
