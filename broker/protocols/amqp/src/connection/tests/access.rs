//! Permissions.

use warren_amqp::{Method, exchange, queue};
use warren_catalog::{Command, Pattern, Permissions, TopicPermissions};

use super::super::testing::{Client, Node, short};

/// A node with a user `poor` who has these permissions.
fn node([configure, write, read]: [&str; 3]) -> Node {
    let node = Node::new();
    let [configure, write, read] = [configure, write, read].map(Pattern::new);
    let permissions = Permissions { configure, write, read };
    node.broker.agree(Command::SetPermissions { user: "poor".into(), vhost: "/".into(), permissions });
    node
}

async fn poor(node: &Node) -> Client {
    let mut client = node.raw();
    client.open("poor", "/").await;
    client.open_channel(1).await;
    client
}

async fn refused(client: &mut Client, what: &str) {
    let text = format!("ACCESS_REFUSED - access to {what} in vhost '/' refused for user 'poor'");
    client.expect_channel_close(1, 403, &text).await;
    client.open_channel(1).await;
}

fn bind(queue: &str, exchange: &str, routing_key: &str) -> queue::Bind {
    queue::Bind {
        queue: short(queue),
        exchange: short(exchange),
        routing_key: short(routing_key),
        ..Default::default()
    }
}

#[tokio::test]
async fn binding_writes_to_the_queue_and_reads_the_exchange_in_this_order() {
    let node = node(["", "^w", r"^amq\.topic$"]);
    let mut owner = node.channel().await;
    owner.declare(1, "w").await;
    owner.declare(1, "x").await;
    let mut client = poor(&node).await;
    client.send(1, bind("x", "amq.direct", "k")).await;
    refused(&mut client, "queue 'x'").await;
    client.send(1, bind("w", "amq.direct", "k")).await;
    refused(&mut client, "exchange 'amq.direct'").await;
    let to_default = exchange::Bind { source: short("amq.topic"), ..Default::default() };
    client.send(1, to_default).await;
    refused(&mut client, "exchange 'amq.default'").await;
    client.send(1, bind("w", "amq.topic", "k")).await;
    assert!(matches!(client.method().await, (1, Method::QueueBindOk(_))));
}

#[tokio::test]
async fn forwarding_requires_read_on_the_source_and_write_on_the_target() {
    for (permissions, what) in [([".*", ".*", "^x$"], "queue 'q'"), ([".*", "^x$", ".*"], "exchange 'dead'")] {
        let node = node(permissions);
        let mut client = poor(&node).await;
        let arguments = warren_amqp::FieldTable::from([("x-dead-letter-exchange", warren_amqp::Value::from("dead"))]);
        client.send(1, queue::Declare { queue: short("q"), arguments, ..Default::default() }).await;
        refused(&mut client, what).await;
    }
}

#[tokio::test]
async fn topic_permissions_apply_immediately() {
    let node = node([".*", ".*", ".*"]);
    let mut client = poor(&node).await;
    client.declare(1, "q").await;
    let publish = |key: &str| warren_amqp::basic::Publish {
        exchange: short("amq.topic"),
        routing_key: short(key),
        mandatory: true,
        ..Default::default()
    };
    let none = bytes::Bytes::from_static(&[0, 0]);
    client.publish(1, publish("x.y"), &none, b"").await;
    assert!(matches!(client.method().await, (1, Method::BasicReturn(_))));
    client.content().await;
    let permissions = TopicPermissions::new("poor", "/", r"^{username}\.", r"^{vhost}").unwrap();
    let user = "poor".into();
    let vhost = "/".into();
    let exchange = "amq.topic".into();
    node.broker.agree(Command::SetTopicPermissions { user, vhost, exchange, permissions });
    client.publish(1, publish("x.y"), &none, b"").await;
    refused(&mut client, "topic 'x.y' in exchange 'amq.topic'").await;
    client.publish(1, publish("poor.y"), &none, b"").await;
    assert!(matches!(client.method().await, (1, Method::BasicReturn(_))));
    client.content().await;
    client.send(1, bind("q", "amq.topic", "#")).await;
    refused(&mut client, "topic '#' in exchange 'amq.topic'").await;
    client.send(1, bind("q", "amq.topic", "/.x")).await;
    assert!(matches!(client.method().await, (1, Method::QueueBindOk(_))));
    client.send(1, bind("q", "amq.direct", "#")).await;
    assert!(matches!(client.method().await, (1, Method::QueueBindOk(_))));
}
