//! The channel from the shards to one connection, which charges the messages in it to a memory pool.
//!
//! Log reads wait while the pool of deliveries is full. The receiver therefore chooses the pool: only one that never
//! waits for its client between two batches may use that pool.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use warren_memory::{Pool, Reservation};
use warren_shard::step::ToChannel;

/// A batch ends with the event that brings it to this size. A protocol may copy all bodies of a batch at once, even if
/// they are one shared buffer.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// Events in order, each with the number of its channel.
pub type Batch = Vec<(u16, ToChannel)>;

#[derive(Debug)]
struct Weighed {
    events: Batch,
    bytes: usize,
}

/// The charge for all batches in the channel.
type Charge = Arc<Mutex<Option<Reservation>>>;

/// The shards' end. It never waits.
#[derive(Clone, Debug)]
pub struct Sender {
    batches: mpsc::UnboundedSender<Weighed>,
    charge: Charge,
}

/// The connection's end.
#[derive(Debug)]
pub struct Receiver {
    batches: mpsc::UnboundedReceiver<Weighed>,
    charge: Charge,
}

/// Creates a channel. The pool is `None` for a receiver that gets no messages or limits them itself.
#[must_use]
pub fn channel(pool: Option<&Pool>) -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let charge = Arc::new(Mutex::new(pool.map(|pool| pool.charge(0))));
    (Sender { batches: sender, charge: Arc::clone(&charge) }, Receiver { batches: receiver, charge })
}

#[inline]
fn weight(event: &ToChannel) -> usize {
    match event {
        ToChannel::Deliver { message, .. } | ToChannel::Got { found: Some((_, _, message, _)), .. } => message.weight(),
        ToChannel::Read { messages, .. } => messages.iter().map(|(_, message)| message.weight()).sum(),
        ToChannel::Fetched { fetched, .. } => fetched.messages.iter().map(|stored| stored.message.weight()).sum(),
        _ => 0,
    }
}

impl Sender {
    /// Sends events. They are dropped if the connection has ended.
    pub fn send(&self, events: Batch) {
        let bytes = events.iter().map(|(_, event)| weight(event)).sum();
        if bytes <= MAX_BATCH_BYTES {
            return self.send_batch(Weighed { events, bytes });
        }
        let mut rest = events.into_iter().peekable();
        while rest.peek().is_some() {
            let mut batch = Weighed { events: Vec::new(), bytes: 0 };
            while let Some((channel, event)) = rest.next_if(|_| batch.bytes < MAX_BATCH_BYTES) {
                batch.bytes += weight(&event);
                batch.events.push((channel, event));
            }
            self.send_batch(batch);
        }
    }

    fn send_batch(&self, batch: Weighed) {
        if batch.bytes > 0
            && let Some(charge) = &mut *self.charge.lock()
        {
            charge.resize(charge.bytes() + batch.bytes);
        }
        // A receiver that is gone has released the charge.
        let _ = self.batches.send(batch);
    }
}

impl Receiver {
    /// Polls for the next batch; `None` after the connection was unregistered, or the node has stopped.
    #[inline]
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<Batch>> {
        self.batches.poll_recv(cx).map(|batch| Some(self.release(batch?)))
    }

    /// Waits for [`Self::poll_recv`]. Cancel safe.
    pub async fn recv(&mut self) -> Option<Batch> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// The next batch, if one is waiting.
    #[inline]
    pub fn try_recv(&mut self) -> Option<Batch> {
        let batch = self.batches.try_recv().ok()?;
        Some(self.release(batch))
    }

    /// Whether no batch is waiting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Charges the waiting and all later messages to another pool.
    pub fn move_charge(&self, pool: &Pool) {
        if let Some(charge) = &mut *self.charge.lock() {
            *charge = pool.charge(charge.bytes());
        }
    }

    fn release(&self, batch: Weighed) -> Batch {
        if batch.bytes > 0
            && let Some(charge) = &mut *self.charge.lock()
        {
            charge.resize(charge.bytes() - batch.bytes);
        }
        batch.events
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        *self.charge.lock() = None;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_message::Message;
    use warren_types::{Offset, QueueId};

    use super::*;

    fn events(count: u16, size: usize) -> Batch {
        let messages = vec![(Offset(0), Message { body: vec![0; size].into(), ..Message::default() })];
        let event = ToChannel::Read { queue: QueueId(1), consumer: 1, messages };
        (0..count).map(|channel| (channel, event.clone())).collect()
    }

    #[test]
    fn the_charge_follows_the_receiver() {
        let pools = [Pool::new(1), Pool::new(1)];
        let used = || pools.each_ref().map(Pool::used);
        let (sender, mut receiver) = channel(Some(&pools[0]));
        sender.send(events(2, 10));
        assert_eq!(used(), [20, 0]);
        receiver.move_charge(&pools[1]);
        sender.send(events(1, 5));
        assert_eq!(used(), [0, 25]);
        receiver.try_recv().unwrap();
        assert_eq!(used(), [0, 5]);
        drop(receiver);
        sender.send(events(1, 5));
        assert_eq!(used(), [0, 0]);
    }

    #[test]
    fn a_heavy_batch_is_split_in_order() {
        let (sender, mut receiver) = channel(None);
        sender.send(events(5, 3 << 20));
        let channels = |batch: Batch| batch.iter().map(|(channel, _)| *channel).collect::<Vec<_>>();
        let batches: Vec<_> = std::iter::from_fn(|| receiver.try_recv()).map(channels).collect();
        assert_eq!(batches, [vec![0, 1], vec![2, 3], vec![4]]);
    }
}
