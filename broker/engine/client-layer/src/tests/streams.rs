//! Operations on streams, against a real shard.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use warren_amqp::{FieldTable, Value};
use warren_broker::auth::Identity;
use warren_broker::operations::{Access, Operations};
use warren_broker::ports::CatalogAccess;
use warren_catalog::{Arguments, Command, Owner, Pattern, Permissions, VERSION};
use warren_fake_broker::PROCESS;
use warren_kafka::batch::{Builder, marker};
use warren_kafka::compression::Compression;
use warren_message::{Envelope, Message, Part, Producer, Transactional};
use warren_shard::step::Local;

use super::{Node, ONE, Output};
use crate::Settings;
use crate::channel::{Consume, Disposition};
use crate::streams::{Expected, Fetch, Isolation, Offset, Start, Stream, StreamError, Streams, TransactionId, Verb};

/// A node with the stream `s`, as the user `guest` has opened it.
async fn stream(settings: Settings) -> (Node, Streams, Stream) {
    let node = Node::new(settings);
    node.broker.agree(Command::RaiseVersion { to: VERSION });
    let access = Access::of(Identity::internal("guest"), "/");
    let owner = Owner { process: PROCESS, connection: 1 };
    let declare = Operations { catalog: &node.broker.catalog(), access: &access, owner }.create_topic(
        "s",
        1,
        &Arguments::new(),
        &[PROCESS],
    );
    node.broker.agree(declare.unwrap());
    let streams = Streams::for_user(node.clients.clone(), &ONE, access);
    let stream = streams.open("s", Verb::Write).await.unwrap();
    (node, streams, stream)
}

/// A compressed batch with one record per character.
fn batch(values: &str) -> Message {
    let mut builder = Builder::new(0);
    (0..).zip(values.as_bytes()).for_each(|(nth, value)| builder.push(nth, 0, None, Some(&[*value]), &[]));
    warren_convert::kafka::message(&builder.finish(Compression::Gzip), 0, "s")
}

fn produced(values: &str, epoch: u64, sequence: u64, is_transactional: bool) -> Vec<Message> {
    let message = batch(values);
    let transaction = is_transactional.then_some(Transactional { producer: 1, epoch, part: Part::Data });
    let mut envelope = Envelope { transaction, ..message.envelope.decode().unwrap() };
    envelope.annotations.sender.producer = Some(Producer::numbered(1, epoch, sequence));
    vec![Message { envelope: envelope.encode(), ..message }]
}

async fn end(stream: &Stream, number: u64, commit: bool) {
    let marker = warren_convert::kafka::message(&marker(1, 0, commit, 0), 0, "s");
    stream.end_transaction(TransactionId { producer: 1, epoch: 0, number }, commit, marker).await.unwrap();
}

async fn offsets(stream: &Stream, isolation: Isolation) -> Vec<u64> {
    let fetched = stream.fetch(Fetch { isolation, ..Fetch::new(Start::First) }).await.unwrap();
    fetched.messages.iter().map(|stored| stored.offset.0).collect()
}

async fn is_pending(future: impl Future) -> bool {
    timeout(Duration::from_millis(10), future).await.is_err()
}

#[tokio::test]
async fn an_append_gets_its_offset_or_the_reason_for_its_refusal() {
    let (node, _, stream) = stream(Settings { max_message_size: 1_000, ..Settings::default() }).await;
    let first = stream.append(vec![batch("ab"), batch("c")]);
    let second = stream.append(produced("de", 1, 0, false));
    assert_eq!((second.await, first.await), (Ok(Some(Offset(3))), Ok(Some(Offset(0)))));
    assert_eq!(stream.append(produced("de", 1, 0, false)).await, Ok(Some(Offset(3))));
    assert_eq!(stream.append(produced("x", 1, 3, false)).await, Err(StreamError::OutOfOrder));
    assert_eq!(stream.append(produced("x", 0, 2, false)).await, Err(StreamError::Fenced));
    assert_eq!(stream.append(produced("x", 1, 2, true)).await, Err(StreamError::NoTransaction));
    let large = Message { body: vec![0; 1_001].into(), ..batch("x") };
    assert!(matches!(stream.append(vec![large]).await, Err(StreamError::TooLarge(_))));
    let counters = node.counters(&ONE);
    assert_eq!((counters.published, counters.confirmed, counters.nacked), (10, 7, 3));
}

