//! An answer means that a command has taken effect, and each command of a channel takes effect before the next.

use std::time::Duration;

use warren_amqp::{FieldTable, Method, PROTOCOL_HEADER, Value, basic, channel, connection, queue, tx};
use warren_broker::sites::identity::{LINK_PRODUCT, PRODUCT};
use warren_catalog::Command;

use super::super::testing::{Client, Node, short};
use super::NO_PROPERTIES;

/// How a client ends its consumer `c`.
#[derive(Clone, Copy, Debug)]
enum Leave {
    Cancel,
    Close,
    Error,
    HangUp,
}

const WAYS: [Leave; 4] = [Leave::Cancel, Leave::Close, Leave::Error, Leave::HangUp];

impl Client {
    async fn leave(&mut self, how: Leave) {
        match how {
            Leave::Cancel => self.send(1, basic::Cancel { consumer_tag: short("c"), nowait: false }).await,
            Leave::Close => self.send(1, channel::Close::default()).await,
            Leave::Error => self.send(1, basic::Ack { delivery_tag: 99, multiple: false }).await,
            Leave::HangUp => self.send(0, connection::Close::default()).await,
        }
    }

    async fn has_left(&mut self, how: Leave) {
        let (_, method) = self.method().await;
        let fits = match how {
            Leave::Cancel => matches!(method, Method::BasicCancelOk(_)),
            Leave::Close => matches!(method, Method::ChannelCloseOk(_)),
            Leave::Error => matches!(&method, Method::ChannelClose(close) if close.reply_code == 406),
            Leave::HangUp => matches!(method, Method::ConnectionCloseOk(_)),
        };
        assert!(fits, "{how:?}: {method:?}");
    }

    async fn declare_auto_delete(&mut self, name: &str) {
        self.send(1, queue::Declare { queue: short(name), auto_delete: true, ..Default::default() }).await;
        self.ok(|method| matches!(method, Method::QueueDeclareOk(_)).then_some(())).await;
    }
}

#[tokio::test]
async fn cancel_and_close_are_confirmed_after_the_queue_has_processed_them() {
    for how in WAYS {
        let node = Node::with(warren_client_layer::Settings::default());
        let mut client = node.channel().await;
        client.declare(1, "q").await;
        client.publish_to(1, "q", b"held").await;
        client.consume("q", "c", false).await;
        client.delivery().await;
        node.broker.stall(true);
        client.leave(how).await;
        if !matches!(how, Leave::HangUp) {
            // The connection stays usable, and this is the first answer that arrives.
            client.open_channel(2).await;
        }
        node.broker.stall(false);
        client.has_left(how).await;
    }
}

#[tokio::test]
async fn an_auto_delete_queue_is_deleted_before_the_reply() {
    for how in WAYS {
        let node = Node::new();
        let mut client = node.channel().await;
        client.declare_auto_delete("q").await;
        client.consume("q", "c", false).await;
        let mut other = node.channel().await;
        other.consume("q", "other", false).await;
        client.leave(how).await;
        client.has_left(how).await;
        assert!(node.broker.has_queue("q"), "{how:?}: there is another consumer");

        let mut last = node.channel().await;
        last.consume("q", "c", false).await;
        other.leave(Leave::HangUp).await;
        other.has_left(Leave::HangUp).await;
        last.leave(how).await;
        last.has_left(how).await;
        assert!(!node.broker.has_queue("q"), "{how:?}");
    }
}

#[tokio::test]
async fn closing_a_publisher_deletes_no_queue() {
    let node = Node::new();
    let mut client = node.channel().await;
    client.declare_auto_delete("q").await;
    node.broker.stall(true);
    client.publish_to(1, "q", b"x").await;
    client.leave(Leave::Close).await;
    client.open_channel(2).await;
    node.broker.stall(false);
    client.has_left(Leave::Close).await;
    assert_eq!(node.broker.counts("q"), (1, 0), "and what it published is there");
}

