//! Publishes events about clients that connect and disconnect, with RabbitMQ's fields
//! ([`warren_broker::events`]).

use std::net::{IpAddr, SocketAddr};
use std::time::UNIX_EPOCH;

use warren_amqp::Value;
use warren_broker::arguments::from_wire;
use warren_broker::clients::{ConsumerReport, Introduction};
use warren_broker::events::{Event, pid, terms};

use super::AmqpServer;
use super::context::Context;
use super::handshake::Caller;

type Fields = Vec<(&'static str, Value)>;

/// AMQP 0-9-1 in Erlang's syntax.
const PROTOCOL: &str = "{0,9,1}";

fn text(text: &str) -> Value {
    Value::text(text)
}

/// An IP address in Erlang's syntax.
fn host(address: SocketAddr) -> Value {
    let parts: Vec<String> = match address.ip().to_canonical() {
        IpAddr::V4(address) => address.octets().iter().map(u8::to_string).collect(),
        IpAddr::V6(address) => address.segments().iter().map(u16::to_string).collect(),
    };
    Value::text(format!("{{{}}}", parts.join(",")))
}

/// The user's name; `none` for the node's own links.
fn user(who: &Introduction) -> Value {
    text(if who.user.is_empty() { "none" } else { &who.user })
}

fn port(address: SocketAddr) -> Value {
    Value::I64(address.port().into())
}

impl AmqpServer {
    fn node(&self) -> String {
        let process = self.broker.process();
        self.broker.catalog().node(process.node).map(|node| node.name.clone()).unwrap_or_default()
    }

    /// Reports a login, or why it was refused.
    pub(super) fn tell_login(&self, user: &str, mechanism: &str, caller: &Caller, refused: Option<&str>) {
        self.broker.events().tell(|| {
            let key = if refused.is_some() { "user.authentication.failure" } else { "user.authentication.success" };
            let mut fields: Fields = vec![
                ("name", text(user)),
                ("connection_type", "network".into()),
                ("connection_name", Value::text(format!("{} -> {}", caller.address, caller.local))),
                ("host", host(caller.local)),
                ("peer_host", host(caller.address)),
                ("peer_port", port(caller.address)),
                ("protocol", PROTOCOL.into()),
                ("auth_mechanism", text(mechanism)),
                ("ssl", caller.tls.is_some().into()),
            ];
            fields.extend(refused.map(|why| ("error", text(why))));
            Event::new(key, fields)
        });
    }
}

impl Context {
    fn pid(&self, channel: Option<u16>) -> Value {
        Value::text(pid(&self.server.node(), self.connection, channel))
    }

    /// Reports an open connection.
    pub(super) fn tell_opened(&self, who: &Introduction) {
        self.broker().events().tell(|| {
            let since = who.since.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            let mut fields: Fields = vec![
                ("type", if who.addresses.is_some() { "network" } else { "direct" }.into()),
                ("pid", self.pid(None)),
                ("name", text(&who.name)),
                ("node", Value::text(self.server.node())),
                ("user", user(who)),
                ("vhost", text(&who.vhost)),
                ("protocol", PROTOCOL.into()),
                ("auth_mechanism", text(&who.mechanism)),
                ("ssl", who.tls.is_some().into()),
                ("ssl_protocol", text(who.tls.as_ref().map_or("", |tls| &tls.protocol))),
                ("ssl_cipher", text(who.tls.as_ref().map_or("", |tls| &tls.cipher))),
                ("channel_max", Value::I64(who.channel_max.into())),
                ("frame_max", Value::I64(who.frame_max.into())),
                ("timeout", Value::I64(who.heartbeat.into())),
                ("client_properties", terms(&from_wire(&who.properties))),
                ("connected_at", Value::I64(i64::try_from(since).unwrap_or(i64::MAX))),
            ];
            if let Some((peer, local)) = who.addresses {
                fields.extend([("host", host(local)), ("port", port(local))]);
                fields.extend([("peer_host", host(peer)), ("peer_port", port(peer))]);
            }
            Event::new("connection.created", fields).by(&self.access.user)
        });
    }

    /// Reports that the connection has ended.
    pub(super) fn tell_closed(&self, who: &Introduction) {
        self.broker().events().tell(|| {
            Event::new(
                "connection.closed",
                [
                    ("name", text(&who.name)),
                    ("pid", self.pid(None)),
                    ("node", Value::text(self.server.node())),
                    ("client_properties", terms(&from_wire(&who.properties))),
                ],
            )
        });
    }

    /// Reports an open channel.
    pub(super) fn tell_channel_opened(&self, who: &Introduction, number: u16) {
        self.broker().events().tell(|| {
            let fields = [
                ("pid", self.pid(Some(number))),
                ("name", Value::text(format!("{} ({number})", who.name))),
                ("connection", self.pid(None)),
                ("number", Value::I64(number.into())),
                ("user", user(who)),
                ("vhost", text(&who.vhost)),
            ];
            Event::new("channel.created", fields).by(&self.access.user)
        });
    }

    /// Reports that a channel has ended.
    pub(crate) fn tell_channel_closed(&self, number: u16) {
        self.broker()
            .events()
            .tell(|| Event::new("channel.closed", [("pid", self.pid(Some(number)))]).by(&self.access.user));
    }

    /// Reports a new consumer of a channel.
    pub(crate) fn tell_consuming(&self, channel: u16, queue: &str, consumer: impl FnOnce() -> ConsumerReport) {
        self.broker().events().tell(|| {
            let consumer = consumer();
            let fields = [
                ("consumer_tag", text(&consumer.tag)),
                ("exclusive", consumer.exclusive.into()),
                ("ack_required", consumer.acks.into()),
                ("channel", self.pid(Some(channel))),
                ("vhost", text(&self.access.vhost)),
                ("queue", text(queue)),
                ("prefetch_count", Value::I64(consumer.prefetch.into())),
                ("arguments", terms(&from_wire(&consumer.arguments))),
            ];
            Event::new("consumer.created", fields).by(&self.access.user)
        });
    }

    /// Reports that a consumer has ended.
    pub(crate) fn tell_no_longer_consuming(&self, channel: u16, queue: &str, tag: &str) {
        self.broker().events().tell(|| {
            let fields = [
                ("consumer_tag", text(tag)),
                ("channel", self.pid(Some(channel))),
                ("vhost", text(&self.access.vhost)),
                ("queue", text(queue)),
            ];
            Event::new("consumer.deleted", fields).by(&self.access.user)
        });
    }
}
