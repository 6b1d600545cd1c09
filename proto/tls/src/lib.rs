//! TLS by files: certificates and keys as PEM. Every error names the file.
//!
//! - `server.rs`: listeners, whose files are read again when they change
//! - `https.rs`: HTTP clients, with the feature `https`
//! - `changes.rs`: notices when files change, also others than those for TLS

mod changes;
#[cfg(feature = "https")]
mod https;
mod server;

use std::io;
use std::path::Path;
use std::time::SystemTime;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::{Error, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::Certificate;
use x509_cert::der::Decode;

pub use changes::Changes;
#[cfg(feature = "https")]
pub use https::https;
pub use server::{ClientAuthorities, Server, ServerFiles};

/// Where Debian, Red Hat, Alpine and their kin keep whom the system trusts.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// An error for something that cannot be used as it is.
pub fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

fn named(path: &Path) -> impl Fn(Error) -> io::Error + '_ {
    move |error| invalid(format!("{}: {error}", path.display()))
}

/// All certificates in a file, in order.
///
/// # Errors
/// If the file cannot be read, or has no certificate.
pub fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let found: Vec<_> =
        CertificateDer::pem_file_iter(path).map_err(named(path))?.collect::<Result<_, _>>().map_err(named(path))?;
    if found.is_empty() {
        return Err(invalid(format!("{} has no certificate", path.display())));
    }
    Ok(found)
}

/// When the first certificate in a file expires.
///
/// # Errors
/// If the file cannot be read, or has no certificate that can be parsed.
pub fn ends(path: &Path) -> io::Result<SystemTime> {
    let first = certificates(path)?.into_iter().next().unwrap_or_else(|| Vec::new().into());
    let certificate = Certificate::from_der(&first).map_err(|error| invalid(format!("{}: {error}", path.display())))?;
    Ok(certificate.tbs_certificate.validity.not_after.to_system_time())
}

/// The first private key in a file: PKCS#8, PKCS#1 or SEC1.
///
/// # Errors
/// If the file cannot be read, or has no private key.
pub fn key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_file(path).map_err(named(path))
}

/// The authorities in a file.
///
/// # Errors
/// If the file cannot be read, or has no certificate that can be parsed.
pub fn authorities(path: &Path) -> io::Result<RootCertStore> {
    let mut store = RootCertStore::empty();
    let (taken, _) = store.add_parsable_certificates(certificates(path)?);
    if taken == 0 {
        return Err(invalid(format!("{} has no valid certificate", path.display())));
    }
    Ok(store)
}

/// The file with those whom the system trusts.
///
/// # Errors
/// If the system has none.
pub fn system_authorities() -> io::Result<&'static Path> {
    let found = SYSTEM_AUTHORITIES.map(Path::new).into_iter().find(|path| path.is_file());
    found.ok_or_else(|| invalid("no CA certificates found on this system"))
}
