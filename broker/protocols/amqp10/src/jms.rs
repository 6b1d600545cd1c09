//! JMS destinations. A client marks a plain name as a queue or a topic, by a capability of its terminus or by an
//! annotation of its message. Addresses that begin with `/` keep their usual meaning.

use warren_amqp10::transport::Open;
use warren_amqp10::{Fields, Sections, Symbol, Symbols, condition};
use warren_broker::catalog::vhosts::Metadata;
use warren_catalog::{Arguments, Value};
use warren_client_layer::channel::Declare;
use warren_client_layer::context::Context;
use warren_fields::ShortStr;

use crate::address::{Address, short};
use crate::fault::Fault;

/// The capabilities of a connection by which JMS clients enable their features.
pub(crate) const CAPABILITIES: [&str; 3] = ["SHARED-SUBS", "DELAYED_DELIVERY", SOLE_CONNECTION];
/// The capability by which a client asks to be the only one with its container ID.
const SOLE_CONNECTION: &str = "sole-connection-for-container";
/// The bytes of a client ID that fit into the name of its lock.
const MAX_CLIENT_ID: usize = 200;
/// The annotation with the type of a message's destination.
const DESTINATION_TYPE: &str = "x-opt-jms-dest";
const MAX_PRIORITY: u8 = 9;

/// The types of destinations, in the order of their codes in [`DESTINATION_TYPE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Queue,
    Topic,
    TemporaryQueue,
    TemporaryTopic,
}

const KINDS: [(Kind, &str); 4] = [
    (Kind::Queue, "queue"),
    (Kind::Topic, "topic"),
    (Kind::TemporaryQueue, "temporary-queue"),
    (Kind::TemporaryTopic, "temporary-topic"),
];

impl Kind {
    pub(crate) fn of_terminus(capabilities: &Symbols) -> Option<Self> {
        KINDS.iter().find(|(_, name)| capabilities.contains(name)).map(|(kind, _)| *kind)
    }

    pub(crate) fn of_message(sections: &Sections<'_>) -> Option<Self> {
        let code = usize::try_from(sections.annotations.get(DESTINATION_TYPE)?.as_i64()?).ok()?;
        KINDS.get(code).map(|(kind, _)| *kind)
    }

    pub(crate) fn is_topic(self) -> bool {
        matches!(self, Self::Topic | Self::TemporaryTopic)
    }
}

/// Parses an address, which is a JMS destination if it has a kind.
pub(crate) fn address(text: &str, kind: Option<Kind>) -> Result<Address, Fault> {
    let Some(kind) = kind.filter(|_| !text.starts_with('/')) else { return Address::parse(text) };
    let invalid = || Fault::link(condition::INVALID_FIELD, "the name of a destination must have 1 to 255 bytes");
    let name = short(text).filter(|name| !name.is_empty()).ok_or_else(invalid)?;
    Ok(match kind {
        Kind::Topic | Kind::TemporaryTopic => Address::topic(name),
        Kind::Queue | Kind::TemporaryQueue => Address::Queue { name, is_declared: kind == Kind::Queue },
    })
}

/// The binding key for a subscription to a topic. ActiveMQ Classic writes the wildcard `#` as `>`.
pub(crate) fn binding_key(topic: ShortStr) -> ShortStr {
    match topic.as_str().strip_suffix('>') {
        Some(prefix) if prefix.is_empty() || prefix.ends_with('.') => ShortStr::truncated(&format!("{prefix}#")),
        _ => topic,
    }
}

/// The declaration of a durable queue with JMS priorities and, if it may have several consumers, with message groups.
pub(crate) fn declaration(ctx: &Context, name: String, is_shared: bool) -> Declare {
    let mut arguments = Arguments::new();
    // A quorum queue has its own two priorities.
    if Metadata::of(&ctx.broker().catalog(), &ctx.info().vhost).default_queue_type.is_none_or(|it| it != "quorum") {
        arguments.insert("x-queue-type".to_owned(), Value::text("classic"));
        arguments.insert("x-max-priority".to_owned(), Value::U8(MAX_PRIORITY));
    }
    arguments.extend(is_shared.then(|| ("x-message-groups".to_owned(), Value::Bool(true))));
    Declare { name, durable: true, arguments, ..Declare::default() }
}

/// Ensures that no other connection in the virtual host has the client ID, if the client asks for that.
pub(crate) async fn lock_client_id(ctx: &mut Context, open: &Open) -> Result<(), Fault> {
    let id = &open.container_id;
    // Locking generated IDs would cost every JMS connection two changes of the catalog.
    if !open.desired_capabilities.contains(SOLE_CONNECTION) || is_generated(id) {
        return Ok(());
    }
    let name = match &id[..id.floor_char_boundary(MAX_CLIENT_ID)] {
        whole if whole == id => format!("amq.client-id.{id}"),
        start => format!("amq.client-id.{start}{:016x}", warren_message::group_hash(id.as_bytes())),
    };
    if ctx.lock_name(&name).await? {
        return Ok(());
    }
    let mut fault = Fault::connection(condition::INVALID_FIELD, format_args!("client ID '{id}' is in use"));
    fault.error.info = Fields::default().with("invalid-field", &Symbol::from("container-id"));
    Err(fault)
}

/// Whether a client ID has the form `ID:UUID:NUMBER`, which Qpid JMS generates if the application sets none.
fn is_generated(id: &str) -> bool {
    let is_uuid = |text: &str| text.len() == 36 && text.bytes().all(|it| it.is_ascii_hexdigit() || it == b'-');
    id.strip_prefix("ID:").and_then(|rest| rest.split_once(':')).is_some_and(|(uuid, _)| is_uuid(uuid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_names_are_jms_destinations() {
        let parse = |text, kind| address(text, kind).ok();
        let name = ShortStr::from_static("a%2Fb");
        assert_eq!(parse("a%2Fb", Some(Kind::Topic)), Some(Address::topic(name.clone())));
        assert_eq!(parse("a%2Fb", Some(Kind::Queue)), Some(Address::Queue { name, is_declared: true }));
        assert_eq!(parse("/queues/q", Some(Kind::Topic)), parse("/queues/q", None));
        assert_eq!(parse("", Some(Kind::Topic)), None);
        let keys = [">", "a.>", "a>", "a.>.b"].map(|topic| binding_key(ShortStr::from_static(topic)).to_string());
        assert_eq!(keys, ["#", "a.#", "a>", "a.>.b"]);
    }
}
