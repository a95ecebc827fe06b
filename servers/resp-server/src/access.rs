//! The password, TLS and protected mode of the client port.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::{env, fmt, fs};

use bytes::Bytes;
use clap::Args;
use paxos::process::tls::Tls;
use ring::hmac;
use ring::rand::SystemRandom;
use server_kit::listen::Protections;
use server_kit::tls::PortOptions;

use crate::arguments::{NAME_MAX, uppercase};
use crate::session::{self, WRONG_PASSWORD};

const PASSWORD_BYTES_MAX: usize = 1024;
/// Its name lacks `PAXOS_`, because the library refuses such variables if it does not know them.
const PROTECTED_MODE: &str = "PROTECTED_MODE";
/// The reply to a client that protected mode refuses. Clients match on the first word, which is Redis's.
pub(crate) const DENIED: &str = "DENIED The server is running in protected mode: it has no \
    password, so it serves only clients on the loopback interface. Restart it with --password-file \
    or --tls-ca-cert-file, or, on a trusted network, with --protected-mode no or PROTECTED_MODE=no.";
const NO_AUTH: &str = "NOAUTH Authentication required.";
const NO_AUTH_IN_HELLO: &str = "NOAUTH HELLO must be called with the client already \
    authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the \
    client and select the RESP protocol version at the same time";

/// The options that protect the client port.
#[derive(Args, Clone, Default, Eq, PartialEq)]
pub struct AccessOptions {
    /// Require the password in this file from Redis clients
    #[arg(long, value_name = "FILE", conflicts_with = "requirepass")]
    password_file: Option<PathBuf>,
    /// Require this password, which other users of this machine can see in the process list
    #[arg(long, value_name = "PASSWORD")]
    requirepass: Option<String>,
    /// Without a password or client certificates, serve only clients on loopback
    /// [default: the variable `PROTECTED_MODE`, or yes]
    #[arg(long, value_name = "yes|no", value_parser = yes_or_no)]
    protected_mode: Option<bool>,
    #[command(flatten)]
    port: PortOptions,
}

impl fmt::Debug for AccessOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.protections().flags).finish()
    }
}

impl AccessOptions {
    /// Reads the files.
    pub fn load(&self) -> Result<Access, String> {
        let password = match &self.password_file {
            Some(file) => {
                let text = fs::read_to_string(file).map_err(|error| {
                    format!("cannot read --password-file {}: {error}", file.display())
                })?;
                Some(Password::new(text.trim_end_matches(['\r', '\n']))?)
            }
            None => self.requirepass.as_deref().map(Password::new).transpose()?,
        };

        let is_local_only =
            self.is_protected_mode()? && password.is_none() && !self.port.authenticates();
        Ok(Access { password, tls: self.port.load()?, is_local_only })
    }

    fn is_protected_mode(&self) -> Result<bool, String> {
        let variable = env::var_os(PROTECTED_MODE).unwrap_or_default();
        match (self.protected_mode, variable.to_string_lossy().trim()) {
            (Some(is_on), _) => Ok(is_on),
            (None, "") => Ok(true),
            (None, text) => yes_or_no(text).map_err(|why| format!("{PROTECTED_MODE}: {why}")),
        }
    }

    /// Returns the protections that a restart must keep.
    pub fn protections(&self) -> Protections {
        let mut protections = self.port.protections();
        if self.password_file.is_some() || self.requirepass.is_some() {
            protections.flags.insert(0, "--password-file");
        }
        protections
    }
}

fn yes_or_no(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err("expected yes or no"),
    }
}

/// The protections of a client port. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub(crate) password: Option<Password>,
    pub(crate) tls: Option<Arc<Tls>>,
    is_local_only: bool,
}

impl Access {
    /// Returns whether protected mode refuses a client at `address`, which may be unknown.
    pub(crate) fn denies(&self, address: Option<SocketAddr>) -> bool {
        // A socket for both families shows an IPv4 client under a mapped address.
        self.is_local_only && !address.is_some_and(|at| at.ip().to_canonical().is_loopback())
    }
}

/// A keyed hash of the password, which is compared in constant time.
#[derive(Clone, Debug)]
pub(crate) struct Password {
    key: hmac::Key,
    tag: hmac::Tag,
}

impl Password {
    fn new(text: &str) -> Result<Self, String> {
        if !(1..=PASSWORD_BYTES_MAX).contains(&text.len()) {
            return Err(format!("the clients' password must have 1 to {PASSWORD_BYTES_MAX} bytes"));
        }

        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new())
            .map_err(|_| "the system provides no random numbers")?;
        Ok(Self { tag: hmac::sign(&key, text.as_bytes()), key })
    }
}

/// The authentication state of one connection to a server with a password.
#[derive(Debug, Default)]
pub(crate) struct Login {
    pub(crate) is_authenticated: bool,
    /// Whether the last request had a wrong password.
    pub(crate) has_failed: bool,
}

impl Login {
    /// Decides whether the handler may see a request. The error is the reply.
    pub(crate) fn admit(
        &mut self,
        password: &Password,
        request: &mut Vec<Bytes>,
    ) -> Result<(), String> {
        match (uppercase(&request[0], &mut [0; NAME_MAX]), &request[1..]) {
            (b"AUTH", [_]) => {
                request.insert(1, Bytes::from_static(b"default"));
                self.admit(password, request)
            }
            (b"AUTH", [user, given]) => self.check(password, user, given),
            (b"HELLO", options) => {
                session::hello(options, |user, given| self.check(password, user, given))?;
                if self.is_authenticated { Ok(()) } else { Err(NO_AUTH_IN_HELLO.into()) }
            }
            (b"RESET", []) => {
                self.is_authenticated = false;
                Ok(())
            }
            (b"AUTH" | b"QUIT" | b"POST" | b"HOST:", _) => Ok(()),
            _ if self.is_authenticated => Ok(()),
            _ => Err(NO_AUTH.into()),
        }
    }

    fn check(&mut self, password: &Password, user: &[u8], given: &[u8]) -> Result<(), String> {
        session::check_user(user)?;
        self.has_failed = hmac::verify(&password.key, given, password.tag.as_ref()).is_err();
        self.is_authenticated |= !self.has_failed;
        if self.has_failed { Err(WRONG_PASSWORD.into()) } else { Ok(()) }
    }
}
