//! A client's transport: TCP, TLS, or a socket pair within this process.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use warren_amqp::uri::{self, TlsOptions, Uri};
use warren_tls::AnyName;

/// A connected stream.
#[derive(Debug)]
pub enum Transport {
    /// Plain TCP.
    Tcp(TcpStream),
    /// TLS over TCP.
    Tls(Box<TlsStream<TcpStream>>),
    /// A socket pair to the broker in this process.
    Local(UnixStream),
}

impl Transport {
    /// Connects to the address of the URI.
    ///
    /// # Errors
    /// The connection or its TLS handshake has failed.
    pub async fn connect(uri: &Uri) -> io::Result<Self> {
        if uri.is_local() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the URI has no host"));
        }
        let stream = TcpStream::connect(&uri.authority).await?;
        stream.set_nodelay(true)?;
        let Some(options) = &uri.tls else { return Ok(Self::Tcp(stream)) };
        let name = match &options.server_name {
            uri::ServerName::Is(name) => name.clone(),
            uri::ServerName::Host | uri::ServerName::Any => uri.host().to_owned(),
        };
        let name = ServerName::try_from(name).map_err(warren_tls::invalid)?;
        let stream = TlsConnector::from(Arc::new(config(options)?)).connect(name, stream).await;
        let stream = stream.map_err(|error| io::Error::new(error.kind(), warren_tls::explain(error)))?;
        Ok(Self::Tls(Box::new(stream)))
    }

    fn stream(self: Pin<&mut Self>) -> Pin<&mut dyn Stream> {
        let stream: &mut dyn Stream = match self.get_mut() {
            Self::Tcp(stream) => stream,
            Self::Tls(stream) => stream,
            Self::Local(stream) => stream,
        };
        Pin::new(stream)
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

impl AsyncRead for Transport {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Transport {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(cx, slices)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}

fn config(options: &TlsOptions) -> io::Result<ClientConfig> {
    let provider = Arc::new(ring::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(warren_tls::invalid)?;
    let any_name = options.server_name == uri::ServerName::Any;
    let builder = if options.verify && !any_name {
        builder.with_root_certificates(authorities(options)?)
    } else {
        let roots = options.verify.then(|| authorities(options)).transpose()?;
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyName::new(roots, provider)?))
    };
    let mut config = match &options.identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let password = options.key_password.as_ref().map(|password| password.0.as_str());
            let identity = warren_tls::identity(certificate, key, password)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
    };
    config.enable_sni = !any_name;
    Ok(config)
}

fn authorities(options: &TlsOptions) -> io::Result<RootCertStore> {
    match &options.authorities {
        Some(file) => warren_tls::authorities(file),
        None => warren_tls::authorities(warren_tls::system_authorities()?),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

    use super::*;

    #[tokio::test]
    async fn each_option_skips_only_its_own_check() {
        let directory = tempfile::tempdir().unwrap();
        let [own, foreign] = ["own", "foreign"].map(|name| {
            let certified = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
            std::fs::write(directory.path().join(name), certified.cert.pem()).unwrap();
            (certified, directory.path().join(name))
        });
        let key = PrivatePkcs8KeyDer::from(own.0.signing_key.serialize_der());
        let builder = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = builder.with_single_cert(vec![own.0.cert.der().clone()], key.into()).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (trusted, option, is_accepted) in [
            (&own.1, "server_name_indication=own", true),
            (&own.1, "server_name_indication=other", false),
            (&own.1, "server_name_indication=disable", true),
            (&foreign.1, "server_name_indication=own", false),
            (&foreign.1, "server_name_indication=disable", false),
            (&foreign.1, "verify=verify_none", true),
        ] {
            let uri = format!("amqps://{}?cacertfile={}&{option}", listener.local_addr().unwrap(), trusted.display());
            let server = async { acceptor.accept(listener.accept().await?.0).await?.write_u8(7).await };
            let client = async { Transport::connect(&uri.parse().unwrap()).await?.read_u8().await };
            let (_, read) = tokio::join!(server, client);
            assert_eq!(read.as_ref().ok(), is_accepted.then_some(&7), "{uri}: {read:?}");
        }
    }

    #[tokio::test]
    async fn encrypted_keys_and_v1_certificates_connect() {
        let fixtures = "../../security/tls/fixtures";
        let file = |name: &str| format!("{fixtures}/{name}").into();
        let server = warren_tls::Server::new(warren_tls::ServerSettings {
            certificate: file("v1.pem"),
            key: file("leaf.key"),
            clients: Some(warren_tls::ClientAuthorities { file: file("root.pem"), required: true, depth: None }),
            ..Default::default()
        });
        let acceptor = server.unwrap().acceptor();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let files =
            format!("cacertfile={fixtures}/root.pem&certfile={fixtures}/v1.pem&keyfile={fixtures}/pkcs8-aes.key");
        for (options, cause) in [
            ("password=sesame&verify=verify_none", None),
            ("password=sesame", Some("X.509 v1")),
            ("verify=verify_none", Some("no password is set")),
        ] {
            let uri = format!("amqps://{}?{files}&{options}", listener.local_addr().unwrap());
            let server = async { acceptor.accept(listener.accept().await?.0).await?.write_u8(7).await };
            let client = async { Transport::connect(&uri.parse().unwrap()).await?.read_u8().await };
            match (tokio::join!(server, client).1, cause) {
                (Err(error), Some(cause)) => assert!(error.to_string().contains(cause), "{error}"),
                (read, cause) => assert_eq!((read.unwrap(), cause), (7, None)),
            }
        }
    }
}