#[tokio::test]
async fn a_queue_that_is_being_deleted_is_declared_again() {
    let node = Node::new();
    let mut client = node.channel().await;
    client.declare_auto_delete("q").await;
    let before = node.broker.queue("q");
    node.broker.stall(true);
    client.send(1, queue::Declare { queue: short("q"), auto_delete: true, ..Default::default() }).await;
    client.open_channel(2).await;
    node.broker.agree(Command::DeleteQueue { queue: before, compared: None });
    node.broker.stall(false);
    client.ok(|method| matches!(method, Method::QueueDeclareOk(_)).then_some(())).await;
    assert_ne!(node.broker.queue("q"), before);

    node.broker.stall(true);
    client.send(1, queue::Declare { queue: short("q"), passive: true, ..Default::default() }).await;
    client.open_channel(3).await;
    node.broker.agree(Command::DeleteQueue { queue: node.broker.queue("q"), compared: None });
    node.broker.stall(false);
    client.expect_channel_close(1, 404, "NOT_FOUND - no queue 'q' in vhost '/'").await;
}

#[tokio::test]
async fn delete_ok_precedes_consumer_cancellations() {
    let node = Node::new();
    let mut client = node.channel().await;
    client.declare(1, "q").await;
    client.consume("q", "c", false).await;
    client.send(1, queue::Delete { queue: short("q"), ..Default::default() }).await;
    client.ok(|method| matches!(method, Method::QueueDeleteOk(_)).then_some(())).await;
    client.ok(|method| matches!(method, Method::BasicCancel(_)).then_some(())).await;
}

#[tokio::test]
async fn a_commit_returns_messages_whose_queue_was_deleted() {
    let node = Node::new();
    let mut client = node.channel().await;
    client.declare(1, "q").await;
    client.send(1, tx::Select).await;
    client.ok(|method| matches!(method, Method::TxSelectOk(_)).then_some(())).await;
    let mandatory = basic::Publish { routing_key: short("q"), mandatory: true, ..Default::default() };
    client.publish(1, mandatory, &NO_PROPERTIES, b"late").await;
    client.open_channel(2).await;
    node.broker.agree(Command::DeleteQueue { queue: node.broker.queue("q"), compared: None });
    client.send(1, tx::Commit).await;
    client.ok(|method| matches!(method, Method::BasicReturn(_)).then_some(())).await;
    assert_eq!(client.content().await.1, "late");
    client.ok(|method| matches!(method, Method::TxCommitOk(_)).then_some(())).await;
}

#[tokio::test]
async fn a_full_channel_holds_back_consumers_that_acknowledge_nothing() {
    let node = Node::new();
    let mut client = node.channel().await;
    client.declare(1, "q").await;
    client.declare(1, "other").await;
    client.send(1, basic::Qos { prefetch_count: 1, global: true, ..Default::default() }).await;
    client.ok(|method| matches!(method, Method::BasicQosOk(_)).then_some(())).await;
    client.publish_to(1, "q", b"held").await;
    client.consume("q", "c", false).await;
    let (tag, ..) = client.delivery().await;
    client.publish_to(1, "other", b"waits").await;
    client.consume("other", "no-ack", true).await;
    client.open_channel(2).await;
    client.ack(tag, false).await;
    assert_eq!(client.delivery().await.2, "waits");
}

#[tokio::test]
async fn a_redirected_link_does_not_wait_for_unreachable_queues() {
    let never = Duration::from_secs(3_600);
    let node =
        Node::with(warren_client_layer::Settings { close_timeout: never, queue_timeout: never, ..Default::default() });
    let mut link = node.raw();
    link.send_raw(&PROTOCOL_HEADER).await;
    link.method().await;
    let start_ok = connection::StartOk {
        client_properties: FieldTable::from([(PRODUCT, Value::from(LINK_PRODUCT))]),
        mechanism: short("PLAIN"),
        response: "\0guest\0guest".into(),
        locale: short("en_US"),
    };
    link.send(0, start_ok).await;
    link.tune(connection::TuneOk { channel_max: 10, frame_max: 4096, heartbeat: 0 }).await;
    link.send(0, connection::Open { virtual_host: short("/"), ..Default::default() }).await;
    link.method().await;
    link.open_channel(1).await;
    link.declare(1, "q").await;
    link.consume("q", "c", false).await;
    node.broker.stall(true);
    node.registry.close(|_, access| access.visitor.map(|_| "connect to another".to_owned()));
    assert!(matches!(link.method().await, (0, Method::ConnectionClose(close)) if close.reply_code == 320));
}
