//! Publishing, consuming, barriers and timeouts.

use std::time::Duration;

use tokio::time::Instant;
use warren_amqp::ShortStr;
use warren_broker::operations::OperationError;
use warren_catalog::{Command, Pattern, Permissions};

use super::{Client, Node, ONE, Output, message, reply};
use crate::channel::{Confirm, Consume, Delete, Disposition, Reply};
use crate::{ChannelError, Settings};

const TAG: ShortStr = ShortStr::from_static("tag");

impl Client {
    fn consume(&mut self) -> Result<(), ChannelError> {
        let consume = Consume { queue: "q".to_owned(), tag: TAG, ..Consume::default() };
        self.channel.consume(&mut self.connection.context, &mut self.outputs, consume)
    }

    fn ack(&mut self, tag: u64) -> Result<(), ChannelError> {
        self.channel.settle(&mut self.connection.context, &mut self.outputs, tag, false, Disposition::Ack)
    }
}

#[tokio::test]
async fn each_publish_is_confirmed_rejected_or_returned() {
    let node = Node::new(Settings::default());
    node.declare("full");
    node.broker.refuse("full");
    let mut client = node.client(&ONE).await;
    client.channel.enable_confirms().unwrap();
    let ack = |tag| Output::Confirmed(Confirm::Ack { tag, multiple: false });
    client.publish(message("q", "a")).unwrap();
    assert_eq!(client.outputs(1).await, [ack(1)]);
    client.publish(message("full", "b")).unwrap();
    assert_eq!(client.outputs(1).await, [Output::Confirmed(Confirm::Nack { tag: 2 })]);
    client.publish(message("missing", "c")).unwrap();
    assert_eq!(client.outputs(2).await, [Output::Returned("c".into()), ack(3)]);
}

#[tokio::test]
async fn every_operation_is_authorized() {
    let node = Node::new(Settings::default());
    let mut client = node.client(&ONE).await;
    let permissions =
        Permissions { configure: Pattern::new("^$"), write: Pattern::new("^$"), read: Pattern::new("^$") };
    node.broker.agree(Command::SetPermissions { user: "guest".into(), vhost: "/".into(), permissions });
    let mut results = vec![client.publish(message("q", "a")), client.consume()];
    let Client { connection, channel, outputs } = &mut client;
    let ctx = &mut connection.context;
    results.extend([channel.get(ctx, "q", true), channel.purge_queue(ctx, "q")]);
    results.push(channel.delete_queue(ctx, outputs, Delete { name: "q".to_owned(), ..Delete::default() }));
    for result in results {
        assert!(matches!(result, Err(ChannelError::Operation(OperationError::AccessRefused(_)))), "{result:?}");
    }
    client.end_turn();
    assert!(node.broker.requests().is_empty());
}

#[tokio::test]
async fn a_channel_prefetch_holds_deliveries_back_until_an_ack() {
    let node = Node::new(Settings::default());
    let mut client = node.client(&ONE).await;
    client.channel.set_channel_prefetch(&mut client.connection.context, &mut client.outputs, 1);
    client.publish(message("q", "a")).unwrap();
    client.publish(message("q", "b")).unwrap();
    client.consume().unwrap();
    client.end_turn();
    let outputs = client
        .until(|client| client.connection.context.queue_events.as_ref().is_none_or(|it| it.is_empty()))
        .await
        .unwrap();
    assert_eq!(outputs, [reply(Reply::Consuming(&TAG)), Output::Delivered(1, "a".into())]);
    client.ack(1).unwrap();
    assert_eq!(client.outputs, [Output::Delivered(2, "b".into())]);
    assert_eq!(client.ack(1), Err(ChannelError::UnknownDeliveryTag(1)));
}

#[tokio::test(start_paused = true)]
async fn a_cancel_waits_for_its_queue_until_the_barrier_times_out() {
    let node = Node::new(Settings::default());
    let mut client = node.client(&ONE).await;
    for (is_stalled, seconds) in [(false, 0), (true, 5)] {
        client.consume().unwrap();
        client.outputs(1).await;
        node.broker.stall(is_stalled);
        let start = Instant::now();
        client.channel.cancel(&mut client.connection.context, &mut client.outputs, &TAG);
        assert!(client.channel.is_waiting());
        assert_eq!(client.outputs(1).await, [reply(Reply::Done)]);
        assert_eq!((start.elapsed().as_secs(), node.counters(&ONE).open_consumers()), (seconds, 0));
    }
}

#[tokio::test]
async fn consumers_are_cancelled_after_the_reply_to_a_deletion() {
    let node = Node::new(Settings::default());
    let mut client = node.client(&ONE).await;
    client.consume().unwrap();
    client.outputs(1).await;
    assert_eq!(node.counters(&ONE).open_consumers(), 1);
    let delete = Delete { name: "q".to_owned(), ..Delete::default() };
    client.channel.delete_queue(&mut client.connection.context, &mut client.outputs, delete).unwrap();
    assert_eq!(client.outputs(2).await, [reply(Reply::QueueDeleted(0)), Output::Cancelled]);
}

#[tokio::test(start_paused = true)]
async fn an_unacknowledged_delivery_times_out_and_is_requeued_by_the_close() {
    let timeout = Duration::from_secs(8);
    let node = Node::new(Settings { consumer_timeout: timeout, ..Settings::default() });
    let mut client = node.client(&ONE).await;
    client.publish(message("q", "a")).unwrap();
    client.consume().unwrap();
    let start = Instant::now();
    assert_eq!(client.until(|_| false).await, Err(ChannelError::ConsumerTimeout { channel: 1, timeout }));
    assert!(start.elapsed() >= timeout);
    assert_eq!(node.broker.counts("q"), (0, 1));
    client.connection.close(vec![client.channel], Vec::new()).wait_for_queues().await;
    assert_eq!(node.broker.counts("q"), (1, 0));
}

#[tokio::test]
async fn the_channels_of_a_connection_share_one_budget() {
    let node = Node::new(Settings::default());
    let client = node.client(&ONE).await;
    let ctx = &client.connection.context;
    let budget = 4 * Settings::default().transaction_budget;
    let [mut first, mut second] = <[crate::context::Retained; 2]>::default();
    first.set(ctx, budget).unwrap();
    assert_eq!(second.set(ctx, 1), Err(ChannelError::RetainsTooMuch(budget)));
    drop(first);
    second.set(ctx, budget).unwrap();
}
