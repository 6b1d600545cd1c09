//! The readers of a stream: their positions, how much room each has, and whose turn it is. In each turn, one reader
//! gets a run of messages. Readers that wait for room or for new messages cost nothing.

use std::collections::VecDeque;
use std::hash::Hash;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use crate::consumers::Window;
use crate::credit::Credit;

/// The limits of a reader's next run of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn<K> {
    /// Whose turn it is.
    pub key: K,
    /// The offset of its next message.
    pub next: u64,
    /// The maximum number of messages; never 0.
    pub messages: usize,
    /// The maximum number of bytes. The message that exceeds it is still sent.
    pub bytes: u64,
}

/// The event that a reader waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Awaits {
    /// Its turn.
    Turn,
    /// Room: for acknowledgements, or for deliveries to be written to its socket.
    Room,
    /// New messages at the end of the log.
    End,
    /// Its messages to be read from the log.
    Fetch,
    /// Its start position to be found.
    Place,
}

#[derive(Debug, Serialize, Deserialize)]
struct Reader {
    /// The offset of its next message.
    next: u64,
    /// The maximum number of unacknowledged messages; 0 means no limit.
    prefetch: u32,
    unacked: u32,
    credit: Credit,
    /// Sizes of the messages not yet written to the socket, oldest first.
    unwritten: VecDeque<u32>,
    unwritten_bytes: u64,
    awaits: Awaits,
}

impl Reader {
    /// How many messages and bytes it has room for.
    fn room(&self, window: Window) -> (usize, u64) {
        let prefetch = if self.prefetch == 0 { u32::MAX } else { self.prefetch.saturating_sub(self.unacked) };
        let messages =
            (prefetch.min(self.credit.left()) as usize).min(window.messages.saturating_sub(self.unwritten.len()));
        (messages, window.bytes.saturating_sub(self.unwritten_bytes))
    }

    fn has_room(&self, window: Window) -> bool {
        let (messages, bytes) = self.room(window);
        messages > 0 && bytes > 0
    }
}

/// The readers of one stream.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound(deserialize = "K: Deserialize<'de> + Eq + Hash"))]
pub struct Readers<K> {
    window: Window,
    readers: FxHashMap<K, Reader>,
    /// All readers, in the order in which they were attached.
    order: Vec<K>,
    /// Readers that wait for a turn. Some may have left meanwhile, or wait for something else.
    turns: VecDeque<K>,
    /// Readers that wait for new messages. These entries may be outdated too.
    at_end: Vec<K>,
    /// The offset after the last message that may be read.
    end: u64,
}

impl<K: Copy + Eq + Hash> Readers<K> {
    /// A stream without readers. Messages below `end` may be read.
    #[must_use]
    pub fn new(window: Window, end: u64) -> Self {
        Self {
            window,
            readers: FxHashMap::default(),
            order: Vec::new(),
            turns: VecDeque::new(),
            at_end: Vec::new(),
            end,
        }
    }

