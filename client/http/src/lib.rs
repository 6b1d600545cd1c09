//! A blocking client for the HTTP API, and the JSON types that it shares with the server.

pub mod model;
mod socket;

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use ureq::http::{Request, Response};
use ureq::{Agent, AsSendBody, SendBody};
use warren_config::Secret;

use crate::model::{ErrorBody, WARREN_JSON};
pub use crate::socket::{ControlStream, MAX_SOCKET_PATH, connect_socket};

/// The server closes a connection, and the client aborts a stream, after this long without traffic.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The longest accepted response, about twice that of a cluster with a million queues.
const MAX_RESPONSE_BYTES: u64 = 1 << 30;

/// The read timeout of [`Client::post_bytes`]. It is short, so that the caller can try another node.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The node to connect to, and the login.
#[derive(Clone, Debug)]
pub struct Target {
    /// The address of any node of the cluster: `http://…` or `https://…`.
    pub node: String,
    /// The file with the authorities that may have signed the node's certificate; `None` means those
    /// of the system.
    pub authorities: Option<PathBuf>,
    /// The user to log in as.
    pub username: String,
    /// The user's password.
    pub password: Secret,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The node did not answer.
    #[error("no response from {url}: {reason}. Is the node running, and is this its HTTP address?")]
    Unreachable {
        /// The requested URL.
        url: String,
        /// The cause.
        reason: String,
    },
    /// The node refused the request.
    #[error("{reason}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The node's reason.
        reason: String,
    },
    /// The response is not in this API's format.
    #[error("unexpected response from {url}, which may not be a Warren node: {reason}")]
    Strange {
        /// The requested URL.
        url: String,
        /// The cause.
        reason: String,
    },
}

impl ClientError {
    /// The HTTP status, if the node refused the request.
    #[must_use]
    pub const fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }
}

/// A client of one node's management API.
#[derive(Debug)]
pub struct Client {
    /// `Err` holds the TLS setup error, which every request then reports.
    agent: io::Result<Agent>,
    base: String,
    authorization: Secret,
}

impl Client {
    /// Creates a client for this node; nothing is sent yet.
    #[must_use]
    pub fn new(target: impl Into<Target>) -> Self {
        Self::with_timeout(target, Duration::from_secs(60))
    }

    /// Like [`Client::new`], with a timeout for each request.
    #[must_use]
    pub fn with_timeout(target: impl Into<Target>, timeout: Duration) -> Self {
        let target = target.into();
        let base = target.node.trim_end_matches('/');
        let base = if base.contains("://") { base.to_owned() } else { format!("http://{base}") };
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_connect(Some(timeout.min(Duration::from_secs(5))))
            .timeout_global(Some(timeout))
            .proxy(warren_tls::proxy(&base))
            // The password is for this address only.
            .max_redirects(0);
        let agent = match base.starts_with("https:") {
            true => warren_tls::https(target.authorities.as_deref()).map(|tls| config.tls_config(tls)),
            false => Ok(config),
        };
        let agent = agent.map(|config| config.build().new_agent());
        let secret = STANDARD.encode(format!("{}:{}", target.username, target.password.expose()));
        Self { agent, base, authorization: format!("Basic {secret}").into() }
    }

    /// Creates a client for the control socket of a node on this machine, which needs no login.
    #[must_use]
    pub fn over_socket(path: &Path, timeout: Duration) -> Self {
        let path = path.to_owned();
        Self::over(move || Ok(Box::new(connect_socket(&path)?)), timeout)
    }

    /// Creates a client that sends each request over a new connection from `dial`, without a login.
    #[must_use]
    pub fn over(
        dial: impl Fn() -> io::Result<Box<dyn ControlStream>> + Send + Sync + 'static,
        timeout: Duration,
    ) -> Self {
        let config = Agent::config_builder().http_status_as_error(false).timeout_global(Some(timeout));
        let agent = socket::agent(config.max_redirects(0).proxy(None).build(), socket::Dial(Box::new(dial)));
        Self { agent: Ok(agent), base: "http://localhost".to_owned(), authorization: Secret::default() }
    }

