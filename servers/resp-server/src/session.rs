//! The state of one connection that its client sets: protocol version, name and library.
//!
//! None of it is replicated. [`crate::access`] has checked any password before a request gets here.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;

use crate::arguments::{
    NAME_MAX, SYNTAX_ERROR, shown, unknown_subcommand, uppercase, wrong_number, wrong_number_unless,
};
use crate::limits::LABEL_BYTES_MAX;
use crate::resp::{Protocol, Reply, parse_integer};

pub(crate) const WRONG_PASSWORD: &str =
    "WRONGPASS invalid username-password pair or user is disabled.";

/// A command that reads or changes the session.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SessionCommand {
    /// `HELLO`.
    Hello {
        /// The protocol to switch to.
        protocol: Option<Protocol>,
        /// The client's new name.
        name: Option<Bytes>,
    },
    /// `CLIENT SETNAME`.
    SetName(Bytes),
    /// `CLIENT SETINFO LIB-NAME`.
    SetLibraryName(Bytes),
    /// `CLIENT SETINFO LIB-VER`.
    SetLibraryVersion(Bytes),
    /// `CLIENT GETNAME`.
    GetName,
    /// `CLIENT ID`.
    Id,
    /// `CLIENT INFO`.
    Info,
    /// `RESET`.
    Reset,
}

/// The settings of one client connection.
#[derive(Debug)]
pub struct Session {
    /// The version in which replies are written.
    pub protocol: Protocol,
    /// The selected database, as `CLIENT INFO` reports it.
    pub database: u8,
    server: &'static str,
    id: i64,
    address: Option<SocketAddr>,
    name: Bytes,
    library_name: Bytes,
    library_version: Bytes,
}

impl Session {
    /// Returns the session of a new client of the named server.
    pub fn new(server: &'static str, address: Option<SocketAddr>) -> Self {
        static NEXT_ID: AtomicI64 = AtomicI64::new(1);
        Self {
            protocol: Protocol::Resp2,
            database: 0,
            server,
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            address,
            name: Bytes::new(),
            library_name: Bytes::new(),
            library_version: Bytes::new(),
        }
    }

    /// Runs a command. Its reply is to be written in the protocol that the session has afterwards.
    pub fn execute(&mut self, command: SessionCommand) -> Reply {
        match command {
            SessionCommand::Hello { protocol, name } => {
                self.protocol = protocol.unwrap_or(self.protocol);
                if let Some(name) = name {
                    self.name = name;
                }
                return self.greeting();
            }
            SessionCommand::SetName(name) => self.name = name,
            SessionCommand::SetLibraryName(name) => self.library_name = name,
            SessionCommand::SetLibraryVersion(version) => self.library_version = version,
            SessionCommand::GetName if self.name.is_empty() => return Reply::Nil,
            SessionCommand::GetName => return Reply::Bulk(self.name.clone()),
            SessionCommand::Id => return Reply::Integer(self.id),
            SessionCommand::Info => return self.info(),
            SessionCommand::Reset => {
                self.protocol = Protocol::Resp2;
                self.database = 0;
                self.name = Bytes::new();
                return Reply::Simple("RESET");
            }
        }
        Reply::OK
    }

