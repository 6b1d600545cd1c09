//! Shows the messages of a queue to operators, and removes chosen ones. Browsing changes neither their order nor their
//! delivery counts.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep};
use warren_convert::CODEC;
use warren_message::{EncodedEnvelope, Message};
use warren_replication::exit::Exit;
use warren_selector::Selector;
use warren_shard::step::{Input, Listed, MessageState, Selection};
use warren_types::{Offset, QueueId};

use super::Shards;
use super::lookup::look_up;
use super::mailbox::Mail;
use crate::clock;

/// The bytes of messages after which a page ends: those that it returns, and those that it examines.
const MAX_RETURNED: usize = 16 << 20;
const MAX_EXAMINED: usize = 256 << 20;
/// How long a removal may take to commit, and how often it is checked.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVAL_POLL: Duration = Duration::from_millis(10);

/// A request for one page of messages.
#[derive(Clone, Debug)]
pub struct Browse {
    /// The messages that are examined.
    pub selection: Selection,
    /// The condition that they must meet.
    pub selector: Option<Selector>,
    /// The most messages that are returned.
    pub count: usize,
}

/// A message of a queue.
#[derive(Clone, Debug)]
pub struct Browsed {
    /// Its offset and state.
    pub listed: Listed,
    /// When it was stored, in milliseconds since 1970.
    pub stored_at: u64,
    /// Its contents, with the annotations of consumers.
    pub message: Message,
}

/// The result of a [`Browse`].
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// The messages, oldest first.
    pub messages: Vec<Browsed>,
    /// The offset of the last message that was examined, if more may follow.
    pub last: Option<u64>,
}

/// A lock for each queue in which an operator is removing messages.
pub(super) type RemovalLocks = parking_lot::Mutex<FxHashMap<QueueId, Weak<Mutex<()>>>>;

impl Shards {
    /// Waits until no other request moves or deletes messages of this queue. Two moves would otherwise both copy a
    /// message before either has removed it.
    pub async fn lock_removals(&self, queue: QueueId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.inner.removals.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(&queue).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(queue, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    /// One page of a queue's messages. `None` unless this node leads the queue and can read them.
    pub async fn browse(&self, queue: QueueId, Browse { selection, selector, count }: Browse) -> Option<Page> {
        let limit = match selection {
            Selection::All { limit, .. } | Selection::Ready { limit, .. } | Selection::Held { limit, .. } => limit,
            Selection::Only(_) => usize::MAX,
        };
        let listing = self.of(queue).inspect(move |shard| shard.list(queue, &selection).zip(shard.stored_log(queue)));
        let (listed, log) = listing.await?;
        let end = listed.last().map(|last| last.offset).filter(|_| listed.len() < limit);
        self.read_log(queue, log, move |reader| {
            let mut page = Page::default();
            let mut returned = 0;
            let mut examined = 0;
            let now = clock::wall();
            let visit = |listed: Listed, found: Option<(Message, u64)>| {
                page.last = Some(listed.offset).filter(|offset| Some(*offset) != end);
                if let Some((mut message, stored_at)) = found.filter(|_| listed.state != MessageState::Leaving) {
                    examined += message.weight();
                    if !listed.annotations.is_empty() {
                        CODEC.annotate(&mut message, &listed.annotations);
                    }
                    if selector.as_ref().is_none_or(|selector| CODEC.matches(selector, &message, now, &mut 0)) {
                        returned += message.weight();
                        page.messages.push(Browsed { listed, stored_at, message: detached(&message) });
                    }
                }
                let is_full = page.messages.len() >= count || returned >= MAX_RETURNED || examined >= MAX_EXAMINED;
                if is_full { Break(()) } else { Continue(()) }
            };
            look_up(reader, listed, |listed| (listed.offset, listed.entry), visit)?;
            Ok(page)
        })
        .await
    }

    /// The states of those of these ascending offsets that are in the queue. `None` unless this node leads it.
    pub async fn find(&self, queue: QueueId, offsets: Vec<u64>) -> Option<Vec<Listed>> {
        self.of(queue).inspect(move |shard| shard.list(queue, &Selection::Only(offsets))).await
    }

    /// Removes messages, and waits until that is committed. Returns the ascending offsets of those that may still be in
    /// the queue, because another site has them, or because this node does not lead the queue or cannot commit.
    pub async fn remove(&self, queue: QueueId, mut offsets: Vec<u64>, exit: Exit) -> Vec<u64> {
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        while !offsets.is_empty() && Instant::now() < deadline {
            self.of(queue).put(Mail::Input(Input::Remove(queue, offsets.iter().copied().map(Offset).collect(), exit)));
            sleep(REMOVAL_POLL).await;
            let Some(left) = self.find(queue, offsets.clone()).await else { break };
            offsets = left.iter().map(|listed| listed.offset).collect();
            if left.iter().all(|listed| listed.state == MessageState::Reserved) {
                break;
            }
        }
        offsets
    }
}

/// A copy that does not keep the message's entry in memory.
fn detached(message: &Message) -> Message {
    let copy = |part: &[u8]| Bytes::copy_from_slice(part);
    Message {
        exchange: copy(&message.exchange),
        routing_key: copy(&message.routing_key),
        envelope: EncodedEnvelope::from_bytes(copy(message.envelope.as_bytes())),
        properties: copy(&message.properties),
        body: copy(&message.body),
    }
}
