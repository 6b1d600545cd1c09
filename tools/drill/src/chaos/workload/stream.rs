//! A flow over the stream protocol. The codec covers the server's side, so client frames are assembled here.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rand::Rng;
use serde_json::json;
use tokio::time::timeout;
use warren_amqp_client::{ClientError, Socket, Turn};
use warren_stream::{Code, FrameReader, Key, entry};

use super::flow::{Client, Flow, OPTIONS, Reader, Session};
use crate::chaos::ledger::Delivery;

/// The ID of a connection's only publisher or subscription.
const ID: &[u8] = &[0];
/// The bit that marks the key of a response.
const RESPONSE: u16 = 0x8000;
/// The start of an AMQP 1.0 data section with a 32-bit length.
const DATA_SECTION: &[u8] = b"\x00\x53\x75\xb0";
/// The body of messages that repeat a stored publishing ID. The broker must drop them.
const DUPLICATE: &[u8] = b"duplicate";
/// The positions of a chunk's first offset and of its entries in a `Deliver` frame, after the key and the version.
const FIRST_OFFSET: usize = 25;
const ENTRIES: usize = 49;
/// The silence after which a client sends a heartbeat. Only a write reveals that the peer has lost the connection.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn flows() -> Vec<Flow> {
    let consume: Session = |client| Box::pin(consume(client));
    // The late reader detects messages that were lost after their first delivery.
    let readers = [Reader::live(consume), Reader { copy: 1, ..Reader::late(consume) }];
    let flow = Flow::new("stream-native", "stream", |client| Box::pin(publish(client)), &readers);
    vec![flow.queue(&json!({"x-queue-type": "stream"}))]
}

/// A named publisher, whose publishing IDs are the sequence numbers.
async fn publish(mut client: Client) -> Result<(), ClientError> {
    let mut connection = Connection::open(&client).await?;
    connection.call(Key::DeclarePublisher, &[ID, &string("publisher"), &string(client.name())]).await?;
    loop {
        let batch = client.next_batch().await;
        let stored = client.ledger().confirmed().next_back();
        let duplicate = stored.filter(|_| client.random.random()).map(|id| (id, DUPLICATE));
        let mut unanswered: BTreeMap<u64, &[u8]> =
            batch.iter().map(|message| (message.sequence, &*message.body)).chain(duplicate).collect();
        let entry =
            |(id, body): (&u64, &&[u8])| [&id.to_be_bytes(), &*sized(&[DATA_SECTION, &sized(body)].concat())].concat();
        let entries: Vec<u8> = unanswered.iter().flat_map(entry).collect();
        connection.send(Key::Publish, &[ID, &length(unanswered.len()), &entries]);
        while !unanswered.is_empty() {
            let confirm = connection.receive(Key::PublishConfirm as u16).await?;
            // The publishing IDs follow the publisher's ID and their count.
            for id in confirm.get(5..).unwrap_or_default().as_chunks().0.iter().copied().map(u64::from_be_bytes) {
                match unanswered.remove(&id) {
                    Some(_) => client.ledger().confirm(id),
                    None => client.ledger().violate(format!("publishing ID {id} received an unexpected confirm")),
                }
            }
        }
    }
}

/// A consumer that continues after its stored offset.
async fn consume(client: Client) -> Result<(), ClientError> {
    let mut connection = Connection::open(&client).await?;
    let reference = string(&format!("copy-{}", client.copy));
    let stream = string(client.name());
    let stored = connection.call(Key::QueryOffset, &[&reference, &stream]).await?;
    let start = stored.and_then(|mut reply| reply.try_get_u64().ok()).map_or(0, |offset| offset + 1);
    let absolute_offset = 4u16.to_be_bytes();
    let credit = 1u16.to_be_bytes();
    connection.call(Key::Subscribe, &[ID, &stream, &absolute_offset, &start.to_be_bytes(), &credit]).await?;
    loop {
        let chunk = connection.receive(Key::Deliver as u16).await?;
        let (header, entries) =
            chunk.split_at_checked(ENTRIES).ok_or_else(|| connection.socket.failed("truncated chunk"))?;
        let mut last = None;
        for (offset, entry) in ((&header[FIRST_OFFSET..]).get_u64()..).zip(entry::entries(entries)) {
            let section = entry.map_or(&[][..], |entry| entry.data);
            match section.strip_prefix(DATA_SECTION).and_then(|rest| rest.get(4..)).unwrap_or_default() {
                DUPLICATE => client.ledger().violate(format!("offset {offset} repeats a stored publishing ID")),
                body => client.deliver(body, Delivery::At(offset)),
            }
            last = Some(offset);
        }
        if let Some(offset) = last {
            connection.send(Key::StoreOffset, &[&reference, &stream, &offset.to_be_bytes()]);
        }
        connection.send(Key::Credit, &[ID, &credit]);
    }
}

