//! The TLS settings of a listener. Its files are read again when they change, so that a certificate
//! can be renewed without a restart. Open connections keep the old one.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::SystemTime;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{ServerConfig, SupportedCipherSuite};

use crate::certificate::{Fields, complete, in_use};
use crate::verifier::ClientVerifier;
use crate::{Changes, certificates, identity, invalid, read_pem, root_store};

/// The files and protocol options of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerSettings {
    /// The certificate, followed by its intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// A file with CA certificates. If it is readable, it supplies the intermediates for a lone certificate.
    pub issuers: Option<PathBuf>,
    /// The password of the key, if it is encrypted.
    pub password: Option<Password>,
    /// The CAs of client certificates, if clients are asked for one.
    pub clients: Option<ClientAuthorities>,
    /// Disables TLS 1.2.
    pub without_tls12: bool,
    /// Disables TLS 1.3.
    pub without_tls13: bool,
    /// The IANA names of the enabled cipher suites, in order of preference. Empty enables all.
    pub ciphers: Vec<String>,
    /// Whether the server's order of cipher suites wins over the client's.
    pub honor_cipher_order: bool,
}

/// The password of a private key.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    /// The password itself.
    Text(String),
    /// A file with the password, which may end with a line break. It is reloaded with the key.
    File(PathBuf),
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl Password {
    fn read(&self) -> io::Result<String> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File(file) => Ok(String::from_utf8_lossy(&read_pem(file)?).trim_end_matches(['\r', '\n']).to_owned()),
        }
    }
}

/// The client certificates that a listener accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAuthorities {
    /// The file with the CA certificates.
    pub file: PathBuf,
    /// Whether clients without a certificate are rejected.
    pub required: bool,
    /// The maximum number of intermediate certificates between a client's certificate and one in the file.
    pub depth: Option<u8>,
}

/// When the certificates of one file expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileExpiry {
    /// The file that they were loaded from.
    pub file: PathBuf,
    /// The expiry of each certificate, in the file's order.
    pub times: Vec<SystemTime>,
}

impl FileExpiry {
    fn of(file: &Path, certificates: &[CertificateDer<'_>]) -> Self {
        let times = certificates.iter().filter_map(|der| Some(Fields::of(der)?.expiry())).collect();
        Self { file: file.to_owned(), times }
    }
}

/// When the certificates that a listener currently uses expire. After a failed reload they differ from the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The listener's certificate and its intermediates.
    pub chain: FileExpiry,
    /// Among the CAs for client certificates, the issuers of the chain and the CA that lasts longest.
    pub authorities: Option<FileExpiry>,
}

impl Expiry {
    /// Each file with the expiry of its first certificate to expire.
    pub fn earliest(&self) -> impl Iterator<Item = (&Path, SystemTime)> {
        let files = std::iter::once(&self.chain).chain(&self.authorities);
        files.filter_map(|expiry| Some((expiry.file.as_path(), *expiry.times.iter().min()?)))
    }
}

/// The TLS side of a listener.
#[derive(Debug)]
pub struct Server {
    settings: ServerSettings,
    changes: Changes,
    present: RwLock<(Arc<ServerConfig>, Expiry)>,
}

impl Server {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is missing or invalid, key and certificate do not match, or no cipher suite is usable.
    pub fn new(settings: ServerSettings) -> io::Result<Self> {
        let mut files = vec![settings.certificate.clone(), settings.key.clone()];
        files.extend(settings.clients.as_ref().map(|clients| clients.file.clone()));
        files.extend(settings.issuers.clone());
        if let Some(Password::File(file)) = &settings.password {
            files.push(file.clone());
        }
        let changes = Changes::of(files);
        let present = RwLock::new(load(&settings)?);
        Ok(Self { settings, changes, present })
    }

    /// Performs handshakes with the current certificates.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(Arc::clone(&self.present.read().unwrap_or_else(PoisonError::into_inner).0))
    }

    /// When the current certificates expire.
    pub fn expiry(&self) -> Expiry {
        self.present.read().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    /// Reads the files again whenever they change. If they are invalid, this is logged and the
    /// current certificate stays.
    pub async fn follow(&self) {
        loop {
            self.reload_after_change().await;
        }
    }

    /// Waits until a file changes, and loads all files again.
    pub(crate) async fn reload_after_change(&self) {
        self.changes.next().await;
        let file = self.settings.certificate.display();
        match load(&self.settings) {
            Ok(loaded) => {
                *self.present.write().unwrap_or_else(PoisonError::into_inner) = loaded;
                tracing::info!(%file, "reloaded the TLS certificate");
            }
            Err(error) => tracing::warn!(%error, "cannot load the changed TLS files; keeping the previous ones"),
        }
    }
}

fn load(settings: &ServerSettings) -> io::Result<(Arc<ServerConfig>, Expiry)> {
    let password = settings.password.as_ref().map(Password::read).transpose()?;
    let mut identity = identity(&settings.certificate, &settings.key, password.as_deref())?;
    if let (1, Some(file)) = (identity.cert.len(), &settings.issuers) {
        complete(&mut identity.cert, certificates(file).unwrap_or_default());
    }
    let mut expiry = Expiry { chain: FileExpiry::of(&settings.certificate, &identity.cert), authorities: None };

    let mut provider = provider(&settings.ciphers)?;
    let versions = [(!settings.without_tls13).then_some(&TLS13), (!settings.without_tls12).then_some(&TLS12)];
    let versions: Vec<_> = versions.into_iter().flatten().collect();
    let algorithm = identity.key.algorithm();
    provider
        .cipher_suites
        .retain(|suite| versions.contains(&suite.version()) && suite.usable_for_signature_algorithm(algorithm));
    if provider.cipher_suites.is_empty() {
        let key = settings.key.display();
        return Err(invalid(format!("no enabled cipher suite fits the enabled TLS versions and the key in {key}")));
    }
    // Otherwise a version without cipher suites would be negotiated, and the handshake would fail.
    let has_suites = |version: &&_| provider.cipher_suites.iter().any(|suite| suite.version() == *version);
    let versions: Vec<_> = versions.iter().copied().filter(has_suites).collect();

    let provider = Arc::new(provider);
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_protocol_versions(&versions).map_err(invalid)?;
    let builder = match &settings.clients {
        None => builder.with_no_client_auth(),
        Some(clients) => {
            let trusted = certificates(&clients.file)?;
            expiry.authorities = Some(FileExpiry::of(&clients.file, &in_use(&identity.cert, &trusted)));
            let verifier = ClientVerifier::new(root_store(&clients.file, trusted)?, clients, provider)?;
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.ignore_client_order = settings.honor_cipher_order;
    Ok((Arc::new(config), expiry))
}

/// The cryptography with these cipher suites, in this order.
fn provider(ciphers: &[String]) -> io::Result<CryptoProvider> {
    let mut provider = ring::default_provider();
    // rustls writes `TLS13_` where IANA has `TLS_`.
    let name = |suite: &SupportedCipherSuite| suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_");
    let find = |wanted: &String| {
        let suite = provider.cipher_suites.iter().find(|suite| name(suite) == *wanted);
        suite.copied().ok_or_else(|| invalid(format!("unsupported cipher suite {wanted}")))
    };
    if !ciphers.is_empty() {
        provider.cipher_suites = ciphers.iter().map(find).collect::<io::Result<_>>()?;
    }
    Ok(provider)
}
