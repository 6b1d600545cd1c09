//! Lists what waits in the waiting room of a delayed-message exchange. The shard knows when each
//! message is due and about where it is; the rest is read from the log here, so that no turn waits
//! for it.

use std::time::Duration;

use bytes::Bytes;
use warren_convert::amqp091::BARE;
use warren_message::Message;
use warren_replication::record;
use warren_replication::types::{Index, QueueId};
use warren_shard::step::Scheduled;
use warren_store::StoreError;

use super::Shards;
use crate::integrity::LogReader;

/// How much of the log one read gets, in bytes; at least one entry.
const READ: usize = 1 << 20;
/// How long to wait for the repair of an entry. The node that forwarded the request waits a little longer.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(2);

/// A message that waits for its time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScheduledMessage {
    /// When it is due: milliseconds since 1970.
    pub due: u64,
    /// Its offset in the waiting room.
    pub offset: u64,
    /// Its `message-id`, if it has one.
    pub id: Option<Bytes>,
    /// Its routing key.
    pub routing_key: Bytes,
    /// The bytes of its body.
    pub bytes: usize,
}

impl Shards {
    /// The first messages in a waiting room that are due after this time and offset, in the order in
    /// which they are due; at most so many. `None` unless this node leads it and can read them.
    pub async fn scheduled(&self, room: QueueId, after: (u64, u64), most: usize) -> Option<Vec<ScheduledMessage>> {
        let found = self.of(room).look(move |shard| shard.scheduled(room, after, most).zip(shard.stored_log(room)));
        let ((wanted, log), shards) = (found.await?, self.clone());
        let reading = tokio::task::spawn_blocking(move || {
            read(LogReader::new(&*shards.inner.store, &shards, room, log).with_repair_timeout(REPAIR_TIMEOUT), wanted)
        });
        reading.await.ok()?.ok()
    }
}

/// Reads what is not known of these messages. Those that have left meanwhile are left out.
fn read(mut reader: LogReader<'_>, mut wanted: Vec<Scheduled>) -> Result<Vec<ScheduledMessage>, StoreError> {
    wanted.sort_unstable_by_key(|wanted| wanted.offset);
    let mut found = Vec::with_capacity(wanted.len());
    let mut entries = Vec::new();
    let mut next = Index(0);
    for Scheduled { due, offset, entry } in wanted {
        // Messages that are near each other come with one read.
        loop {
            match look(&entries, offset) {
                Look::Found(message) => {
                    found.push(shown(due, offset, &message));
                    break;
                }
                Look::Gone => break,
                Look::Further => {}
            }
            let from = next.max(entry);
            // The log may have been cut off below the message, which is settled then.
            entries = reader.read(from, READ)?;
            let Some(last) = entries.last().and_then(|entry| record::position(entry).ok()) else { break };
            next = last.index.next();
        }
    }
    found.sort_unstable();
    Ok(found)
}

enum Look {
    Found(Message),
    /// It is not in the log any more.
    Gone,
    /// It may be behind these entries.
    Further,
}

fn look(entries: &[Bytes], offset: u64) -> Look {
    for entry in entries {
        let Ok(messages) = record::messages(entry) else { return Look::Gone };
        for (at, message) in messages {
            if at.0 == offset {
                return Look::Found(message);
            }
            if at.0 > offset {
                return Look::Gone;
            }
        }
    }
    Look::Further
}

fn shown(due: u64, offset: u64, message: &Message) -> ScheduledMessage {
    let id = BARE.envelope_of(message).id;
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
    use warren_replication::record::{Entry, Record};
    use warren_replication::step::Write;
    use warren_replication::types::{Boot, Epoch, Incarnation, NodeId, Offset, Position, Process, Session};
    use warren_store::{LogStore, MemoryStore};

    use super::*;
    use crate::integrity::testing::FakeRepairs;

    #[test]
    fn what_waits_is_found_wherever_it_is_and_what_has_left_is_not() {
        let store = MemoryStore::default();
        let room = QueueId(1);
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
                    // One read gets no more than one entry.
                    body: vec![0; READ + offset as usize].into(),
                    ..Message::default()
                });
                let records = [Record::Publish { session, floor: 1, runs: vec![(first + 1, first + 2)] }];
                let position = Position { epoch: Epoch(1), index: Index(index) };
                Entry::encode(record::Layout::Table, position, Offset(first), 1, &records, &messages)
            })
            .collect();
        store.write(&[(room, Some(Write::Append { first: Index(1), entries }))]).unwrap();
        let wanted = [(50, 8, 1), (40, 3, 2), (60, 2, 1), (10, 99, 5)];
        let wanted = wanted.map(|(due, offset, entry)| Scheduled { due, offset, entry: Index(entry) });
        let repairs = FakeRepairs::of(std::sync::Arc::new(store), room);
        let found = read(repairs.reader(), wanted.to_vec()).unwrap();
        let found: Vec<_> =
            found.into_iter().map(|it| (it.due, it.offset, it.id, it.routing_key, it.bytes - READ)).collect();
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
