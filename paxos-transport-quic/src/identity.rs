//! The private key and certificates of a replica or client, and the key file.
//!
//! # Invariants
//!
//! - A key file is created atomically and never replaces an existing one.
//! - A key file that its group can write, or that other users can access, is refused.
//! - The pin depends only on the public key (RFC 7469 §2.4), so the self-signed certificate is
//!   regenerated at each start and never expires in practice.
//! - Every handshake uses the identity's current key.

use core::fmt;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use paxos_core::membership::KeyPin;
use paxos_env::fs::{self, File, OpenOptions};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::certificate::{SERVER_NAME, Validity};
use crate::error::{CryptoCause, CryptoError, FILE_BYTES_MAX, IdentityError};
use crate::pin::{fingerprint, pin_of, public_key_of};
use crate::{ed25519, pem_text, private_key};

/// The private key of a replica or client, with a self-signed or supplied certificate.
///
/// Cheap to clone. Clones share the key, so [`crate::QuicHandle::set_identity`] changes all of
/// them.
#[derive(Clone)]
pub struct Identity(Arc<RwLock<KeyMaterial>>);

#[derive(Clone)]
struct KeyMaterial {
    key: Arc<KeyPair>,
    certified: Arc<CertifiedKey>,
    /// The bare public key, in place of a certificate.
    raw: Arc<CertifiedKey>,
    pin: KeyPin,
    /// Whether the certificates were supplied rather than generated here.
    is_issued: bool,
}

/// The form in which a key is presented.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Form {
    #[default]
    Certificate,
    /// A raw public key (RFC 7250).
    Raw,
}

/// Supplies an identity's current key to TLS handshakes.
#[derive(Debug)]
pub(crate) struct CertResolver {
    pub(crate) identity: Identity,
    pub(crate) form: Form,
    /// Presented instead to a process that opens a control connection, whose ALPN this is.
    pub(crate) control: Option<(&'static [u8], Identity)>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("pin", &fingerprint(&self.pin())).finish_non_exhaustive()
    }
}

pub(crate) fn generate(error: rcgen::Error) -> IdentityError {
    IdentityError::Generate { source: CryptoError(CryptoCause::Key(error)) }
}

impl Identity {
    /// Generates a P-256 key, without writing it to a file.
    pub fn generate() -> Result<Self, IdentityError> {
        let key = if paxos_env::is_simulated() {
            // Cluster ids derive from keys, and ECDSA signatures are random even in length.
            ed25519::key_of(&core::array::from_fn(|_| paxos_env::random::next_u64() as u8))
        } else {
            // rcgen's default is P-384, which makes every handshake far slower.
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        };
        Self::from_key(key.map_err(generate)?)
    }

