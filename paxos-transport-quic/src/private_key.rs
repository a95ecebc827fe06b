//! Parses a private key in PKCS#8, PKCS#1 or SEC1, or explains why it cannot be used.
//!
//! Source: RFC 5958 (PKCS#8), RFC 8017 (PKCS#1), RFC 5915 (SEC1).

use rcgen::KeyPair;
use yasna::models::ObjectIdentifier;

use crate::pem_text;

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC: &[u64] = &[1, 2, 840, 10045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10045, 3, 1, 7];
const P384: &[u64] = &[1, 3, 132, 0, 34];

/// Unsupported algorithms and curves that an error message can name.
const UNSUPPORTED: &[(&[u64], &str)] = &[
    (&[1, 2, 840, 10045, 1, 1], "a curve with explicit parameters"),
    (&[1, 2, 840, 10045, 3, 1, 1], "curve P-192"),
    (&[1, 3, 132, 0, 33], "curve P-224"),
    (&[1, 3, 132, 0, 35], "curve P-521"),
    (&[1, 3, 132, 0, 10], "curve secp256k1"),
    (&[1, 3, 36, 3, 3, 2, 8, 1, 1, 7], "curve brainpoolP256r1"),
    (&[1, 3, 36, 3, 3, 2, 8, 1, 1, 11], "curve brainpoolP384r1"),
    (&[1, 2, 840, 113_549, 1, 1, 10], "RSA-PSS"),
    (&[1, 2, 840, 10040, 4, 1], "DSA"),
    (&[1, 3, 101, 110], "X25519"),
    (&[1, 3, 101, 113], "Ed448"),
];

const SUPPORTED: &str = "use ECDSA on P-256 or P-384, Ed25519, or RSA of 2048, 3072 or 4096 bits";

/// Returns the first private key in `text`. The error never quotes key material.
pub(crate) fn parse(text: &str) -> Result<KeyPair, String> {
    let block =
        pem_text::blocks(text).find(|block| block.label.ends_with("KEY") && !is_public(block));
    let block = block.ok_or_else(|| explain_absence(text))?;
    if block.is_encrypted() {
        return Err("the key is encrypted; decrypt it with `openssl pkey -in FILE -out NEW`".into());
    }
    if block.label.starts_with("OPENSSH") {
        return Err("the key is in OpenSSH format; convert it to PKCS#8".into());
    }

    let der = block.decode()?;
    // Some tools write the wrong label, so every encoding is tried.
    let encodings = [
        der.clone(),
        to_pkcs8(&der, RSA, None),
        to_pkcs8(&der, EC, Some(P256)),
        to_pkcs8(&der, EC, Some(P384)),
    ];
    let key = encodings.into_iter().find_map(|pkcs8| KeyPair::try_from(pkcs8).ok());
    key.ok_or_else(|| explain_rejection(block.label, &der))
}

fn is_public(block: &pem_text::Block<'_>) -> bool {
    block.label.contains("PUBLIC")
}

/// Wraps a PKCS#1 or SEC1 key in PKCS#8, the only encoding that `rcgen` reads with `ring`.
fn to_pkcs8(key: &[u8], algorithm: &[u64], curve: Option<&[u64]>) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|info| {
            info.next().write_u8(0);
            info.next().write_sequence(|identifier| {
                identifier.next().write_oid(&ObjectIdentifier::from_slice(algorithm));
                match curve {
                    Some(curve) => {
                        identifier.next().write_oid(&ObjectIdentifier::from_slice(curve));
                    }
                    None => identifier.next().write_null(),
                }
            });
            info.next().write_bytes(key);
        });
    })
}

fn explain_absence(text: &str) -> String {
    let mut labels: Vec<_> =
        pem_text::blocks(text).map(|block| block.label.escape_debug().to_string()).collect();
    labels.dedup();

    let found = if labels.is_empty() {
        "it is not PEM (convert DER or PKCS#12 with openssl)".to_owned()
    } else {
        format!("it holds only {}", labels.join(", "))
    };
    format!("{found}; a private key in PKCS#8, PKCS#1 or SEC1 is needed")
}

fn explain_rejection(label: &str, der: &[u8]) -> String {
    let contains = |oid: &[u64]| {
        let oid =
            yasna::construct_der(|writer| writer.write_oid(&ObjectIdentifier::from_slice(oid)));
        der.windows(oid.len()).any(|window| window == oid)
    };
    if let Some((_, name)) = UNSUPPORTED.iter().find(|(oid, _)| contains(oid)) {
        format!("the key uses {name}, which is not supported; {SUPPORTED}")
    } else if contains(P256) || contains(P384) {
        "the key is damaged or lacks its uncompressed public key; rewrite it with \
         `openssl ec -conv_form uncompressed -in FILE -out NEW`"
            .into()
    } else if label.starts_with("RSA") || contains(RSA) {
        format!("the RSA key is damaged or has an unsupported size or exponent; {SUPPORTED}")
    } else {
        format!("the key is damaged or has an unsupported algorithm or curve; {SUPPORTED}")
    }
}
