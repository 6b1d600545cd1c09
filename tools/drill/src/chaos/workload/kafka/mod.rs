//! Kafka flows: a consumer group, transactions over two partitions, and a compacted topic.

mod connection;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Buf;
use rand::Rng;
use warren_amqp_client::ClientError;
use warren_kafka::ErrorCode;
use warren_kafka::batch::{BatchError, Builder, Record};
use warren_kafka::compression::Compression;
use warren_kafka::messages::{
    consumer_protocol, create_topics, end_txn, fetch, heartbeat, init_producer_id, join_group, offset_commit,
    offset_fetch, produce, sync_group,
};
use warren_kafka_client::Error;
use warren_load::Stamp;

use self::connection::{Kafka, Target, cause};
use super::flow::{Client, Flow, Reader, Session};
use crate::chaos::ledger::{Delivery, Guarantees, Message};

/// The number of keys in the compacted topic. A record must survive a fault before the producer replaces it.
const COMPACTED_KEYS: u64 = 500;
/// The timeout of transactions and of group members. Long faults exceed it.
const TIMEOUT_MS: i32 = 10_000;
/// The broker's timeout for a produce request. It expires before the client's.
const PRODUCE_TIMEOUT_MS: i32 = 5_000;
const FETCH_WAIT_MS: i32 = 200;
/// The longest time for which a transaction stays open after its last record.
const MAX_OPEN: Duration = Duration::from_millis(200);
/// The header that holds the first and the last sequence number of a record's transaction.
const TRANSACTION_HEADER: &[u8] = b"transaction";

pub(super) fn flows() -> Vec<Flow> {
    let flow = |name, publisher, readers: &[Reader]| Flow {
        prepare: Some(|client| Box::pin(create_topic(client))),
        ..Flow::new(name, "kafka", publisher, readers)
    };
    let idempotent: Session = |client| Box::pin(produce_idempotently(client));
    let read: Session = |client| Box::pin(read_from_start(client));
    // A late reader detects records that were lost after their first delivery.
    let audit = Reader { copy: 1, ..Reader::late(read) };
    vec![
        flow("kafka-group", idempotent, &[Reader::live(|client| Box::pin(consume_in_group(client))), audit]),
        Flow {
            guarantees: Guarantees { keys: 2, ..Guarantees::QUEUE },
            ..flow("kafka-transactions", |client| Box::pin(produce_transactions(client)), &[Reader::live(read), audit])
        },
        Flow {
            guarantees: Guarantees { keys: COMPACTED_KEYS, keeps_latest: true, ..Guarantees::QUEUE },
            max_size: 32 << 10,
            ..flow("kafka-compacted", idempotent, &[Reader::late(read)])
        },
    ]
}

/// Each key has its own partition, except in the compacted topic.
fn partitions(client: &Client) -> u8 {
    let Guarantees { keys, keeps_latest, .. } = client.running.flow.guarantees;
    if keeps_latest { 1 } else { keys.try_into().unwrap_or(u8::MAX) }
}

async fn create_topic(client: Client) -> Result<(), ClientError> {
    let name = client.name().to_owned();
    let num_partitions = partitions(&client).into();
    let policy = if client.running.flow.guarantees.keeps_latest { "compact" } else { "delete" };
    let configs = [("cleanup.policy", policy), ("segment.bytes", "1048576")]
        .map(|(name, value)| create_topics::Config { name: name.to_owned(), value: Some(value.to_owned()) });
    let topics = vec![create_topics::Topic { name, num_partitions, configs: configs.into(), ..Default::default() }];
    let request = create_topics::Request { topics, ..Default::default() };
    match Kafka::connect(client).await?.call(Target::Any, &request).await {
        Err(error) if cause(&error).and_then(Error::code) == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => Ok(()),
        result => result.map(drop),
    }
}

struct Producer {
    transactional_id: Option<String>,
    id: i64,
    epoch: i16,
    /// The next sequence number of each partition.
    sequences: Vec<i32>,
}