    /// The number of readers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.order.len()
    }

    /// Whether there are no readers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// All readers, in the order in which they were attached.
    #[must_use]
    pub fn keys(&self) -> Vec<K> {
        self.order.clone()
    }

    /// Whether this reader is attached.
    #[must_use]
    pub fn contains(&self, key: &K) -> bool {
        self.readers.contains_key(key)
    }

    /// The offset of this reader's next message; 0 while its start position is being found.
    #[must_use]
    pub fn next(&self, key: &K) -> Option<u64> {
        self.readers.get(key).map(|reader| reader.next)
    }

    /// The number of unacknowledged messages of all readers.
    #[must_use]
    pub fn unacked(&self) -> u64 {
        self.readers.values().map(|reader| u64::from(reader.unacked)).sum()
    }

    /// Whether a reader waits at the end of the log, so that it gets the next message as soon as that is published.
    #[must_use]
    pub fn has_reader_at_end(&self) -> bool {
        !self.at_end.is_empty()
    }

    /// The offset after the last message that may be read.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Attaches a reader, or attaches it again with an empty window. It starts at `next`, or waits until
    /// [`Self::found`] sets its position.
    pub fn attach(&mut self, key: K, next: Option<u64>, prefetch: u32, unacked: u32) {
        let reader = Reader {
            next: next.unwrap_or(0),
            prefetch,
            unacked,
            credit: Credit::default(),
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            awaits: Awaits::Place,
        };
        if self.readers.insert(key, reader).is_none() {
            self.order.push(key);
        }
        if let Some(next) = next {
            self.found(&key, next);
        }
    }

    /// Sets the start position of a reader that waits for it. False if it does not, or has left.
    pub fn found(&mut self, key: &K, next: u64) -> bool {
        let Some(reader) = self.readers.get_mut(key).filter(|reader| reader.awaits == Awaits::Place) else {
            return false;
        };
        reader.next = next;
        reader.awaits = Awaits::Room;
        self.wait(*key);
        true
    }

    /// Detaches a reader. False if there was none.
    pub fn detach(&mut self, key: &K) -> bool {
        if self.readers.remove(key).is_none() {
            return false;
        }
        self.order.retain(|other| other != key);
        self.at_end.retain(|other| other != key);
        self.turns.retain(|other| other != key);
        true
    }

    /// This many of its messages were written to its socket.
    pub fn written(&mut self, key: &K, messages: u32) {
        let Some(reader) = self.readers.get_mut(key) else { return };
        let count = (messages as usize).min(reader.unwritten.len());
        for weight in reader.unwritten.drain(..count) {
            reader.unwritten_bytes -= u64::from(weight);
        }
        self.wait_for_turn(*key);
    }

    /// This many of its messages were acknowledged.
    pub fn acked(&mut self, key: &K, messages: u32) {
        let Some(reader) = self.readers.get_mut(key) else { return };
        reader.unacked = reader.unacked.saturating_sub(messages);
        self.wait_for_turn(*key);
    }

    /// Limits a reader to `credit` more messages, counted from the first `received` since it was last attached.
    pub fn grant(&mut self, key: &K, received: u32, credit: u32) {
        let Some(reader) = self.readers.get_mut(key) else { return };
        reader.credit.grant(received, credit);
        self.wait_for_turn(*key);
    }

    /// Ends the credit of a reader at the end of the log. Returns whether it has no credit left.
    pub fn drain(&mut self, key: &K) -> bool {
        let Some(reader) = self.readers.get_mut(key) else { return true };
        if reader.awaits == Awaits::End {
            reader.credit.drain();
        }
        reader.credit.left() == 0
    }

    /// Ends the credit of a reader that gets no messages now.
    pub fn revoke(&mut self, key: &K) {
        self.readers.get_mut(key).into_iter().for_each(|reader| reader.credit.drain());
    }

    /// Messages below `end` may be read from now on.
    pub fn extend(&mut self, end: u64) {
        if end <= self.end {
            return;
        }
        self.end = end;
        for key in std::mem::take(&mut self.at_end) {
            if let Some(reader) = self.readers.get_mut(&key).filter(|reader| reader.awaits == Awaits::End) {
                reader.awaits = Awaits::Room;
                self.wait(key);
            }
        }
    }

    /// The next turn. The caller must complete it with [`Self::sent`].
    pub fn turn(&mut self) -> Option<Turn<K>> {
        while let Some(key) = self.turns.pop_front() {
            let Some(reader) = self.readers.get_mut(&key).filter(|reader| reader.awaits == Awaits::Turn) else {
                continue;
            };
            let (messages, bytes) = reader.room(self.window);
            // Its credit may have been lowered while it waited.
            if messages == 0 {
                reader.awaits = Awaits::Room;
                continue;
            }
            reader.awaits = Awaits::Fetch;
            return Some(Turn { key, next: reader.next, messages, bytes });
        }
        None
    }

    /// The reader got messages of these sizes, in its turn or later, and continues at `next`. If
    /// `starved`, it waits until more messages have been [read from the log](Self::fetched).
    pub fn sent(&mut self, key: &K, weights: impl Iterator<Item = u32>, next: u64, starved: bool) {
        let Some(reader) = self.readers.get_mut(key) else { return };
        for weight in weights {
            reader.credit.spend();
            reader.unwritten.push_back(weight);
            reader.unwritten_bytes += u64::from(weight);
            reader.unacked = reader.unacked.saturating_add(1);
        }
        reader.next = next;
        if starved && next < self.end {
            reader.awaits = Awaits::Fetch;
        } else {
            reader.awaits = Awaits::Room;
            self.wait(*key);
        }
    }

    /// The messages that it waits for have been read, so it gets another turn. There are no
    /// messages between its position and `next`.
    pub fn fetched(&mut self, key: &K, next: u64) {
        if let Some(reader) = self.readers.get_mut(key).filter(|reader| reader.awaits == Awaits::Fetch) {
            reader.next = reader.next.max(next);
            reader.awaits = Awaits::Room;
            self.wait(*key);
        }
    }

    fn wait_for_turn(&mut self, key: K) {
        if self.readers.get(&key).is_some_and(|reader| reader.awaits == Awaits::Room) {
            self.wait(key);
        }
    }

    /// Determines what a reader waits for, and adds it to the matching list.
    fn wait(&mut self, key: K) {
        let window = self.window;
        let end = self.end;
        let Some(reader) = self.readers.get_mut(&key) else { return };
        if reader.next >= end {
            reader.awaits = Awaits::End;
            self.at_end.push(key);
        } else if reader.has_room(window) {
            reader.awaits = Awaits::Turn;
            self.turns.push_back(key);
        } else {
            reader.awaits = Awaits::Room;
        }
    }
}
