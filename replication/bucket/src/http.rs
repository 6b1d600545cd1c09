//! The HTTP client for `object_store`, whose own client would add `reqwest` and a second TLS provider.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::{StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{self, Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::ServerName;
use tower::ServiceExt;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Amazon S3 closes idle connections after about 20 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Each connection keeps a read buffer of up to 400 KiB.
const MAX_IDLE_CONNECTIONS: usize = 32;
const MAX_ERROR_BYTES: usize = 64 << 10;
/// Far more than a page of 1,000 keys.
const MAX_LISTING_BYTES: usize = 16 << 20;

/// Creates the clients for the bucket and for the platform's credentials.
#[derive(Debug)]
pub(crate) struct Connector {
    pub(crate) ca_file: Option<PathBuf>,
}

impl Connector {
    fn tls(&self) -> io::Result<TlsConnector> {
        let authorities = match &self.ca_file {
            Some(path) => path,
            None => warren_tls::system_authorities()?,
        };
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(warren_tls::invalid)?
            .with_root_certificates(warren_tls::authorities(authorities)?);
        Ok(Arc::new(config.with_no_client_auth()).into())
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_plaintext = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        // A plaintext endpoint works on a system without CA certificates.
        let tls = if allows_plaintext { self.tls().ok() } else { Some(self.tls().map_err(store_error)?) };
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
            .build(Dialer { tls, allows_plaintext });
        Ok(HttpClient::new(Service(client)))
    }
}

pub(crate) fn store_error(error: io::Error) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: error.into() }
}

#[derive(Debug)]
struct Service(Client<Dialer, HttpRequestBody>);

impl HttpService for Service {
    fn call<'a, 'future>(&'a self, request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
    {
        Box::pin(async move {
            let expected = Expected::of(&request);
            let response = self.0.request(request).await.map_err(|error| http_error(&error))?;
            let (head, body) = response.into_parts();
            let body = if head.status.is_success() && expected == Expected::Listing {
                read_listing(body).await?.into()
            } else if head.status.is_success() {
                HttpResponseBody::new(body.map_err(|error| http_error(&error)))
            } else {
                let body = Limited::new(body, MAX_ERROR_BYTES).collect().await.unwrap_or_default().to_bytes();
                let code = ErrorCode::of(&String::from_utf8_lossy(&body));
                // `object_store` takes every 404 for an absent object, even that of a missing bucket or of a proxy.
                if head.status == StatusCode::NOT_FOUND && code != ErrorCode::NoSuchKey {
                    return Err(HttpError::new_boxed(
                        HttpErrorKind::Unknown,
                        format!("{}: {code}", head.status).into(),
                    ));
                }
                code.to_string().into()
            };
            Ok(HttpResponse::from_parts(head, body))
        })
    }
}

/// The kind of response that a request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Listing,
    Other,
}

impl Expected {
    /// `object_store` does not pass its operation to the client, so only the query identifies a listing.
    fn of(request: &HttpRequest) -> Self {
        match request.uri().query() {
            Some(query) if query.contains("list-type=") => Self::Listing,
            _ => Self::Other,
        }
    }
}

/// `object_store` would take any other XML document, such as a proxy's maintenance page, for an empty listing. That
/// would rewind archives, and report their objects as lost.
async fn read_listing(body: Incoming) -> Result<Bytes, HttpError> {
    let body = Limited::new(body, MAX_LISTING_BYTES).collect().await.map_err(|error| http_error(&*error))?.to_bytes();
    let document = str::from_utf8(&body).unwrap_or_default();
    // Clients ignore the name of the root element, so a compatible service may have another one.
    let is_listing = document.contains("ListBucketResult") || document.contains("IsTruncated>");
    if !is_listing {
        return Err(http_error(&io::Error::other("the response is not an S3 listing")));
    }
    Ok(body)
}

/// The code in an S3 error document. The rest must not be logged, because it may repeat the key ID and session token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ErrorCode {
    /// The only evidence that an object is absent.
    #[error("NoSuchKey")]
    NoSuchKey,
    #[error("{0}")]
    Other(String),
    #[error("no S3 error code")]
    Absent,
}

impl ErrorCode {
    /// The only place that classifies an error by text. The status 404 does not distinguish an absent object from an
    /// absent bucket, and `object_store` does not parse the error document.
    fn of(document: &str) -> Self {
        let is_plain = |code: &str| code.len() <= 64 && code.chars().all(|c| c.is_ascii_alphanumeric() || c == '.');
        match document.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")) {
            Some(("NoSuchKey", _)) => Self::NoSuchKey,
            Some((code, _)) if is_plain(code) => Self::Other(code.to_owned()),
            _ => Self::Absent,
        }
    }
}

/// All requests are idempotent, so every error is of a kind that `object_store` retries.
fn http_error(error: &(dyn Error + 'static)) -> HttpError {
    let cause = std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error);
    HttpError::new_boxed(HttpErrorKind::Request, warren_tls::explain(cause).into())
}

trait Stream: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

impl Connection for Pin<Box<dyn Stream>> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Clone)]
struct Dialer {
    tls: Option<TlsConnector>,
    allows_plaintext: bool,
}

impl Dialer {
    async fn dial(self, uri: Uri) -> io::Result<Pin<Box<dyn Stream>>> {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let stream = tcp.oneshot(uri.clone()).await.map_err(io::Error::other)?.into_inner();
        if self.allows_plaintext && uri.scheme_str() == Some("http") {
            return Ok(Box::pin(stream));
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(warren_tls::invalid)?;
        let tls = self.tls.ok_or_else(|| warren_tls::invalid("no CA certificates found on this system"))?;
        Ok(Box::pin(tokio::time::timeout(CONNECT_TIMEOUT, tls.connect(name, stream)).await??))
    }
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Pin<Box<dyn Stream>>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let stream = self.clone().dial(uri);
        Box::pin(async { stream.await.map(TokioIo::new) })
    }
}
