//! Tests the layer without any wire protocol, against an in-memory broker.

mod channel;
mod connection;
mod formats;
mod memory;
mod mqtt;
mod request;
mod streams;
mod topics;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use warren_amqp::{PropertiesBuilder, ShortStr};
use warren_broker::monitoring::counters::Counters;
use warren_catalog::{Command, Owner};
use warren_fake_broker::{FakeBroker, PROCESS, TIMEOUT};
use warren_message::Message;

use crate::channel::{Channel, Confirm, Delivery, Publish, Reply, Sink};
use crate::connection::{Connection, Event};
use crate::handshake::{Handshake, Open, OpenError};
use crate::net::Peer;
use crate::report::Protocol;
use crate::{ChannelError, Clients, Settings, sasl};

const ONE: Protocol = Protocol { name: "One", event_name: "{one}", metrics_label: "one" };
const TWO: Protocol = Protocol { name: "Two", event_name: "{two}", metrics_label: "two" };

/// A node with the queue `q`.
struct Node {
    broker: Arc<FakeBroker>,
    clients: Arc<Clients>,
}

impl Node {
    fn new(settings: Settings) -> Self {
        let broker = FakeBroker::new();
        let node = Self { clients: Clients::new(broker.clone(), Arc::default(), settings), broker };
        node.declare("q");
        node
    }

    fn declare(&self, name: &str) {
        self.broker.declare(name, Default::default());
    }

    fn handshake(&self) -> Handshake {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        Handshake::for_client(Arc::clone(&self.clients), Peer::plain(address, address), CancellationToken::new())
    }

    async fn connect(&self, protocol: &'static Protocol) -> Result<Connection, OpenError> {
        log_in(&self.handshake(), protocol).await
    }

    async fn client(&self, protocol: &'static Protocol) -> Client {
        let mut connection = self.connect(protocol).await.unwrap();
        let channel = Channel::open(&mut connection.context, 1).unwrap();
        Client { connection, channel, outputs: Vec::new() }
    }

    fn counters(&self, protocol: &Protocol) -> Counters {
        self.clients.registry().counters()[protocol.metrics_label]
    }
}

async fn log_in(handshake: &Handshake, protocol: &'static Protocol) -> Result<Connection, OpenError> {
    let login = handshake.authenticate(protocol, "PLAIN", sasl::credentials("PLAIN", b"\0guest\0guest", None)).await;
    handshake.open(login.unwrap(), Open { vhost: "/", ..Open::default() }).await
}

async fn next_event(connection: &mut Connection) -> Event {
    std::future::poll_fn(|cx| connection.poll_event(cx)).await
}

/// A mandatory message for the default exchange.
fn message(queue: &'static str, body: &'static str) -> Publish {
    let routing_key = ShortStr::from_static(queue);
    let properties = PropertiesBuilder::default().encode();
    Publish { routing_key, properties, body: body.into(), mandatory: true, ..Publish::default() }
}

/// A call of the [`Sink`].
#[derive(Debug, PartialEq, Eq)]
enum Output {
    Reply(String),
    Delivered(u64, Bytes),
    Confirmed(Confirm),
    Returned(Bytes),
    Cancelled,
}

fn reply(reply: Reply<'_>) -> Output {
    Output::Reply(format!("{reply:?}"))
}

impl Sink for Vec<Output> {
    fn reply(&mut self, result: Reply<'_>) {
        self.push(reply(result));
    }

    fn deliver(&mut self, delivery: Delivery<'_>) {
        self.push(Output::Delivered(delivery.tag, delivery.message.body));
    }

    fn confirm(&mut self, confirm: Confirm) {
        self.push(Output::Confirmed(confirm));
    }

    fn return_unroutable(&mut self, message: Message) {
        self.push(Output::Returned(message.body));
    }

    fn consumer_cancelled(&mut self, _: ShortStr) {
        self.push(Output::Cancelled);
    }
}

/// The smallest protocol: one channel, whose output is recorded.
struct Client {
    connection: Connection,
    channel: Channel,
    outputs: Vec<Output>,
}

impl Client {
    fn publish(&mut self, publish: Publish) -> Result<(), ChannelError> {
        self.connection.on_read(0);
        self.connection.mark_publisher();
        self.channel.publish(&mut self.connection.context, &mut self.outputs, publish).map(drop)
    }

    fn end_turn(&mut self) {
        if self.connection.context.next_confirming_channel().is_some() {
            self.channel.send_confirms(&mut self.connection.context, &mut self.outputs);
        }
        self.connection.end_turn(0);
    }

    /// Runs turns until the condition holds, and takes the output.
    async fn until(&mut self, condition: impl Fn(&Self) -> bool) -> Result<Vec<Output>, ChannelError> {
        let turns = async {
            loop {
                self.end_turn();
                if condition(self) {
                    return Ok(std::mem::take(&mut self.outputs));
                }
                let event = next_event(&mut self.connection).await;
                let ctx = &mut self.connection.context;
                let channel = &mut self.channel;
                let sink = &mut self.outputs;
                match event {
                    Event::Queues(events) => {
                        events.into_iter().try_for_each(|(_, event)| channel.on_event(ctx, sink, event))?
                    }
                    Event::Proposal(result) => channel.on_proposal(ctx, sink, result)?,
                    Event::Tick | Event::CheckTimeouts => channel.check_timeouts(ctx, Instant::now())?,
                    Event::BarrierTimeout => channel.poll_barrier(ctx, sink)?,
                    Event::Alarm | Event::Idle => {}
                    other => panic!("unexpected {other:?}"),
                }
            }
        };
        timeout(TIMEOUT, turns).await.expect("the condition did not become true")
    }

    async fn outputs(&mut self, count: usize) -> Vec<Output> {
        self.until(|client| client.outputs.len() >= count).await.unwrap()
    }
}
