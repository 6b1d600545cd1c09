//! A request must behave like the same operations on a connection.

use std::sync::Arc;
use std::time::Duration;

use warren_amqp::{FieldTable, PropertiesBuilder, ShortStr, Value};
use warren_broker::auth::Identity;
use warren_broker::catalog::vhosts::Metadata;
use warren_broker::delivery::direct::Inbox;
use warren_broker::monitoring::counters::Counters;
use warren_broker::operations::{Access, OperationError, Published};
use warren_broker::ports::Broker;
use warren_catalog::{Bind, Command, Owner, VERSION};
use warren_fake_broker::PROCESS;

use super::{Node, ONE, TWO, message};
use crate::channel::{Disposition, Publish};
use crate::request::{PublishError, RequestChannel};
use crate::{ChannelError, Settings};

impl Node {
    fn request(&self, user: &str) -> RequestChannel {
        let access = Access::of(Identity::internal(user), "/");
        RequestChannel::open(Arc::clone(&self.clients), &TWO, "<request>".to_owned(), access, Duration::from_secs(10))
    }

    /// Traces the publishes to the default exchange and the deliveries from `q` into the queue `trace`.
    fn trace(&self) {
        self.declare("trace");
        self.broker.agree(Metadata { tracing: true, ..Metadata::default() }.keep("/"));
        for key in ["publish.", "deliver.q"] {
            let owner = Owner { process: PROCESS, connection: 0 };
            self.broker.agree(Command::Bind(Bind::queue("/", "amq.rabbitmq.trace", "trace", key, owner)));
        }
    }
}

#[tokio::test]
async fn requests_and_connections_count_and_trace_messages_alike() {
    let node = Node::new(Settings::default());
    node.trace();
    node.declare("full");
    node.broker.refuse("full");
    node.declare("delayed");
    node.broker.miss("delayed");
    let inbox = Inbox::default();
    let requester = ShortStr::truncated(&node.broker.direct().open(&inbox, 1, 1).to_string());
    let headers = Some(FieldTable::from([("x-scheduled", Value::from("cancel"))]));
    let command = PropertiesBuilder { headers, ..Default::default() }.encode();
    let cases = [
        (message("q", "a"), Published::Confirmed),
        (message("full", "a"), Published::Rejected),
        (message("missing", "a"), Published::Returned),
        (Publish { routing_key: requester, ..message("", "a") }, Published::Confirmed),
        (Publish { properties: command, ..message("delayed", "a") }, Published::Returned),
    ];

    let mut request = node.request("guest");
    for (publish, expected) in cases.clone() {
        assert_eq!(request.publish(publish).await, Ok(expected));
    }
    assert_eq!(request.get("q").await.unwrap().unwrap().message.body, "a");
    assert_eq!(request.get("q").await, Ok(None));
    request.settle_all(Disposition::Ack).await.unwrap();
    assert_eq!(node.clients.registry().connections(), 0);
    drop(request);
    assert_eq!((node.broker.counts("q"), node.broker.counts("trace")), ((0, 0), (6, 0)));

    let mut client = node.client(&ONE).await;
    client.channel.enable_confirms().unwrap();
    cases.into_iter().for_each(|(publish, _)| client.publish(publish).unwrap());
    for _ in 0..2 {
        client.channel.get(&mut client.connection.context, "q", false).unwrap();
        client.until(|client| !client.channel.is_waiting()).await.unwrap();
    }
    client.channel.settle(&mut client.connection.context, &mut client.outputs, 1, false, Disposition::Ack).unwrap();
    client.until(|client| client.connection.context.unconfirmed.messages == 0).await.unwrap();
    client.connection.close(vec![client.channel], Vec::new()).wait_for_queues().await;
    assert_eq!((node.broker.counts("q"), node.broker.counts("trace")), ((0, 0), (12, 0)));

    let counters = node.counters(&TWO);
    assert_eq!((counters.published, counters.routed, counters.returned, counters.nacked), (5, 4, 2, 1));
    assert_eq!(
        node.counters(&ONE),
        Counters { connections: 1, connections_closed: 1, channels: 1, channels_closed: 1, ..counters }
    );
}

#[tokio::test]
async fn size_limits_alarms_and_permissions_apply_to_requests() {
    let node = Node::new(Settings { max_message_size: 3, max_properties_size: 10, ..Settings::default() });
    let error = async |user, publish| node.request(user).publish(publish).await.unwrap_err();
    let too_large = node.client(&ONE).await.publish(message("q", "four")).unwrap_err();
    assert_eq!(too_large.to_string(), "message size 4 is larger than configured max size 3");
    assert_eq!(error("guest", message("q", "four")).await, PublishError::Channel(too_large));
    let properties = PropertiesBuilder { app_id: Some("more than ten bytes".into()), ..Default::default() }.encode();
    let text = error("guest", Publish { properties, ..message("q", "") }).await.to_string();
    assert_eq!(text, "properties size 22 is larger than configured max size 10");
    let refused = error("poor", message("q", "a")).await;
    assert!(matches!(refused, PublishError::Channel(ChannelError::Operation(OperationError::AccessRefused(_)))));
    assert!(matches!(
        node.request("poor").get("q").await,
        Err(ChannelError::Operation(OperationError::AccessRefused(_)))
    ));

    node.request("guest").publish(message("q", "a")).await.unwrap();
    node.broker.alarm(Some("low on disk"));
    assert!(matches!(error("guest", message("q", "b")).await, PublishError::Blocked(_)));
    assert_eq!(node.request("guest").get("q").await.unwrap().unwrap().remaining, 0, "an alarm does not block gets");
    assert_eq!(node.broker.counts("q"), (1, 0), "dropping the channel requeues the message");
}

#[tokio::test(start_paused = true)]
async fn a_request_times_out_and_its_publish_is_still_counted() {
    let node = Node::new(Settings::default());
    node.broker.stall(true);
    assert_eq!(node.request("guest").publish(message("q", "a")).await, Err(ChannelError::QueueTimeout.into()));
    let counters = node.counters(&TWO);
    assert_eq!((counters.published, counters.confirmed, counters.open_publishers()), (1, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_peek_finds_nothing_in_a_queue_that_is_deleted_meanwhile() {
    for is_cancelled_before_the_grant in [false, true] {
        let node = Node::new(Settings::default());
        node.broker.agree(Command::RaiseVersion { to: VERSION });
        node.declare("other");
        let mut request = node.request("guest");
        request.attach_browser("q").await.unwrap();
        node.broker.agree(Command::DeleteQueue { queue: node.broker.queue("q"), compared: None });
        if is_cancelled_before_the_grant {
            // Any operation processes the events that precede its reply.
            assert_eq!(request.get("other").await, Ok(None));
        }
        assert_eq!(request.browse(1).await, Ok(None), "{is_cancelled_before_the_grant}");
    }
}
