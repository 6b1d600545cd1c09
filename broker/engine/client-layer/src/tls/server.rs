//! The server's side of the TLS handshake.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::rustls::{ProtocolVersion, ServerConnection};
use warren_config::{ClientCertificates, LoginFrom, TlsConfig, TlsVersion};
use warren_tls::{ClientAuthorities, Password, ServerSettings};

use super::{stream, subject};
use crate::net::{Peer, Socket};
use crate::report::TlsInfo;

/// Loads the certificate, the key and the CAs for client certificates that a listener's options name.
///
/// # Errors
/// A file is missing or invalid, or key and certificate do not match. The error names the file.
pub fn load(config: TlsConfig) -> io::Result<warren_tls::Server> {
    let (Some(certificate), Some(key)) = (config.certificate, config.key) else {
        return Err(warren_tls::invalid("tls.certificate and tls.key are required"));
    };
    let authorities = config.authorities.clone().filter(|_| config.client_certificates != ClientCertificates::Ignored);
    let required = config.client_certificates == ClientCertificates::Required;
    let password = config.key_password.map(|password| Password::Text(password.expose().to_owned()));
    warren_tls::Server::new(ServerSettings {
        certificate,
        key,
        issuers: config.authorities,
        password: config.key_password_file.map(Password::File).or(password),
        clients: authorities.map(|file| ClientAuthorities { file, required, depth: config.depth }),
        without_tls12: !config.versions.contains(&TlsVersion::Tls12),
        without_tls13: !config.versions.contains(&TlsVersion::Tls13),
        ciphers: config.ciphers,
        honor_cipher_order: config.honor_cipher_order,
    })
}

/// The TLS side of a listener.
#[derive(Debug)]
pub struct Server {
    settings: Arc<warren_tls::Server>,
    login_from: LoginFrom,
    login_index: usize,
}

impl Server {
    /// Loads the listener's files.
    ///
    /// # Errors
    /// As [`load`].
    pub fn new(config: TlsConfig) -> io::Result<Self> {
        let login_from = config.login_from;
        let login_index = config.login_index;
        Ok(Self { settings: Arc::new(load(config)?), login_from, login_index })
    }

    /// The certificates and protocol settings in use.
    #[must_use]
    pub fn settings(&self) -> Arc<warren_tls::Server> {
        Arc::clone(&self.settings)
    }

    /// Performs the TLS handshake, and adds its results to the peer.
    pub(crate) async fn accept(&self, stream: TcpStream, peer: Peer) -> io::Result<(Socket, Peer)> {
        let stream = self.settings.acceptor().accept(stream).await?;
        let (_, connection) = stream.get_ref();
        let certificate = connection.peer_certificates().and_then(|chain| chain.first());
        let certificate_user =
            certificate.and_then(|certificate| subject::user(certificate, self.login_from, self.login_index));
        let peer = Peer { tls: Some(negotiated(connection)), certificate_user, ..peer };
        Ok((stream::split(stream), peer))
    }

    /// Reloads the files whenever they change.
    pub(crate) async fn reload_on_change(&self) {
        self.settings.follow().await;
    }
}

/// The negotiated parameters, with RabbitMQ's names.
fn negotiated(connection: &ServerConnection) -> TlsInfo {
    let protocol = match connection.protocol_version() {
        Some(ProtocolVersion::TLSv1_3) => "tlsv1.3",
        _ => "tlsv1.2",
    };
    let suite = connection.negotiated_cipher_suite().and_then(|suite| suite.suite().as_str());
    // `TLS13_AES_256_GCM_SHA384` and `TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384`.
    let cipher = suite.map(|suite| suite.rsplit("WITH_").next().unwrap_or(suite).trim_start_matches("TLS13_"));
    let cipher = cipher.and_then(|cipher| cipher.rsplit_once('_')).map_or("", |(cipher, _)| cipher);
    TlsInfo { protocol: protocol.to_owned(), cipher: cipher.to_ascii_lowercase() }
}
