//! A connection to one broker, with one request at a time.

use std::io;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use warren_amqp_client::{Transport, Uri};
use warren_kafka::frame::{self, Header};
use warren_kafka::messages::{api_versions, import_records, sasl_authenticate, sasl_handshake};
use warren_kafka::{Api, ErrorCode};

use crate::scram::Scram;
use crate::{Address, Cause, Error, Mechanism, Request};

/// The maximum size of a response, in bytes.
const MAX_RESPONSE: usize = 256 << 20;
/// The free space in the input buffer before each read, in bytes.
const READ_SIZE: usize = 64 << 10;

/// The settings of a client's connections.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The client's name in the broker's logs and quotas.
    pub client_id: &'static str,
    /// The limit for connecting, and for each request.
    pub timeout: Duration,
}

/// A logged-in connection. It must be dropped after a request has been cancelled, or has failed without a response.
#[derive(Debug)]
pub struct Connection {
    broker: String,
    options: Options,
    transport: Transport,
    input: BytesMut,
    correlation_id: i32,
    versions: Vec<api_versions::ApiVersion>,
    /// When the login began, and for how long the broker accepts it, if that is limited (KIP-368).
    session: Option<(Instant, Duration)>,
}

impl Connection {
    /// Connects to the broker at `host:port`, and logs in with the settings of its cluster's address.
    ///
    /// # Errors
    /// The broker is unreachable or refuses the login.
    pub async fn open(address: &Address, broker: &str, options: Options) -> Result<Self, Error> {
        let uri = Uri { authority: broker.to_owned(), ..address.login.clone() };
        let failed = |cause| Error { broker: broker.to_owned(), cause };
        let transport = timeout(options.timeout, Transport::connect(&uri)).await;
        let transport = transport.map_err(|_| failed(Cause::Timeout("connecting")))?.map_err(|it| failed(it.into()))?;
        let input = BytesMut::new();
        let versions = Vec::new();
        let mut connection =
            Self { broker: uri.authority, options, transport, input, correlation_id: 0, versions, session: None };
        connection.versions = connection.call(&api_versions::Request::default()).await?.api_keys;
        if !address.login.username.is_empty() {
            connection.log_in(address).await?;
        }
        Ok(connection)
    }

    /// Whether the login is about to expire. The broker then closes the connection at its next request.
    #[must_use]
    pub fn is_expiring(&self) -> bool {
        self.session.is_some_and(|(since, lifetime)| since.elapsed() >= lifetime / 4 * 3)
    }

    async fn log_in(&mut self, address: &Address) -> Result<(), Error> {
        let name = address.mechanism.name();
        let user = address.user();
        let password = &address.login.password;
        let offered = self.send(&sasl_handshake::Request { mechanism: name.to_owned() }).await?;
        if offered.error_code != ErrorCode::NONE {
            let others =
                if offered.mechanisms.is_empty() { "no SASL".to_owned() } else { offered.mechanisms.join(", ") };
            return Err(self.failed(Cause::Login(format!("the listener offers {others}, not {name}"))));
        }
        if address.mechanism == Mechanism::Plain {
            return self.authenticate(format!("\0{user}\0{password}")).await.map(drop);
        }
        let scram = Scram::new(address.mechanism, &user, format!("{:032x}", rand::random::<u128>()));
        let challenge = self.authenticate(scram.first()).await?;
        let invalid = |this: &Self, problem: &str| this.failed(Cause::Login(problem.to_owned()));
        let answer = scram.answer(&challenge, password);
        let (proof, expected) = answer.ok_or_else(|| invalid(self, "the broker's SCRAM challenge is invalid"))?;
        let signature = self.authenticate(proof).await?;
        if signature == expected { Ok(()) } else { Err(invalid(self, "the broker does not know the password")) }
    }

    async fn authenticate(&mut self, message: String) -> Result<Bytes, Error> {
        let since = Instant::now();
        let response = self.send(&sasl_authenticate::Request { auth_bytes: message.into() }).await?;
        if response.error_code != ErrorCode::NONE {
            let reason = response.error_message.unwrap_or_else(|| format!("error code {}", response.error_code.0));
            return Err(self.failed(Cause::Login(reason)));
        }
        let lifetime = u64::try_from(response.session_lifetime_ms).ok().filter(|millis| *millis > 0);
        self.session = lifetime.map(|millis| (since, Duration::from_millis(millis)));
        Ok(response.auth_bytes)
    }

    /// Sends a request, and returns its response if that has no error code.
    ///
    /// # Errors
    /// The exchange has failed, or the response has an error code.
    pub async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, Error> {
        let response = self.send(request).await?;
        check::<R>(&self.broker, response)
    }

    /// Sends a request in the highest version that both sides support, and returns its response.
    ///
    /// # Errors
    /// The exchange has failed.
    pub async fn send<R: Request>(&mut self, request: &R) -> Result<R::Response, Error> {
        let version = self.version(request).ok_or_else(|| self.failed(Cause::Unsupported(R::NAME)))?;
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let correlation_id = self.correlation_id;
        let client_id = self.options.client_id.to_owned();
        let header = Header { key: R::KEY, version, correlation_id, client_id };
        let frame = timeout(self.options.timeout, self.exchange(header.encode_request(request))).await;
        let frame = frame.map_err(|_| self.failed(Cause::Timeout(R::NAME)))?.map_err(|it| self.failed(it.into()))?;
        header.decode_response::<R>(frame).map_err(|error| self.failed(error.into()))
    }

    fn version<R: Request>(&self, request: &R) -> Option<i16> {
        // The first is sent before the broker's versions are known, and the second is not listed among them.
        if [api_versions::Request::KEY, import_records::Request::KEY].contains(&R::KEY) {
            return Some(request.max_version());
        }
        let offered = self.versions.iter().find(|api| api.api_key == R::KEY)?;
        Some(request.max_version().min(offered.max_version))
            .filter(|version| *version >= offered.min_version && R::VERSIONS.contains(version))
    }

    async fn exchange(&mut self, request: Bytes) -> io::Result<Bytes> {
        self.transport.write_all(&request).await?;
        self.transport.flush().await?;
        loop {
            let invalid =
                |_| io::Error::other("the response is too large, or the listener needs TLS or is not Kafka's");
            if let Some(frame) = frame::split(&mut self.input, MAX_RESPONSE).map_err(invalid)? {
                return Ok(frame);
            }
            self.input.reserve(READ_SIZE);
            if self.transport.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the broker closed the connection"));
            }
        }
    }

    fn failed(&self, cause: Cause) -> Error {
        Error { broker: self.broker.clone(), cause }
    }
}

/// Turns a response with an error code into an error.
pub(crate) fn check<R: Request>(broker: &str, response: R::Response) -> Result<R::Response, Error> {
    let Some((code, message)) = R::error(&response) else { return Ok(response) };
    Err(Error { broker: broker.to_owned(), cause: Cause::Rejected { api: R::NAME, code, message } })
}
