//! The cryptography provider: ring (docs/adr/dependencies.md).

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Passed explicitly everywhere, so that the process-wide default provider is never read or set.
#[allow(
    deprecated,
    reason = "rustls 0.23.48 deprecates ring for lacking post-quantum algorithms (docs/security.md)"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let provider = rustls::crypto::ring::default_provider();
    #[cfg(feature = "sim")]
    let provider = crate::simulated::provider(provider);
    Arc::new(provider)
}
