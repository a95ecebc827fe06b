//! Validity periods of X.509 certificates, and the reasons for rejecting one.

use core::fmt;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, OtherError};
use time::OffsetDateTime;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

/// The server name in self-signed certificates and in every handshake. It is not used for
/// authentication.
pub(crate) const SERVER_NAME: &str = "replica.paxos.internal";

pub(crate) const WILDCARD_HINT: &str = "; a wildcard identifies no member";

/// Returns whether a certificate has the name of those that an identity generates for itself.
pub(crate) fn is_generated(certificate: &CertificateDer<'_>) -> bool {
    let parsed = webpki::EndEntityCert::try_from(certificate);
    parsed.is_ok_and(|parsed| parsed.valid_dns_names().any(|name| name == SERVER_NAME))
}

/// A certificate followed by its intermediates.
pub(crate) type Chain<'a> = (&'a CertificateDer<'a>, &'a [CertificateDer<'a>]);

/// When a certificate is valid, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Validity {
    pub(crate) not_before: u64,
    pub(crate) not_after: u64,
}

impl Validity {
    /// Reads the field of RFC 5280 §4.1, which `webpki` checks but does not expose. Used for
    /// warnings only, and only on this process's own certificates.
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "a method path would fix the lifetimes of the reader"
    )]
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let signed = fields(fields(certificate)?.first()?)?;
        let first_tag = yasna::parse_der(signed.first()?, |field| field.read_tagged_der()).ok()?;
        // The optional version, the serial number, the algorithm and the issuer come first.
        let validity = signed.get(3 + usize::from(first_tag.tag() == Tag::context(0)))?;
        let times = yasna::parse_der(validity, |reader| reader.collect_sequence_of(read_time));
        let [not_before, not_after] = times.ok()?.try_into().ok()?;
        Some(Self { not_before, not_after })
    }
}

/// Returns the encoded fields of a DER sequence.
#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "a method path would fix the lifetimes of the reader"
)]
pub(crate) fn fields(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der())).ok()
}

fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<u64> {
    let seconds = if reader.lookahead_tag()? == TAG_UTCTIME {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    };
    Ok(u64::try_from(seconds).unwrap_or(0))
}

/// Formats seconds since the Unix epoch in RFC 3339.
pub(crate) fn timestamp(seconds: u64) -> String {
    let time =
        i64::try_from(seconds).ok().and_then(|at| OffsetDateTime::from_unix_timestamp(at).ok());
    time.map_or_else(
        || format!("{seconds} (Unix time)"),
        |at| format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second()),
    )
}

/// The reason a key or its certificate is rejected.
#[derive(Clone, Debug)]
pub(crate) enum Rejection {
    Expired {
        now: UnixTime,
        not_after: UnixTime,
    },
    NotYetValid {
        now: UnixTime,
        not_before: UnixTime,
    },
    UnknownIssuer,
    /// The extended key usage does not include this one.
    Usage(&'static str),
    /// The certificate names no member, or several. `names` are its DNS names.
    WrongName {
        names: Vec<String>,
    },
    /// Any other reason, as a clause about the other side.
    Other(String),
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired { now, not_after } => write!(
                f,
                "its certificate expired at {} and the time here is {}; renew it",
                timestamp(not_after.as_secs()),
                timestamp(now.as_secs())
            ),
            Self::NotYetValid { now, not_before } => write!(
                f,
                "its certificate is not yet valid: it starts at {} and the time here is {}; \
                 check the clocks",
                timestamp(not_before.as_secs()),
                timestamp(now.as_secs())
            ),
            Self::UnknownIssuer => f.write_str(
                "its certificate has an unknown issuer; check the authority, and include any \
                 intermediate certificates",
            ),
            Self::Usage(usage) => {
                write!(f, "its certificate's extended key usage does not include {usage}")
            }
            Self::WrongName { names } if names.is_empty() => {
                f.write_str("its certificate has the wrong name: it has no DNS subjectAltName")
            }
            Self::WrongName { names } => {
                write!(f, "its certificate has the wrong name: it is for {}", names.join(", "))?;
                if names.iter().any(|name| name.contains('*')) {
                    f.write_str(WILDCARD_HINT)?;
                }
                Ok(())
            }
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

/// Carries a reason through rustls. `close.rs` finds it by this type's name.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct PinRefused(String);

/// The error decides the TLS alert, which over TCP is all that the other side learns.
impl From<Rejection> for rustls::Error {
    fn from(rejection: Rejection) -> Self {
        Self::InvalidCertificate(match rejection {
            Rejection::Expired { now, not_after } => {
                CertificateError::ExpiredContext { time: now, not_after }
            }
            Rejection::NotYetValid { now, not_before } => {
                CertificateError::NotValidYetContext { time: now, not_before }
            }
            Rejection::UnknownIssuer => CertificateError::UnknownIssuer,
            Rejection::Usage(_) => CertificateError::InvalidPurpose,
            Rejection::WrongName { names } => CertificateError::NotValidForNameContext {
                // A listener expects no particular member, and this name is never shown.
                expected: ServerName::try_from("member").expect("a valid DNS name"),
                presented: names,
            },
            Rejection::Other(reason) => {
                CertificateError::Other(OtherError(Arc::new(PinRefused(reason))))
            }
        })
    }
}
