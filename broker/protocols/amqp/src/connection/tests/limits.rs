//! The limits on connections and channels.

use warren_amqp::{channel, connection};
use warren_catalog::{Command, UserLimits, VhostLimits};
use warren_client_layer::Settings;
use warren_membership::Usage;

use super::super::testing::{Client, Node, short};

fn limit_vhost(node: &Node, max_connections: Option<u64>) {
    let limits = VhostLimits { max_connections, ..VhostLimits::default() };
    node.broker.agree(Command::LimitVhost { name: "/".into(), limits });
}

fn limit_user(node: &Node, max_connections: Option<u64>, max_channels: Option<u64>) {
    let limits = UserLimits { max_connections, max_channels, ..UserLimits::default() };
    node.broker.agree(Command::LimitUser { name: "guest".into(), limits });
}

async fn expect_no_room(node: &Node, text: &str) {
    let mut client = node.raw();
    client.login("guest", "guest", true).await;
    client.tune(connection::TuneOk { channel_max: 10, frame_max: 4096, heartbeat: 0 }).await;
    client.send(0, connection::Open { virtual_host: short("/"), ..Default::default() }).await;
    client.expect_close(530, text).await;
}

#[tokio::test]
async fn connections_beyond_a_limit_are_refused_with_rabbitmqs_text() {
    let node = Node::with(Settings { max_connections: 3, ..Settings::default() });
    let first = node.connect().await;
    limit_vhost(&node, Some(1));
    let full = "NOT_ALLOWED - access to vhost '/' refused for user 'guest': connection limit (1) is reached";
    expect_no_room(&node, full).await;
    limit_vhost(&node, None);
    limit_user(&node, Some(1), None);
    let full = "NOT_ALLOWED - connection refused for user 'guest': user connection limit (1) is reached";
    expect_no_room(&node, full).await;
    limit_user(&node, None, None);
    let others = (node.connect().await, node.connect().await);
    expect_no_room(&node, "NOT_ALLOWED - connection refused: node connection limit (3) is reached").await;
    first.hang_up().await;
    drop((node.connect().await, others));
}

#[tokio::test]
async fn connections_on_other_nodes_count_against_limits() {
    let node = Node::new();
    limit_vhost(&node, Some(3));
    let one = node.connect().await;
    let vhosts = [("/".to_owned(), 2)].into();
    node.broker.use_elsewhere(Usage { vhosts, ..Usage::default() });
    let full = "NOT_ALLOWED - access to vhost '/' refused for user 'guest': connection limit (3) is reached";
    expect_no_room(&node, full).await;
    assert_eq!(node.registry.usage(&*node.broker).vhosts, [("/".to_owned(), 1)].into());
    one.hang_up().await;
    assert_eq!(node.registry.usage(&*node.broker), Usage::default());
    node.connect().await;
}

#[tokio::test]
async fn a_users_channels_are_counted_over_all_its_connections() {
    let node = Node::new();
    limit_user(&node, None, Some(2));
    let full =
        "NOT_ALLOWED - number of channels opened for user 'guest' has reached the maximum allowed user limit of (2)";
    let mut one = node.channel().await;
    let mut two = node.channel().await;
    two.send(2, channel::Open::default()).await;
    two.expect_close(530, full).await;
    one.open_channel(2).await;
    one.send(2, channel::Close::default()).await;
    assert!(matches!(one.method().await, (2, warren_amqp::Method::ChannelCloseOk(_))));
    one.open_channel(3).await;
    assert_eq!(node.registry.channels(), 2);
    one.hang_up().await;
    assert_eq!((node.registry.channels(), node.registry.connections()), (0, 0));
}

#[tokio::test]
async fn connections_of_a_deleted_user_are_closed() {
    let node = Node::new();
    let mine: Client = node.channel().await;
    let mut others: Client = node.connect().await;
    node.registry.close(|_, _| None);
    others.open_channel(1).await;
    node.registry.close(|_, access| (access.user == "guest").then(|| "user 'guest' is deleted".to_owned()));
    mine.expect_close(320, "CONNECTION_FORCED - user 'guest' is deleted").await;
}