    /// `GET` a path with query parameters.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn get<T: DeserializeOwned>(&self, path: &str, query: &[(&str, &str)]) -> Result<T, ClientError> {
        self.call("GET", path, query, None::<&()>)
    }

    /// `GET` a health check. The response of a failed check, with status 503, is returned like that of a passed one.
    ///
    /// # Errors
    /// See [`Self::get`].
    pub fn check<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        let url = self.url(path, &[]);
        let mut response = self.run("GET", &url, (), Timeout::Total)?;
        if response.status() == ureq::http::StatusCode::SERVICE_UNAVAILABLE {
            *response.status_mut() = ureq::http::StatusCode::OK;
        }
        read(response, &url)
    }

    /// `PUT` a body to a path.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn put<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.call("PUT", path, &[], Some(body))
    }

    /// `POST` a body to a path.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.call("POST", path, &[], Some(body))
    }

    /// `POST` a JSON text unchanged, so that the response can refer to its lines.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn post_text<T: DeserializeOwned>(&self, path: &str, text: String) -> Result<T, ClientError> {
        self.send("POST", path, &[], text.into_bytes())
    }

    /// `DELETE` a path.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn delete<T: DeserializeOwned>(&self, path: &str, query: &[(&str, &str)]) -> Result<T, ClientError> {
        self.call("DELETE", path, query, None::<&()>)
    }

    /// `DELETE` a connection, with a reason that is sent to its client.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn delete_with_reason(&self, path: &str, reason: &str) -> Result<(), ClientError> {
        self.send("DELETE", path, &[("reason", reason)], Vec::new())
    }

    fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        query: &[(&str, &str)],
        body: Option<&impl Serialize>,
    ) -> Result<T, ClientError> {
        let strange =
            |error: serde_json::Error| ClientError::Strange { url: path.to_owned(), reason: error.to_string() };
        let bytes = body.map(serde_json::to_vec).transpose().map_err(strange)?;
        self.send(method, path, query, bytes.unwrap_or_default())
    }

    fn send<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        query: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<T, ClientError> {
        let url = self.url(path, query);
        read(self.run(method, &url, body, Timeout::Total)?, &url)
    }

    /// `GET` a path and stream the response. Only [`IDLE_TIMEOUT`] applies.
    ///
    /// # Errors
    /// If the node does not answer, or refuses the request.
    pub fn stream(&self, path: &str, query: &[(&str, &str)]) -> Result<impl Read + use<>, ClientError> {
        let url = self.url(path, query);
        let response = self.run("GET", &url, (), Timeout::PerRead(IDLE_TIMEOUT))?;
        match response.status().is_success() {
            true => Ok(response.into_body().into_reader()),
            false => Err(refused(response, &url)),
        }
    }

    /// `POST` bytes and stream the response. Only [`IDLE_TIMEOUT`] applies.
    ///
    /// # Errors
    /// If the node does not answer, or refuses the request.
    pub fn post_for_stream(&self, path: &str, bytes: &[u8]) -> Result<impl Read + use<>, ClientError> {
        let url = self.url(path, &[]);
        let response = self.run("POST", &url, bytes, Timeout::PerRead(IDLE_TIMEOUT))?;
        match response.status().is_success() {
            true => Ok(response.into_body().into_reader()),
            false => Err(refused(response, &url)),
        }
    }

    /// `POST` a stream of bytes. Only [`IDLE_TIMEOUT`] applies.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn post_stream<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, &str)],
        mut bytes: impl Read,
    ) -> Result<T, ClientError> {
        let url = self.url(path, query);
        let body = SendBody::from_reader(&mut bytes);
        read(self.run("POST", &url, body, Timeout::PerRead(IDLE_TIMEOUT))?, &url)
    }

    /// `POST` bytes and return the bytes of the response.
    ///
    /// # Errors
    /// If the node does not answer, or refuses the request.
    pub fn post_bytes(&self, path: &str, bytes: &[u8]) -> Result<Vec<u8>, ClientError> {
        let url = self.url(path, &[]);
        let mut response = self.run("POST", &url, bytes, Timeout::PerRead(STALL_TIMEOUT))?;
        if !response.status().is_success() {
            return Err(refused(response, &url));
        }
        response
            .body_mut()
            .with_config()
            .limit(MAX_RESPONSE_BYTES)
            .read_to_vec()
            .map_err(|error| unreachable(&url, &error))
    }

    fn url(&self, path: &str, query: &[(&str, &str)]) -> String {
        let mut url = format!("{}{path}", self.base);
        for (index, (key, value)) in query.iter().enumerate() {
            url = format!("{url}{}{key}={}", if index == 0 { '?' } else { '&' }, encode(value));
        }
        url
    }

    fn run(
        &self,
        method: &str,
        url: &str,
        body: impl AsSendBody,
        timeout: Timeout,
    ) -> Result<Response<ureq::Body>, ClientError> {
        let agent = self.agent.as_ref().map_err(|reason| unreachable(url, reason))?;
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header("authorization", self.authorization.expose())
            .header("content-type", "application/json")
            .header("accept", format!("{WARREN_JSON}, application/json"));
        let request = request.body(body).map_err(|error| unreachable(url, &error))?;
        let response = match timeout {
            Timeout::Total => agent.run(request),
            Timeout::PerRead(timeout) => {
                let unlimited = agent.configure_request(request).timeout_global(None);
                agent.run(unlimited.timeout_per_read(Some(timeout)).build())
            }
        };
        response.map_err(|error| unreachable(url, &error))
    }
}