impl Producer {
    async fn init(kafka: &mut Kafka, transactional_id: Option<String>) -> Result<Self, ClientError> {
        let target = if transactional_id.is_some() { Target::Coordinator } else { Target::Any };
        let request =
            init_producer_id::Request { transactional_id, transaction_timeout_ms: TIMEOUT_MS, ..Default::default() };
        let response = kafka.call(target, &request).await?;
        let id = response.producer_id;
        let epoch = response.producer_epoch;
        let sequences = vec![0; partitions(&kafka.client).into()];
        Ok(Self { transactional_id: request.transactional_id, id, epoch, sequences })
    }

    /// Sends one record batch to each partition of the messages. The broker must deduplicate the retries.
    async fn send(&mut self, kafka: &mut Kafka, messages: &[Message]) -> Result<(), ClientError> {
        let bounds = [messages.first(), messages.last()].into_iter().flatten();
        let bounds: Vec<u8> = bounds.flat_map(|message| message.sequence.to_be_bytes()).collect();
        let header = self.transactional_id.is_some().then_some((TRANSACTION_HEADER, Some(&*bounds)));
        let count = partitions(&kafka.client);
        for (index, sequence) in (0..count).zip(&mut self.sequences) {
            let mut builder = Builder::new(0).producer(self.id, self.epoch, *sequence, header.is_some());
            for (delta, message) in
                (0..).zip(messages.iter().filter(|it| it.key % u64::from(count) == u64::from(index)))
            {
                builder.push(delta, -1, Some(&message.key.to_be_bytes()), Some(&message.body), header.as_slice());
            }
            let batch = builder.finish(Compression::None);
            if batch.count() == 0 {
                continue;
            }
            let data = produce::PartitionData { index: index.into(), records: Some(batch.as_bytes().clone()) };
            let name = kafka.client.name().to_owned();
            let topic_data = vec![produce::TopicData { name, partition_data: vec![data], ..Default::default() }];
            let transactional_id = self.transactional_id.clone();
            let request = produce::Request { transactional_id, acks: -1, timeout_ms: PRODUCE_TIMEOUT_MS, topic_data };
            kafka.call(Target::Any, &request).await?;
            *sequence += batch.count();
        }
        Ok(())
    }

    async fn end_transaction(&mut self, kafka: &mut Kafka, committed: bool) -> Result<(), ClientError> {
        let transactional_id = self.transactional_id.clone().unwrap_or_default();
        let request =
            end_txn::Request { transactional_id, producer_id: self.id, producer_epoch: self.epoch, committed };
        let response = kafka.call(Target::Coordinator, &request).await?;
        self.id = response.producer_id;
        self.epoch = response.producer_epoch;
        self.sequences.fill(0);
        Ok(())
    }
}

async fn produce_idempotently(client: Client) -> Result<(), ClientError> {
    let kafka = &mut Kafka::connect(client).await?;
    let mut producer = Producer::init(kafka, None).await?;
    loop {
        let messages = kafka.client.next_batch().await;
        producer.send(kafka, &messages).await?;
        for message in &messages {
            kafka.client.ledger().confirm(message.sequence);
        }
    }
}

async fn produce_transactions(client: Client) -> Result<(), ClientError> {
    let id = Some(client.name().to_owned());
    let kafka = &mut Kafka::connect(client).await?;
    let mut producer = Producer::init(kafka, id.clone()).await?;
    loop {
        let messages = kafka.client.next_batch().await;
        let sent = producer.send(kafka, &messages).await;
        tokio::time::sleep(kafka.client.random.random_range(Duration::ZERO..MAX_OPEN)).await;
        if sent.is_ok() && kafka.client.random.random_ratio(3, 4) {
            producer.end_transaction(kafka, true).await?;
            for message in &messages {
                kafka.client.ledger().confirm(message.sequence);
            }
            continue;
        }
        // The commit is never requested, so the outcome is certain even if the abort fails.
        for message in &messages {
            kafka.client.ledger().remove(message.sequence);
        }
        sent?;
        if kafka.client.random.random() {
            producer.end_transaction(kafka, false).await?;
        } else {
            // A new producer aborts the open transaction of its predecessor.
            producer = Producer::init(kafka, id.clone()).await?;
        }
    }
}

/// A `read_committed` consumer's position in one partition.
struct Cursor {
    partition: u8,
    offset: i64,
}

