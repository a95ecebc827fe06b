//! Turns errors from quinn, TLS and sockets into readable close reasons.
//!
//! Text from the other side is truncated and escaped, because it ends up in logs.

use core::fmt::Write as _;

use std::io;

use quinn::{ConnectionError, TransportErrorCode};
use rustls::{AlertDescription, Error as TlsError, PeerIncompatible};

use crate::certificate::WILDCARD_HINT;
use crate::wire::Code;

/// TLS alert codes (RFC 8446 §6).
const ALERT_HANDSHAKE_FAILURE: u64 = 40;
const ALERT_BAD_CERTIFICATE: u64 = 42;
const ALERT_UNSUPPORTED_CERTIFICATE: u64 = 43;
const ALERT_CERTIFICATE_EXPIRED: u64 = 45;
const ALERT_CERTIFICATE_UNKNOWN: u64 = 46;
const ALERT_UNKNOWN_CA: u64 = 48;
const ALERT_NO_APPLICATION_PROTOCOL: u64 = 120;
const NO_COMMON_PROTOCOL: &str =
    "no common version of the protocol, or a client port was confused with a replica port";
const NO_COMMON_PROOF: &str = "TLS negotiation failed: probably one side uses a raw public key and the other a certificate; \
 configure all replicas alike";
pub(crate) const ONE_SIDED_TLS: &str =
    "one side speaks TLS and the other does not: give all replicas the same transport";
pub(crate) const GONE: &str = "the other side closed the connection without a reason";
/// A hint for an operator who started a new replica before adding it.
pub(crate) const NEW_REPLICA_HINT: &str =
    "a new replica is accepted once it is added to the membership";
/// QUIC reports a TLS alert as `0x100` plus the alert code (RFC 9000 §20.1).
const CRYPTO_ERRORS: std::ops::Range<u64> = 0x100..0x200;
/// The most characters kept of the other side's reason.
pub(crate) const TEXT_CHARS_MAX: usize = 200;

/// The reason a connection or a connection attempt ended.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Close {
    /// The close code, if it is one of this protocol's.
    pub(crate) code: Option<Code>,
    /// Whether the other side ended it.
    pub(crate) by_peer: bool,
    /// The reason, for logs and errors.
    pub(crate) text: String,
    /// What was wrong with a refused key, if the reason says so.
    pub(crate) key_fault: Option<KeyFault>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum KeyFault {
    /// Its certificate was refused.
    Certificate,
    /// The membership does not have it.
    Unknown,
    /// Another member answered than the one that was dialled.
    OtherMember,
}

/// A refusal passes through TLS and over the wire as text, so these phrases are part of the protocol.
const KEY_FAULTS: [(&str, KeyFault); 5] = [
    ("its certificate", KeyFault::Certificate),
    ("is not pinned", KeyFault::Unknown),
    ("is not a member", KeyFault::Unknown),
    ("its key was removed", KeyFault::Unknown),
    ("its key belongs to", KeyFault::OtherMember),
];

impl Close {
    /// Classifies the reason, so that its text can later be reworded or extended.
    pub(crate) fn new(code: Option<Code>, by_peer: bool, text: String) -> Self {
        let found = KEY_FAULTS.iter().find(|(phrase, _)| text.contains(phrase));
        let key_fault = found.filter(|_| code == Some(Code::Key)).map(|(_, fault)| *fault);
        Self { code, by_peer, text, key_fault }
    }

    /// Creates a close initiated by this side.
    pub(crate) fn ours(code: Code, text: impl Into<String>) -> Self {
        Self::new(Some(code), false, text.into())
    }

    pub(crate) fn lost(text: impl Into<String>) -> Self {
        Self::new(None, false, text.into())
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.code.is_some_and(Code::is_refusal)
    }

    /// Converts a TCP or TLS error.
    pub(crate) fn of_socket(error: &io::Error) -> Self {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<TlsError>());
        let Some(tls) = tls else {
            let ended = error.kind() == io::ErrorKind::UnexpectedEof;
            return Self::lost(if ended { GONE.into() } else { error.to_string() });
        };

        if let TlsError::AlertReceived(alert) = tls {
            let code = CRYPTO_ERRORS.start + u64::from(u8::from(*alert));
            let (code, text) = crypto(code, tls.to_string());
            Self::new(code, true, text)
        } else if let TlsError::InvalidMessage(_) = tls {
            Self::ours(Code::Version, ONE_SIDED_TLS)
        } else if let TlsError::PeerIncompatible(
            PeerIncompatible::IncorrectCertificateTypeExtension
            | PeerIncompatible::UnsolicitedCertificateTypeExtension,
        ) = tls
        {
            Self::ours(Code::Key, NO_COMMON_PROOF)
        } else if *tls == TlsError::NoApplicationProtocol {
            Self::ours(Code::Version, NO_COMMON_PROTOCOL)
        } else if let TlsError::InvalidCertificate(error) = tls {
            let alert = u8::from(AlertDescription::from(error.clone()));
            let (code, text) = crypto(CRYPTO_ERRORS.start + u64::from(alert), tls.to_string());
            Self::new(code, false, text)
        } else {
            Self::ours(Code::Key, format!("TLS failed: {tls}"))
        }
    }
}