    /// Reads a file as [`Identity::from_pem`] does. Symbolic links are followed. The file's group
    /// may read it but not write it, and other users must have no access.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, IdentityError> {
        let path = path.as_ref();
        let failed = |what| move |source| io_error(what, path, source);
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(IdentityError::Missing { path: path.into() });
            }
            Err(error) => return Err(io_error("open key file", path, error)),
        };

        let metadata = file.metadata().map_err(failed("inspect key file"))?;
        if metadata.is_dir() {
            return Err(io_error("read key file", path, io::ErrorKind::IsADirectory.into()));
        }

        refuse_exposed(path, &metadata)?;
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(failed("read key file"))?;

        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(IdentityError::TooLarge { path: path.into() });
        }

        let malformed = |source| IdentityError::Malformed { path: path.into(), source };
        // Windows PowerShell writes UTF-16, which `decode` recognises by its byte order mark.
        Self::parse(&encoding_rs::UTF_8.decode(&bytes).0, malformed)
    }

    /// Loads the key at `path`. If the file is missing, generates a key and writes it there durably
    /// with mode 0600. The directory must exist.
    pub fn load_or_generate(path: impl AsRef<Path>) -> Result<Self, IdentityError> {
        let path = path.as_ref();
        match Self::load(path) {
            Err(IdentityError::Missing { .. }) => {}
            other => return other,
        }

        let identity = Self::generate()?;
        match identity.create(path) {
            Ok(()) => Ok(identity),
            // Another process created the file first, so use its key.
            Err(IdentityError::Io { source, .. })
                if source.kind() == io::ErrorKind::AlreadyExists =>
            {
                Self::load(path)
            }
            Err(error) => Err(error),
        }
    }

    /// Reads the first private key in PEM text, encoded as unencrypted PKCS#8, PKCS#1 or SEC1.
    ///
    /// Supported are ECDSA on P-256 and P-384, Ed25519, and RSA of 2048, 3072 or 4096 bits. If the
    /// text also holds a certificate for the key, the certificates are used as in
    /// [`Identity::with_certificates`]. Everything else in it is ignored.
    pub fn from_pem(pem: &str) -> Result<Self, IdentityError> {
        Self::parse(pem, |source| IdentityError::Unfit { source })
    }

    fn parse(
        pem: &str,
        unusable: impl FnOnce(CryptoError) -> IdentityError,
    ) -> Result<Self, IdentityError> {
        let key =
            private_key::parse(pem).map_err(|why| unusable(CryptoError(CryptoCause::Text(why))))?;
        let identity = Self::from_key(key)?;
        Ok(identity.clone().with_certificates(pem).unwrap_or(identity))
    }

    /// Returns the same key with the certificate that an [`crate::Authority`] issued for it and any
    /// intermediate certificates, in PEM and in any order.
    pub fn with_certificates(self, pem: &str) -> Result<Self, IdentityError> {
        let refused = |what| IdentityError::Certificate { what };
        let proof = self.proof();
        let mut chain = pem_text::certificates(pem).map_err(refused)?;
        let own = chain.iter().position(|one| pin_of(one).is_ok_and(|pin| pin == proof.pin));
        let own = own.ok_or_else(|| match chain.iter().find_map(|one| pin_of(one).err()) {
            Some(error) => refused(format!("{error}; it must be X.509 version 3")),
            None => refused("the certificates are not for this key".into()),
        })?;
        chain[..=own].rotate_right(1);

        let certified = Arc::new(CertifiedKey::new(chain, Arc::clone(&proof.certified.key)));
        Ok(Self(Arc::new(RwLock::new(KeyMaterial { certified, is_issued: true, ..proof }))))
    }

    /// Returns when the first of the supplied certificates expires, or `None` if there are none.
    pub fn expires_at(&self) -> Option<SystemTime> {
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(self.validity()?.not_after))
    }

    pub(crate) fn is_issued(&self) -> bool {
        self.proof().is_issued
    }

    /// Returns the validity of the supplied certificate that expires first.
    pub(crate) fn validity(&self) -> Option<Validity> {
        let proof = Some(self.proof()).filter(|proof| proof.is_issued)?;
        proof.certified.cert.iter().filter_map(Validity::of).min_by_key(|one| one.not_after)
    }

    /// Returns the SHA-256 of the public key, which identifies a replica in the membership or a
    /// client to a listener.
    pub fn pin(&self) -> KeyPin {
        self.proof().pin
    }

    /// Switches this identity and its clones to the key of `other`. Existing connections are
    /// unaffected.
    pub(crate) fn replace(&self, other: &Self) {
        let proof = other.proof();
        *self.0.write() = proof;
    }

    pub(crate) fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.proof().certified.cert.clone()
    }

    pub(crate) fn key_pair(&self) -> Arc<KeyPair> {
        self.proof().key
    }

    fn proof(&self) -> KeyMaterial {
        self.0.read().clone()
    }

    fn from_key(key: KeyPair) -> Result<Self, IdentityError> {
        let params = CertificateParams::new(vec![SERVER_NAME.into()]).map_err(generate)?;
        let certificate = params.self_signed(&key).map_err(generate)?.der().clone();
        let pin = pin_of(&certificate).expect("a certificate made here parses");
        let private = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let signing = rustls::crypto::ring::sign::any_supported_type(&private);
        let signing = signing.map_err(|error| IdentityError::Unfit {
            source: CryptoError(CryptoCause::Tls(error)),
        })?;
        #[cfg(feature = "sim")]
        let signing = crate::simulated::signing_key(signing);
        let public = public_key_of(&certificate).expect("a certificate made here parses");
        let shown = |bytes| Arc::new(CertifiedKey::new(vec![bytes], Arc::clone(&signing)));
        let certified = shown(certificate);
        let raw = shown(public.to_vec().into());
        let proof = KeyMaterial { key: Arc::new(key), certified, raw, pin, is_issued: false };
        Ok(Self(Arc::new(RwLock::new(proof))))
    }

    /// Writes the key to a temporary file and hard-links it to `path`, which fails if that exists.
    fn create(&self, path: &Path) -> Result<(), IdentityError> {
        let mut name = path.as_os_str().to_owned();
        // Named after the new key: a process id repeats at every start of a container.
        name.push(format!(".new-{}", fingerprint(&self.pin())));

        let beside = PathBuf::from(name);
        let failed = |what| move |source| io_error(what, path, source);
        let written = write_private(&beside, self.proof().key.serialize_pem().as_bytes())
            .map_err(failed("write key file"))
            .and_then(|()| fs::hard_link(&beside, path).map_err(failed("create key file")));
        let removed =
            fs::remove_file(&beside).map_err(failed("remove the temporary copy of key file"));
        written.and(removed)?;

        let directory = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        File::open(directory)
            .and_then(|directory| directory.sync_all())
            .map_err(|source| io_error("sync directory", directory, source))
    }
}

impl CertResolver {
    fn now(&self) -> Arc<CertifiedKey> {
        let proof = self.identity.proof();
        match self.form {
            Form::Certificate => proof.certified,
            Form::Raw => proof.raw,
        }
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let Some((alpn, identity)) = &self.control
            && hello.alpn().is_some_and(|mut offered| offered.any(|name| name == *alpn))
        {
            return Some(identity.proof().certified);
        }
        Some(self.now())
    }

    fn only_raw_public_keys(&self) -> bool {
        self.form == Form::Raw
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.now())
    }

    fn only_raw_public_keys(&self) -> bool {
        self.form == Form::Raw
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn io_error(what: &'static str, path: &Path, source: io::Error) -> IdentityError {
    IdentityError::Io { what, path: path.into(), source }
}

fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    options.mode(0o600);
    let mut file = options.open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn refuse_exposed(path: &Path, metadata: &fs::Metadata) -> Result<(), IdentityError> {
    let mode = metadata.mode() & 0o7777;
    let forbidden = mode & 0o027;
    if forbidden == 0 { Ok(()) } else { Err(IdentityError::Exposed { path: path.into(), mode }) }
}
