//! Who the members are and where, as each member's directory says it.
//!
//! Owns: [`Layout`], its file, and how the directories of a new core are written. Invariants: nothing that is there is
//! touched; a directory's log is formatted here and only opened later, for one whose log is gone may have forgotten
//! votes, and is not started as if it were new.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use paxos::quic::Identity;
use paxos::storage::{StagedDir, Wal, WalOptions, private};
use paxos::{ClusterId, Format, GroupId, KeyPin, Member, Membership, ReplicaId};
use serde::{Deserialize, Serialize};

/// The file's name in a member's directory.
const FILE: &str = "core.toml";
const KEY: &str = "key.pem";
const LOG: &str = "log";
/// The peers' ports begin so far above the clients'.
const PEER_PORTS: u16 = 100;

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The cluster's name: 32 hexadecimal digits.
    cluster: String,
    /// Which of the members this directory is of.
    replica: u16,
    member: Vec<FileMember>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct FileMember {
    id: u16,
    /// Where clients connect: `HOST:PORT`.
    clients: String,
    /// Where the other members connect: `HOST:PORT`.
    peers: String,
    /// The SHA-256 of its public key: 64 hexadecimal digits.
    pin: String,
}

/// What a member knows before it starts.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) format: Format,
    pub(crate) replica: ReplicaId,
    /// Where the clients of each member connect.
    clients: Vec<(ReplicaId, String)>,
    home: PathBuf,
}

/// The log in segments that are small enough for an example.
fn wal_options() -> WalOptions {
    WalOptions { segment_bytes: 4 << 20, ..WalOptions::default() }
}

impl Layout {
    /// Reads a member's directory. The error is one line.
    pub(crate) fn load(home: &Path) -> Result<Self, String> {
        let path = home.join(FILE);
        let text = fs::read_to_string(&path).map_err(|error| {
            let missing = error.kind() == io::ErrorKind::NotFound;
            let action = if missing { ": lay it out with `consistent-core init`" } else { "" };
            format!("cannot read {}: {error}{action}", path.display())
        })?;
        let wrong = |what: &str| format!("{}: {what}", path.display());
        let file: File = toml::from_str(&text).map_err(|error| wrong(error.message()))?;
        let cluster = number_of::<16>(&file.cluster).map(u128::from_be_bytes);
        let cluster = cluster.ok_or_else(|| wrong("cluster is 32 hexadecimal digits"))?;
        let mut members = Vec::new();
        for member in &file.member {
            if member.clients.contains(char::is_control) {
                return Err(wrong("clients contains a control character"));
            }
            let pin = number_of::<32>(&member.pin);
            let pin: KeyPin = pin.ok_or_else(|| wrong("a pin is 64 hexadecimal digits"))?;
            let (id, addresses) = (ReplicaId::new(member.id), vec![member.peers.clone()]);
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
            format: Format {
                cluster: ClusterId::new(cluster),
                group: GroupId::default(),
                replica,
                membership,
            },
            replica,
            clients: clients.collect(),
            home: home.to_owned(),
        })
    }

    /// Where the clients of a member connect, if it was there when this one was laid out.
    pub(crate) fn clients_of(&self, id: ReplicaId) -> Option<&str> {
        let of = self.clients.iter().find(|(replica, _)| *replica == id);
        of.map(|(_, address)| &address[..])
    }

    /// Where this one's clients connect.
    pub(crate) fn clients(&self) -> &str {
        self.clients_of(self.replica).expect("this one is among the members")
    }

    /// The cluster's name as clients have it, which is shorter.
    pub(crate) fn cluster_number(&self) -> u64 {
        let bits = self.format.cluster.bits();
        bits as u64 ^ (bits >> 64) as u64
    }

    pub(crate) fn identity(&self) -> Result<Identity, String> {
        Identity::load(self.home.join(KEY)).map_err(|error| error.to_string())
    }

    pub(crate) fn log(&self) -> Result<Wal, String> {
        let log = Wal::open(self.home.join(LOG), &self.format, wal_options());
        log.map_err(|error| error.to_string())
    }

    /// The socket for `paxosctl`.
    pub(crate) fn admin_socket(&self) -> PathBuf {
        self.home.join("admin.sock")
    }
}

/// Whether [`init`] can use the directory: it is missing, or empty.
pub(crate) fn is_vacant(dir: &Path) -> Result<bool, String> {
    StagedDir::is_vacant(dir).map_err(|error| format!("cannot read {}: {error}", dir.display()))
}

/// Lays out `dir/1` to `dir/replicas`, whose clients connect on ports from this one on.
pub(crate) fn init(dir: &Path, replicas: u16, port: u16) -> Result<(), String> {
    let cannot =
        |path: &Path, error: io::Error| format!("cannot create {}: {error}", path.display());
    let staged = StagedDir::begin(dir).map_err(|error| cannot(dir, error))?;
    let home = |id: u16| staged.path().join(id.to_string());
    let (mut member, mut cluster) = (Vec::new(), 0);
    for id in 1..=replicas {
        private::create_dir(&home(id)).map_err(|error| cannot(&home(id), error))?;
        let key = home(id).join(KEY);
        let identity = Identity::load_or_generate(&key);
        let pin = identity.map_err(|error| error.to_string())?.pin();
        private::inherit_owner(&key).map_err(|error| cannot(&key, error))?;
        // The keys are drawn at random, so what is made of their hashes is as unique as they are.
        let half = pin.first_chunk().expect("a pin has 32 bytes");
        cluster ^= u128::from_le_bytes(*half).rotate_left(u32::from(id));
        let address = |port: u16| format!("127.0.0.1:{port}");
        member.push(FileMember {
            id,
            clients: address(port + id - 1),
            peers: address(port + id - 1 + PEER_PORTS),
            pin: pin.iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}")),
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

/// So many bytes, written as hexadecimal digits.
fn number_of<const LEN: usize>(text: &str) -> Option<[u8; LEN]> {
    let mut bytes = [0; LEN];
    if text.len() != 2 * LEN || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(bytes)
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
