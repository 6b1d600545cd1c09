//! Restores messages to a queue. They bypass routing, and keep their order, exchange and routing key. Each
//! message carries its position in the saved queue, so repeating an interrupted restore creates no duplicates. It also
//! carries its history, so the message and its state are stored together, in whichever partition.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::BytesMut;
use warren_broker::monitoring::events;
use warren_broker::operations::Published;
use warren_broker::operations::alarm;
use warren_broker::ports::{Broker, ProposalError};
use warren_broker::storage::backup::{Record, Saved, decode, take};
use warren_broker::transfer::local_channel::LocalChannel;
use warren_catalog::mqtt::STATE_STREAM;
use warren_catalog::{Capability, Command, State};
use warren_convert::CODEC;
use warren_convert::view::{delay, mark, notify, origin};
use warren_http_client::model::Restored;
use warren_membership::clock;
use warren_memory::{Purpose, Reservation};
use warren_message::{History, Message, Origin, RemoteQueue};
use warren_ranges::RangeSet;
use warren_replication::saved_state::SavedState;
use warren_replication::stream_state::StreamState;
use warren_types::{NodeId, Offset, QueueId};

use crate::error::BackupError;
use crate::{Backups, Peers};

/// The limits of a batch. The next batch is published when the previous one is confirmed.
const BATCH: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;
/// The memory that a leader needs for each offset of a placeholder, in bytes.
const PLACEHOLDER_BYTES: usize = 4;
/// The most deduplication keys in one request to a leader.
const KEYS: usize = 8_192;

/// The queue that is filled.
#[derive(Clone, Copy)]
struct Target {
    queue: QueueId,
    is_stream: bool,
    /// Whether it is the delay queue of a delayed-message exchange.
    is_room: bool,
    /// Whether messages carry their history. MQTT's sessions expire by the times of their records, and must not do so
    /// before their clients had time to reconnect.
    has_history: bool,
    /// The partition that gets the deduplication keys. It has the saved partition's number, if that exists.
    keys: QueueId,
}

/// Finds a queue. Hidden queues have the names that `warren queues` shows.
#[must_use]
pub fn find_queue(catalog: &State, vhost: &str, name: &str) -> Option<QueueId> {
    if name == STATE_STREAM {
        return catalog.mqtt_state_stream(vhost);
    }
    let room = || catalog.exchange(vhost, name.split_once(':')?.1).ok()?.hidden_queue;
    catalog.queue_named(vhost, name).map(|(id, _)| id).ok().or_else(room)
}

/// The queue to restore, and the origin of its messages.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The number of the cluster that the backup was taken from.
    pub cluster: u64,
    /// The queue's ID in that cluster.
    pub queue: QueueId,
}

/// The half-open ranges of positions that a queue has already received; `None` if the node is not its leader.
pub type RestoredRanges = Option<Vec<(u64, u64)>>;

impl RestoreRequest {
    /// The saved queue, as leaders record it.
    fn source(&self) -> RemoteQueue {
        RemoteQueue::new(self.cluster, &self.vhost, &self.name, self.queue.0)
    }

    fn target(&self, catalog: &State) -> Result<Target, BackupError> {
        let Self { vhost, name, .. } = self;
        let found = find_queue(catalog, vhost, name).and_then(|id| Some((id, catalog.queue(id)?)));
        let (queue, found) =
            found.ok_or_else(|| BackupError::UnknownQueue { vhost: vhost.clone(), name: name.clone() })?;
        let has_history = catalog.supports(Capability::MessageHistory) && !found.is_mqtt_state_stream();
        let keys = Some(queue.with_partition(self.queue.partition())).filter(|id| catalog.queue(*id).is_some());
        let keys = keys.unwrap_or(queue);
        Ok(Target { queue, is_stream: found.is_stream(), is_room: found.is_delay_queue(), has_history, keys })
    }
}