#[tokio::test]
async fn a_fetch_returns_whole_batches_within_its_limit_and_waits_at_the_end() {
    let (node, _, stream) = stream(Settings::default()).await;
    stream.append(vec![batch("abc"), batch("de")]).await.unwrap();
    let fetched = stream.fetch(Fetch { max_bytes: 1, ..Fetch::new(Start::Offset(Offset(1))) }).await.unwrap();
    assert_eq!((fetched.messages.len(), &fetched.messages[0].message, fetched.next), (1, &batch("abc"), Offset(3)));
    let at_end = Fetch { wait_ms: 60_000, ..Fetch::new(Start::Offset(Offset(5))) };
    assert!(is_pending(stream.fetch(at_end.clone())).await);
    assert!(matches!(node.broker.requests().last(), Some((_, Local::Withdraw { .. }))));
    let waiting = stream.fetch(at_end);
    let mut reader = stream.reader(Fetch::new(Start::Next));
    stream.append(vec![batch("f")]).await.unwrap();
    assert_eq!((waiting.await.unwrap().next, reader.next().await.unwrap().next), (Offset(6), Offset(6)));
    let bounds = stream.truncate(Offset(4)).await.unwrap();
    assert_eq!((bounds.first, bounds.end), (Offset(4), Offset(6)));
    for outside in [Offset(3), Offset(7)] {
        assert_eq!(stream.fetch(Fetch::new(Start::Offset(outside))).await, Err(StreamError::OutOfRange(bounds)));
    }
    assert_eq!(stream.truncate(Offset(7)).await, Err(StreamError::OutOfRange(bounds)));
    assert_eq!(stream.reader(Fetch::new(Start::Offset(Offset(0)))).next().await.unwrap().messages[0].offset, Offset(3));
}

#[tokio::test]
async fn isolation_decides_what_a_fetch_sees_of_transactions() {
    let (_node, _, stream) = stream(Settings::default()).await;
    for (number, commit) in [(1, Some(false)), (2, Some(true)), (3, None)] {
        stream.begin_transaction(TransactionId { producer: 1, epoch: 0, number }).await.unwrap();
        stream.append(produced("x", 0, number - 1, true)).await.unwrap();
        if let Some(commit) = commit {
            end(&stream, number, commit).await;
        }
    }
    end(&stream, 2, true).await;
    stream.append(vec![batch("y")]).await.unwrap();
    assert_eq!(offsets(&stream, Isolation::Uncommitted).await, [0, 1, 2, 3, 4, 5]);
    assert_eq!(offsets(&stream, Isolation::Visible).await, [2]);
    let committed = stream.fetch(Fetch { isolation: Isolation::Committed, ..Fetch::new(Start::First) }).await.unwrap();
    assert_eq!(
        (committed.messages.len(), committed.bounds.stable, committed.aborted),
        (4, Offset(4), vec![(1, Offset(0))])
    );
    assert_eq!(stream.producers().await.unwrap()[0].open_since, Some(Offset(4)));
}

#[tokio::test]
async fn a_conditional_position_sees_uncommitted_writes() {
    let (_node, _, stream) = stream(Settings::default()).await;
    let update = |expected, offset| {
        stream.update_position(("g".into(), Default::default()), expected, Some((Offset(offset), Bytes::new())))
    };
    let updates = [update(Expected::Absent, 1), update(Expected::Absent, 2), update(Expected::Offset(Offset(1)), 3)];
    for (update, result) in updates.into_iter().zip([Ok(()), Err(StreamError::Conflict), Ok(())]) {
        assert_eq!(update.await, result);
    }
    assert_eq!(stream.position("g".into()).await.unwrap().map(|position| position.offset), Some(Offset(3)));
}

