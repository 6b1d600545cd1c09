//! TLS for HTTP clients.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::crypto::ring;
use ureq::tls::{Certificate, RootCerts, TlsConfig, TlsProvider};

use crate::{certificates, system_authorities};

/// Settings by which a client believes servers whose certificates are signed by the authorities in a
/// file, or by those that the system trusts.
///
/// # Errors
/// If the file cannot be read, or has no certificate.
pub fn https(authorities: Option<&Path>) -> io::Result<TlsConfig> {
    let file = match authorities {
        Some(file) => file,
        None => system_authorities()?,
    };
    let trusted: Vec<_> =
        certificates(file)?.iter().map(|authority| Certificate::from_der(authority).to_owned()).collect();
    Ok(TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .unversioned_rustls_crypto_provider(Arc::new(ring::default_provider()))
        .root_certs(RootCerts::new_with_certs(&trusted))
        .build())
}
