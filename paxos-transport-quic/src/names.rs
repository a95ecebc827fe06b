//! The names in a certificate, for allow-lists and for explaining why a host does not match.
//!
//! Use this module only on certificates that an authority has been verified to have signed.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName};
use webpki::EndEntityCert;
use yasna::Tag;

use crate::certificate::{Rejection, fields};

/// The encoded object identifier of the extension `subjectAltName` (RFC 5280 §4.2.1.6).
const SUBJECT_ALT_NAME: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x11];
const EXTENSIONS_TAG: u64 = 3;
const DNS_NAME_TAG: u64 = 2;

/// Returns the DNS names in lower case, escaped for a log. Unlike `webpki`'s list, it includes
/// those that can match no host.
pub(crate) fn as_written(certificate: &CertificateDer<'_>) -> Vec<String> {
    let names = alternative_names(certificate).unwrap_or_default();
    let dns_names = names.iter().filter_map(|name| tagged(name, DNS_NAME_TAG));
    dns_names.map(|name| name.to_ascii_lowercase().escape_ascii().to_string()).collect()
}

#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "a method path would fix the lifetimes of the reader"
)]
fn alternative_names(certificate: &CertificateDer<'_>) -> Option<Vec<Vec<u8>>> {
    let signed = fields(fields(certificate)?.first()?)?;
    let extensions = fields(&tagged(signed.last()?, EXTENSIONS_TAG)?)?;

    let mut extensions = extensions.iter().filter_map(|extension| fields(extension));
    let extension =
        extensions.find(|parts| parts.first().is_some_and(|id| *id == SUBJECT_ALT_NAME))?;
    fields(&yasna::parse_der(extension.last()?, |reader| reader.read_bytes()).ok()?)
}

/// Returns the content of a value that has this context-specific tag.
#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "a method path would fix the lifetimes of the reader"
)]
fn tagged(der: &[u8], tag: u64) -> Option<Vec<u8>> {
    let value = yasna::parse_der(der, |reader| reader.read_tagged_der()).ok()?;
    (value.tag() == Tag::context(tag)).then(|| value.value().to_vec())
}

fn is_valid_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(parsed) = EndEntityCert::try_from(certificate) else { return false };
    ServerName::try_from(host)
        .is_ok_and(|name| parsed.verify_is_valid_for_subject_name(&name).is_ok())
}

/// Checks that a certificate is valid for `host`. The cause comes first, because a close reason is
/// truncated.
pub(crate) fn check_host(certificate: &CertificateDer<'_>, host: &str) -> Result<(), Rejection> {
    if is_valid_for(certificate, host) {
        return Ok(());
    }

    let names = as_written(certificate);
    let shown = host.escape_debug();
    let wildcard = names.iter().find_map(|name| Some((name, wildcard_rule(name, host)?)));
    Err(Rejection::Other(match wildcard {
        Some((name, rule)) => {
            format!("a wildcard {rule}, so its certificate for {name} is not valid for {shown}")
        }
        None => format!(
            "its certificate is not valid for {shown}, where it was dialled; its DNS names are [{}]",
            names.join(", ")
        ),
    }))
}

/// Returns the rule by which a wildcard that seems to cover `host` does not.
fn wildcard_rule(name: &str, host: &str) -> Option<&'static str> {
    let (prefix, suffix) = name.rsplit_once('*')?;
    let domain = suffix.trim_start_matches('.');
    if host.parse::<IpAddr>().is_ok() {
        Some("matches no IP address")
    } else if !host.ends_with(suffix) && host != domain {
        None
    } else if !prefix.is_empty() || !(suffix.is_empty() || suffix.starts_with('.')) {
        Some("must be the whole first label")
    } else if !domain.contains('.') {
        Some("needs at least two labels after it")
    } else {
        Some("stands for exactly one label")
    }
}

/// Checks that a certificate has one of the `allowed` names, unless there are none. `role` names the
/// list in the error.
///
/// A wildcard in the certificate matches only the same wildcard in the list. Otherwise a certificate
/// for a whole domain would pass for each of its hosts.
pub(crate) fn check_allowed(
    certificate: &CertificateDer<'_>,
    allowed: &[String],
    role: &str,
) -> Result<(), Rejection> {
    if allowed.is_empty() {
        return Ok(());
    }

    let names = as_written(certificate);
    let has_address =
        |entry: &String| entry.parse::<IpAddr>().is_ok() && is_valid_for(certificate, entry);
    if names.iter().any(|name| is_listed(name, allowed)) || allowed.iter().any(has_address) {
        return Ok(());
    }
    Err(Rejection::Other(format!(
        "its certificate has none of the allowed {role} names; its DNS names are [{}]",
        names.join(", ")
    )))
}

/// Returns the first DNS name that the list allows. The list does not vouch for the others, which the
/// authority may certify for anyone.
pub(crate) fn first_allowed(
    certificate: &CertificateDer<'_>,
    allowed: &[String],
) -> Option<String> {
    as_written(certificate).into_iter().find(|name| allowed.is_empty() || is_listed(name, allowed))
}

fn is_listed(name: &String, allowed: &[String]) -> bool {
    let wildcard = name.split_once('.').map(|(_, domain)| format!("*.{domain}"));
    (allowed.contains(name) && name.parse::<IpAddr>().is_err())
        || wildcard.is_some_and(|wildcard| allowed.contains(&wildcard))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn certificate(name: &str) -> CertificateDer<'static> {
        rcgen::generate_simple_self_signed([name.to_owned()]).unwrap().cert.der().clone()
    }

    #[test]
    fn refused_wildcard_names_the_rule_that_it_breaks() {
        check_host(&certificate("*.queue.svc"), "db1.queue.svc").unwrap();
        for (name, host, expected) in [
            ("*.queue", "db1.queue", "at least two labels"),
            ("*", "db1", "at least two labels"),
            ("*.prod.svc", "db1.queue.prod.svc", "exactly one label"),
            ("*.prod.svc", "prod.svc", "exactly one label"),
            ("db*.prod.svc", "db1.prod.svc", "whole first label"),
            ("*.*.prod.svc", "db1.queue.prod.svc", "whole first label"),
            ("*.prod.svc", "127.0.0.1", "no IP address"),
            ("*.other", "db1.queue", "its DNS names are"),
        ] {
            let reason = check_host(&certificate(name), host).unwrap_err().to_string();
            assert!(reason.contains(expected) && reason.contains(name), "{reason}");
        }
    }

    #[test]
    fn allowed_names_match_exactly_or_by_their_own_wildcard() {
        for (name, entry, expected) in [
            ("DB1.prod.svc", "db1.prod.svc", true),
            ("db1.prod.svc", "*.prod.svc", true),
            ("*.prod.svc", "*.prod.svc", true),
            ("127.0.0.1", "127.0.0.1", true),
            ("*.prod.svc", "db1.prod.svc", false),
            ("db1.web.prod.svc", "*.prod.svc", false),
            ("db10.prod.svc", "db1.prod.svc", false),
            ("127.0.0.2", "127.0.0.1", false),
        ] {
            let checked = check_allowed(&certificate(name), &[entry.to_owned()], "member");
            assert_eq!(checked.is_ok(), expected, "{name} and {entry}");
        }
    }
}
