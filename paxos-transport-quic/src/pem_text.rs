//! Finds keys and certificates in PEM text.
//!
//! Accepts what tools and editors produce: blocks in any order, text around them, indentation, any
//! line ending, byte order marks, and files concatenated without a final newline.

use rustls::pki_types::CertificateDer;

const BEGIN: &str = "-----BEGIN ";

/// A PEM block that has not been decoded yet.
pub(crate) struct Block<'a> {
    pub(crate) label: &'a str,
    /// Everything after [`BEGIN`], up to the next block.
    text: &'a str,
}

impl Block<'_> {
    /// Returns whether the block is password-protected, in PKCS#8 or in OpenSSL's traditional
    /// format.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.label.starts_with("ENCRYPTED") || self.text.contains("4,ENCRYPTED")
    }

    pub(crate) fn decode(&self) -> Result<Vec<u8>, String> {
        // The parser would take a blank line for the end of a header section.
        let lines = self.text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
        let body: Vec<_> = lines.filter(|line| !is_header(line)).collect();
        let parsed = pem::parse(format!("{BEGIN}{}", body.join("\n")));
        parsed.map(pem::Pem::into_contents).map_err(|_| {
            format!("its {} block is truncated or is not base64", self.label.escape_debug())
        })
    }
}

fn is_header(line: &str) -> bool {
    line.contains(':') && !line.contains("-----")
}

pub(crate) fn blocks(text: &str) -> impl Iterator<Item = Block<'_>> {
    text.split(BEGIN).skip(1).filter_map(|text| {
        let (label, _) = text.lines().next()?.split_once("-----")?;
        Some(Block { label, text })
    })
}

/// Returns the certificates in `text`, in order. There is at least one.
pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = blocks(text).filter(|block| block.label == "CERTIFICATE");
    let all: Vec<_> =
        found.map(|block| block.decode().map(CertificateDer::from)).collect::<Result<_, _>>()?;
    if all.is_empty() { Err("the text has no CERTIFICATE block".into()) } else { Ok(all) }
}
