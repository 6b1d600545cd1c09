//! TLS with certificates and keys from PEM files. Every error names the file.
//!
//! - `server.rs`: listeners, whose files are read again when they change
//! - `verifier.rs`: the certificates of clients, and of servers whose name is not checked
//! - `keys.rs`: private keys, including encrypted ones
//! - `certificate.rs`: expiry dates and X.509 v1 certificates
//! - `https.rs` and `proxy.rs`: HTTP clients, with the feature `https`
//! - `changes.rs`: notices when files change, also others than those for TLS

mod certificate;
mod changes;
#[cfg(feature = "https")]
mod https;
mod keys;
#[cfg(feature = "https")]
mod proxy;
mod server;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod verifier;

use std::fmt::Display;
use std::io;
use std::path::Path;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};

pub use changes::Changes;
#[cfg(feature = "https")]
pub use https::https;
pub use keys::{identity, key};
#[cfg(feature = "https")]
pub use proxy::proxy;
pub use server::{ClientAuthorities, Expiry, FileExpiry, Password, Server, ServerSettings};
pub use verifier::AnyName;

/// The system's CA certificates on Debian, Red Hat, Alpine and their derivatives.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

const BINARY_ADVICE: &str = ": convert a PKCS#12 file with `openssl pkcs12`, and a DER file with `openssl x509 -inform \
    der` or `openssl pkey -inform der`";

/// An error for something that cannot be used as it is.
pub fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

/// The message of a failed handshake, with the likely cause and the fix where rustls reports only a code.
///
/// The codes are found in the text, because HTTP and LDAP clients wrap rustls's errors in opaque types.
pub fn explain(error: impl Display) -> String {
    let message = error.to_string();
    let advice = if message.contains("UnsupportedCertVersion") {
        "the peer's chain has an X.509 v1 certificate. Reissue it as version 3 with a subject alternative name, for \
         example with `openssl x509 -req -extfile FILE`"
    } else if message.contains("UnsupportedSignatureAlgorithm") {
        "the peer's chain uses an unsupported algorithm, such as P-521 or SHA-1. Reissue it with RSA, P-256, P-384 or \
         Ed25519 keys and SHA-256 or SHA-384"
    } else if message.contains("alert: HandshakeFailure") {
        "the peer may require a client certificate, TLS older than 1.2 or a CBC cipher, or have a P-521 key"
    } else {
        return message;
    };
    format!("{message} ({advice})")
}

/// Reads a file without the byte order mark that Windows editors add.
fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = std::fs::read(path).map_err(|error| invalid(format!("{}: {error}", path.display())))?;
    Ok(bytes.strip_prefix(b"\xef\xbb\xbf").map(<[u8]>::to_vec).unwrap_or(bytes))
}

/// All certificates in a file, in order.
///
/// # Errors
/// If the file cannot be read, or has no certificate.
pub fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let bytes = read_pem(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let found = found.map_err(|error| invalid(format!("{}: {error}", path.display())))?;
    if found.is_empty() {
        let advice = if std::str::from_utf8(&bytes).is_err() { BINARY_ADVICE } else { "" };
        return Err(invalid(format!("{} has no certificate in PEM format{advice}", path.display())));
    }
    Ok(found)
}

/// The public key in a PEM file, or that of its first certificate, as a DER `SubjectPublicKeyInfo`.
///
/// # Errors
/// If the file cannot be read, or has neither.
pub fn public_key(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = read_pem(path)?;
    let bare = SubjectPublicKeyInfoDer::from_pem_slice(&bytes).ok().map(|key| key.to_vec());
    let certified =
        || Some(certificate::Fields::of(&CertificateDer::from_pem_slice(&bytes).ok()?)?.public_key.to_vec());
    let missing = || invalid(format!("{} has no PEM section PUBLIC KEY or CERTIFICATE", path.display()));
    bare.or_else(certified).ok_or_else(missing)
}

/// The authorities in a file.
///
/// # Errors
/// If the file cannot be read, or has no certificate that can be parsed.
pub fn authorities(path: &Path) -> io::Result<RootCertStore> {
    root_store(path, certificates(path)?)
}

fn root_store(path: &Path, certificates: Vec<CertificateDer<'_>>) -> io::Result<RootCertStore> {
    let mut store = RootCertStore::empty();
    let (taken, _) = store.add_parsable_certificates(certificates);
    if taken == 0 {
        return Err(invalid(format!("{} has no valid certificate", path.display())));
    }
    Ok(store)
}

/// The file with the system's CA certificates.
///
/// # Errors
/// If the system has none.
pub fn system_authorities() -> io::Result<&'static Path> {
    let found = SYSTEM_AUTHORITIES.map(Path::new).into_iter().find(|path| path.is_file());
    found.ok_or_else(|| invalid("no CA certificates found on this system"))
}
