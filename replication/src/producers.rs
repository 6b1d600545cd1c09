//! Named producers and their transactions (§4.10, §4.12). A queue remembers each producer's epoch, last writes and
//! open transaction. They are committed in the entry that holds the producer's messages, so they outlive connections
//! and leaders.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use warren_message::{Part, Producer, Transactional};
use warren_types::Offset;

use crate::codec::{Malformed, Reader, Writer};
use crate::notes::Note;
use crate::settings::TableLimits;

/// The maximum number of open transactions. Their producers are never evicted.
pub const MAX_TRANSACTIONS: usize = 8_192;

/// The number of writes whose offsets are remembered. Kafka's producers have five requests in flight.
const RECENT: usize = 5;
/// The sequence numbers of a producer without gaps wrap around at this value, as Kafka's do.
const WRAP: u64 = 1 << 31;

/// Consecutive sequence numbers with consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Written {
    first: u64,
    last: u64,
    offset: u64,
}

/// A transaction that has begun and has no marker yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OpenTransaction {
    /// Its number among the producer's transactions.
    pub number: u64,
    /// The offset of its first message, once it has one.
    pub first: Option<Offset>,
}

/// A queue's state for one producer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProducerState {
    /// Its highest epoch.
    pub epoch: u64,
    /// Its open transaction.
    pub open: Option<OpenTransaction>,
    /// The number of the last transaction that has ended.
    ended: Option<u64>,
    /// The writes of this epoch, oldest first.
    recent: Vec<Written>,
    /// The offset of its last message, which orders producers by idleness.
    active_at: u64,
}

/// The decision on a producer's message or transaction. The order of the variants is part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// It is not in the log, and may be added.
    New,
    /// It is in the log, at this offset if that is still known.
    Repeated(Option<Offset>),
    /// The producer has a higher epoch, or the transaction has ended.
    Fenced,
    /// Its sequence number is neither the next one nor a recent one, or another transaction is open.
    OutOfOrder,
    /// It is transactional, and its producer has no open transaction.
    NoTransaction,
}

impl ProducerState {
    /// The highest sequence number of this epoch in the log. It does not wrap around.
    #[must_use]
    pub fn last_sequence(&self) -> Option<u64> {
        self.recent.last().map(|written| written.last)
    }

    /// The first and last sequence number of a message. A wrapped number is resolved to the value nearest to the last
    /// write.
    fn sequences(&self, producer: &Producer, span: u64) -> (u64, u64) {
        if producer.allows_gaps {
            return (producer.sequence, producer.sequence);
        }
        let last = self.last_sequence().unwrap_or(0);
        let sequence = producer.sequence % WRAP;
        let first = sequence + (last + WRAP / 2).saturating_sub(sequence) / WRAP * WRAP;
        (first, first + (span - 1))
    }

    fn judge_sequence(&self, producer: &Producer, span: u64) -> Verdict {
        let (first, last) = self.sequences(producer, span);
        let Some(known) = self.last_sequence().filter(|_| self.epoch == producer.epoch) else {
            return if producer.allows_gaps || producer.sequence == 0 { Verdict::New } else { Verdict::OutOfOrder };
        };
        if first > known {
            return if producer.allows_gaps || first - 1 == known { Verdict::New } else { Verdict::OutOfOrder };
        }
        match self.recent.iter().find(|written| written.first <= first && last <= written.last) {
            Some(written) => Verdict::Repeated(Some(Offset(written.offset + (first - written.first)))),
            None if producer.allows_gaps => Verdict::Repeated(None),
            None => Verdict::OutOfOrder,
        }
    }

    /// The state of a producer from a backup; `None` if the producer has written to this stream since. Whether its
    /// transaction is open follows from the restored messages, which are `current`.
    pub(crate) fn restore(saved: Self, current: Option<&Self>) -> Option<Self> {
        if current.is_some_and(|current| !current.recent.is_empty() || current.epoch > saved.epoch) {
            return None;
        }
        let number = saved.open.map_or(saved.next_transaction(), |open| open.number);
        let open = current.and_then(|current| current.open).map(|open| OpenTransaction { number, ..open });
        Some(Self { open, ended: saved.ended.max(current.and_then(|current| current.ended)), ..saved })
    }