impl Backups {
    /// Returns the positions that the queue's partitions led by this node have already received.
    ///
    /// # Errors
    /// The queue does not exist.
    pub async fn restored(&self, request: &RestoreRequest) -> Result<RestoredRanges, BackupError> {
        let partitions: Vec<QueueId> = {
            let catalog = self.cluster.catalog();
            catalog.partitions(request.target(&catalog)?.queue).map(|(id, _)| id).collect()
        };
        let mut all = RestoredRanges::None;
        for partition in partitions {
            if let Some(ranges) = self.store.restored(partition, request.source()).await {
                all.get_or_insert_default().extend(ranges.into_iter().map(|range| (range.start, range.end)));
            }
        }
        Ok(all)
    }

    /// Begins the restore of one queue.
    ///
    /// # Errors
    /// The queue does not exist, or its leader is unavailable.
    pub async fn restore(&self, request: &RestoreRequest, peers: &dyn Peers) -> Result<Restore, BackupError> {
        let name = || request.name.clone();
        if request.name == STATE_STREAM && self.cluster.catalog().supports(Capability::StreamState) {
            // Definitions do not contain it.
            let vhost = request.vhost.clone();
            let process = self.cluster.process();
            let live = self.cluster.live();
            let declared =
                self.cluster.propose(events::BROKER, Command::DeclareMqttStateStream { vhost, process, live });
            if let Err(ProposalError::Unavailable(_)) = declared.await {
                return Err(BackupError::NoLeader(name()));
            }
        }
        let target = request.target(&self.cluster.catalog())?;
        let leaders: Option<BTreeSet<NodeId>> = {
            let catalog = self.cluster.catalog();
            catalog.partitions(target.queue).map(|(_, queue)| Some(queue.assignment.leader?.node)).collect()
        };
        let mut known = RangeSet::new();
        for leader in leaders.ok_or_else(|| BackupError::NoLeader(name()))? {
            let ranges = if leader == self.cluster.process().node {
                self.restored(request).await?
            } else {
                peers.restored(leader, request).await.map_err(|error| BackupError::LeaderUnreachable(name(), error))?
            };
            let ranges = ranges.ok_or_else(|| BackupError::LeaderChanging(name()))?;
            ranges.into_iter().for_each(|(start, end)| known.insert(start..end));
        }
        Ok(Restore {
            broker: self.cluster.clone(),
            channel: LocalChannel::restoring(self.cluster.clone()),
            target,
            source: request.source(),
            known,
            saved: SavedState::default(),
            buffer: BytesMut::new(),
            batch: Vec::new(),
            bytes: 0,
            memory: self.cluster.memory().pool(Purpose::Services).charge(0),
            has_stream_state: false,
            omits_notifications: false,
            result: Restored::default(),
        })
    }
}

/// The restore of one queue, in progress.
pub struct Restore {
    broker: Arc<dyn Broker>,
    channel: LocalChannel,
    target: Target,
    source: RemoteQueue,
    /// The positions whose messages were restored before.
    known: RangeSet,
    /// The part of the queue's state that is still to be restored.
    saved: SavedState,
    /// The beginning of an incomplete record.
    buffer: BytesMut,
    batch: Vec<(Offset, Message)>,
    bytes: usize,
    /// Accounts for the batch.
    memory: Reservation,
    /// Whether a stream's producers and positions were sent to its leader.
    has_stream_state: bool,
    omits_notifications: bool,
    result: Restored,
}

impl Restore {
    /// Removes the requests for notifications from all messages, because a copy's outcome is not that of its original.
    pub fn omit_notifications(&mut self) {
        self.omits_notifications = true;
    }

    /// Restores the messages in the next chunk of records. Returns false if the queue has rejected a
    /// message; further input is useless then.
    ///
    /// # Errors
    /// A record is not a valid message, or an alarm blocks publishers.
    pub async fn feed(&mut self, chunk: &[u8]) -> Result<bool, BackupError> {
        self.buffer.extend_from_slice(chunk);
        while let Some(record) = take(&mut self.buffer)? {
            match decode(record)? {
                Record::Message(saved) => self.add(saved).await?,
                Record::State(state) => self.add_state(&state).await?,
                Record::SavedState(saved) => self.adopt(saved)?,
                Record::Queue(_) | Record::Note(_) => return Err(BackupError::NotAMessage),
            }
            if self.result.refused.is_some() {
                break;
            }
        }
        // The client may never send the next chunk, so waiting batches must not fill the pool.
        self.memory.resize(self.bytes);
        if self.memory.pool().used() > self.memory.pool().limit() / 2 {
            self.publish().await?;
            self.memory.resize(0);
        }
        if self.result.refused.is_some() {
            self.buffer.clear();
        }
        Ok(self.result.refused.is_none())
    }

