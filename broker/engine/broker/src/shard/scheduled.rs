//! Lists the messages in the delay queue of a delayed-message exchange. The shard knows each message's due time and
//! approximate position. The other fields are read from the log.

use std::ops::ControlFlow;

use bytes::Bytes;
use warren_message::Message;
use warren_shard::step::Scheduled;
use warren_types::QueueId;

use super::Shards;
use super::lookup::look_up;
use crate::storage::integrity::{LogReader, ReadError};

/// A message in a delay queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScheduledMessage {
    /// When it is due: milliseconds since 1970.
    pub due: u64,
    /// Its offset in the delay queue.
    pub offset: u64,
    /// Its `message-id`, if it has one.
    pub id: Option<Bytes>,
    /// Its routing key.
    pub routing_key: Bytes,
    /// The bytes of its body.
    pub bytes: usize,
}

impl Shards {
    /// Up to `limit` messages of a delay queue that follow the due time and offset in `after`, ordered by due time.
    /// `None` unless this node leads the queue and can read the messages.
    pub async fn scheduled(&self, queue: QueueId, after: (u64, u64), limit: usize) -> Option<Vec<ScheduledMessage>> {
        let found =
            self.of(queue).inspect(move |shard| shard.scheduled(queue, after, limit).zip(shard.stored_log(queue)));
        let (wanted, log) = found.await?;
        self.read_log(queue, log, |reader| read(reader, wanted)).await
    }
}

/// Reads the remaining fields of these messages. Skips messages that have left the queue meanwhile.
fn read(reader: LogReader<'_>, mut wanted: Vec<Scheduled>) -> Result<Vec<ScheduledMessage>, ReadError> {
    wanted.sort_unstable_by_key(|wanted| wanted.offset);
    let mut all = Vec::with_capacity(wanted.len());
    let visit = |Scheduled { due, offset, .. }, found: Option<(Message, u64)>| {
        all.extend(found.map(|(message, _)| summarize(due, offset, &message)));
        ControlFlow::Continue(())
    };
    look_up(reader, wanted, |wanted| (wanted.offset, wanted.entry), visit)?;
    all.sort_unstable();
    Ok(all)
}

fn summarize(due: u64, offset: u64, message: &Message) -> ScheduledMessage {
    let id = message.envelope().id;
    // The entry that they are slices of may be large.
    let copy = |part: &Bytes| Bytes::copy_from_slice(part);
    ScheduledMessage {
        due,
        offset,
        id: id.as_ref().map(copy),
        routing_key: copy(&message.routing_key),
        bytes: message.body.len(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::PropertiesBuilder;
    use warren_replication::record::{self, Entry, Record};
    use warren_replication::step::Write;
    use warren_store::{LogStore, MemoryStore};
    use warren_types::{Boot, Epoch, Incarnation, Index, NodeId, Offset, Position, Process, Session};

    use super::*;
    use crate::shard::lookup::READ_BYTES;
    use crate::storage::integrity::testing::FakeRepairs;

    #[test]
    fn scheduled_messages_are_found_and_removed_ones_are_skipped() {
        let store = MemoryStore::default();
        let queue = QueueId(1);
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        let session = Session::new(process, 1, 1, 0);
        let entries: Vec<Bytes> = (1..=5u64)
            .map(|index| {
                let first = (index - 1) * 2;
                let messages = [first, first + 1].map(|offset| Message {
                    routing_key: format!("k{offset}").into(),
                    properties: PropertiesBuilder {
                        message_id: (offset != 3).then(|| format!("m{offset}").into()),
                        ..Default::default()
                    }
                    .encode(),
                    // Large enough that a read returns only one entry.
                    body: vec![0; READ_BYTES + offset as usize].into(),
                    ..Message::default()
                });
                let records = [Record::Publish { session, floor: 1, runs: vec![(first + 1, first + 2)] }];
                let position = Position { epoch: Epoch(1), index: Index(index) };
                Entry::encode(record::Layout::Table, position, Offset(first), 1, &records, &messages)
            })
            .collect();
        store.write(&[(queue, Some(Write::Append { first: Index(1), entries }))]).unwrap();
        let wanted = [(50, 8, 1), (40, 3, 2), (60, 2, 1), (10, 99, 5)];
        let wanted = wanted.map(|(due, offset, entry)| Scheduled { due, offset, entry: Index(entry) });
        let repairs = FakeRepairs::of(std::sync::Arc::new(store), queue);
        let found = read(repairs.reader(), wanted.to_vec()).unwrap();
        let found: Vec<_> =
            found.into_iter().map(|it| (it.due, it.offset, it.id, it.routing_key, it.bytes - READ_BYTES)).collect();
        let expected = [
            (40, 3, None, "k3".into(), 3),
            (50, 8, Some("m8".into()), "k8".into(), 8),
            (60, 2, Some("m2".into()), "k2".into(), 2),
        ];
        assert_eq!(found, expected);

        repairs.replace(Index(2), Bytes::new());
        assert!(read(repairs.reader(), wanted.to_vec()).is_err(), "a damaged entry is not skipped");
        assert_eq!(repairs.reported(), [Index(2)]);
    }
}