    fn greeting(&self) -> Reply {
        Reply::Map(vec![
            ("server", Reply::text(self.server)),
            ("version", Reply::text(env!("CARGO_PKG_VERSION"))),
            ("proto", Reply::Integer(self.protocol as i64)),
            ("id", Reply::Integer(self.id)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ])
    }

    fn info(&self) -> Reply {
        let word = |label: &Bytes| label.escape_ascii().to_string().replace(' ', "\\x20");
        Reply::Verbatim(format!(
            "id={} addr={} name={} db={} user=default resp={} lib-name={} lib-ver={}\n",
            self.id,
            self.address.map_or_default(|address| address.to_string()),
            word(&self.name),
            self.database,
            self.protocol as i64,
            word(&self.library_name),
            word(&self.library_version),
        ))
    }
}

/// Parses what follows `HELLO`, and passes any user and password to `authenticate`.
pub(crate) fn hello(
    options: &[Bytes],
    mut authenticate: impl FnMut(&[u8], &[u8]) -> Result<(), String>,
) -> Result<SessionCommand, String> {
    let protocol = match options.first().map(|version| parse_integer(version)) {
        None => None,
        Some(Some(2)) => Some(Protocol::Resp2),
        Some(Some(3)) => Some(Protocol::Resp3),
        Some(Some(_)) => return Err("NOPROTO unsupported protocol version".into()),
        Some(None) => return Err("ERR Protocol version is not an integer or out of range".into()),
    };

    let mut name = None;
    let mut rest = options.get(1..).unwrap_or_default();
    while let [option, values @ ..] = rest {
        rest = match (uppercase(option, &mut [0; NAME_MAX]), values) {
            (b"SETNAME", [value, rest @ ..]) => {
                name = Some(label(value)?);
                rest
            }
            (b"AUTH", [user, password, rest @ ..]) => {
                authenticate(user, password)?;
                rest
            }
            _ => return Err(format!("ERR Syntax error in HELLO option '{}'", shown(option))),
        };
    }
    Ok(SessionCommand::Hello { protocol, name })
}

/// Checks what follows `AUTH`.
pub(crate) fn auth(arguments: &[Bytes]) -> Result<(), String> {
    match arguments {
        [_password] => Err("ERR AUTH <password> called without any password configured for the \
                            default user. Are you sure your configuration is correct?"
            .into()),
        [user, _password] => check_user(user),
        [] => Err(wrong_number(b"AUTH")),
        _ => Err(SYNTAX_ERROR.into()),
    }
}

pub(crate) fn check_user(user: &[u8]) -> Result<(), String> {
    if user == b"default" {
        return Ok(());
    }
    Err(WRONG_PASSWORD.into())
}

/// Parses what follows `CLIENT`. `None` is a setting that has no effect here.
pub(crate) fn client(program: &str, arguments: &[Bytes]) -> Result<Option<SessionCommand>, String> {
    let [subcommand, values @ ..] = arguments else {
        return Err(wrong_number(b"CLIENT"));
    };

    let mut upper = [0; NAME_MAX];
    let name = uppercase(subcommand, &mut upper);
    let exactly = |count| wrong_number_unless(values.len() == count, &[b"CLIENT|", name].concat());
    Ok(Some(match name {
        b"SETNAME" => {
            exactly(1)?;
            SessionCommand::SetName(label(&values[0])?)
        }
        b"SETINFO" => {
            exactly(2)?;
            match uppercase(&values[0], &mut [0; NAME_MAX]) {
                b"LIB-NAME" => SessionCommand::SetLibraryName(label(&values[1])?),
                b"LIB-VER" => SessionCommand::SetLibraryVersion(label(&values[1])?),
                _ => return Err(format!("ERR Unrecognized option '{}'", shown(&values[0]))),
            }
        }
        b"GETNAME" => exactly(0).map(|()| SessionCommand::GetName)?,
        b"ID" => exactly(0).map(|()| SessionCommand::Id)?,
        b"INFO" => exactly(0).map(|()| SessionCommand::Info)?,
        b"NO-EVICT" | b"NO-TOUCH" => return exactly(1).map(|()| None),
        _ => return Err(unknown_subcommand(program, subcommand, "CLIENT")),
    }))
}

/// A copy, so that the session does not keep a receive buffer alive.
fn label(argument: &[u8]) -> Result<Bytes, String> {
    if argument.len() > LABEL_BYTES_MAX {
        return Err(format!("TOOLARGE a client's name has at most {LABEL_BYTES_MAX} bytes"));
    }
    Ok(Bytes::copy_from_slice(argument))
}
