//! The HTTP request that opens a WebSocket connection.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The maximum size of an upgrade request, in bytes. Browsers include their cookies.
pub const MAX_REQUEST_SIZE: usize = 32 << 10;
const MAX_HEADERS: usize = 100;
/// The constant that RFC 6455 appends to the client's key.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The requests that a listener accepts, and its framing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The request path. A query string is ignored.
    pub path: String,
    /// The subprotocols in order of preference. A client that offers none is accepted.
    pub subprotocols: &'static [&'static str],
    /// The origins whose pages may connect; `*` allows all. A request without `Origin` is not from a browser, and is
    /// always accepted.
    pub origins: Vec<String>,
    /// The maximum payload of a client's frame, in bytes.
    pub max_frame_size: u64,
    /// Whether clients may send text frames.
    pub accepts_text: bool,
    /// Whether output that is valid UTF-8 is sent as text messages. All other output is binary.
    pub prefers_text: bool,
}

/// Why an upgrade request is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// The request is not a valid upgrade.
    #[error("invalid WebSocket request: {0}")]
    Invalid(&'static str),
    /// The request exceeds [`MAX_REQUEST_SIZE`] or has too many headers.
    #[error("the request is larger than {MAX_REQUEST_SIZE} bytes or has more than {MAX_HEADERS} headers")]
    TooLarge,
    /// The request names another path.
    #[error("the WebSocket endpoint is {0}")]
    NotFound(String),
    /// The request is plain HTTP, or asks for another version of WebSocket.
    #[error("this port serves only WebSocket, version 13")]
    UpgradeRequired,
    /// The page's origin is not in the allow-list.
    #[error("the origin {0:?} is not allowed")]
    Origin(String),
    /// The client offers subprotocols, but none of the listener's.
    #[error("the supported subprotocols are {}", .0.join(", "))]
    Subprotocol(&'static [&'static str]),
}

impl UpgradeError {
    /// The HTTP response that rejects the request.
    #[must_use]
    pub fn response(&self) -> String {
        let status = match self {
            Self::Invalid(_) | Self::Subprotocol(_) => "400 Bad Request",
            Self::Origin(_) => "403 Forbidden",
            Self::NotFound(_) => "404 Not Found",
            Self::UpgradeRequired => "426 Upgrade Required\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13",
            Self::TooLarge => "431 Request Header Fields Too Large",
        };
        let body = format!("{self}\n");
        format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Type: text/plain; charset=utf-8\r\n\
             X-Content-Type-Options: nosniff\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    }
}

