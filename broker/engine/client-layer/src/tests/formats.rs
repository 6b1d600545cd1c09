//! Messages of every format pass the same checks, and are routed by the same metadata.

use warren_amqp::{FieldTable, Value};
use warren_amqp10::Sections;
use warren_broker::operations::OperationError;
use warren_catalog::{Arguments, Bind, Pattern, Permissions};
use warren_convert::amqp10::Amqp10Publish;
use warren_convert::mqtt::{MqttPublish, Publication};
use warren_convert::view::mark;
use warren_convert::{Incoming, Metadata};
use warren_shard::step::Local;

use super::*;

const EXCHANGE: &str = "amq.headers";

impl Client {
    fn publish_any(&mut self, message: impl Incoming) -> Result<bool, ChannelError> {
        self.connection.on_read(0);
        self.channel.publish(&mut self.connection.context, &mut self.outputs, message)
    }

    fn publish_sections(&mut self, encoded: Vec<u8>) -> Result<bool, ChannelError> {
        let source = Bytes::from(encoded);
        let address = (ShortStr::from_static(EXCHANGE), ShortStr::default());
        self.publish_any(Amqp10Publish::new(address, &source, &Sections::parse(&source).unwrap(), None))
    }

    /// Publishes a message with one header as AMQP 0-9-1, AMQP 1.0 and MQTT.
    fn publish_each(
        &mut self,
        name: &'static str,
        value: &'static str,
        body: &[u8],
    ) -> [Result<bool, ChannelError>; 3] {
        let exchange = ShortStr::from_static(EXCHANGE);
        let headers = Some(FieldTable::from([(name, Value::from(value))]));
        let properties = PropertiesBuilder { headers, ..Default::default() }.encode();
        let amqp091 =
            Publish { exchange: exchange.clone(), properties, body: body.to_vec().into(), ..Publish::default() };
        let pair = |tag| [name, value].map(|text| [&[tag, text.len() as u8], text.as_bytes()].concat()).concat();
        let entry = pair(0xa1);
        let user_property = [vec![0x26], pair(0)].concat();
        let map = [0, 0x53, 0x74, 0xc1, entry.len() as u8 + 1, 2];
        let data = [0, 0x53, 0x75, 0xa0, body.len() as u8];
        let publication = Publication { topic: "t", properties: &user_property, payload: body, ..Default::default() };
        [
            self.publish_any(amqp091),
            self.publish_sections([&map[..], &entry, &data, body].concat()),
            self.publish_any(MqttPublish::new(&exchange, publication, Default::default(), false)),
        ]
    }
}

/// A client that may write only to the headers exchange, which routes `name = value` to the queue.
async fn restricted_client(node: &Node, name: &str, value: &str) -> Client {
    let text = warren_catalog::Value::text;
    node.broker.agree(Command::Bind(Bind {
        arguments: Arguments::from([("x-match".to_owned(), text("all-with-x")), (name.to_owned(), text(value))]),
        ..Bind::queue("/", EXCHANGE, "q", "", Owner { process: PROCESS, connection: 0 })
    }));
    let permissions = Permissions { write: Pattern::new(EXCHANGE), ..Permissions::all() };
    node.broker.agree(Command::SetPermissions { user: "guest".into(), vhost: "/".into(), permissions });
    node.client(&ONE).await
}

/// The properties of the messages that were sent to queues.
fn stored_properties(node: &Node, client: &mut Client) -> Vec<Bytes> {
    client.end_turn();
    let batches = node.broker.requests().into_iter().filter_map(|(_, request)| match request {
        Local::Publish { messages, .. } => Some(messages),
        _ => None,
    });
    batches.flatten().map(|(_, message)| message.properties).collect()
}

#[tokio::test]
async fn a_headers_exchange_routes_every_format_without_converting_it() {
    let node = Node::new(Settings::default());
    let mut client = restricted_client(&node, "colour", "red").await;
    assert_eq!(client.publish_each("colour", "red", b""), [Ok(true), Ok(true), Ok(true)]);
    assert_eq!(client.publish_each("colour", "blue", b""), [Ok(false), Ok(false), Ok(false)]);
    assert_eq!(
        stored_properties(&node, &mut client).iter().map(Bytes::is_empty).collect::<Vec<_>>(),
        [false, true, true]
    );
}

#[tokio::test]
async fn reserved_headers_and_the_size_are_checked_in_every_format() {
    let node = Node::new(Settings { max_message_size: 100, ..Settings::default() });
    let mut client = restricted_client(&node, "colour", "red").await;
    for (name, size, expected) in [
        ("x-notify", 0, "access to exchange 'amq.default'"),
        ("x-warren-sequence", 0, "'x-warren-sequence' must be"),
        ("colour", 101, "larger than configured max size"),
    ] {
        for result in client.publish_each(name, "q", &vec![0; size]) {
            assert!(result.as_ref().is_err_and(|error| error.to_string().contains(expected)), "{name}: {result:?}");
        }
    }
}

#[tokio::test]
async fn a_claimed_death_is_distrusted_in_every_format() {
    let node = Node::new(Settings::default());
    let mut client = restricted_client(&node, "x-first-death-queue", "victim").await;
    assert_eq!(client.publish_each("x-first-death-queue", "victim", b""), [Ok(true), Ok(true), Ok(true)]);
    let record =
        |it: &Bytes| (mark::is_set(it), Metadata::parse(it).unwrap().headers.unwrap().get("x-warren-first-death"));
    let records: Vec<_> = stored_properties(&node, &mut client).iter().map(record).collect();
    assert_eq!(records, vec![(true, Some(Value::Void)); 3]);
}

#[tokio::test]
async fn an_amqp10_user_id_is_checked_even_if_it_is_not_text() {
    let node = Node::new(Settings::default());
    let mut client = node.client(&ONE).await;
    let sections = |user: &[u8; 5]| [b"\0\x53\x73\xc0\x09\x02\x40\xa0\x05", &user[..], b"\0\x53\x75\xa0\0"].concat();
    assert_eq!(client.publish_sections(sections(b"guest")), Ok(false));
    for user in [b"other", &[0xff; 5]] {
        let result = client.publish_sections(sections(user));
        assert!(matches!(result, Err(ChannelError::Operation(OperationError::AccessRefused(_)))), "{result:?}");
    }
}