impl Cursor {
    /// Fetches once, and records the deliveries. `inspect` receives each delivered record.
    async fn poll(
        &mut self,
        kafka: &mut Kafka,
        mut inspect: impl FnMut(&Client, Record<'_>),
    ) -> Result<(), ClientError> {
        let partition = self.partition.into();
        let fetch_offset = self.offset;
        let partition =
            fetch::Partition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
        let topic = kafka.client.name().to_owned();
        let topics = vec![fetch::Topic { topic, partitions: vec![partition], ..Default::default() }];
        let request = fetch::Request {
            max_wait_ms: FETCH_WAIT_MS,
            min_bytes: 1,
            isolation_level: 1,
            topics,
            ..Default::default()
        };
        let response = kafka.call(Target::Any, &request).await?;
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            if let Err(error) = self.deliver(&kafka.client, data, &mut inspect) {
                kafka.client.ledger().violate(format!("at offset {}: {error}", self.offset));
            }
        }
        Ok(())
    }

    fn deliver(
        &mut self,
        client: &Client,
        data: fetch::PartitionData,
        inspect: &mut impl FnMut(&Client, Record<'_>),
    ) -> Result<(), BatchError> {
        let fetched = warren_kafka_client::committed(data, self.offset)?;
        if fetched.is_truncated {
            return Err(BatchError::Corrupt("the response ends within a batch"));
        }
        for batch in &fetched.batches {
            for record in batch.records()?.iter() {
                let record = record?;
                let offset = batch.base_offset() + i64::from(record.offset_delta);
                if offset >= self.offset {
                    // The ledger has one sequence of offsets, so those of the partitions are interleaved.
                    let offset = offset * i64::from(partitions(client)) + i64::from(self.partition);
                    client.deliver(record.value.unwrap_or_default(), Delivery::At(offset.cast_unsigned()));
                    inspect(client, record);
                }
            }
            self.offset = batch.end_offset();
        }
        self.offset = fetched.next;
        Ok(())
    }
}

/// The sequence numbers of the first and the last message of a transaction.
#[derive(Clone, Copy)]
struct Transaction {
    first: u64,
    last: u64,
}

/// Checks that transactions are atomic. The ledger cannot do so for a transaction with an unknown outcome.
#[derive(Default)]
struct Atomicity {
    /// The first sequence number of each transaction with a delivered record.
    visible: BTreeSet<u64>,
    /// The undelivered messages of those transactions.
    pending: BTreeSet<u64>,
}

impl Atomicity {
    /// Returns a message of a visible transaction that this message's partition has skipped.
    fn observe(&mut self, sequence: u64, Transaction { first, last }: Transaction, partitions: u64) -> Option<u64> {
        if self.visible.insert(first) {
            self.pending.extend(first..=last);
        }
        self.pending.remove(&sequence);
        let skipped = *self.pending.range(..sequence).find(|it| *it % partitions == sequence % partitions)?;
        self.pending.take(&skipped)
    }
}

/// The sequence number of a transactional record, and its transaction.
fn transaction_of(mut record: Record<'_>) -> Option<(u64, Transaction)> {
    let mut bounds = record.headers.find(|(name, _)| *name == TRANSACTION_HEADER)?.1?;
    let sequence = Stamp::read(record.value?)?.sequence;
    let first = bounds.try_get_u64().ok()?;
    let last = bounds.try_get_u64().ok()?;
    Some((sequence, Transaction { first, last }))
}

/// Reads all partitions without a group.
async fn read_from_start(client: Client) -> Result<(), ClientError> {
    let count = partitions(&client);
    let mut cursors: Vec<_> = (0..count).map(|partition| Cursor { partition, offset: 0 }).collect();
    let kafka = &mut Kafka::connect(client).await?;
    let mut atomicity = Atomicity::default();
    let mut check = |client: &Client, record: Record<'_>| {
        let Some((sequence, transaction)) = transaction_of(record) else { return };
        if let Some(skipped) = atomicity.observe(sequence, transaction, count.into()) {
            client.ledger().violate(format!("a transaction was delivered without its message {skipped}"));
        }
    };
    loop {
        for cursor in &mut cursors {
            cursor.poll(kafka, &mut check).await?;
        }
    }
}

