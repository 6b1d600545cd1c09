//! A client for a node's management API, as the `warren` commands use it.

use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use ureq::http::{Request, Response};
use ureq::{Agent, AsSendBody, SendBody};
use warren_config::Secret;

use crate::listener::SILENCE;
use crate::model::{ErrorBody, WARREN_JSON};

/// The longest accepted response, about twice that of a cluster with a million queues.
const LONGEST: u64 = 1 << 30;

/// A standby site asks another node when one has sent nothing for so long.
const STALLED: Duration = Duration::from_secs(10);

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
        /// What went wrong.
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
        /// What is wrong with it.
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
    /// `Err` says why there can be no TLS.
    agent: Result<Agent, String>,
    base: String,
    authorization: Secret,
}

impl Client {
    /// Creates a client for this node; nothing is sent yet.
    #[must_use]
    pub fn new(target: impl Into<Target>) -> Self {
        Self::impatient(target, Duration::from_secs(60))
    }

    /// Like [`Client::new`], but waits for no response longer than `patience`.
    #[must_use]
    pub fn impatient(target: impl Into<Target>, patience: Duration) -> Self {
        let target = target.into();
        let base = target.node.trim_end_matches('/');
        let base = if base.contains("://") { base.to_owned() } else { format!("http://{base}") };
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_connect(Some(patience.min(Duration::from_secs(5))))
            .timeout_global(Some(patience))
            // The password is for this address only.
            .max_redirects(0);
        let agent = match base.starts_with("https:") {
            true => warren_tls::https(target.authorities.as_deref()).map(|tls| config.tls_config(tls)),
            false => Ok(config),
        };
        let agent = agent.map(|config| config.build().new_agent()).map_err(|error| error.to_string());
        let secret = STANDARD.encode(format!("{}:{}", target.username, target.password.expose()));
        Self { agent, base, authorization: format!("Basic {secret}").into() }
    }

    /// `GET` a path with query parameters.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn get<T: DeserializeOwned>(&self, path: &str, query: &[(&str, &str)]) -> Result<T, ClientError> {
        self.call("GET", path, query, None::<&()>)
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

    /// `DELETE` a connection, and tell its client the reason.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn delete_because(&self, path: &str, reason: &str) -> Result<(), ClientError> {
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
        read(self.run(method, &url, body, Pace::Usual)?, &url)
    }

    /// `GET` a path, and read the answer as it comes. It may take as long as it wants.
    ///
    /// # Errors
    /// If the node does not answer, or refuses the request.
    pub fn stream(&self, path: &str, query: &[(&str, &str)]) -> Result<impl Read + use<>, ClientError> {
        let url = self.url(path, query);
        let answer = self.run("GET", &url, (), Pace::Leisurely(SILENCE))?;
        match answer.status().is_success() {
            true => Ok(answer.into_body().into_reader()),
            false => Err(refused(answer, &url)),
        }
    }

    /// `POST` octets as they come. That may take as long as it wants.
    ///
    /// # Errors
    /// If the node does not answer, refuses the request, or responds in another format.
    pub fn post_stream<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, &str)],
        mut octets: impl Read,
    ) -> Result<T, ClientError> {
        let url = self.url(path, query);
        let body = SendBody::from_reader(&mut octets);
        read(self.run("POST", &url, body, Pace::Leisurely(SILENCE))?, &url)
    }

    /// `POST` octets, and return those of the answer.
    pub(crate) fn exchange(&self, path: &str, octets: &[u8]) -> Result<Vec<u8>, ClientError> {
        let url = self.url(path, &[]);
        let mut answer = self.run("POST", &url, octets, Pace::Leisurely(STALLED))?;
        if !answer.status().is_success() {
            return Err(refused(answer, &url));
        }
        answer.body_mut().with_config().limit(LONGEST).read_to_vec().map_err(|error| unreachable(&url, &error))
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
        pace: Pace,
    ) -> Result<Response<ureq::Body>, ClientError> {
        let agent = self.agent.as_ref().map_err(|reason| unreachable(url, reason))?;
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header("authorization", self.authorization.expose())
            .header("content-type", "application/json")
            .header("accept", format!("{WARREN_JSON}, application/json"));
        let request = request.body(body).map_err(|error| unreachable(url, &error))?;
        let answer = match pace {
            Pace::Usual => agent.run(request),
            Pace::Leisurely(silence) => {
                let unlimited = agent.configure_request(request).timeout_global(None);
                agent.run(unlimited.timeout_per_read(Some(silence)).build())
            }
        };
        answer.map_err(|error| unreachable(url, &error))
    }
}

/// How long an answer may take.
#[derive(Clone, Copy)]
enum Pace {
    /// As long as the client is patient.
    Usual,
    /// As long as it wants, unless nothing comes for so long.
    Leisurely(Duration),
}

fn unreachable(url: &str, error: &impl ToString) -> ClientError {
    ClientError::Unreachable { url: url.to_owned(), reason: error.to_string() }
}

fn read<T: DeserializeOwned>(mut answer: Response<ureq::Body>, url: &str) -> Result<T, ClientError> {
    if !answer.status().is_success() {
        return Err(refused(answer, url));
    }
    let body = answer.body_mut().with_config().limit(LONGEST);
    let text = body.read_to_string().map_err(|error| unreachable(url, &error))?;
    let text = if text.is_empty() { "null" } else { &text };
    serde_json::from_str(text).map_err(|error| ClientError::Strange { url: url.to_owned(), reason: error.to_string() })
}

fn refused(mut answer: Response<ureq::Body>, url: &str) -> ClientError {
    let status = answer.status();
    let text = match answer.body_mut().with_config().limit(LONGEST).read_to_string() {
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

/// Percent-encodes a text for a URL.
#[must_use]
pub fn encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => encoded.push(char::from(byte)),
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{Read, Write};

    use super::{Client, Secret, Target};

    /// Definitions with a hundred thousand queues are that long.
    #[test]
    fn an_answer_may_be_long() {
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
        let answer: String = Client::new(target).get("/api/definitions", &[]).unwrap();
        assert_eq!(answer.len(), 11 << 20);
        answering.join().unwrap();
    }

    #[test]
    fn names_survive_urls() {
        assert_eq!(super::encode("/"), "%2F");
        assert_eq!(super::encode("a b+ü"), "a%20b%2B%C3%BC");
    }
}
