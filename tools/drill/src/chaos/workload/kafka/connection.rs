//! A minimal Kafka client. It retries requests on other nodes, so producer IDs and offsets outlive a connection.

use std::future::poll_fn;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use warren_amqp_client::{ClientError, Socket, Turn, Uri};
use warren_kafka::frame::{self, Header};
use warren_kafka::messages::{
    create_topics, end_txn, fetch, find_coordinator, heartbeat, init_producer_id, join_group, offset_commit,
    offset_fetch, produce, sasl_authenticate, sasl_handshake, sync_group,
};
use warren_kafka::{Api, ErrorCode};

use crate::chaos::workload::flow::{Client, OPTIONS};

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The time without a successful request after which a client gives up.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const RETRIABLE: [ErrorCode; 9] = [
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::REQUEST_TIMED_OUT,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::CONCURRENT_TRANSACTIONS,
];

/// The node that receives a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// A random node, which forwards the request to the partition's leader.
    Any,
    /// The coordinator of all groups and transactions of the virtual host.
    Coordinator,
}

/// An API, with the version that the drill uses.
pub(super) trait Request: Api {
    const VERSION: i16;

    /// The first error in a response.
    fn error(response: &Self::Response) -> Option<ErrorCode>;
}

macro_rules! requests {
    ($($api:ident $version:literal: |$response:ident| $codes:expr;)*) => {$(
        impl Request for $api::Request {
            const VERSION: i16 = $version;

            fn error($response: &Self::Response) -> Option<ErrorCode> {
                $codes.into_iter().find(|code| *code != ErrorCode::NONE)
            }
        }
    )*};
}

// Produce 12 and EndTxn 5 use a new epoch for each transaction, so a delayed request cannot affect the next one.
requests! {
    sasl_handshake 1: |it| [it.error_code];
    sasl_authenticate 2: |it| [it.error_code];
    find_coordinator 3: |it| [it.error_code];
    create_topics 7: |it| it.topics.iter().map(|it| it.error_code).filter(|it| *it != ErrorCode::TOPIC_ALREADY_EXISTS);
    init_producer_id 5: |it| [it.error_code];
    produce 12: |it| it.responses.iter().flat_map(|it| &it.partition_responses).map(|it| it.error_code);
    end_txn 5: |it| [it.error_code];
    fetch 12: |it| it.responses.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).chain([it.error_code]);
    join_group 9: |it| [it.error_code];
    sync_group 5: |it| [it.error_code];
    heartbeat 4: |it| [it.error_code];
    offset_commit 9: |it| it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
    offset_fetch 7: |it| it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).chain([it.error_code]);
}

#[derive(Debug, thiserror::Error)]
#[error("{} failed with error code {}", .0, .1.0)]
struct Rejection(&'static str, ErrorCode);

fn is_retriable(error: &ClientError) -> bool {
    let ClientError::Io { error, .. } = error else { return true };
    let rejection = error.get_ref().and_then(|cause| cause.downcast_ref::<Rejection>());
    rejection.is_none_or(|Rejection(_, code)| RETRIABLE.contains(code))
}

/// A client's connections to the cluster.
pub(super) struct Kafka {
    pub(super) client: Client,
    /// By [`Target`].
    connections: [Option<Connection>; 2],
    failing_since: Option<Instant>,
}

impl Kafka {
    pub(super) async fn connect(client: Client) -> Result<Self, ClientError> {
        let mut kafka = Self { client, connections: [None, None], failing_since: None };
        kafka.connections[Target::Any as usize] = Some(kafka.open(Target::Any).await?);
        Ok(kafka)
    }

    /// Sends a request that is safe to repeat, and retries it after transient errors.
    pub(super) async fn call<R: Request>(&mut self, target: Target, request: &R) -> Result<R::Response, ClientError> {
        loop {
            match self.call_once(target, request).await {
                Err(error) if is_retriable(&error) => self.back_off(error).await?,
                result => return result,
            }
        }
    }

    /// Sends a request. An error closes the connection.
    pub(super) async fn call_once<R: Request>(
        &mut self,
        target: Target,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let mut connection = match self.connections[target as usize].take() {
            Some(connection) => connection,
            None => self.open(target).await?,
        };
        let response = connection.call(request).await?;
        self.connections[target as usize] = Some(connection);
        self.failing_since = None;
        Ok(response)
    }

    /// Records an error for the report, and waits before the next attempt. Returns it after [`RETRY_TIMEOUT`].
    pub(super) async fn back_off(&mut self, error: ClientError) -> Result<(), ClientError> {
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT {
            return Err(error);
        }
        *self.client.running.last_error.lock() = Some(error.to_string());
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }

    async fn open(&mut self, target: Target) -> Result<Connection, ClientError> {
        self.client.choose_node();
        let uri = &self.client.uri;
        let mut connection = Connection::open(uri, uri.authority.clone()).await?;
        if target == Target::Coordinator {
            let request = find_coordinator::Request { key: self.client.name().to_owned(), ..Default::default() };
            let found = connection.call(&request).await?;
            return Connection::open(uri, format!("{}:{}", found.host, found.port)).await;
        }
        Ok(connection)
    }
}

struct Connection {
    socket: Socket,
    input: BytesMut,
    correlation_id: i32,
}

impl Connection {
    async fn open(uri: &Uri, authority: String) -> Result<Self, ClientError> {
        let socket = Socket::connect(&Uri { authority, ..uri.clone() }, OPTIONS.timeout).await?;
        let mut connection = Self { socket, input: BytesMut::new(), correlation_id: 0 };
        connection.call(&sasl_handshake::Request { mechanism: "PLAIN".to_owned() }).await?;
        let auth_bytes = format!("\0{}:{}\0{}", uri.vhost, uri.username, uri.password).into();
        connection.call(&sasl_authenticate::Request { auth_bytes }).await?;
        Ok(connection)
    }

    async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.correlation_id += 1;
        let (correlation_id, client_id) = (self.correlation_id, OPTIONS.product.to_owned());
        let header = Header { key: R::KEY, version: R::VERSION, correlation_id, client_id };
        let reply = tokio::time::timeout(OPTIONS.timeout, self.exchange(header.encode_request(request))).await;
        let reply = reply.map_err(|_| self.socket.failed(format!("{} timed out", R::NAME)))??;
        let response = header.decode_response::<R>(reply).map_err(|error| self.socket.failed(error))?;
        R::error(&response).map_or(Ok(response), |code| Err(self.socket.failed(Rejection(R::NAME, code))))
    }

    async fn exchange(&mut self, mut request: Bytes) -> Result<Bytes, ClientError> {
        let Self { socket, input, .. } = self;
        loop {
            if let Some(reply) = frame::split(input, usize::MAX).map_err(|error| socket.failed(error))? {
                return Ok(reply);
            }
            let mut turn = Turn::new(false);
            poll_fn(|cx| socket.poll_turn(&mut turn, cx, &mut request, (input, with_space))).await?;
        }
    }
}

fn with_space(input: &mut BytesMut) -> &mut BytesMut {
    input.reserve(64 << 10);
    input
}