    /// The lowest number of a transaction that has not ended.
    fn next_transaction(&self) -> u64 {
        self.ended.map_or(0, |ended| ended.saturating_add(1))
    }

    fn has_ended(&self, transaction: u64) -> bool {
        self.ended.is_some_and(|ended| transaction <= ended) || self.open.is_some_and(|open| transaction < open.number)
    }

    fn raise_epoch(&mut self, epoch: u64) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.recent.clear();
        }
    }

    fn add_write(&mut self, producer: &Producer, span: u64, offset: u64) {
        let (first, last) = self.sequences(producer, span);
        let continues = |known: &&mut Written| {
            known.last.checked_add(1) == Some(first) && known.offset + (first - known.first) == offset
        };
        match self.recent.last_mut().filter(continues) {
            Some(known) => known.last = last,
            None => self.recent.push(Written { first, last, offset }),
        }
        self.recent.drain(..self.recent.len().saturating_sub(RECENT));
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_varint(self.epoch);
        out.put_varint(self.active_at);
        out.put_optional(self.ended);
        out.put_optional(self.open.map(|open| open.number));
        out.put_optional(self.open_since().map(|first| first.0));
        out.put_varint(self.recent.len() as u64);
        for Written { first, last, offset } in &self.recent {
            [*first, last - first, *offset].into_iter().for_each(|number| out.put_varint(number));
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let epoch = from.varint()?;
        let active_at = from.varint()?;
        let ended = from.optional()?;
        let number = from.optional()?;
        let first = from.optional()?.map(Offset);
        let recent = (0..from.count(3)?).map(|_| {
            let first = from.varint()?;
            let last = first.checked_add(from.varint()?).ok_or(Malformed("range overflows"))?;
            Ok(Written { first, last, offset: from.varint()? })
        });
        let open = number.map(|number| OpenTransaction { number, first });
        Ok(Self { epoch, open, ended, recent: recent.collect::<Result<_, Malformed>>()?, active_at })
    }

    /// The offset of the first message of its open transaction.
    #[must_use]
    pub fn open_since(&self) -> Option<Offset> {
        self.open?.first
    }
}

/// The producers of a queue, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Producers {
    states: BTreeMap<Bytes, ProducerState>,
    /// The first offsets of open transactions.
    unstable: BTreeSet<Offset>,
    open: usize,
    numbered: usize,
}

