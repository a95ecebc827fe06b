//! Reduces the errors of a bucket to their cause. The kind tells whether to retry.

use core::error::Error;
use std::io::{self, ErrorKind};

use object_store::client::{HttpError, HttpErrorKind};
use reqwest::StatusCode;
use rustls::CertificateError;

use super::trust::is_untrusted;
use crate::operations::backup_store::error::LOCKED;

/// The most characters of an error, which may quote the server.
const TEXT_CHARS_MAX: usize = 400;

type AnyError = dyn Error + 'static;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct Cause {
    kind: ErrorKind,
    text: String,
}

impl Cause {
    pub(super) fn of_reply(status: StatusCode, body: &str) -> Self {
        let code = element(body, "<Code>").unwrap_or_default();
        let kind = match status.as_u16() {
            400 | 403 | 409 if is_lock(body) => LOCKED,
            401 | 403 => ErrorKind::PermissionDenied,
            404 => ErrorKind::NotFound,
            501 => ErrorKind::Unsupported,
            507 => ErrorKind::StorageFull,
            408 | 409 | 429 | 500.. => ErrorKind::ResourceBusy,
            _ if matches!(code, "RequestTimeout" | "IncompleteBody") => ErrorKind::TimedOut,
            _ => ErrorKind::Other,
        };

        let text = code_and_message(body).unwrap_or_else(|| format!("HTTP status {status}"));
        let advice = if status.is_redirection() {
            " (check `backup.region`)"
        } else if body.contains("HTTP request") && body.contains("HTTPS") {
            " (`backup.endpoint` must start with https://)"
        } else {
            ""
        };
        Self { kind, text: text + advice }
    }

    pub(super) fn of_tls(error: &AnyError, server: &str) -> Option<Self> {
        let error = chain(error).find_map(<AnyError>::downcast_ref::<rustls::Error>)?;
        let text = if is_untrusted(error) {
            format!(
                "the certificate of {server} is not trusted (put it, or its authority's, in \
                 `backup.ca_file`)"
            )
        } else if let rustls::Error::InvalidCertificate(reason) = error {
            if matches!(reason, CertificateError::NotValidForNameContext { .. }) {
                format!("the certificate of {server} lacks that name in its subjectAltName")
            } else {
                format!("the certificate of {server} is invalid ({reason})")
            }
        } else if matches!(error, rustls::Error::InvalidMessage(_)) {
            format!("{server} does not answer with TLS (check `backup.endpoint`)")
        } else {
            return None;
        };
        Some(Self { kind: ErrorKind::InvalidData, text })
    }

    pub(super) fn of_connection(error: &HttpError, server: &str) -> Self {
        let is_timeout = error.kind() == HttpErrorKind::Timeout;
        let reason = if is_timeout { "no answer".to_owned() } else { innermost(error) };
        Self { kind: ErrorKind::ConnectionAborted, text: format!("{reason} at {server}") }
    }
}

/// Returns whether a refusal says that the object is protected for a time. No code is common to all
/// services.
fn is_lock(body: &str) -> bool {
    let text = code_and_message(body).unwrap_or_default().to_lowercase().replace(' ', "");
    // A missing permission is reported with the names of the bucket and the user.
    !text.contains("notauthorized")
        && ["objectlock", "wormprotected", "retention", "legalhold", "immutable"]
            .iter()
            .any(|phrase| text.contains(phrase))
}

impl From<Cause> for HttpError {
    fn from(cause: Cause) -> Self {
        Self::new(HttpErrorKind::Unknown, cause)
    }
}

/// Returns an error's cause on one line. One without a [`Cause`], such as a reply that was cut off,
/// may end by itself.
pub(super) fn describe(error: impl Error + 'static) -> io::Error {
    let known = chain(&error).find_map(<AnyError>::downcast_ref::<Cause>).cloned();
    let Cause { kind, text } = known.unwrap_or_else(|| {
        let text = innermost(&error);
        Cause { kind: ErrorKind::ConnectionAborted, text: code_and_message(&text).unwrap_or(text) }
    });

    let text: String = text.chars().take(TEXT_CHARS_MAX).collect();
    io::Error::new(kind, text.replace(char::is_control, " "))
}

/// Returns an error and its causes. `source` skips the error that an [`io::Error`] wraps.
fn chain(error: &AnyError) -> impl Iterator<Item = &AnyError> {
    core::iter::successors(Some(error), |&error| {
        match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as &AnyError),
            None => error.source(),
        }
    })
}

fn innermost(error: &AnyError) -> String {
    chain(error).last().unwrap_or(error).to_string()
}

/// Omits the rest of S3's reply, which may repeat the request with its session token.
fn code_and_message(body: &str) -> Option<String> {
    let code = element(body, "<Code>")?;
    let message = element(body, "<Message>").unwrap_or_default().trim_end_matches('.');
    Some(if message.is_empty() { code.to_owned() } else { format!("{code}: {message}") })
}

fn element<'a>(body: &'a str, tag: &str) -> Option<&'a str> {
    body.split_once(tag)?.1.split('<').next()
}
