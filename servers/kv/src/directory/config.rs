//! Reads, validates and writes a replica's `config.toml`.
//!
//! # Invariants
//!
//! - [`load`] reads back whatever [`Settings::text`] writes.
//! - An unknown key is an error, because it may be a typo.
//! - Every error names the file, and the line if there is one.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use paxos::Consistency;
use paxos::core::membership::{LeaseTerms, Member, Membership, MembershipError, WINDOW_DEFAULT};
use paxos::core::quorum::QuorumRule;
use paxos::low_level::node::Format;
use paxos::quic::Carrier;
use paxos::types::cluster::{ClusterId, Epoch, GroupId, ReplicaId, format_pin, parse_pin};
use serde::Deserialize;
use server_kit::usage::is_forbidden;
use toml::Spanned;

use crate::limits::{LEASE_DRIFT_PPM, LEASE_MILLIS};
use crate::program::cli::SnapshotPolicy;

/// The config file's name in a replica's directory.
pub(crate) const FILE: &str = "config.toml";
/// Larger files are rejected without being read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A replica's settings, from its config file and the command line.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Settings {
    /// Cluster id, replica id and initial membership.
    pub(crate) format: Format,
    /// Client listen address, as `host:port`.
    pub(crate) clients: String,
    /// Peer listen address, as `host:port`.
    pub(crate) listen: String,
    /// The log directory.
    pub(crate) data: PathBuf,
    /// The private key file.
    pub(crate) key: PathBuf,
    /// Path of the config file.
    pub(crate) file: PathBuf,
    /// From `--transport`. Empty for in-process links.
    pub(crate) carriers: Vec<Carrier>,
    /// From `--reads`.
    pub(crate) reads: Consistency,
    /// From `--snapshot-mib` and `--snapshot-rate`.
    pub(crate) snapshots: SnapshotPolicy,
    /// From `--trace-out`.
    pub(crate) trace_out: Option<PathBuf>,
    /// From `--admin`. `None` puts the socket in the replica's directory.
    pub(crate) admin: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    cluster: Spanned<String>,
    replica: Spanned<u16>,
    clients: Spanned<String>,
    listen: Spanned<String>,
    data: PathBuf,
    key: PathBuf,
    lease_ms: Option<Spanned<u64>>,
    epoch: Option<Spanned<u32>>,
    member: Spanned<Vec<FileMember>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct FileMember {
    id: u16,
    address: Spanned<String>,
    pin: Spanned<String>,
    #[serde(default)]
    observes: bool,
}

/// An error's byte range in the file, if known, and its message.
type Invalid = (Option<Range<usize>>, String);

/// Reads the config file in a replica's directory.
pub(crate) fn load(dir: &Path) -> Result<Settings, String> {
    let path = dir.join(FILE);
    let failed = |error| unreadable(dir, &path, &error);
    let bytes = fs::metadata(&path).map_err(failed)?.len();
    if bytes > FILE_BYTES_MAX {
        return Err(format!("{} is too large for a config", path.display()));
    }

    let text = fs::read_to_string(&path).map_err(failed)?;
    if text.trim().is_empty() {
        return Err(format!("{} is empty: restore it", path.display()));
    }

    parse(&text, dir).map_err(|(span, what)| {
        let line = span.map(|span| 1 + text[..span.start].matches('\n').count());
        match line {
            Some(line) => format!("{}, line {line}: {what}", path.display()),
            None => format!("{}: {what}", path.display()),
        }
    })
}

fn unreadable(dir: &Path, path: &Path, error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::InvalidData {
        return format!("{} is not a text file: restore it", path.display());
    }

    let action = if error.kind() != io::ErrorKind::NotFound {
        String::new()
    } else if dir.join("1").join(FILE).exists() {
        format!(": pass one replica's directory, such as {}", dir.join("1").display())
    } else {
        ": pass a replica's directory, create a cluster with `kv init`, or replace a replica that lost its disk with `kv join`"
            .to_owned()
    };
    format!("cannot read {}: {error}{action}", path.display())
}

fn parse(text: &str, dir: &Path) -> Result<Settings, Invalid> {
    let file: File = toml::from_str(text).map_err(|error| {
        let message = error.message().replace('\n', ", ");
        let is_toml = toml::from_str::<toml::Table>(text).is_ok();
        let message = if is_toml { message } else { format!("not valid TOML: {message}") };
        (error.span(), message)
    })?;

    let cluster = file.cluster.get_ref();
    let cluster = match u128::from_str_radix(cluster, 16) {
        Ok(bits) if cluster.len() == 32 => ClusterId::new(bits),
        _ => return Err(invalid(&file.cluster, "cluster must be 32 hexadecimal digits")),
    };
    check_address(&file.clients, "clients")?;
    check_address(&file.listen, "listen")?;

    let epoch = match &file.epoch {
        None => Epoch::FIRST,
        Some(number) if *number.get_ref() > 0 => Epoch::new(*number.get_ref()),
        Some(number) => return Err(invalid(number, "epoch must be at least 1")),
    };

    let mut voters = Vec::new();
    let mut observers = Vec::new();
    for one in file.member.get_ref() {
        let members = if one.observes { &mut observers } else { &mut voters };
        members.push(member(one)?);
    }

    let membership =
        Membership::new(epoch, voters, observers, QuorumRule::Majority, WINDOW_DEFAULT)
            .map_err(|error| (Some(file.member.span()), error.to_string()))?;
    let membership = match &file.lease_ms {
        None => membership,
        Some(millis) if LEASE_MILLIS.contains(millis.get_ref()) => {
            with_lease(membership, Some(Duration::from_millis(*millis.get_ref())))
        }
        Some(millis) => return Err(invalid(millis, "lease_ms must be 200 to 500")),
    };

    let replica = ReplicaId::new(*file.replica.get_ref());
    if !membership.contains(replica) {
        return Err(invalid(&file.replica, "replica is not among the members"));
    }

    Ok(Settings {
        format: Format { cluster, group: GroupId::new(0), replica, membership },
        clients: file.clients.into_inner(),
        listen: file.listen.into_inner(),
        data: dir.join(file.data),
        key: dir.join(file.key),
        file: dir.join(FILE),
        carriers: vec![Carrier::default()],
        reads: Consistency::default(),
        snapshots: SnapshotPolicy::default(),
        trace_out: None,
        admin: None,
    })
}

