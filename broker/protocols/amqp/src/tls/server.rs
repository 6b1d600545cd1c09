//! The handshake with clients that encrypt: who they are by their certificate, and what was agreed.

use std::io;

use tokio::net::TcpStream;
use tokio_rustls::rustls::{ProtocolVersion, ServerConnection};
use warren_broker::clients::Encryption;
use warren_config::{ClientCertificates, LoginFrom, TlsConfig};
use warren_tls::{ClientAuthorities, ServerFiles};

use super::login;
use super::stream::Stream;

/// A client with an encrypted connection.
#[derive(Debug)]
pub struct Secured {
    /// The connection.
    pub stream: Stream,
    /// The user that the client's certificate stands for, if it showed a valid one.
    pub certified: Option<String>,
    /// The negotiated protocol and cipher.
    pub encryption: Encryption,
}

/// The TLS side of a listener.
#[derive(Debug)]
pub struct Server {
    settings: warren_tls::Server,
    login_from: LoginFrom,
}

impl Server {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is missing or invalid, or key and certificate do not match. The error names the file.
    pub fn new(told: TlsConfig) -> io::Result<Self> {
        let (Some(certificate), Some(key)) = (told.certificate, told.key) else {
            return Err(warren_tls::invalid("tls.certificate and tls.key are required"));
        };
        let clients = match told.client_certificates {
            ClientCertificates::Ignored => None,
            asked => {
                told.authorities.map(|file| ClientAuthorities { file, required: asked == ClientCertificates::Required })
            }
        };
        let settings = warren_tls::Server::new(ServerFiles { certificate, key, clients })?;
        Ok(Self { settings, login_from: told.login_from })
    }

    /// Does the TLS handshake with a client.
    ///
    /// # Errors
    /// The client went away, does not speak TLS, or has an invalid certificate.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Secured> {
        let stream = self.settings.acceptor().accept(stream).await?;
        let (_, connection) = stream.get_ref();
        let shown = connection.peer_certificates().and_then(|chain| chain.first());
        let certified = shown.and_then(|certificate| login::user(certificate, self.login_from));
        let encryption = encryption(connection);
        Ok(Secured { stream: Stream(stream), certified, encryption })
    }

    /// Reads the files again whenever they change.
    pub async fn follow(&self) {
        self.settings.follow().await;
    }
}

/// What a connection has negotiated, with RabbitMQ's names.
fn encryption(connection: &ServerConnection) -> Encryption {
    let protocol = match connection.protocol_version() {
        Some(ProtocolVersion::TLSv1_3) => "tlsv1.3",
        _ => "tlsv1.2",
    };
    let suite = connection.negotiated_cipher_suite().and_then(|suite| suite.suite().as_str());
    // `TLS13_AES_256_GCM_SHA384` and `TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384`.
    let cipher = suite.map(|suite| suite.rsplit("WITH_").next().unwrap_or(suite).trim_start_matches("TLS13_"));
    let cipher = cipher.and_then(|cipher| cipher.rsplit_once('_')).map_or("", |(cipher, _)| cipher);
    Encryption { protocol: protocol.to_owned(), cipher: cipher.to_ascii_lowercase() }
}