/// The only member of a group. It rejoins after errors and at random, and then continues at the committed offset.
async fn consume_in_group(client: Client) -> Result<(), ClientError> {
    let kafka = &mut Kafka::connect(client).await?;
    let mut acknowledged = 0;
    loop {
        if let Err(error) = consume_as_new_member(kafka, &mut acknowledged).await {
            kafka.back_off(error).await?;
        }
    }
}

/// `acknowledged` is the offset of the last successful commit.
async fn consume_as_new_member(kafka: &mut Kafka, acknowledged: &mut i64) -> Result<(), ClientError> {
    let member = join(kafka).await?;
    let mut cursor = Cursor { partition: 0, offset: committed_offset(kafka).await? };
    if cursor.offset < *acknowledged {
        kafka
            .client
            .ledger()
            .violate(format!("the committed offset went back from {acknowledged} to {}", cursor.offset));
    }
    while !kafka.client.random.random_ratio(1, 50) {
        kafka.call(Target::Coordinator, &member).await?;
        cursor.poll(kafka, |_, _| ()).await?;
        let partition = offset_commit::Partition { committed_offset: cursor.offset, ..Default::default() };
        let request = offset_commit::Request {
            group_id: member.group_id.clone(),
            generation_id_or_member_epoch: member.generation_id,
            member_id: member.member_id.clone(),
            group_instance_id: member.group_instance_id.clone(),
            topics: vec![offset_commit::Topic { name: kafka.client.name().to_owned(), partitions: vec![partition] }],
            ..Default::default()
        };
        // A delayed commit may overwrite a later one of the same member, so a failure must end the membership.
        kafka.call_once(Target::Coordinator, &request).await?;
        *acknowledged = cursor.offset;
    }
    Ok(())
}

/// Joins as a static member, which fences its predecessor immediately. Returns the member's heartbeat.
async fn join(kafka: &mut Kafka) -> Result<heartbeat::Request, ClientError> {
    let name = kafka.client.name().to_owned();
    let subscription = consumer_protocol::Subscription { version: 0, topics: vec![name.clone()] };
    let metadata = warren_kafka::encode(&subscription, 0, false);
    let request = join_group::Request {
        group_id: name.clone(),
        session_timeout_ms: TIMEOUT_MS,
        group_instance_id: Some(name.clone()),
        protocol_type: "consumer".to_owned(),
        protocols: vec![join_group::Protocol { name: "range".to_owned(), metadata }],
        ..Default::default()
    };
    let join_group::Response { generation_id, member_id, .. } = kafka.call(Target::Coordinator, &request).await?;
    let topics = vec![consumer_protocol::Topic { name, partitions: vec![0] }];
    let assignment = warren_kafka::encode(&consumer_protocol::Assignment { version: 0, topics }, 0, false);
    let assignments = vec![sync_group::Assignment { member_id: member_id.clone(), assignment }];
    let join_group::Request { group_id, group_instance_id, .. } = request;
    let request = sync_group::Request {
        group_id,
        generation_id,
        member_id,
        group_instance_id,
        assignments,
        ..Default::default()
    };
    kafka.call(Target::Coordinator, &request).await?;
    let sync_group::Request { group_id, member_id, group_instance_id, .. } = request;
    Ok(heartbeat::Request { group_id, generation_id, member_id, group_instance_id })
}

/// The group's offset, or 0 if it has none.
async fn committed_offset(kafka: &mut Kafka) -> Result<i64, ClientError> {
    let group_id = kafka.client.name().to_owned();
    let topics = Some(vec![offset_fetch::Topic { name: group_id.clone(), partition_indexes: vec![0] }]);
    let response =
        kafka.call(Target::Coordinator, &offset_fetch::Request { group_id, topics, ..Default::default() }).await?;
    Ok(response.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.committed_offset).fold(0, i64::max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_transaction_is_detected_when_the_incomplete_partition_continues() {
        let mut atomicity = Atomicity::default();
        // Partition 0 is read first. Partition 1 lacks message 3, and the transaction from 4 to 5 was aborted.
        for (sequence, (first, last)) in [(0, (0, 1)), (2, (2, 3)), (6, (6, 7)), (1, (0, 1))] {
            assert_eq!(atomicity.observe(sequence, Transaction { first, last }, 2), None);
        }
        assert_eq!(atomicity.observe(7, Transaction { first: 6, last: 7 }, 2), Some(3));
    }
}
