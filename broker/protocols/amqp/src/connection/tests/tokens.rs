//! Logins with access tokens.

use bytes::Bytes;
use warren_amqp::{Method, PropertiesBuilder, basic, connection, exchange, queue};

use super::super::testing::{Client, Node, short, token};

const ALL: &str = "rabbitmq.read:*/* rabbitmq.write:*/* rabbitmq.configure:*/*";

async fn open(node: &Node, token: &str) -> Client {
    let mut client = node.raw();
    // As in RabbitMQ, the token says who it is.
    client.login("whoever", token, true).await;
    client.tune(connection::TuneOk { channel_max: 10, frame_max: 4096, heartbeat: 0 }).await;
    client.send(0, connection::Open { virtual_host: short("/"), ..Default::default() }).await;
    client
}

async fn opened(node: &Node, token: &str) -> Client {
    let mut client = open(node, token).await;
    let (_, method) = client.method().await;
    assert!(matches!(method, Method::ConnectionOpenOk(_)), "{method:?}");
    client.open_channel(1).await;
    client
}

fn renewed(token: &str) -> connection::UpdateSecret {
    connection::UpdateSecret { new_secret: Bytes::copy_from_slice(token.as_bytes()), reason: short("renewed") }
}

#[tokio::test]
async fn a_token_determines_the_permissions() {
    let node = Node::new();
    let mut client = opened(&node, &token("shop", "rabbitmq.configure:*/shop-* rabbitmq.read:*/*", 60.0)).await;
    client.declare(1, "shop-1").await;
    client.send(1, queue::Declare { queue: short("else"), ..Default::default() }).await;
    let text = "ACCESS_REFUSED - access to queue 'else' in vhost '/' refused for user 'shop'";
    client.expect_channel_close(1, 403, text).await;
    // The catalog's user of this name has nothing to do with it.
    let mut guest = opened(&node, &token("guest", "rabbitmq.read:*/*", 60.0)).await;
    guest.send(1, exchange::Declare { exchange: short("x"), ..Default::default() }).await;
    let text = "ACCESS_REFUSED - access to exchange 'x' in vhost '/' refused for user 'guest'";
    guest.expect_channel_close(1, 403, text).await;

    let text = "NOT_ALLOWED - access to vhost '/' refused for user 'shop'";
    open(&node, &token("shop", "rabbitmq.read:other/*", 60.0)).await.expect_close(530, text).await;
    let mut late = node.raw();
    late.login("shop", &token("shop", ALL, -1.0), true).await;
    let text =
        "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. For details see the broker logfile.";
    late.expect_close(403, text).await;
}

#[tokio::test]
async fn a_connection_ends_with_its_token_unless_it_gets_a_new_one() {
    let node = Node::new();
    let ends = "CONNECTION_FORCED - the access token has expired";
    let short_lived = opened(&node, &token("shop", ALL, 2.0)).await;
    let mut lasting = opened(&node, &token("shop", ALL, 2.0)).await;
    lasting.send(0, renewed(&token("shop", ALL, 60.0))).await;
    assert!(matches!(lasting.method().await, (0, Method::ConnectionUpdateSecretOk(_))));
    short_lived.expect_close(320, ends).await;
    opened(&node, &token("shop", ALL, 2.0)).await.expect_close(320, ends).await;
    lasting.declare(1, "q").await;

    for wrong in [token("other", ALL, 60.0), token("shop", ALL, -1.0), "guest".to_owned()] {
        let mut client = opened(&node, &token("shop", ALL, 60.0)).await;
        client.send(0, renewed(&wrong)).await;
        client.expect_close(530, "NOT_ALLOWED - New secret was refused by one of the backends").await;
    }
    // Passwords need no renewal.
    let mut client = node.connect().await;
    client.send(0, renewed("whatever")).await;
    assert!(matches!(client.method().await, (0, Method::ConnectionUpdateSecretOk(_))));
}

/// What was checked for the first token is checked again for the second, tags included.
#[tokio::test]
async fn a_new_token_may_take_permissions_away() {
    let node = Node::new();
    let mut client = opened(&node, &token("shop", &format!("{ALL} rabbitmq.tag:impersonator"), 60.0)).await;
    client.declare(1, "q").await;
    let properties = PropertiesBuilder { user_id: Some("other".into()), ..Default::default() }.encode();
    let publish = basic::Publish { routing_key: short("q"), ..Default::default() };
    client.publish(1, publish.clone(), &properties, b"").await;
    client.declare(1, "q").await;
    client.send(0, renewed(&token("shop", ALL, 60.0))).await;
    assert!(matches!(client.method().await, (0, Method::ConnectionUpdateSecretOk(_))));
    client.publish(1, publish.clone(), &properties, b"").await;
    let text = "PRECONDITION_FAILED - user_id property set to 'other' but authenticated user was 'shop'";
    client.expect_channel_close(1, 406, text).await;

    client.open_channel(1).await;
    client.publish_to(1, "q", b"").await;
    client.send(0, renewed(&token("shop", "rabbitmq.read:*/*", 60.0))).await;
    assert!(matches!(client.method().await, (0, Method::ConnectionUpdateSecretOk(_))));
    client.publish_to(1, "q", b"").await;
    let text = "ACCESS_REFUSED - access to exchange 'amq.default' in vhost '/' refused for user 'shop'";
    client.expect_channel_close(1, 403, text).await;
}

#[tokio::test]
async fn a_new_token_ends_an_idle_consumer_without_permission() {
    let node = Node::new();
    let mut client = opened(&node, &token("shop", ALL, 60.0)).await;
    client.declare(1, "q").await;
    client.consume("q", "idle", false).await;
    client.send(0, renewed(&token("shop", "rabbitmq.write:*/*", 60.0))).await;
    assert!(matches!(client.method().await, (0, Method::ConnectionUpdateSecretOk(_))));
    client.send(1, basic::Qos::default()).await;
    client
        .expect_channel_close(1, 403, "ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'shop'")
        .await;
}