    /// The stream, if its positions may have changed.
    #[must_use]
    pub fn stream_with_state(&self) -> Option<QueueId> {
        self.has_stream_state.then_some(self.target.queue)
    }

    /// Publishes the remaining messages, restores the deduplication keys, and returns the result.
    ///
    /// # Errors
    /// The input ends inside a record, an alarm blocks publishers, or the keys are not stored.
    pub async fn finish(mut self) -> Result<Restored, BackupError> {
        self.publish().await?;
        if !self.buffer.is_empty() {
            return Err(BackupError::Truncated);
        }
        let keys: Vec<_> = self.saved.keys.iter().filter(|_| self.result.refused.is_none()).collect();
        for keys in keys.chunks(KEYS) {
            if !self.channel.restore_keys(self.target.keys, keys.to_vec()).await {
                return Err(BackupError::KeysRefused);
            }
        }
        Ok(self.result)
    }

    /// Takes the state that belongs to the following messages.
    fn adopt(&mut self, mut saved: SavedState) -> Result<(), BackupError> {
        if !self.broker.catalog().supports(Capability::SavedState) {
            return Err(BackupError::NotUpgraded);
        }
        if !(self.target.is_stream && self.target.has_history) {
            saved.compacted = RangeSet::new();
        }
        // Positions count from 1.
        self.known.iter().for_each(|known| saved.compacted.remove(known.start.saturating_sub(1)..known.end - 1));
        self.saved = saved;
        Ok(())
    }

    async fn add(&mut self, saved: Saved) -> Result<(), BackupError> {
        // Positions count from 1.
        if self.known.contains(saved.offset.0.saturating_add(1)) {
            self.result.known += saved.message.span();
            return Ok(());
        }
        self.add_placeholders(saved.offset, saved.time).await?;
        if self.result.refused.is_some() {
            return Ok(());
        }
        self.push(saved).await
    }

