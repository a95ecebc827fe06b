//! Cheap substitutes for the elliptic-curve operations of a handshake between simulated processes
//! (docs/adr/verification.md). They protect nothing.
//!
//! Certificates keep their real signatures, and a handshake with the wrong key still fails.

use core::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use ring::digest::{SHA256, digest};
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, NamedGroup, SignatureAlgorithm, SignatureScheme};

const KEY_BYTES: usize = 32;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

thread_local! {
    /// The real signatures that were found valid, each after the digest of its key and message.
    static VERIFIED: RefCell<BTreeSet<Vec<u8>>> = RefCell::default();
}

/// Returns `real`, with the substitutes in a simulated process.
pub(crate) fn provider(mut real: CryptoProvider) -> CryptoProvider {
    const ED25519: &[Algorithm] = &[&Verification];
    static ALL: OnceLock<Vec<Algorithm>> = OnceLock::new();
    static MAPPING: OnceLock<Vec<(SignatureScheme, &[Algorithm])>> = OnceLock::new();

    if paxos_env::is_simulated() {
        // In both lists, the first match decides.
        let algorithms = &mut real.signature_verification_algorithms;
        algorithms.all = ALL.get_or_init(|| [ED25519, algorithms.all].concat());
        algorithms.mapping = MAPPING
            .get_or_init(|| [&[(SignatureScheme::ED25519, ED25519)], algorithms.mapping].concat());
        real.kx_groups = vec![&Exchange];
    }
    real
}

/// Returns `real`, or its substitute in a simulated process.
pub(crate) fn signing_key(real: Arc<dyn SigningKey>) -> Arc<dyn SigningKey> {
    if !paxos_env::is_simulated() || real.algorithm() != SignatureAlgorithm::ED25519 {
        return real;
    }
    Arc::new(Key(real.public_key().expect("ring knows the public key").into_owned()))
}

fn digest_of(parts: &[&[u8]]) -> Vec<u8> {
    digest(&SHA256, &parts.concat()).as_ref().to_vec()
}

/// Agrees on a constant.
#[derive(Debug)]
struct Exchange;

impl SupportedKxGroup for Exchange {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Ok(Box::new(Self))
    }

    /// A code for private use, which no real process accepts.
    fn name(&self) -> NamedGroup {
        NamedGroup::Unknown(0xfe00)
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, _: &[u8]) -> Result<SharedSecret, Error> {
        Ok(self.pub_key().into())
    }

    fn pub_key(&self) -> &[u8] {
        &[1; KEY_BYTES]
    }

    fn group(&self) -> NamedGroup {
        self.name()
    }
}

/// Signs with a digest of the public key and the message.
#[derive(Clone, Debug)]
struct Key(SubjectPublicKeyInfoDer<'static>);

impl SigningKey for Key {
    fn choose_scheme(&self, _: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        Some(Box::new(self.clone()))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.0.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(digest_of(&[&self.0[self.0.len() - KEY_BYTES..], message]))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

/// Accepts the signatures of [`Key`], and checks each real one once.
#[derive(Debug)]
struct Verification;

impl SignatureVerificationAlgorithm for Verification {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let signed = digest_of(&[key, message]);
        if signed == signature {
            return Ok(());
        }

        let id = [&signed, signature].concat();
        if !VERIFIED.with_borrow(|verified| verified.contains(&id)) {
            let key = ring::signature::UnparsedPublicKey::new(&ring::signature::ED25519, key);
            key.verify(message, signature).map_err(|_| InvalidSignature)?;
            VERIFIED.with_borrow_mut(|verified| verified.insert(id));
        }
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ED25519
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ED25519
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn substitute_signature_fits_one_key_and_only_a_simulated_process() {
        let key = [7; KEY_BYTES];
        let signature = Key(key.to_vec().into()).sign(b"hello").expect("it cannot fail");
        assert!(Verification.verify_signature(&key, b"hello", &signature).is_ok());
        assert!(Verification.verify_signature(&[8; KEY_BYTES], b"hello", &signature).is_err());

        let real = crate::provider::provider();
        for algorithm in real.signature_verification_algorithms.all {
            assert!(algorithm.verify_signature(&key, b"hello", &signature).is_err());
        }
        assert!(real.kx_groups.iter().all(|group| group.name() != Exchange.name()));
    }
}
