//! Named producers (§4.10). A queue remembers each producer's epoch and last writes. They are committed in
//! the entry that holds the producer's messages, so they outlive connections and leaders.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use warren_message::Producer;

use crate::codec::{Malformed, Reader, Writer};
use crate::types::Offset;

/// The most producers that a queue remembers. A new one replaces the one that has been idle longest.
pub const MAX_PRODUCERS: usize = 4_096;

/// The number of writes whose offsets are remembered. Kafka's producers have five requests in flight.
const RECENT: usize = 5;

/// Consecutive sequence numbers with consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Written {
    first: u64,
    last: u64,
    offset: u64,
}

/// What a queue remembers of one producer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProducerState {
    /// Its highest epoch.
    pub epoch: u64,
    /// Oldest first, and never empty.
    recent: Vec<Written>,
}

/// The decision on a producer's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    New,
    /// It is in the log, at this offset if that is still known.
    Repeated(Option<Offset>),
    /// Its epoch is fenced, or it is out of sequence.
    Refused,
}

impl ProducerState {
    /// The highest sequence number in the log.
    #[must_use]
    pub fn last_sequence(&self) -> u64 {
        self.recent.last().map_or(0, |written| written.last)
    }

    fn last_offset(&self) -> u64 {
        self.recent.last().map_or(0, |written| written.offset.saturating_add(written.last - written.first))
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_varint(self.epoch);
        out.put_varint(self.recent.len() as u64);
        for Written { first, last, offset } in &self.recent {
            [*first, last - first, *offset].into_iter().for_each(|number| out.put_varint(number));
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let epoch = from.varint()?;
        let recent = (0..from.count(3)?).map(|_| {
            let first = from.varint()?;
            let last = first.checked_add(from.varint()?).ok_or(Malformed("range overflows"))?;
            Ok(Written { first, last, offset: from.varint()? })
        });
        Ok(Self { epoch, recent: recent.collect::<Result<_, Malformed>>()? })
    }
}

/// The producers of a queue, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Producers(BTreeMap<Bytes, ProducerState>);

impl Producers {
    /// The state of this producer, if it is remembered.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&ProducerState> {
        self.0.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bytes, &ProducerState)> {
        self.0.iter()
    }

    /// Replaces or removes a producer's state.
    pub(crate) fn set(&mut self, name: &[u8], state: Option<ProducerState>) {
        // The name is copied, because a slice would keep its whole message in memory.
        match (self.0.get_mut(name), state) {
            (Some(known), Some(state)) => *known = state,
            (None, Some(state)) => drop(self.0.insert(Bytes::copy_from_slice(name), state)),
            (_, None) => drop(self.0.remove(name)),
        }
    }

    /// Decides on a message that occupies `span` sequence numbers.
    pub(crate) fn judge(&self, producer: &Producer, span: u64) -> Verdict {
        let Producer { name, epoch, sequence, allows_gaps } = producer;
        let Some(last) = sequence.checked_add(span - 1) else { return Verdict::Refused };
        let Some(state) = self.0.get(name).filter(|state| state.epoch >= *epoch) else { return Verdict::New };
        if state.epoch > *epoch {
            return Verdict::Refused;
        }
        if *sequence > state.last_sequence() {
            return if *allows_gaps || sequence - 1 == state.last_sequence() { Verdict::New } else { Verdict::Refused };
        }
        match state.recent.iter().find(|written| written.first <= *sequence && last <= written.last) {
            Some(written) => Verdict::Repeated(Some(Offset(written.offset + (sequence - written.first)))),
            None if *allows_gaps && last <= state.last_sequence() => Verdict::Repeated(None),
            None => Verdict::Refused,
        }
    }

    /// Records a new message. Returns the producer that was evicted to make room, if any.
    pub(crate) fn record(&mut self, producer: &Producer, span: u64, Offset(offset): Offset) -> Option<Bytes> {
        let written = Written { first: producer.sequence, last: producer.sequence + (span - 1), offset };
        if let Some(state) = self.0.get_mut(&producer.name).filter(|state| state.epoch == producer.epoch) {
            let follows = state.last_sequence() + 1 == written.first && state.last_offset() + 1 == offset;
            match state.recent.last_mut().filter(|_| follows) {
                Some(last) => last.last = written.last,
                None => state.recent.push(written),
            }
            state.recent.drain(..state.recent.len().saturating_sub(RECENT));
            return None;
        }
        self.set(&producer.name, Some(ProducerState { epoch: producer.epoch, recent: vec![written] }));
        if self.0.len() <= MAX_PRODUCERS {
            return None;
        }
        let idlest = self.0.iter().min_by_key(|(_, state)| state.last_offset())?.0.clone();
        self.0.remove(&idlest);
        Some(idlest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strict(epoch: u64, sequence: u64) -> Producer {
        Producer { name: "p".into(), epoch, sequence, allows_gaps: false }
    }

    #[test]
    fn a_repeat_gets_its_offset_and_gaps_and_old_epochs_are_refused() {
        let mut producers = Producers::default();
        for nth in 0..7 {
            assert_eq!(producers.judge(&strict(2, nth * 10), 10), Verdict::New);
            producers.record(&strict(2, nth * 10), 10, Offset(nth * 100));
        }
        let lenient = |sequence| Producer { allows_gaps: true, ..strict(2, sequence) };
        for (producer, verdict) in [
            (strict(2, 20), Verdict::Repeated(Some(Offset(200)))),
            (strict(2, 10), Verdict::Refused),
            (lenient(10), Verdict::Repeated(None)),
            (lenient(65), Verdict::Refused),
            (strict(2, 71), Verdict::Refused),
            (lenient(71), Verdict::New),
            (strict(1, 70), Verdict::Refused),
            (strict(3, 0), Verdict::New),
            (strict(3, u64::MAX), Verdict::Refused),
        ] {
            assert_eq!(producers.judge(&producer, 10), verdict, "{producer:?}");
        }
    }

    #[test]
    fn the_idlest_producer_makes_room() {
        let mut producers = Producers::default();
        let named = |nth: u64, sequence| Producer { name: nth.to_string().into(), ..strict(0, sequence) };
        let max = MAX_PRODUCERS as u64;
        assert!((0..max).all(|nth| producers.record(&named(nth, 0), 1, Offset(nth)).is_none()));
        assert_eq!(producers.record(&named(0, 1), 1, Offset(max)), None);
        assert_eq!(producers.record(&named(max, 0), 1, Offset(max + 1)), Some("1".into()));
    }
}
