//! Sends very large messages in parts, between the turns of other queues. Messages of one queue keep their order.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};
use prost::Message;
use rustc_hash::FxHashMap;
use tokio::task::JoinHandle;
use warren_memory::Reservation;
use warren_peer::link::Turn;
use warren_peer::{messages, turns};
use warren_queue_messages::QueueMessage;
use warren_types::QueueId;

use super::{MAX_MESSAGE_BYTES, TURN_BYTES};

/// The size of a part, in bytes.
const PART_BYTES: usize = 256 << 10;

/// The next item to send.
pub(super) enum Next {
    /// A part of the current message.
    Part(Turn),
    /// The ordinary messages that waited behind it.
    Released(Vec<(QueueId, QueueMessage)>),
}

enum Current {
    Encoding(JoinHandle<Bytes>),
    /// The total length, and what is left of it.
    Sending(usize, Bytes),
}

struct Waiting {
    queue: QueueId,
    message: QueueMessage,
    weight: usize,
    /// Accounts for the deliveries among this message and earlier ones.
    deliveries: Option<Reservation>,
}

/// The large messages for a peer, and the messages behind them in their queues.
#[derive(Default)]
pub(super) struct Splitter {
    current: Option<(QueueId, Current)>,
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// The number of current and waiting messages by queue. Partitions count as their queue.
    counts: FxHashMap<QueueId, usize>,
}

impl Splitter {
    /// Whether more messages may be passed to [`Self::hold`].
    pub(super) const fn has_room(&self) -> bool {
        self.bytes < MAX_MESSAGE_BYTES
    }

    /// Keeps the messages that must wait, and returns the others. `weight` is that of all messages together,
    /// and `deliveries` accounts for the deliveries among them.
    pub(super) fn hold(
        &mut self,
        messages: Vec<(QueueId, QueueMessage)>,
        weight: usize,
        deliveries: Option<Reservation>,
    ) -> Vec<(QueueId, QueueMessage)> {
        if self.counts.is_empty() && weight <= TURN_BYTES {
            return messages;
        }
        let mut others = Vec::new();
        let before = self.waiting.len();
        for (queue, message) in messages {
            let weight = messages::weight(&message);
            if weight > TURN_BYTES || self.counts.contains_key(&queue.base()) {
                *self.counts.entry(queue.base()).or_default() += 1;
                self.bytes += weight;
                self.waiting.push_back(Waiting { queue, message, weight, deliveries: None });
            } else {
                others.push((queue, message));
            }
        }
        if let Some(last) = self.waiting.range_mut(before..).next_back() {
            last.deliveries = deliveries;
        }
        others
    }

    /// Waits for the next thing to send, which the caller must send before anything else. Cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Next> {
        loop {
            match &mut self.current {
                Some((queue, Current::Encoding(task))) => {
                    let turn = task.await?;
                    self.current = Some((*queue, Current::Sending(turn.len(), turn)));
                }
                Some((queue, Current::Sending(whole, rest))) => {
                    let part = Turn {
                        whole: *whole as u64,
                        part: rest.split_to(PART_BYTES.min(rest.len())),
                        ..Turn::default()
                    };
                    if rest.is_empty() {
                        let queue = *queue;
                        self.current = None;
                        self.count_down(queue);
                    }
                    return Ok(Next::Part(part));
                }
                None if self.waiting.is_empty() => return std::future::pending().await,
                None => match self.release() {
                    released if released.is_empty() => self.start_encoding(),
                    released => return Ok(Next::Released(released)),
                },
            }
        }
    }

    /// Takes one turn's worth of the ordinary messages at the front.
    fn release(&mut self) -> Vec<(QueueId, QueueMessage)> {
        let mut released = Vec::new();
        let mut total = 0;
        while let Some(Waiting { queue, message, weight, .. }) =
            self.waiting.pop_front_if(|next| total + next.weight <= TURN_BYTES)
        {
            total += weight;
            self.count_down(queue);
            released.push((queue, message));
        }
        self.bytes -= total;
        released
    }

    fn start_encoding(&mut self) {
        if let Some(Waiting { queue, message, weight, .. }) = self.waiting.pop_front() {
            self.bytes -= weight;
            let task =
                warren_tasks::spawn_blocking(move || turns::encode_plain([(queue, message)]).encode_to_vec().into());
            self.current = Some((queue, Current::Encoding(task)));
        }
    }

    fn count_down(&mut self, queue: QueueId) {
        match self.counts.get_mut(&queue.base()) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&queue.base())),
        }
    }
}

/// Collects the parts of a turn.
#[derive(Default)]
pub(super) struct Joiner(BytesMut);

impl Joiner {
    /// Adds a part, and returns the turn if it is complete.
    pub(super) fn add(&mut self, Turn { whole, part, .. }: &Turn) -> io::Result<Option<Turn>> {
        let whole = usize::try_from(*whole).unwrap_or(usize::MAX);
        if whole > MAX_MESSAGE_BYTES || self.0.len() + part.len() > whole {
            return Err(io::Error::other(format!("a turn in parts exceeds its length or {MAX_MESSAGE_BYTES} bytes")));
        }
        self.0.reserve(whole - self.0.len());
        self.0.extend_from_slice(part);
        if self.0.len() < whole {
            return Ok(None);
        }
        Ok(Some(Turn::decode(std::mem::take(&mut self.0).freeze())?))
    }
}
