//! STOMP 1.2, with a receipt for each message as its confirm, and cumulative acknowledgements.

use std::ops::RangeInclusive;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use warren_amqp_client::{ClientError, ConnectOptions, Connection, Socket, Turn, socket};
use warren_stomp::{Command, Frame, FrameReader, Output, Version, put_header, put_number};

use super::{Closing, Received, Receiver, Sender};
use crate::{ConsumerPlan, PublisherPlan, Stamp};

/// The largest body that a consumer accepts, in bytes.
const MAX_BODY: usize = 512 << 20;
/// The receipt of `DISCONNECT`. Those of messages count from 1.
const LAST_RECEIPT: &[u8] = b"0";

/// An `ERROR` frame.
#[derive(Debug, thiserror::Error)]
#[error("closed by the broker: {message}: {details}")]
struct Refusal {
    message: String,
    details: String,
}

struct Client {
    socket: Socket,
    reader: FrameReader,
    out: Output,
    timeout: Duration,
}

impl Client {
    async fn open((socket, options): (Socket, ConnectOptions)) -> Result<Self, ClientError> {
        let mut client =
            Self { socket, reader: FrameReader::new(MAX_BODY), out: Output::default(), timeout: options.timeout };
        let uri = client.socket.uri();
        let login =
            [("accept-version", "1.2"), ("host", &uri.vhost), ("login", &uri.username), ("passcode", &uri.password)];
        client.out.frame(Command::Connect, &login.map(|(name, value)| (name, value.as_bytes())), &[]);
        client.skip_until(|frame| frame.command == Command::Connected).await?;
        client.reader.version = Version::V1_2;
        client.out.version = Version::V1_2;
        Ok(client)
    }

    #[inline]
    fn next_frame(&mut self) -> Result<Option<Frame>, ClientError> {
        match self.reader.next_frame().map_err(|error| self.socket.failed(error))? {
            Some(frame) if frame.command == Command::Error => {
                let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
                let message = text(frame.header("message").unwrap_or_default());
                Err(self.socket.failed(Refusal { message, details: text(&frame.body) }))
            }
            frame => Ok(frame),
        }
    }

    async fn skip_until(&mut self, is_last: fn(&Frame) -> bool) -> Result<(), ClientError> {
        socket::reply(self, self.timeout, |client| {
            let mut frames = std::iter::from_fn(|| client.next_frame().transpose());
            frames.find(|frame| frame.as_ref().map_or(true, is_last)).transpose()
        })
        .await
        .map(drop)
    }

    async fn close(mut self) -> Result<(), ClientError> {
        self.out.frame(Command::Disconnect, &[("receipt", LAST_RECEIPT)], &[]);
        self.skip_until(|frame| frame.header("receipt-id") == Some(LAST_RECEIPT)).await
    }
}

impl Connection for Client {
    fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    fn unsent(&self) -> usize {
        self.out.len()
    }

    fn poll_turn(&mut self, turn: &mut Turn, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        self.socket.poll_turn(turn, cx, &mut self.out, (&mut self.reader, FrameReader::buffer))
    }

    /// The client negotiates no heartbeats.
    fn keep_alive(&mut self) -> Result<(), ClientError> {
        Ok(())
    }
}

pub(super) struct Publishing {
    client: Client,
    /// The header lines that all messages have.
    headers: BytesMut,
    /// The last receipt that was requested; `None` without confirms.
    receipt: Option<u64>,
}

impl Publishing {
    pub(super) async fn open(socket: (Socket, ConnectOptions), plan: &PublisherPlan) -> Result<Self, ClientError> {
        let mut headers = BytesMut::new();
        put_header(&mut headers, Version::V1_2, b"destination", format!("/amq/queue/{}", plan.queue).as_bytes());
        put_header(&mut headers, Version::V1_2, b"persistent", plan.persistent.to_string().as_bytes());
        Ok(Self { client: Client::open(socket).await?, headers, receipt: (plan.window > 0).then_some(0) })
    }
}

impl Sender for Publishing {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn unsent(&self) -> usize {
        self.client.out.len()
    }

    fn send(&mut self, _sequence: u64, body: Bytes) -> Result<(), ClientError> {
        self.client.out.frame_with(Command::Send, &body, |out| {
            out.extend_from_slice(&self.headers);
            if let Some(receipt) = &mut self.receipt {
                *receipt += 1;
                out.extend_from_slice(b"receipt:");
                put_number(out, *receipt);
                out.extend_from_slice(b"\n");
            }
        });
        Ok(())
    }

    fn next_answer(&mut self) -> Result<Option<(RangeInclusive<u64>, bool)>, ClientError> {
        while let Some(frame) = self.client.next_frame()? {
            if let Some(number) = frame.header("receipt-id").and_then(|id| std::str::from_utf8(id).ok()?.parse().ok()) {
                return Ok(Some((number..=number, true)));
            }
        }
        Ok(None)
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.client.close())
    }
}

pub(super) struct Consuming {
    client: Client,
    no_ack: bool,
    /// The last message, unless it is acknowledged.
    last: Option<Frame>,
}

impl Consuming {
    pub(super) async fn open(socket: (Socket, ConnectOptions), plan: &ConsumerPlan) -> Result<Self, ClientError> {
        let mut client = Client::open(socket).await?;
        let destination = format!("/amq/queue/{}", plan.queue);
        let prefetch = plan.prefetch.to_string();
        let headers = [
            ("id", "0"),
            ("destination", &destination),
            ("ack", if plan.no_ack { "auto" } else { "client" }),
            ("prefetch-count", &prefetch),
            // Artemis limits bytes instead of messages, by default to 10 KiB.
            ("consumer-window-size", "-1"),
        ];
        client.out.frame(Command::Subscribe, &headers.map(|(name, value)| (name, value.as_bytes())), &[]);
        Ok(Self { client, no_ack: plan.no_ack, last: None })
    }
}

impl Receiver for Consuming {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn next(&mut self) -> Result<Option<Received>, ClientError> {
        let Some(frame) = self.client.next_frame()? else { return Ok(None) };
        let stamp = Stamp::read(&frame.body);
        let redelivered = frame.header("redelivered") == Some(b"true");
        self.last = Some(frame);
        Ok(Some(Received::Message { stamp, redelivered }))
    }

    fn acknowledge(&mut self) -> bool {
        let Some(last) = self.last.take() else { return false };
        if let Some(id) = last.header("ack").filter(|_| !self.no_ack) {
            self.client.out.frame(Command::Ack, &[("id", id)], &[]);
        }
        true
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.client.close())
    }
}