impl From<ConnectionError> for Close {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(close) => {
                // A process that exits while dropping its tasks sends no reason.
                let text = if close.reason.is_empty() { GONE.into() } else { clean(&close.reason) };
                Self::new(Code::parse(close.error_code), true, text)
            }
            ConnectionError::ConnectionClosed(close) => {
                let said = words(close.error_code, &close.reason);
                let (code, text) = crypto(close.error_code.into(), said);
                Self::new(code, true, text)
            }
            ConnectionError::TransportError(error) => {
                let said = words(error.code, error.reason.as_bytes());
                let (code, text) = crypto(error.code.into(), said);
                Self::new(code, false, text)
            }
            ConnectionError::VersionMismatch => {
                Self::new(Some(Code::Version), true, "no common version of QUIC".into())
            }
            ConnectionError::TimedOut => Self::lost("idle timeout"),
            ConnectionError::Reset => Self::lost("the peer reset the connection"),
            ConnectionError::LocallyClosed => Self::lost("closed by this side"),
            ConnectionError::CidsExhausted => Self::lost("no connection id is left"),
        }
    }
}

/// Describes a QUIC transport error, which often has a code but no reason.
fn words(code: TransportErrorCode, reason: &[u8]) -> String {
    match code {
        _ if !reason.is_empty() => clean(reason),
        // QUIC does not send an application's reason before the handshake completes.
        TransportErrorCode::APPLICATION_ERROR | TransportErrorCode::NO_ERROR => GONE.into(),
        TransportErrorCode::CONNECTION_REFUSED => {
            "connection refused: it is stopping or has too many connections".into()
        }
        code => code.to_string(),
    }
}

fn crypto(code: u64, text: String) -> (Option<Code>, String) {
    let Some(alert) = CRYPTO_ERRORS.contains(&code).then(|| code - CRYPTO_ERRORS.start) else {
        return (None, text);
    };

    match alert {
        ALERT_HANDSHAKE_FAILURE => (Some(Code::Key), NO_COMMON_PROOF.into()),
        ALERT_CERTIFICATE_UNKNOWN => (Some(Code::Key), pin_text(&text)),
        ALERT_NO_APPLICATION_PROTOCOL => (Some(Code::Version), NO_COMMON_PROTOCOL.into()),
        _ => match certificate_problem(alert, &text) {
            Some(why) => (Some(Code::Key), format!("its certificate was rejected: {why}")),
            None => (Some(Code::Key), format!("TLS failed: {text}")),
        },
    }
}

/// Describes a certificate alert. `text` is the message of rustls, except where the alert was
/// received over TCP, which carries no details.
fn certificate_problem(alert: u64, text: &str) -> Option<String> {
    let after = |marker| text.split_once(marker).map(|(_, details)| details);
    Some(match alert {
        ALERT_CERTIFICATE_EXPIRED => match (after("expired: "), after("not valid yet: ")) {
            (Some(details), _) => format!("it has expired; renew it: {details}"),
            (_, Some(details)) => format!("it is not yet valid; check the clocks: {details}"),
            (None, None) => "it has expired or is not yet valid; check it and the clocks".into(),
        },
        ALERT_UNKNOWN_CA => {
            "unknown issuer; check the authority, and include any intermediate certificates".into()
        }
        ALERT_UNSUPPORTED_CERTIFICATE => {
            "wrong extended key usage; a replica needs serverAuth and a client clientAuth".into()
        }
        ALERT_BAD_CERTIFICATE if !text.contains("BadEncoding") => {
            let names = after("only valid for ").map(|names| format!(" ({names})"));
            let hint = if text.contains('*') { WILDCARD_HINT } else { "" };
            format!(
                "wrong name{}; it must name exactly one member, by its replica name or by a host \
                 that no other member has{hint}",
                names.unwrap_or_default()
            )
        }
        _ => return None,
    })
}

/// Extracts the verifier's message from the rustls error text.
fn pin_text(text: &str) -> String {
    match text.split_once("PinRefused(\"") {
        Some((_, rest)) => rest.trim_end_matches(['"', ')']).to_owned(),
        // A received alert has no details. With an authority, the certificate may be at fault.
        None => {
            format!(
                "its key is not pinned for any member or certified by an authority; \
             {NEW_REPLICA_HINT}"
            )
        }
    }
}

pub(crate) fn clean(bytes: &[u8]) -> String {
    let mut text = String::new();
    for char in String::from_utf8_lossy(bytes).chars().take(TEXT_CHARS_MAX) {
        if char.is_control() {
            write!(text, "{}", char.escape_default()).expect("writing to a string cannot fail");
        } else {
            text.push(char);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use quinn::ConnectionClose;

    use super::*;

    /// For example, a node at its connection limit refuses clients with an empty reason.
    #[test]
    fn close_without_reason_gets_default_text() {
        for code in [
            TransportErrorCode::NO_ERROR,
            TransportErrorCode::CONNECTION_REFUSED,
            TransportErrorCode::APPLICATION_ERROR,
            TransportErrorCode::crypto(51),
        ] {
            let close = ConnectionClose { error_code: code, frame_type: None, reason: "".into() };
            let close = Close::from(ConnectionError::ConnectionClosed(close));
            assert!(close.text.len() > 20 && !close.text.ends_with(": "), "{close:?}");
        }
    }
}