impl Producers {
    /// The state of this producer, if it is remembered.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&ProducerState> {
        self.states.get(name)
    }

    /// All producers, by ascending name.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &ProducerState)> {
        self.states.iter()
    }

    /// The number of producers.
    #[must_use]
    pub fn count(&self) -> usize {
        self.states.len()
    }

    /// The lowest offset of a message in an open transaction.
    #[must_use]
    pub fn first_unstable(&self) -> Option<Offset> {
        self.unstable.first().copied()
    }

    /// The number of open transactions.
    #[must_use]
    pub fn open_transactions(&self) -> usize {
        self.open
    }

    /// Replaces or removes a producer's state.
    pub(crate) fn set(&mut self, name: &[u8], state: Option<ProducerState>) {
        let is_removed = state.is_none();
        self.update(name, |known| *known = state.unwrap_or_default());
        if is_removed {
            self.states.remove(name);
            self.numbered -= usize::from(is_numbered(name));
        }
    }

    fn update<T>(&mut self, name: &[u8], change: impl FnOnce(&mut ProducerState) -> T) -> T {
        let state = match self.states.get_mut(name) {
            Some(state) => state,
            // The name is copied, because a slice would keep its whole message in memory.
            None => {
                self.numbered += usize::from(is_numbered(name));
                self.states.entry(Bytes::copy_from_slice(name)).or_default()
            }
        };
        let was_open = state.open.is_some();
        let since = state.open_since();
        let result = change(state);
        self.open = self.open + usize::from(state.open.is_some()) - usize::from(was_open);
        if since != state.open_since() {
            since.iter().for_each(|since| _ = self.unstable.remove(since));
            self.unstable.extend(state.open_since());
        }
        result
    }

    /// Decides on a message that occupies `span` offsets. A marker has its transaction's number as its sequence number.
    #[must_use]
    pub fn judge(&self, producer: &Producer, span: u64, part: Option<Part>) -> Verdict {
        let Some(state) = self.states.get(&producer.name) else {
            return if part == Some(Part::Data) { Verdict::NoTransaction } else { Verdict::New };
        };
        match part {
            Some(Part::Commit | Part::Abort) if state.has_ended(producer.sequence) => Verdict::Repeated(None),
            _ if state.epoch > producer.epoch => Verdict::Fenced,
            Some(Part::Commit | Part::Abort) => Verdict::New,
            Some(Part::Data) if state.open.is_none() || state.epoch < producer.epoch => {
                match state.judge_sequence(producer, span) {
                    repeated @ Verdict::Repeated(_) => repeated,
                    _ => Verdict::NoTransaction,
                }
            }
            _ => state.judge_sequence(producer, span),
        }
    }

    /// The note that begins a transaction.
    ///
    /// # Errors
    /// The verdict, if that is not [`Verdict::New`].
    pub fn begin(&self, name: Bytes, epoch: u64, number: u64) -> Result<Note, Verdict> {
        let mut state = self.states.get(&name).cloned().unwrap_or_default();
        match state.open {
            _ if state.epoch > epoch || state.has_ended(number) => return Err(Verdict::Fenced),
            Some(open) if open.number != number => return Err(Verdict::OutOfOrder),
            Some(_) if state.epoch == epoch => return Err(Verdict::Repeated(None)),
            _ => {}
        }
        state.raise_epoch(epoch);
        state.open.get_or_insert(OpenTransaction { number, first: None });
        Ok(Note::Producer { name, state: Some(state) })
    }

    /// Records a new message, and returns a note if the message aborts a transaction. A message copied from another log
    /// has a transaction, but no `producer`.
    pub(crate) fn record(
        &mut self,
        name: &[u8],
        producer: Option<&Producer>,
        transaction: Option<Transactional>,
        span: u64,
        offset: Offset,
    ) -> Option<Note> {
        self.update(name, |state| {
            state.raise_epoch(producer.map(|it| it.epoch).or(transaction.map(|it| it.epoch)).unwrap_or(0));
            state.active_at = offset.0;
            let Some(marker) = transaction.filter(|it| it.part != Part::Data) else {
                producer.iter().for_each(|producer| state.add_write(producer, span, offset.0));
                if transaction.is_some() {
                    // A copied message does not carry its transaction's number.
                    let number = state.next_transaction();
                    state.open.get_or_insert(OpenTransaction { number, first: None }).first.get_or_insert(offset);
                }
                return None;
            };
            state.ended = state.ended.max(producer.map(|it| it.sequence));
            let first = state.open.take()?.first.filter(|_| marker.part == Part::Abort)?;
            Some(Note::Aborted { producer: marker.producer, first, marker: offset })
        })
    }

    /// Evicts the least recently active producers of a kind that exceeds its limit, and returns their names. An extra
    /// sixteenth of the limit is evicted to amortize the search.
    pub(crate) fn evict(&mut self, limits: TableLimits) -> Vec<Bytes> {
        let kinds = [(true, self.numbered, limits.numbered_producers), (false, self.named(), limits.named_producers)];
        let Some((kind, count, max)) = kinds.into_iter().find(|(_, count, max)| count > max) else { return Vec::new() };
        let idle = self.states.iter().filter(|(name, state)| state.open.is_none() && is_numbered(name) == kind);
        let mut idle: Vec<(u64, &Bytes)> = idle.map(|(name, state)| (state.active_at, name)).collect();
        idle.sort_unstable();
        let evicted: Vec<Bytes> = idle.into_iter().take(count - max + max / 16).map(|(_, name)| name.clone()).collect();
        evicted.iter().for_each(|name| self.set(name, None));
        evicted
    }

    /// The number of producers that have chosen their names.
    #[must_use]
    pub fn named(&self) -> usize {
        self.count() - self.numbered
    }
}

fn is_numbered(name: &[u8]) -> bool {
    Producer::number_of(name).is_some()
}

#[cfg(test)]
mod tests;
