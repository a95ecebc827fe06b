//! Parses ids, ballots, roles and key pins from text.
//!
//! Each `FromStr` accepts the type's `Display` output. A label such as `replica` in `replica 3` is
//! optional.

use core::fmt::{self, Write as _};
use core::str::FromStr;

use crate::ballot::Ballot;
use crate::ids::{ClusterId, Epoch, GroupId, Incarnation, Priority, ReplicaId, SessionId, Slot};
use crate::membership::KeyPin;
use crate::output::Role;
use crate::snapshot::ImageDigest;

/// The error for text that is not a valid id, ballot, role or key pin.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ParseError {
    expected: &'static str,
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected {}", self.expected)
    }
}

impl std::error::Error for ParseError {}

/// Parses a key pin from 64 hexadecimal digits in either case.
pub fn parse_pin(text: &str) -> Result<KeyPin, ParseError> {
    parse_bytes(text).ok_or(ParseError { expected: "a key pin of 64 hexadecimal digits" })
}

/// Formats a key pin as 64 lowercase hexadecimal digits.
pub fn format_pin(pin: &KeyPin) -> String {
    format_bytes(pin)
}

pub(crate) fn parse_bytes<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != 2 * N {
        return None;
    }

    let mut bytes = [0; N];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = hex(text.get(2 * index..2 * index + 2)?)?;
    }
    Some(bytes)
}

pub(crate) fn format_bytes(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a string cannot fail");
        text
    })
}

/// Parses hexadecimal digits. Unlike `from_str_radix`, it refuses a sign.
fn hex<T: TryFrom<u128>>(text: &str) -> Option<T> {
    let unsigned = !text.starts_with('+');
    u128::from_str_radix(text, 16).ok().filter(|_| unsigned)?.try_into().ok()
}

fn without_label<'a>(text: &'a str, label: &str) -> &'a str {
    text.strip_prefix(label).and_then(|rest| rest.strip_prefix(' ')).unwrap_or(text)
}

macro_rules! from_str {
    ($($type:ty: $expected:literal, |$text:ident| $parse:expr;)*) => {$(
        impl FromStr for $type {
            type Err = ParseError;

            fn from_str($text: &str) -> Result<Self, ParseError> {
                $parse.ok_or(ParseError { expected: $expected })
            }
        }
    )*};
}

from_str! {
    ReplicaId: "a replica id up to 65535",
        |text| without_label(text, "replica").parse().ok().map(Self::new);
    GroupId: "a group number", |text| without_label(text, "group").parse().ok().map(Self::new);
    Slot: "a slot number", |text| without_label(text, "slot").parse().ok().map(Self::new);
    Epoch: "an epoch number", |text| without_label(text, "epoch").parse().ok().map(Self::new);
    Priority: "a priority from 0 to 255",
        |text| without_label(text, "priority").parse().ok().map(Self::new);
    ClusterId: "a cluster id of up to 32 hexadecimal digits", |text| hex(text).map(Self::new);
    SessionId: "a session id of up to 32 hexadecimal digits",
        |text| hex(without_label(text, "session")).map(Self::new);
    ImageDigest: "a digest of up to 32 hexadecimal digits", |text| hex(text).map(Self);
    Incarnation: "an incarnation as BOOT.NONCE, such as 2.00c0ffee", |text| incarnation(text);
    Ballot: "a ballot as ROUND.REPLICA, such as 7.2", |text| ballot(text);
    Role: "follower, candidate, leader or observer", |text| role(text);
}

fn incarnation(text: &str) -> Option<Incarnation> {
    let (boot, nonce) = text.split_once('.')?;
    Some(Incarnation::new(boot.parse().ok()?, hex(nonce)?))
}

fn ballot(text: &str) -> Option<Ballot> {
    let (round, leader) = text.split_once('.')?;
    Some(Ballot::new(round.parse().ok()?, ReplicaId::new(leader.parse().ok()?)))
}

fn role(text: &str) -> Option<Role> {
    let all = [Role::Follower, Role::Candidate, Role::Leader, Role::Observer];
    all.into_iter().find(|role| role.to_string() == text)
}