impl Endpoint {
    /// Checks the bytes that a client has sent so far. Returns the HTTP response that accepts the upgrade, or `None` if
    /// the request is incomplete.
    ///
    /// # Errors
    /// See [`UpgradeError`].
    pub fn accept(&self, input: &[u8]) -> Result<Option<String>, UpgradeError> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(input) {
            Ok(httparse::Status::Complete(size)) if size == input.len() => self.respond(&request).map(Some),
            Ok(httparse::Status::Complete(_)) => Err(UpgradeError::Invalid("data before the response")),
            Ok(httparse::Status::Partial) if input.len() < MAX_REQUEST_SIZE => Ok(None),
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => Err(UpgradeError::TooLarge),
            Err(_) => Err(UpgradeError::Invalid("not an HTTP request")),
        }
    }

    fn respond(&self, request: &httparse::Request<'_, '_>) -> Result<String, UpgradeError> {
        let values = |name: &'static str| {
            let named = request.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
            named.map(|header| header.value)
        };
        let tokens = |name| values(name).flat_map(|value| value.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
        let has = |name, token: &str| tokens(name).any(|found| found.eq_ignore_ascii_case(token.as_bytes()));

        if request.path.and_then(|target| target.split('?').next()) != Some(&self.path) {
            return Err(UpgradeError::NotFound(self.path.clone()));
        }
        if request.method != Some("GET") || request.version != Some(1) {
            return Err(UpgradeError::Invalid("expected GET with HTTP/1.1"));
        }
        if !(has("upgrade", "websocket") && has("connection", "upgrade") && has("sec-websocket-version", "13")) {
            return Err(UpgradeError::UpgradeRequired);
        }
        let key = values("sec-websocket-key").find(|key| BASE64_STANDARD.decode(key).is_ok_and(|key| key.len() == 16));
        let key = key.ok_or(UpgradeError::Invalid("Sec-WebSocket-Key is not 16 bytes in Base64"))?;
        if let Some(origin) = values("origin").find(|origin| !self.allows(origin)) {
            return Err(UpgradeError::Origin(String::from_utf8_lossy(origin).chars().take(100).collect()));
        }
        let offered = || tokens("sec-websocket-protocol").filter(|token| !token.is_empty());
        let subprotocol = match self.subprotocols.iter().find(|name| offered().any(|token| token == name.as_bytes())) {
            Some(name) => format!("Sec-WebSocket-Protocol: {name}\r\n"),
            None if offered().next().is_none() => String::new(),
            None => return Err(UpgradeError::Subprotocol(self.subprotocols)),
        };
        let proof = BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX.as_bytes()].concat()));
        Ok(format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Accept: {proof}\r\n{subprotocol}\r\n"
        ))
    }

    fn allows(&self, origin: &[u8]) -> bool {
        self.origins.iter().any(|allowed| allowed == "*" || allowed.as_bytes().eq_ignore_ascii_case(origin))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const REQUEST: &str = "GET /ws?token=1 HTTP/1.1\r\nHost: broker\r\nUpgrade: WebSocket\r\n\
        Connection: keep-alive, Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

    fn accept(request: &str) -> Result<Option<String>, UpgradeError> {
        let path = "/ws".to_owned();
        let origins = vec!["https://app.example".to_owned()];
        Endpoint {
            path,
            subprotocols: &["b", "a"],
            origins,
            max_frame_size: 1,
            accepts_text: false,
            prefers_text: false,
        }
        .accept(request.as_bytes())
    }

    fn status(request: &str) -> String {
        accept(request).map_or_else(|error| error.response(), Option::unwrap)[9..12].to_owned()
    }

    #[test]
    fn the_response_proves_the_key_and_selects_the_preferred_subprotocol() {
        assert_eq!(accept(REQUEST), Ok(None));
        let response = accept(&format!("{REQUEST}Sec-WebSocket-Protocol: a, c, b\r\n\r\n")).unwrap().unwrap();
        assert!(response.ends_with("Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\nSec-WebSocket-Protocol: b\r\n\r\n"));
        assert!(!accept(&format!("{REQUEST}\r\n")).unwrap().unwrap().contains("Sec-WebSocket-Protocol"));
    }

    #[test]
    fn only_listed_origins_may_connect() {
        for (origin, expected) in [
            ("https://APP.example", "101"),
            ("https://app.example.org", "403"),
            ("http://app.example", "403"),
            ("null", "403"),
            ("https://app.example\r\nOrigin: https://other.example", "403"),
        ] {
            assert_eq!(status(&format!("{REQUEST}Origin: {origin}\r\n\r\n")), expected, "{origin}");
        }
    }

    #[test]
    fn each_defect_has_its_status() {
        let complete = format!("{REQUEST}\r\n");
        for (from, to, expected) in [
            ("/ws", "/", "404"),
            ("GET", "POST", "400"),
            ("Version: 13", "Version: 8", "426"),
            ("Upgrade: WebSocket", "Accept: */*", "426"),
            ("dGhl", "", "400"),
            ("Host: broker", "Sec-WebSocket-Protocol: c", "400"),
            ("GET ", "CONNECT\n", "400"),
        ] {
            assert_eq!(status(&complete.replace(from, to)), expected, "{to}");
        }
        assert_eq!(status(&format!("{REQUEST}Cookie: {}", "x".repeat(MAX_REQUEST_SIZE))), "431");
    }
}
