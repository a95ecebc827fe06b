//! `kv join`: creates the directory of a replica that will join a running cluster.
//!
//! It queries the cluster but does not change it. Existing files are never modified, and the
//! directory cannot be served until it is complete.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use paxos::core::codec::decode_membership;
use paxos::low_level::node::Format;
use paxos::operations::admin::{Answer, MembersReport, Request};
use paxos::types::cluster::{Change, KeyPin, Member, Membership, format_pin};

use crate::directory::setup::{cannot, clients_of, generate_key, listen_of, stage, write_home};
use crate::program::cli::JoinOptions;

/// A node that does not answer within this time is treated as down.
const ANSWER_MAX: Duration = Duration::from_secs(5);
const SOCKET: &str = "admin.sock";

/// The steps left to the operator.
#[derive(Debug)]
pub(crate) struct JoinInstructions {
    /// The `paxosctl` command that adds the replica.
    pub(crate) command: String,
    /// Whether the cluster runs on other machines.
    pub(crate) is_remote: bool,
    pub(crate) dir: PathBuf,
}

/// Creates the new replica's directory.
pub(crate) fn join(options: &JoinOptions) -> Result<JoinInstructions, String> {
    let JoinOptions { dir, of, replica, replaces, .. } = options;
    // A members file, as opposed to a socket, implies that the cluster runs on other machines.
    let is_remote = of.is_file();
    if is_remote && options.listen.is_none() {
        return Err("--of names a file, so the cluster is remote: pass --listen HOST:PORT with this replica's peer address".to_owned());
    }

    let listen = listen(options);
    let staged = stage(dir)?;
    let report = members(of)?;
    let known = membership(&report)?;
    let pin = lay_out(options, &report, &known, staged.path())?;
    staged.commit().map_err(|error| cannot("create", dir, &error))?;

    let pin = format_pin(&pin);
    let verb = replaces.map_or("add".to_owned(), |old| format!("replace --old {}", old.number()));
    let command = format!(
        "paxosctl {verb} --replica {} --address {} --key {pin} {}",
        replica.number(),
        listen,
        if is_remote { "NODE".into() } else { of.display().to_string() }
    );
    Ok(JoinInstructions { command, is_remote, dir: dir.clone() })
}

fn lay_out(
    options: &JoinOptions,
    report: &MembersReport,
    known: &Membership,
    home: &Path,
) -> Result<KeyPin, String> {
    let JoinOptions { replica, base_port, clients, replaces, .. } = options;
    let own = clients_of(replica.number(), *base_port);
    let clients = clients.as_deref().unwrap_or(&own);
    let listen = listen(options);
    let pin = generate_key(home)?;
    if known.contains(*replica) || known.former().iter().any(|left| left.id == *replica) {
        return Err(format!(
            "{replica} is a member, or was one: choose an id that this cluster has never used"
        ));
    }

    let member = Member { id: *replica, addresses: vec![listen.clone()], keys: vec![pin] };
    // The directory stores the membership that the `paxosctl` command will produce.
    let change = match *replaces {
        Some(old) => Change::Replace { old, new: member },
        None => Change::AddVoter(member),
    };
    let membership = known.changed(change).map_err(|error| error.to_string())?;
    let cluster = report.cluster;
    let group = report.group;
    let replica = *replica;
    let format = Format { cluster, group, replica, membership };
    write_home(home, format, clients, &listen)?;
    Ok(pin)
}

/// Returns the new replica's peer address.
fn listen(options: &JoinOptions) -> String {
    let usual = || listen_of(options.replica.number(), options.base_port);
    options.listen.clone().unwrap_or_else(usual)
}

fn membership(report: &MembersReport) -> Result<Membership, String> {
    let text = report.format.as_bytes();
    let bytes: Option<Vec<u8>> = text
        .chunks(2)
        .map(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok())
        .collect();
    let membership = bytes.and_then(|bytes| decode_membership(&bytes).ok());
    membership.ok_or_else(|| "cannot decode the membership that the node reported".to_owned())
}

/// Reads the member list from a file or a node. Given several nodes, returns the newest list.
fn members(of: &Path) -> Result<MembersReport, String> {
    let is_file = fs::metadata(of).is_ok_and(|metadata| metadata.is_file());
    if is_file {
        let text = fs::read_to_string(of).map_err(|error| cannot("read", of, &error))?;
        return serde_json::from_str(&text).map_err(|error| {
            format!("{} is not the output of `paxosctl members --json`: {error}", of.display())
        });
    }

    let answers: Vec<_> = sockets(of)?.iter().map(|socket| ask(socket)).collect();
    let reports = answers.iter().filter_map(|answer| answer.as_ref().ok());
    let newest = reports.max_by_key(|report| (report.epoch, report.leader == Some(report.replica)));
    newest.cloned().ok_or_else(|| {
        let reasons = answers.iter().filter_map(|answer| answer.as_ref().err().cloned());
        format!("no node of the cluster answers: {}", reasons.collect::<Vec<_>>().join("; "))
    })
}

fn sockets(of: &Path) -> Result<Vec<PathBuf>, String> {
    if !of.is_dir() {
        return Ok(vec![of.to_owned()]);
    }
    if of.join(SOCKET).exists() {
        return Ok(vec![of.join(SOCKET)]);
    }

    let entries = fs::read_dir(of).map_err(|error| cannot("read", of, &error))?;
    let homes = entries.filter_map(Result::ok).map(|entry| entry.path().join(SOCKET));
    let mut found: Vec<PathBuf> = homes.filter(|socket| socket.exists()).collect();
    found.sort();

    if found.is_empty() {
        return Err(format!(
            "{} holds no {SOCKET}: pass a running replica's directory, its socket, or a file with the output of \
             `paxosctl members --json`",
            of.display()
        ));
    }
    Ok(found)
}

fn ask(socket: &Path) -> Result<MembersReport, String> {
    let lost = |error: std::io::Error| format!("{}: {error}", socket.display());
    let mut stream = UnixStream::connect(socket).map_err(lost)?;
    stream.set_read_timeout(Some(ANSWER_MAX)).map_err(lost)?;
    stream.write_all(Request::Members.to_line().as_bytes()).map_err(lost)?;

    let mut line = Vec::new();
    BufReader::new(stream).read_until(b'\n', &mut line).map_err(lost)?;
    match Answer::from_line(&line) {
        Ok(Answer::Members(report)) => Ok(*report),
        Ok(Answer::Error(fault)) => Err(format!("{}: {fault}", socket.display())),
        Ok(_) => Err(format!("{} sent an unexpected reply", socket.display())),
        Err(error) => Err(format!("{}: {error}", socket.display())),
    }
}
