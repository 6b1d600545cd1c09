//! Events about logins, connections, channels and consumers, with RabbitMQ's fields. See [`warren_broker::monitoring::events`].

use std::net::{IpAddr, SocketAddr};
use std::time::UNIX_EPOCH;

use warren_broker::catalog::arguments::from_wire;
use warren_broker::monitoring::events::{Event, pid, terms};
use warren_broker::ports::Broker;
use warren_fields::Value;

use crate::net::Peer;
use crate::report::{ConnectionInfo, ConsumerReport, Protocol, SubscriptionReport};

type Fields = Vec<(&'static str, Value)>;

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

fn port(address: SocketAddr) -> Value {
    Value::I64(address.port().into())
}

/// The name of this node.
#[must_use]
pub fn node_name(broker: &dyn Broker) -> String {
    let node = broker.process().node;
    broker.catalog().node(node).map(|node| node.name.clone()).unwrap_or_default()
}

/// Publishes the result of a login. `error` is set if the login failed.
pub(crate) fn login(
    broker: &dyn Broker,
    protocol: &Protocol,
    peer: &Peer,
    mechanism: &str,
    user: &str,
    error: Option<&str>,
) {
    broker.events().emit(|| {
        let key = if error.is_some() { "user.authentication.failure" } else { "user.authentication.success" };
        let mut fields: Fields = vec![
            ("name", text(user)),
            ("connection_type", "network".into()),
            ("connection_name", Value::text(format!("{} -> {}", peer.address, peer.local))),
            ("host", host(peer.local)),
            ("peer_host", host(peer.address)),
            ("peer_port", port(peer.address)),
            ("protocol", protocol.event_name.into()),
            ("auth_mechanism", text(mechanism)),
            ("ssl", peer.tls.is_some().into()),
        ];
        fields.extend(error.map(|error| ("error", text(error))));
        Event::new(key, fields)
    });
}

/// Publishes the events of one connection.
pub(crate) struct ConnectionEvents<'a> {
    pub(crate) broker: &'a dyn Broker,
    pub(crate) info: &'a ConnectionInfo,
}

impl ConnectionEvents<'_> {
    fn pid(&self, channel: Option<u16>) -> Value {
        Value::text(pid(&node_name(self.broker), self.info.id, channel))
    }

    /// The user's name, or `none` for the node's own links.
    fn user(&self) -> Value {
        text(if self.info.user.is_empty() { "none" } else { &self.info.user })
    }

    pub(crate) fn connection_created(&self) {
        self.broker.events().emit(|| {
            let info = self.info;
            let since = info.since.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            let mut fields: Fields = vec![
                ("type", if info.addresses.is_some() { "network" } else { "direct" }.into()),
                ("pid", self.pid(None)),
                ("name", text(&info.name)),
                ("node", Value::text(node_name(self.broker))),
                ("user", self.user()),
                ("vhost", text(&info.vhost)),
                ("protocol", info.protocol.event_name.into()),
                ("auth_mechanism", text(&info.mechanism)),
                ("ssl", info.tls.is_some().into()),
                ("ssl_protocol", text(info.tls.as_ref().map_or("", |tls| &tls.protocol))),
                ("ssl_cipher", text(info.tls.as_ref().map_or("", |tls| &tls.cipher))),
                ("channel_max", Value::I64(info.tuning.channel_max.into())),
                ("frame_max", Value::I64(info.tuning.frame_max.into())),
                ("timeout", Value::I64(info.tuning.heartbeat.into())),
                ("client_properties", terms(&from_wire(&info.properties))),
                ("connected_at", Value::I64(i64::try_from(since).unwrap_or(i64::MAX))),
            ];
            if let Some((peer, local)) = info.addresses {
                fields.extend([("host", host(local)), ("port", port(local))]);
                fields.extend([("peer_host", host(peer)), ("peer_port", port(peer))]);
            }
            Event::new("connection.created", fields).by(&info.user)
        });
    }

    pub(crate) fn connection_closed(&self) {
        self.broker.events().emit(|| {
            let fields = [
                ("name", text(&self.info.name)),
                ("pid", self.pid(None)),
                ("node", Value::text(node_name(self.broker))),
                ("client_properties", terms(&from_wire(&self.info.properties))),
            ];
            Event::new("connection.closed", fields)
        });
    }

    pub(crate) fn channel_created(&self, channel: u16) {
        self.broker.events().emit(|| {
            let fields = [
                ("pid", self.pid(Some(channel))),
                ("name", Value::text(format!("{} ({channel})", self.info.name))),
                ("connection", self.pid(None)),
                ("number", Value::I64(channel.into())),
                ("user", self.user()),
                ("vhost", text(&self.info.vhost)),
            ];
            Event::new("channel.created", fields).by(&self.info.user)
        });
    }

    pub(crate) fn channel_closed(&self, channel: u16) {
        let event = || Event::new("channel.closed", [("pid", self.pid(Some(channel)))]).by(&self.info.user);
        self.broker.events().emit(event);
    }

    pub(crate) fn consumer_created(&self, channel: u16, queue: &str, consumer: impl FnOnce() -> ConsumerReport) {
        self.broker.events().emit(|| {
            let consumer = consumer();
            let fields = [
                ("consumer_tag", text(&consumer.tag)),
                ("exclusive", consumer.exclusive.into()),
                ("ack_required", consumer.acks.into()),
                ("channel", self.pid(Some(channel))),
                ("vhost", text(&self.info.vhost)),
                ("queue", text(queue)),
                ("prefetch_count", Value::I64(consumer.prefetch.into())),
                ("arguments", terms(&from_wire(&consumer.arguments))),
            ];
            Event::new("consumer.created", fields).by(&self.info.user)
        });
    }

    /// A subscription to a stream has no channel, and so names channel 0.
    pub(crate) fn subscription_created(&self, subscription: &SubscriptionReport) {
        self.broker.events().emit(|| {
            let fields = [
                ("consumer_tag", Value::text(subscription.tag())),
                ("exclusive", false.into()),
                ("ack_required", false.into()),
                ("channel", self.pid(Some(0))),
                ("vhost", text(&self.info.vhost)),
                ("queue", text(&subscription.stream)),
                ("prefetch_count", Value::I64(0)),
            ];
            Event::new("consumer.created", fields).by(&self.info.user)
        });
    }

    pub(crate) fn consumer_deleted(&self, channel: u16, queue: &str, tag: &str) {
        self.broker.events().emit(|| {
            let fields = [
                ("consumer_tag", text(tag)),
                ("channel", self.pid(Some(channel))),
                ("vhost", text(&self.info.vhost)),
                ("queue", text(queue)),
            ];
            Event::new("consumer.deleted", fields).by(&self.info.user)
        });
    }
}