/// Returns an initial membership of these voters, with majority quorums.
pub(crate) fn membership(members: Vec<Member>) -> Result<Membership, MembershipError> {
    Membership::new(Epoch::FIRST, members, Vec::new(), QuorumRule::Majority, WINDOW_DEFAULT)
}

/// Enables leader leases of the given duration, if there is one.
pub(crate) fn with_lease(membership: Membership, lease: Option<Duration>) -> Membership {
    let Some(duration) = lease else {
        return membership;
    };
    let terms = LeaseTerms::new(duration, LEASE_DRIFT_PPM).expect("a lease is 200 to 500 ms");
    membership.with_lease(terms)
}

fn member(member: &FileMember) -> Result<Member, Invalid> {
    check_address(&member.address, "address")?;
    let pin = parse_pin(member.pin.get_ref())
        .map_err(|_| invalid(&member.pin, "pin must be 64 hexadecimal digits"))?;
    if member.id == 0 {
        return Err(invalid(&member.address, "a member's id must be at least 1"));
    }

    Ok(Member {
        id: ReplicaId::new(member.id),
        addresses: vec![member.address.get_ref().clone()],
        keys: vec![pin],
    })
}

fn invalid<T>(at: &Spanned<T>, what: &str) -> Invalid {
    (Some(at.span()), what.to_owned())
}

/// Checks the `HOST:PORT` form. Names are resolved later.
fn check_address(address: &Spanned<String>, name: &str) -> Result<(), Invalid> {
    if address.get_ref().contains(char::is_control) {
        return Err(invalid(address, &format!("{name} contains a control character")));
    }

    let parts = address.get_ref().rsplit_once(':');
    match parts.map(|(host, port)| (host, port.parse::<u16>())) {
        Some((host, Ok(_))) if !host.is_empty() => Ok(()),
        _ => Err(invalid(address, &format!("{name} must be HOST:PORT"))),
    }
}

impl Settings {
    /// Renders the config file. `data` and `key` are relative to the replica's directory.
    pub(crate) fn text(&self, data: &str, key: &str) -> String {
        let mut text = format!(
            "# {replica} of {count}. Start it with: kv serve THIS_DIRECTORY\n\
             # Unknown keys are errors.\n\
             \n\
             # The cluster id, the same for all replicas. Messages from other clusters are rejected.\n\
             cluster = \"{cluster}\"\n\
             # This replica's id. Never reuse an id with an empty directory: its votes are lost, and\n\
             # the other replicas will reject it.\n\
             replica = {id}\n\
             # Address for Redis clients. There is no authentication, so use a trusted network.\n\
             clients = \"{clients}\"\n\
             # Address for the other replicas: mutually authenticated QUIC over UDP, unless\n\
             # `kv serve --transport` selects another transport.\n\
             listen = \"{listen}\"\n\
             # The log directory, relative to this file. Its disk must honour fsync.\n\
             data = \"{data}\"\n\
             # This replica's private key, relative to this file. Its mode must be 0600 or 0440.\n\
             key = \"{key}\"\n",
            replica = self.format.replica,
            count = self.format.membership.voters().len(),
            cluster = self.format.cluster,
            id = self.format.replica.number(),
            clients = self.clients,
            listen = self.listen,
        );

        if let Some(lease) = self.format.membership.lease() {
            write!(
                text,
                "# Leader lease, the same for all replicas. Voters elect no other leader for this long,\n\
                 # so the leader serves reads without contacting them.\n\
                 lease_ms = {}\n",
                lease.duration().as_millis()
            )
            .expect("writing to a string does not fail");
        }

        push_members(&mut text, &self.format.membership);
        text
    }
}

/// Appends the member list and its explanatory comment.
fn push_members(text: &mut String, membership: &Membership) {
    if membership.epoch() == Epoch::FIRST {
        text.push_str(
            "\n# The initial voters, including this replica: the same list for all replicas. Change\n\
             # members with paxosctl, which records them in the log, and leave these ids as they are.\n\
             # `pin` is the SHA-256 of the member's public key. Peers try `address` in addition to\n\
             # the addresses in the log.\n",
        );
    } else {
        write!(
            text,
            "\n# The membership and its epoch when this replica joined. Later changes are in the log,\n\
             # so leave these ids as they are. `pin` is the SHA-256 of the member's public key. Peers\n\
             # try `address` in addition to the addresses in the log.\n\
             epoch = {}\n",
            membership.epoch().number()
        )
        .expect("writing to a string does not fail");
    }

    for member in membership.members() {
        // A stored address may hold any character; none may break out of the string.
        let address =
            member.addresses.first().map_or("", String::as_str).replace(is_forbidden, "?");
        write!(
            text,
            "\n[[member]]\nid = {}\naddress = \"{address}\"\npin = \"",
            member.id.number()
        )
        .expect("writing to a string does not fail");

        text.extend(member.keys.first().map(format_pin));
        text.push_str("\"\n");
        if membership.voter_index(member.id).is_none() {
            text.push_str("observes = true\n");
        }
    }
}
