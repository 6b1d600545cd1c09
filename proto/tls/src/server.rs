//! The TLS settings of a listener. Its files are read again when they change, so that a certificate
//! can be renewed without a restart. Open connections keep the old one.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::server::WebPkiClientVerifier;

use crate::{Changes, authorities, certificates, invalid, key};

/// What a listener shows its clients, and what it wants to see of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    /// The certificate, followed by those between it and its authority.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// Who has to have signed clients' certificates, if clients are asked for one.
    pub clients: Option<ClientAuthorities>,
}

/// Whose certificates clients may show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAuthorities {
    /// The file with the authorities.
    pub file: PathBuf,
    /// Whether clients without a certificate are turned away.
    pub required: bool,
}

/// The TLS side of a listener.
#[derive(Debug)]
pub struct Server {
    files: ServerFiles,
    changes: Changes,
    present: RwLock<Arc<ServerConfig>>,
}

impl Server {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is missing or invalid, or key and certificate do not match. The error names the file.
    pub fn new(files: ServerFiles) -> io::Result<Self> {
        let ServerFiles { certificate, key, clients } = &files;
        let authorities = clients.as_ref().map(|clients| &clients.file);
        let changes = Changes::of([certificate, key].into_iter().chain(authorities).cloned());
        let present = RwLock::new(Arc::new(read(&files)?));
        Ok(Self { files, changes, present })
    }

    /// Does handshakes with the present files.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(Arc::clone(&self.present.read().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Reads the files again whenever they change. If they are invalid, this is logged and the
    /// present certificate stays.
    pub async fn follow(&self) {
        loop {
            self.changes.next().await;
            let file = self.files.certificate.display();
            match read(&self.files) {
                Ok(config) => {
                    *self.present.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
                    tracing::info!(%file, "reloaded the TLS certificate");
                }
                Err(error) => tracing::warn!(%error, "cannot load the changed TLS files; keeping the previous ones"),
            }
        }
    }
}

fn read(files: &ServerFiles) -> io::Result<ServerConfig> {
    let ServerFiles { certificate, key: key_file, clients } = files;
    let provider = Arc::new(ring::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(invalid)?;
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(clients) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(authorities(&clients.file)?), provider);
            let verifier = if clients.required { verifier } else { verifier.allow_unauthenticated() };
            builder.with_client_cert_verifier(verifier.build().map_err(invalid)?)
        }
    };
    let pair = builder.with_single_cert(certificates(certificate)?, key(key_file)?);
    pair.map_err(|error| invalid(format!("{} and {}: {error}", certificate.display(), key_file.display())))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::{Duration, SystemTime};

    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::ClientConfig;
    use tokio_rustls::rustls::pki_types::ServerName;

    use super::*;

    /// Writes a new certificate, as if so many seconds later than now.
    fn write(files: &ServerFiles, later: u64) {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&files.certificate, made.cert.pem()).unwrap();
        std::fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
        let file = std::fs::File::options().write(true).open(&files.certificate).unwrap();
        file.set_modified(SystemTime::now() + Duration::from_secs(later)).unwrap();
    }

    /// Whether a client believes the server that trusts the certificate in this file.
    async fn is_believed(server: &Server, trusted: &ServerFiles) -> bool {
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(authorities(&trusted.certificate).unwrap())
            .with_no_client_auth();
        let (near, far) = tokio::io::duplex(1 << 16);
        let name = ServerName::try_from("localhost").unwrap();
        let connector = TlsConnector::from(Arc::new(config));
        let (client, _) = tokio::join!(connector.connect(name, near), server.acceptor().accept(far));
        client.is_ok()
    }

    #[tokio::test]
    async fn a_renewed_certificate_is_shown_without_a_restart_and_a_broken_one_never() {
        let folder = tempfile::tempdir().unwrap();
        let files = |name: &str| ServerFiles {
            certificate: folder.path().join(format!("{name}.pem")),
            key: folder.path().join(format!("{name}.key")),
            clients: None,
        };
        let (own, other) = (files("own"), files("other"));
        let missing = Server::new(own.clone()).unwrap_err().to_string();
        assert!(missing.contains("own.pem"), "{missing}");
        write(&own, 0);
        write(&other, 0);
        let server = Server::new(own.clone()).unwrap();
        assert!(is_believed(&server, &own).await && !is_believed(&server, &other).await);
        tokio::time::pause();
        let renewed = async {
            for later in [10, 20] {
                write(&own, later);
                tokio::time::sleep(Duration::from_secs(10)).await;
                assert!(is_believed(&server, &own).await);
            }
            std::fs::copy(&own.certificate, &other.certificate).unwrap();
            std::fs::write(&own.certificate, "broken").unwrap();
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert!(is_believed(&server, &other).await, "the one before");
        };
        tokio::select! {
            () = renewed => {}
            () = server.follow() => {}
        }
    }
}