fn length(length: usize) -> [u8; 4] {
    u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes()
}

/// Prefixes bytes with their 32-bit length.
fn sized(bytes: &[u8]) -> Vec<u8> {
    [&length(bytes.len()), bytes].concat()
}

/// Prefixes text with its 16-bit length.
fn string(text: &str) -> Vec<u8> {
    [&length(text.len())[2..], text.as_bytes()].concat()
}

struct Connection {
    socket: Socket,
    input: FrameReader,
    output: BytesMut,
}

impl Connection {
    async fn open(client: &Client) -> Result<Self, ClientError> {
        let socket = client.socket().await?;
        let uri = &client.uri;
        let mut connection = Self { socket, input: FrameReader::new(u32::MAX), output: BytesMut::new() };
        let login = format!("\0{}\0{}", uri.username, uri.password);
        connection.call(Key::SaslAuthenticate, &[&string("PLAIN"), &sized(login.as_bytes())]).await?;
        // Zeros accept the broker's frame size, and disable its heartbeat timeout.
        connection.send(Key::Tune, &[&[0; 8]]);
        connection.call(Key::Open, &[&string(&uri.vhost)]).await?;
        Ok(connection)
    }

    fn send(&mut self, key: Key, fields: &[&[u8]]) {
        let key = (key as u16).to_be_bytes();
        let version = 1u16.to_be_bytes();
        self.output.put_slice(&sized(&[&key[..], &version, &fields.concat()].concat()));
    }

    /// Returns the fields that follow the response code, or `None` if the code is `NoOffset`.
    async fn call(&mut self, key: Key, fields: &[&[u8]]) -> Result<Option<Bytes>, ClientError> {
        // Only one request is in flight, so the correlation ID is constant.
        self.send(key, &[&[0; 4], &fields.concat()]);
        let reply = timeout(OPTIONS.timeout, self.receive(key as u16 | RESPONSE)).await;
        let mut reply = reply.map_err(|_| self.socket.failed(format!("{key:?} timed out")))??;
        match reply.try_get_u32().and_then(|_| reply.try_get_u16()).unwrap_or_default() {
            code if code == Code::Ok as u16 => Ok(Some(reply)),
            code if code == Code::NoOffset as u16 => Ok(None),
            code => Err(self.socket.failed(format!("{key:?} failed with code {code}"))),
        }
    }

    /// Writes the output, and returns the fields of the next frame, which must have the `expected` key.
    async fn receive(&mut self, expected: u16) -> Result<Bytes, ClientError> {
        loop {
            let Self { socket, input, output } = self;
            while let Some(mut frame) = input.next_frame().map_err(|error| socket.failed(error))? {
                let key = frame.try_get_u16().unwrap_or_default();
                let _version = frame.try_get_u16();
                if key == expected {
                    return Ok(frame);
                } else if key != Key::Heartbeat as u16 && key != Key::Tune as u16 {
                    return Err(socket.failed(format!("unexpected frame with key {key:#06x}")));
                }
            }
            let mut turn = Turn::new(false);
            let exchange = poll_fn(|cx| socket.poll_turn(&mut turn, cx, output, (input, FrameReader::buffer)));
            match timeout(HEARTBEAT_INTERVAL, exchange).await {
                Ok(exchanged) => exchanged?,
                Err(_) => self.send(Key::Heartbeat, &[]),
            }
        }
    }
}