    /// Adds placeholders for the live offsets before `end` that have no message.
    async fn add_placeholders(&mut self, end: Offset, time: u64) -> Result<(), BackupError> {
        let mut compacted = Vec::new();
        self.saved.compacted.take(0..end.0, |range| compacted.push(range));
        for (offset, message) in compacted.into_iter().flat_map(Message::placeholders) {
            self.push(Saved { offset: Offset(offset), time, message }).await?;
            if self.result.refused.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Adds a message or a placeholder to the batch.
    async fn push(&mut self, saved: Saved) -> Result<(), BackupError> {
        // At a leader of an earlier release, only messages without gaps between them keep their offsets.
        let follows =
            self.batch.last().is_none_or(|(last, message)| last.0.checked_add(message.span()) == Some(saved.offset.0));
        let is_full = self.batch.len() >= BATCH || self.bytes >= BATCH_BYTES;
        if is_full || self.target.is_stream && !self.target.has_history && !follows {
            self.publish().await?;
        }
        let offset = saved.offset;
        let message = self.addressed(saved);
        self.bytes +=
            if message.is_placeholder() { message.span() as usize * PLACEHOLDER_BYTES } else { message.weight() };
        self.batch.push((offset, message));
        Ok(())
    }

    async fn add_state(&mut self, state: &StreamState) -> Result<(), BackupError> {
        // The state follows the last message. The leader gives these placeholders the time of that message.
        self.add_placeholders(state.next, 0).await?;
        self.publish().await?;
        if self.result.refused.is_some() {
            return Ok(());
        }
        self.has_stream_state = true;
        // Leaders of earlier releases would never answer.
        let is_supported = self.target.is_stream && self.broker.catalog().supports(Capability::StreamState);
        match is_supported && self.channel.restore_state(self.target.queue, state).await {
            true => Ok(()),
            false => Err(BackupError::StateRefused),
        }
    }

    /// The message with its position, its history and its remaining delay.
    fn addressed(&mut self, Saved { offset, time, message }: Saved) -> Message {
        let message = if self.target.is_room { delayed(message, time, self.target.has_history) } else { message };
        let message = if self.omits_notifications { without_notifications(message) } else { message };
        if self.target.has_history || !message.envelope.is_missing() {
            let mut envelope = CODEC.envelope_of(&message);
            let annotations = &mut envelope.annotations;
            annotations.is_late = self.saved.is_late;
            annotations.sender.origin = Some(Origin { queue: self.source, sequence: offset.0 + 1, floor: 1 });
            if self.target.has_history {
                let state = self.saved.messages.remove(&offset.0).unwrap_or_default();
                annotations.sender.history = Some(Box::new(History { time, state }));
            }
            return Message { envelope: envelope.encode(), ..message };
        }
        let with_position = origin::write(&self.source, &message.properties, offset.0, 0);
        let properties = if mark::is_set(&message.properties) { mark::set(&with_position) } else { with_position };
        Message { properties, ..message }
    }

    /// Publishes the batch, and waits until all of it is confirmed.
    async fn publish(&mut self) -> Result<(), BackupError> {
        self.bytes = 0;
        let (offsets, messages): (Vec<Offset>, Vec<Message>) = std::mem::take(&mut self.batch).into_iter().unzip();
        if offsets.is_empty() || self.result.refused.is_some() {
            return Ok(());
        }
        alarm::check(&*self.broker)?;
        let queue = self.target.queue;
        let spans: Vec<u64> = messages.iter().map(|it| if it.is_placeholder() { 0 } else { it.span() }).collect();
        let messages = messages.into_iter().map(|message| (vec![queue], message)).collect();
        let outcomes = self.channel.publish_each(messages).await;
        let refused = outcomes.iter().position(|outcome| *outcome != Published::Confirmed);
        self.result.refused = refused.and_then(|nth| offsets.get(nth)).map(|offset| offset.0);
        self.result.restored += outcomes
            .iter()
            .zip(spans)
            .filter(|(it, _)| **it == Published::Confirmed)
            .map(|(_, span)| span)
            .sum::<u64>();
        Ok(())
    }
}

/// The message without its request for notifications. The header must go too, because a pending notification reads it.
fn without_notifications(message: Message) -> Message {
    let mut envelope = CODEC.envelope_of(&message);
    if envelope.annotations.notify.take().is_none() {
        return message;
    }
    let mut properties = message.properties.clone();
    notify::remove(&mut properties);
    if mark::is_set(&message.properties) && !mark::is_set(&properties) {
        properties = mark::set(&properties);
    }
    if message.envelope.is_missing() {
        return Message { properties, ..message };
    }
    Message { envelope: envelope.encode(), properties, ..message }
}

/// The message with a delay that ends at this time, or immediately if that is past.
fn delayed(message: Message, due: u64, keeps_header: bool) -> Message {
    let remaining = due.saturating_sub(clock::wall());
    if keeps_header { delay::set_remaining(message, remaining) } else { delay::set(message, remaining) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};

    use super::*;

    #[test]
    fn a_delay_ends_when_it_would_have() {
        let headers = FieldTable::from([("x-delay", Value::from(1_000)), ("k", Value::from("v"))]);
        let properties = PropertiesBuilder { headers: Some(headers), priority: Some(3), ..Default::default() }.encode();
        let now = clock::wall();
        let message = Message { properties, ..Message::default() };
        for (due, rest) in [(now + 60_000, 50_000..=60_000), (now - 1, 1..=1)] {
            let parsed = Properties::parse(&delayed(message.clone(), due, false).properties).unwrap();
            let headers = parsed.headers().unwrap();
            assert!(rest.contains(&delay::read(&headers).unwrap()), "{headers:?}");
            assert_eq!((parsed.priority(), headers.get("k")), (Some(3), Some(Value::from("v"))));
            let kept = delayed(message.clone(), due, true);
            assert!(rest.contains(&delay::of(&kept)) && kept.properties == message.properties, "{kept:?}");
        }
    }
}
