//! A member's directory: its config file, key and log.
//!
//! [`init`] never modifies existing files. It formats the log, and a starting member only opens it:
//! a member whose log is missing may have forgotten votes, so it must not start as if it were new.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use paxos::low_level::node::Format;
use paxos::quic::Identity;
use paxos::storage::{StagedDir, Wal, WalOptions, private};
use paxos::types::cluster::{
    ClusterId, GroupId, Member, Membership, ReplicaId, format_pin, parse_pin,
};
use serde::{Deserialize, Serialize};

/// The config file's name in a member's directory.
const FILE: &str = "core.toml";
const KEY: &str = "key.pem";
const LOG: &str = "log";
/// Offset of the peer ports from the client ports.
const PEER_PORTS: u16 = 100;

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The cluster id, as 32 hexadecimal digits.
    cluster: String,
    /// The id of the member that owns this directory.
    replica: u16,
    member: Vec<FileMember>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct FileMember {
    id: u16,
    /// Client address, as `HOST:PORT`.
    clients: String,
    /// Peer address, as `HOST:PORT`.
    peers: String,
    /// SHA-256 of the member's public key, as 64 hexadecimal digits.
    pin: String,
}

/// A member's configuration, loaded from its directory.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) format: Format,
    pub(crate) replica: ReplicaId,
    /// The client address of each member.
    clients: Vec<(ReplicaId, String)>,
    home: PathBuf,
}

/// Returns log options with small segments, suitable for an example.
fn wal_options() -> WalOptions {
    WalOptions { segment_bytes: 4 << 20, ..WalOptions::default() }
}

impl Layout {
    /// Reads the config file in a member's directory.
    pub(crate) fn load(home: &Path) -> Result<Self, String> {
        let path = home.join(FILE);
        let text = fs::read_to_string(&path).map_err(|error| {
            let missing = error.kind() == io::ErrorKind::NotFound;
            let action = if missing { ": create it with `consistent-core init`" } else { "" };
            format!("cannot read {}: {error}{action}", path.display())
        })?;

        let wrong = |what: &str| format!("{}: {what}", path.display());
        let file: File = toml::from_str(&text).map_err(|error| wrong(error.message()))?;
        let cluster = file.cluster.parse::<ClusterId>().ok().filter(|_| file.cluster.len() == 32);
        let cluster = cluster.ok_or_else(|| wrong("cluster must be 32 hexadecimal digits"))?;
        let mut members = Vec::new();
        for member in &file.member {
            if member.clients.contains(char::is_control) {
                return Err(wrong("clients contains a control character"));
            }
            let pin = parse_pin(&member.pin);
            let pin = pin.map_err(|_| wrong("pin must be 64 hexadecimal digits"))?;
            let id = ReplicaId::new(member.id);
            let addresses = vec![member.peers.clone()];
            members.push(Member { id, addresses, keys: vec![pin] });
        }

        let replica = ReplicaId::new(file.replica);
        let membership =
            Membership::majority(members).map_err(|error| wrong(&error.to_string()))?;
        if !membership.contains(replica) {
            return Err(wrong("replica is not among the members"));
        }

        let clients = file.member.into_iter().map(|one| (ReplicaId::new(one.id), one.clients));
        Ok(Self {
            format: Format { cluster, group: GroupId::default(), replica, membership },
            replica,
            clients: clients.collect(),
            home: home.to_owned(),
        })
    }

    /// Returns a member's client address, if the config file lists that member.
    pub(crate) fn clients_of(&self, id: ReplicaId) -> Option<&str> {
        let of = self.clients.iter().find(|(replica, _)| *replica == id);
        of.map(|(_, address)| &address[..])
    }

    /// Returns this member's client address.
    pub(crate) fn clients(&self) -> &str {
        self.clients_of(self.replica).expect("load checked that this replica is a member")
    }

    pub(crate) fn identity(&self) -> Result<Identity, String> {
        Identity::load(self.home.join(KEY)).map_err(|error| error.to_string())
    }

    pub(crate) fn log(&self) -> Result<Wal, String> {
        let log = Wal::open(self.home.join(LOG), &self.format, wal_options());
        log.map_err(|error| error.to_string())
    }

    /// Returns the path of the socket for `paxosctl`.
    pub(crate) fn admin_socket(&self) -> PathBuf {
        self.home.join("admin.sock")
    }
}

/// Returns whether the directory is missing or empty, as [`init`] requires.
pub(crate) fn is_vacant(dir: &Path) -> Result<bool, String> {
    StagedDir::is_vacant(dir).map_err(|error| format!("cannot read {}: {error}", dir.display()))
}

/// Creates `dir/1` to `dir/replicas`, with consecutive client ports starting at `port`.
pub(crate) fn init(dir: &Path, replicas: u16, port: u16) -> Result<(), String> {
    let cannot =
        |path: &Path, error: io::Error| format!("cannot create {}: {error}", path.display());
    let staged = StagedDir::begin(dir).map_err(|error| cannot(dir, error))?;
    let home = |id: u16| staged.path().join(id.to_string());
    let mut member = Vec::new();
    let mut cluster = 0;

    for id in 1..=replicas {
        private::create_dir(&home(id)).map_err(|error| cannot(&home(id), error))?;
        let key = home(id).join(KEY);
        let identity = Identity::load_or_generate(&key);
        let pin = identity.map_err(|error| error.to_string())?.pin();
        private::inherit_owner(&key).map_err(|error| cannot(&key, error))?;

        // The keys are random, so a cluster id derived from their hashes is unique.
        let half = pin.first_chunk().expect("a pin has 32 bytes");
        cluster ^= u128::from_le_bytes(*half).rotate_left(u32::from(id));

        let address = |port: u16| format!("127.0.0.1:{port}");
        member.push(FileMember {
            id,
            clients: address(port + id - 1),
            peers: address(port + id - 1 + PEER_PORTS),
            pin: format_pin(&pin),
        });
    }

    for replica in 1..=replicas {
        let file = File { cluster: format!("{cluster:032x}"), replica, member: member.clone() };
        let text = toml::to_string(&file).map_err(|error| error.to_string())?;
        let path = home(replica).join(FILE);
        private::create_file(&path)
            .and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
            .map_err(|error| cannot(&path, error))?;
        let format = Layout::load(&home(replica))?.format;
        Wal::format(home(replica).join(LOG), &format, wal_options())
            .map_err(|error| error.to_string())?;
    }
    staged.commit().map_err(|error| cannot(dir, error))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    #[test]
    fn init_accepts_an_empty_volume_once() {
        let volume = tempfile::tempdir().unwrap();
        fs::create_dir(volume.path().join("lost+found")).unwrap();
        assert!(is_vacant(volume.path()).unwrap());
        init(volume.path(), 2, 2379).unwrap();

        let member = Layout::load(&volume.path().join("2")).unwrap();
        member.identity().unwrap();
        member.log().unwrap();
        assert!(init(volume.path(), 2, 2379).unwrap_err().contains("exists already"));
    }
}