/// The timeout that applies to a request.
#[derive(Clone, Copy)]
enum Timeout {
    /// The client's timeout for the whole request.
    Total,
    /// A timeout for each read, and none for the whole request.
    PerRead(Duration),
}

fn unreachable(url: &str, error: &impl ToString) -> ClientError {
    ClientError::Unreachable { url: url.to_owned(), reason: warren_tls::explain(error.to_string()) }
}

fn read<T: DeserializeOwned>(mut response: Response<ureq::Body>, url: &str) -> Result<T, ClientError> {
    if !response.status().is_success() {
        return Err(refused(response, url));
    }
    let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES);
    let text = body.read_to_string().map_err(|error| unreachable(url, &error))?;
    let text = if text.is_empty() { "null" } else { &text };
    serde_json::from_str(text).map_err(|error| ClientError::Strange { url: url.to_owned(), reason: error.to_string() })
}

fn refused(mut response: Response<ureq::Body>, url: &str) -> ClientError {
    let status = response.status();
    let text = match response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_string() {
        Ok(text) => text,
        Err(error) => return unreachable(url, &error),
    };
    match serde_json::from_str::<ErrorBody>(&text) {
        Ok(ErrorBody { reason, detail, .. }) => {
            ClientError::Refused { status: status.as_u16(), reason: detail.unwrap_or(reason) }
        }
        Err(_) => ClientError::Strange { url: url.to_owned(), reason: format!("status {status}") },
    }
}

/// Percent-encodes a path segment or query value: everything except the unreserved characters of RFC 3986.
#[must_use]
pub fn encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{Read, Write};

    use super::{Client, Secret, Target};

    /// Definitions with a hundred thousand queues are that long.
    #[test]
    fn a_large_response_is_accepted() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let node = format!("http://{}", listener.local_addr().unwrap());
        let text = format!("\"{}\"", "x".repeat(11 << 20));
        let answering = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            // A small request arrives in one piece.
            let _ = stream.read(&mut [0; 4096]).unwrap();
            write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{text}", text.len()).unwrap();
        });
        let target = Target { node, authorities: None, username: String::new(), password: Secret::default() };
        let response: String = Client::new(target).get("/api/definitions", &[]).unwrap();
        assert_eq!(response.len(), 11 << 20);
        answering.join().unwrap();
    }

    #[test]
    fn reserved_characters_are_encoded() {
        assert_eq!(super::encode("/-_.~"), "%2F-_.~");
        assert_eq!(super::encode("a b+ü"), "a%20b%2B%C3%BC");
    }
}
