//! Encodes management responses. The subject is the HTTP status.

use bytes::{Bytes, BytesMut};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use warren_amqp10::{Encode, Encoded, Value, encode, section};
use warren_broker::catalog::arguments::to_wire;
use warren_catalog::{Arguments, Bind, DestinationName};
use warren_client_layer::context::Context;
use warren_convert::amqp10::encode_table;

use crate::link::Completed;

#[derive(Clone, Debug)]
pub(super) struct Response {
    status: u16,
    body: Encoded,
}

impl Response {
    pub(super) fn error(status: u16, text: impl ToString) -> Self {
        Self { status, body: Encoded::new(&text.to_string()) }
    }

    /// The response to an operation that has succeeded.
    pub(super) fn of(ctx: &Context, completed: Completed, has_created: bool) -> Self {
        let (status, body) = match completed {
            Completed::Declared { name, messages, consumers } => {
                (if has_created { 201 } else { 200 }, queue(ctx, &name, messages, consumers))
            }
            Completed::Removed(messages) => (200, map(&[("message_count", &messages)])),
            Completed::Bindings(found) => {
                let items = |out: &mut BytesMut| found.iter().map(|it| binding(it).encode(out)).count();
                (200, Encoded::with(|out| _ = encode::list(out, items)))
            }
            Completed::Done => (204, Encoded::new(&Value::Null)),
        };
        Self { status, body }
    }

    /// The message that answers the request with this ID.
    pub(super) fn encode(&self, id: &Encoded) -> Bytes {
        let mut out = BytesMut::new();
        let null = &Value::Null;
        encode::descriptor(&mut out, section::PROPERTIES);
        encode::fields(&mut out, &[null, null, null, &self.status.to_string(), null, id]);
        encode::descriptor(&mut out, section::APPLICATION_PROPERTIES);
        map(&[("http:response", &Value::String(b"1.1"))]).encode(&mut out);
        encode::descriptor(&mut out, section::VALUE);
        self.body.encode(&mut out);
        out.freeze()
    }
}

/// A map with strings as keys. Null values are omitted.
fn map(entries: &[(&str, &dyn Encode)]) -> Encoded {
    let entries = entries.iter().filter(|(_, value)| !value.is_null());
    Encoded::with(|out| {
        encode::map(out, |out| {
            entries.map(|(key, value)| encode::entry(out, Value::String(key.as_bytes()), *value)).sum()
        });
    })
}

fn arguments(arguments: &Arguments) -> Encoded {
    Encoded::with(|out| encode_table(out, &to_wire(arguments)))
}

fn queue(ctx: &Context, name: &str, messages: u64, consumers: u32) -> Encoded {
    let catalog = ctx.broker().catalog();
    let vhost = &ctx.info().vhost;
    // The address of a direct reply-to consumer is not in the catalog.
    let queue = catalog.queue_named(vhost, name).ok().map(|(_, queue)| queue);
    let node_name = |node| Some(catalog.node(node)?.name.clone());
    let replicas = queue.iter().flat_map(|queue| &queue.assignment.replicas).filter_map(|node| node_name(*node));
    map(&[
        ("name", &name.to_owned()),
        ("vhost", vhost),
        ("durable", &queue.is_some_and(|queue| queue.durable)),
        ("auto_delete", &queue.is_none_or(|queue| queue.auto_delete)),
        ("exclusive", &queue.is_none_or(|queue| queue.exclusive.is_some())),
        ("type", &queue.map_or("rabbit_volatile_queue", |queue| queue.kind().name()).to_owned()),
        ("arguments", &arguments(queue.map_or(&Arguments::new(), |queue| &queue.arguments))),
        ("leader", &queue.and_then(|queue| node_name(queue.assignment.leader?.node))),
        ("replicas", &Encoded::with(|out| encode::strings(out, replicas))),
        ("message_count", &messages),
        ("consumer_count", &consumers),
    ])
}

/// Identifies a binding's arguments in its path, alike on all nodes.
pub(super) fn hash(arguments: &Arguments) -> String {
    if arguments.is_empty() {
        return String::new();
    }
    format!("{:016x}", warren_message::group_hash(to_wire(arguments).as_bytes()))
}

fn binding(bind: &Bind) -> Encoded {
    let (field, parameter, destination) = match &bind.destination {
        DestinationName::Queue(name) => ("destination_queue", "dstq", name),
        DestinationName::Exchange(name) => ("destination_exchange", "dste", name),
    };
    let [source, to, key] =
        [&bind.exchange, destination, &bind.routing_key].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
    let location = format!("/bindings/src={source};{parameter}={to};key={key};args={}", hash(&bind.arguments));
    map(&[
        ("source", &bind.exchange),
        (field, destination),
        ("binding_key", &bind.routing_key),
        ("arguments", &arguments(&bind.arguments)),
        ("location", &location),
    ])
}
