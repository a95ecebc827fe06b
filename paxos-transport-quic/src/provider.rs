//! The cryptography provider: ring (docs/adr/dependencies.md).

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{cipher_suite, kx_group};

/// Passed explicitly everywhere, so that the process-wide default provider is never read or set.
#[allow(
    deprecated,
    reason = "rustls 0.23.48 deprecates ring for lacking post-quantum algorithms (docs/security.md)"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let provider = CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        // P-384 is far slower in ring, and it cannot even come last: a rustls server picks it
        // whenever both sides list it. Every release supports these two.
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1],
        ..rustls::crypto::ring::default_provider()
    };
    #[cfg(feature = "sim")]
    let provider = crate::simulated::provider(provider);
    Arc::new(provider)
}
