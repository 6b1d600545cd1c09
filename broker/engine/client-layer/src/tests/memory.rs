//! The node's memory for fan-outs, transactions, closed channels and logins.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use warren_fields::{FieldArray, FieldTable, Value};

use super::*;
use crate::driver::Driver;
use crate::driver::login::{FREE_BYTES, LoginPools};
use crate::intake::ALLOWANCE;
use crate::request::RequestChannel;

/// A message for `q` and 100 further queues.
fn wide_message(node: &Node) -> Publish {
    let names = (0..100).map(|number| format!("q{number}")).inspect(|name| node.declare(name));
    let keys: FieldArray = names.map(|name| Value::LongStr(name.into())).collect();
    let headers: FieldTable = [("CC", Value::Array(keys))].into();
    let properties = PropertiesBuilder { headers: Some(headers), ..PropertiesBuilder::default() }.encode();
    Publish { properties, ..message("q", "wide") }
}

#[tokio::test(start_paused = true)]
async fn a_fanout_waits_for_room_and_is_not_overtaken() {
    let node = Node::new(Settings::default());
    let wide = wide_message(&node);
    let mut client = node.client(&ONE).await;
    let pool = &node.clients.input.fanouts;
    let mut others = pool.charge(pool.limit());
    for publish in [message("q", "first"), wide.clone(), message("q", "later"), wide] {
        client.publish(publish).unwrap();
    }
    assert!(timeout(Duration::from_secs(1), client.until(|client| !client.connection.is_paused())).await.is_err());
    assert_eq!(node.broker.counts("q").0, 1);
    others.resize(pool.limit() - 1);
    client.until(|client| client.channel.unconfirmed() == 0 && !client.connection.is_paused()).await.unwrap();
    assert_eq!([node.broker.counts("q").0, node.broker.counts("q99").0], [4, 2]);
    assert_eq!(pool.used(), others.bytes());
}

#[tokio::test]
async fn a_request_sends_its_fanouts_as_the_earlier_ones_are_confirmed() {
    let node = Node::new(Settings::default());
    let publishes = vec![wide_message(&node); 10];
    let access = node.client(&ONE).await.connection.context.access().clone();
    let pool = &node.clients.input.fanouts;
    let _others = pool.charge(pool.limit() - 1);
    let mut request = RequestChannel::open(Arc::clone(&node.clients), &TWO, String::new(), access, TIMEOUT);
    request.publish_all(&publishes).await.unwrap();
    assert_eq!(node.broker.counts("q99").0, 10);
}

#[tokio::test]
async fn transactions_share_a_limit_and_take_nothing_from_publishers() {
    let node = Node::new(Settings { memory: warren_memory::Budget::new(64 << 20), ..Settings::default() });
    let large = Publish { body: vec![0; 40 << 20].into(), ..message("q", "") };
    let mut first = node.client(&ONE).await;
    let mut second = node.client(&ONE).await;
    first.channel.enable_transactions().unwrap();
    second.channel.enable_transactions().unwrap();
    first.publish(large.clone()).unwrap();
    assert_eq!(first.connection.context.load().incomplete, 0);
    assert_eq!(second.publish(large.clone()), Err(ChannelError::TransactionsExceedMemory(64 << 20)));
    first.channel.roll_back().unwrap();
    second.channel.roll_back().unwrap();
    second.publish(large).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lasting_memory_alarm_ends_only_large_transactions() {
    let node = Node::new(Settings { memory: warren_memory::Budget::new(64 << 20), ..Settings::default() });
    let mut large = node.client(&ONE).await;
    let mut small = node.client(&ONE).await;
    for (client, size) in [(&mut large, 20 << 20), (&mut small, 100)] {
        client.channel.enable_transactions().unwrap();
        client.publish(Publish { body: vec![0; size].into(), ..message("q", "") }).unwrap();
    }
    let is_closed = async |client: &mut Client| {
        let closed = async { while !matches!(next_event(&mut client.connection).await, Event::Close(_)) {} };
        timeout(Duration::from_secs(60), closed).await.is_ok()
    };
    assert!(!is_closed(&mut large).await);
    node.broker.alarm(Some(warren_broker::operations::alarm::LOW_ON_MEMORY));
    assert!(!is_closed(&mut small).await);
    assert!(is_closed(&mut large).await);
}

#[tokio::test]
async fn a_closing_channel_accounts_for_its_unconfirmed_publishes() {
    let node = Node::new(Settings::default());
    let mut client = node.client(&ONE).await;
    client.publish(Publish { body: vec![0; 1 << 20].into(), ..message("q", "") }).unwrap();
    let closing = client.channel.close(&mut client.connection.context);
    assert!(node.clients.input.publishes.used() > 1 << 20);
    drop(closing);
    assert_eq!(node.clients.input.publishes.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_handshake_waits_for_room_beyond_the_allowance() {
    let pools = LoginPools { medium: warren_memory::Pool::new(1), large: warren_memory::Pool::new(1) };
    let full_medium = pools.medium.charge(1);
    let full_large = pools.large.charge(1);
    let (mut client, server) = tokio::io::duplex(2 * ALLOWANCE);
    client.write_all(&vec![0; 2 * ALLOWANCE]).await.unwrap();
    let mut driver = Driver::new(server).with_login_pools(&pools);
    let mut wire = connection::Wire::default();
    while timeout(TIMEOUT, driver.exchange(&mut wire)).await.is_ok() {}
    assert_eq!(wire.input.len(), FREE_BYTES);
    drop(full_medium);
    while timeout(TIMEOUT, driver.exchange(&mut wire)).await.is_ok() {}
    assert_eq!(wire.input.len(), ALLOWANCE);
    drop(full_large);
    driver.exchange(&mut wire).await.unwrap();
    assert!(wire.input.len() > ALLOWANCE && !pools.large.has_room());
}
