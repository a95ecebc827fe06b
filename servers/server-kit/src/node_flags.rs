//! The flags that give a node its directory and its addresses.

use std::path::PathBuf;

use clap::Args;
use paxos::Settings;
use paxos::settings::SettingsError;

use crate::usage::{address, addresses};

/// The alias makes `clap` parse the list as one value, and not as a repeated option.
pub type Addresses = Vec<String>;

/// Flags that override the library's settings of the same names.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub struct NodeFlags {
    /// The node's directory, created if it is missing
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Listen for peers at this address, on UDP unless `PAXOS_TRANSPORT=tcp`
    /// [default: all interfaces, at the port of --peers]
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub listen: Option<String>,
    /// The peer addresses of the nodes that found the cluster, or of some that are members
    #[arg(long, value_name = "HOST:PORT,...", value_parser = addresses)]
    pub peers: Option<Addresses>,
    /// The address at which peers reach this node, if it is neither in --peers nor --listen
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub advertise: Option<String>,
    /// Serve /readyz, /livez, /metrics and any status page over HTTP, without authentication
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub status: Option<String>,
}

impl NodeFlags {
    /// Overrides `defaults` with the environment, and then with the flags.
    pub fn settings(&self, defaults: Settings) -> Result<Settings, SettingsError> {
        let mut settings = defaults.with_env()?;
        settings.dir = self.dir.clone().or(settings.dir);
        settings.listen = self.listen.clone().or(settings.listen);
        settings.advertise = self.advertise.clone().or(settings.advertise);
        settings.peers = self.peers.clone().unwrap_or(settings.peers);
        settings.status = self.status.clone().or(settings.status);
        Ok(settings)
    }
}