#[tokio::test]
async fn every_operation_checks_the_current_permission() {
    let (node, streams, stream) = stream(Settings::default()).await;
    assert!(matches!(streams.open("q", Verb::Read).await, Err(StreamError::NotAStream(_))));
    assert!(matches!(streams.open("none", Verb::Read).await, Err(StreamError::NotFound(_))));
    assert!(matches!(streams.open_by_id(stream.id()), Err(StreamError::AccessRefused(_))));
    let permissions = Permissions { write: Pattern::new("^$"), configure: Pattern::new("^$"), ..Permissions::all() };
    node.broker.agree(Command::SetPermissions { user: "guest".into(), vhost: "/".into(), permissions });
    assert!(matches!(stream.append(vec![batch("a")]).await, Err(StreamError::AccessRefused(_))));
    assert!(matches!(stream.truncate(Offset(0)).await, Err(StreamError::AccessRefused(_))));
    assert!(offsets(&stream, Isolation::Visible).await.is_empty());
}

#[tokio::test]
async fn the_publish_budget_and_alarms_hold_a_producer_back() {
    let (node, streams, stream) = stream(Settings { publish_budget_messages: 3, ..Settings::default() }).await;
    node.broker.stall(true);
    drop(stream.append(vec![batch("abc")]));
    let mut ready = pin!(streams.ready());
    assert!(is_pending(&mut ready).await);
    node.broker.alarm(Some("low on memory"));
    node.broker.stall(false);
    assert!(is_pending(&mut ready).await);
    node.broker.alarm(None);
    ready.await;
}

#[tokio::test]
async fn a_consumer_gets_the_records_of_batches_within_its_prefetch() {
    let (node, _, stream) = stream(Settings::default()).await;
    stream.append(vec![batch("abcde"), batch("fg"), batch("h"), batch("ij")]).await.unwrap();
    let mut client = node.client(&ONE).await;
    client.channel.set_consumer_prefetch(2);
    let arguments = FieldTable::from([("x-stream-offset", Value::I64(2))]);
    let consume = Consume { queue: "s".into(), arguments, ..Consume::default() };
    client.channel.consume(&mut client.connection.context, &mut client.outputs, consume).unwrap();
    assert_eq!(client.outputs(3).await[1..], [Output::Delivered(1, "c".into()), Output::Delivered(2, "d".into())]);
    for (tag, body) in (1..).zip(["e", "f", "g", "h", "i", "j"]) {
        client
            .channel
            .settle(&mut client.connection.context, &mut client.outputs, tag, false, Disposition::Ack)
            .unwrap();
        assert_eq!(client.outputs(1).await, [Output::Delivered(tag + 2, body.into())]);
    }
}

#[test]
fn a_batch_whose_consumer_waits_is_charged_or_unpacked_again() {
    use warren_broker::storage::spool::Spool;
    use warren_memory::Pool;

    use crate::streams::{Selection, Unpacker};

    const RECORD: usize = 1 << 20;
    let mut builder = Builder::new(0);
    (0..14).for_each(|nth| builder.push(nth, 0, None, Some(&vec![0; RECORD]), &[]));
    let batch = warren_convert::kafka::message(&builder.finish(Compression::None), 0, "s");
    for (limit, is_kept) in [(RECORD, false), (1_000 * RECORD, true)] {
        let spool = Spool::new(Pool::new(limit), &std::env::temp_dir(), 0);
        let mut unpacker = Unpacker::new(Offset(5), batch.clone());
        let mut offsets = Vec::new();
        while !unpacker.is_done() {
            let part = unpacker.next_part(&Selection::default(), |_, error| unreachable!("{error}"));
            offsets.extend(part.iter().map(|(offset, _)| offset.0));
            unpacker.limit(&spool);
            assert_eq!(spool.pool().used() >= 14 * RECORD, is_kept);
        }
        assert_eq!(offsets, Vec::from_iter(5..19));
    }
}
