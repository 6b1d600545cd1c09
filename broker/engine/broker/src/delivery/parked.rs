//! Messages that have reached their connection, but wait for the client's credit, window or socket.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use warren_memory::Reservation;
use warren_message::{EncodedEnvelope, Message};
use warren_queue_messages::Stored;
use warren_types::Offset;

use crate::storage::spool::{PINNED_BYTES, Spool, Spooled};

/// Small messages are spooled and loaded together, up to this many bytes.
const GROUP_BYTES: usize = 64 << 10;

/// An item that contains a message.
pub trait HasMessage {
    /// The message.
    fn message(&mut self) -> &mut Message;
}

impl HasMessage for (Offset, Message) {
    fn message(&mut self) -> &mut Message {
        &mut self.1
    }
}

impl HasMessage for Stored {
    fn message(&mut self) -> &mut Message {
        &mut self.message
    }
}

/// A queue whose messages can move to the spool. Its owner adds items, delivers as many as it can, and calls
/// [`Parked::limit`] for the rest. Items that leave before that call cost nothing extra.
#[derive(Debug)]
pub struct Parked<T> {
    items: VecDeque<T>,
    ledger: Option<Box<Ledger>>,
}

#[derive(Debug)]
struct Ledger {
    /// The places of the first items' messages. Further items are [`Place::Unaccounted`].
    places: VecDeque<Place>,
    /// No item before this index is unaccounted.
    accounted: usize,
    /// The sum of all [`Place::Charged`]. The charge follows it at the next call of `limit`.
    charged: usize,
    charge: Reservation,
    /// The group that was loaded last, while more of its messages wait.
    loaded: Option<(Arc<Spooled>, Bytes)>,
}

#[derive(Debug)]
enum Place {
    Unaccounted,
    /// In its item, with this weight.
    Charged(usize),
    Spooled(Box<Stub>),
}

/// The location of a spooled message.
#[derive(Debug)]
struct Stub {
    group: Arc<Spooled>,
    start: usize,
    /// The lengths of its [`parts`].
    lengths: [usize; 5],
}

fn parts(message: &Message) -> [&[u8]; 5] {
    [&message.exchange, &message.routing_key, message.envelope.as_bytes(), &message.properties, &message.body]
}

impl Ledger {
    /// Takes a message off the ledger, and loads it if it was spooled.
    #[inline]
    fn restore(&mut self, place: Place, message: &mut Message) {
        match place {
            Place::Unaccounted => {}
            Place::Charged(weight) => self.charged -= weight,
            Place::Spooled(stub) => *message = self.load(*stub),
        }
    }

    fn load(&mut self, Stub { group, start, lengths }: Stub) -> Message {
        let loaded = self.loaded.take().filter(|(loaded, _)| Arc::ptr_eq(loaded, &group));
        let mut bytes = loaded.map_or_else(|| group.load(), |(_, bytes)| bytes);
        if Arc::strong_count(&group) > 1 {
            self.loaded = Some((group, bytes.clone()));
        }
        bytes.advance(start);
        let [exchange, routing_key, envelope, properties, body] = lengths.map(|length| bytes.split_to(length));
        Message { exchange, routing_key, envelope: EncodedEnvelope::from_bytes(envelope), properties, body }
    }

    /// Moves the unaccounted messages in a range to the spool, as one group.
    fn store(&mut self, spool: &Spool, items: &mut VecDeque<impl HasMessage>, range: Range<usize>) {
        let taken: Vec<_> = range
            .filter(|index| matches!(self.places[*index], Place::Unaccounted))
            .map(|index| (index, std::mem::take(items[index].message())))
            .collect();
        let all: Vec<_> = taken.iter().flat_map(|(_, message)| parts(message)).collect();
        // The last body may be large, so it is not concatenated.
        let Some((last, others)) = all.split_last() else { return };
        let group = Arc::new(spool.store(others.concat().as_slice().chain(*last)));
        let mut start = 0;
        for (index, message) in taken {
            let lengths = parts(&message).map(<[u8]>::len);
            self.places[index] = Place::Spooled(Box::new(Stub { group: Arc::clone(&group), start, lengths }));
            start += lengths.iter().sum::<usize>();
        }
    }
}

impl<T> Default for Parked<T> {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl<T> From<Vec<T>> for Parked<T> {
    fn from(items: Vec<T>) -> Self {
        Self { items: items.into(), ledger: None }
    }
}

impl<T> Extend<T> for Parked<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        self.items.extend(items);
    }
}

impl<T: HasMessage> Parked<T> {
    /// The number of items.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether there is no item.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Adds an item behind the others.
    #[inline]
    pub fn push_back(&mut self, item: T) {
        self.items.push_back(item);
    }

    /// Adds an item before the others.
    #[inline]
    pub fn push_front(&mut self, item: T) {
        self.items.push_front(item);
        if let Some(ledger) = &mut self.ledger {
            ledger.places.push_front(Place::Unaccounted);
            ledger.accounted = 0;
        }
    }

    /// An item with its message.
    #[inline]
    pub fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        let item = self.items.get_mut(index)?;
        if let Some(ledger) = &mut self.ledger
            && let Some(place @ Place::Spooled(_)) = ledger.places.get_mut(index)
        {
            let place = std::mem::replace(place, Place::Unaccounted);
            ledger.restore(place, item.message());
            ledger.accounted = ledger.accounted.min(index);
        }
        Some(item)
    }

    /// Removes the first item, with its message.
    #[inline]
    pub fn pop_front(&mut self) -> Option<T> {
        if let Some(ledger) = &mut self.ledger {
            ledger.accounted = ledger.accounted.saturating_sub(1);
            if let Some(place) = ledger.places.pop_front() {
                ledger.restore(place, self.items.front_mut()?.message());
            }
            self.ledger.take_if(|ledger| ledger.places.is_empty());
        }
        self.items.pop_front()
    }

    /// Removes the items that `keep` rejects. It sees an empty message in place of a spooled one.
    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        let Some(ledger) = &mut self.ledger else { return self.items.retain(keep) };
        let mut places = std::mem::take(&mut ledger.places);
        self.items.retain(|item| {
            let is_kept = keep(item);
            match places.pop_front() {
                Some(place) if is_kept => ledger.places.push_back(place),
                Some(Place::Charged(weight)) => ledger.charged -= weight,
                _ => {}
            }
            is_kept
        });
        ledger.accounted = 0;
        self.ledger.take_if(|ledger| ledger.places.is_empty());
    }

    /// Charges the new messages to the spool's pool, or moves them to the spool. `spool` is called only if there are any.
    #[inline]
    pub fn limit<'a>(&mut self, spool: impl FnOnce() -> &'a Spool) {
        if self.ledger.as_ref().map_or(0, |ledger| ledger.accounted) < self.items.len() {
            self.account(spool());
        }
    }

    fn account(&mut self, spool: &Spool) {
        let items = &mut self.items;
        let ledger = self.ledger.get_or_insert_with(|| {
            let charge = spool.pool().charge(0);
            Box::new(Ledger { places: VecDeque::new(), accounted: 0, charged: 0, charge, loaded: None })
        });
        ledger.places.resize_with(items.len(), || Place::Unaccounted);
        // Slices are charged for more than their size, so they must leave a part of the spare memory to copies.
        let others = spool.pool().used().saturating_sub(ledger.charge.bytes());
        let allowance = (spool.pool().limit() / 4).saturating_sub(others + PINNED_BYTES);
        let mut group_start = ledger.accounted;
        let mut group_bytes = 0;
        for index in ledger.accounted..items.len() {
            if !matches!(ledger.places[index], Place::Unaccounted) {
                continue;
            }
            let weight = size_of::<T>() + items[index].message().weight();
            if ledger.charged + weight <= allowance {
                ledger.charged += weight;
                ledger.places[index] = Place::Charged(weight);
                continue;
            }
            if group_bytes + weight > GROUP_BYTES {
                ledger.store(spool, items, group_start..index);
                group_start = index;
                group_bytes = 0;
            }
            group_bytes += weight;
        }
        ledger.accounted = items.len();
        if group_bytes > 0 {
            ledger.store(spool, items, group_start..ledger.accounted);
        }
        ledger.charge.resize(if ledger.charged > 0 { ledger.charged + PINNED_BYTES } else { 0 });
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use warren_memory::Pool;

    use super::*;

    fn item(number: u64, body: Bytes) -> (Offset, Message) {
        (Offset(number), Message::bare("x".into(), number.to_string().into(), "properties".into(), body))
    }

    #[test]
    fn a_small_slice_does_not_keep_its_log_entry() {
        let spool = Spool::new(Pool::new(8 << 20), &std::env::temp_dir(), 0);
        let entry = Bytes::from(vec![7; 1 << 20]);
        let mut parked = Parked::from(vec![item(1, entry.slice(..20_000))]);
        parked.limit(|| &spool);
        assert!(entry.is_unique());
        assert!((20_000..21_000).contains(&spool.pool().used()));
    }

    #[test]
    fn it_behaves_like_a_queue_with_any_pool() {
        for limit in [1, 400_000, 17 << 20, 1 << 30] {
            let spool = Spool::new(Pool::new(limit), &std::env::temp_dir(), 0);
            let mut random = StdRng::seed_from_u64(1);
            let mut parked = Parked::default();
            let mut model = VecDeque::new();
            for number in 0..1_000 {
                let new = item(number, vec![number as u8; 1 << random.random_range(0..19)].into());
                match random.random_range(0..10) {
                    0..4 => {
                        model.push_back(new.clone());
                        parked.push_back(new);
                    }
                    4 => {
                        model.push_front(new.clone());
                        parked.push_front(new);
                    }
                    5 => assert!(parked.get_mut(2) == model.get_mut(2)),
                    6 => {
                        model.retain(|(offset, _)| offset.0 % 23 != number % 23);
                        parked.retain(|(offset, _)| offset.0 % 23 != number % 23);
                    }
                    7 => {
                        parked.limit(|| &spool);
                        let held: usize = parked.items.iter().map(|(_, message)| message.weight()).sum();
                        assert!((held..=limit / 2).contains(&spool.pool().used()));
                    }
                    _ => assert!(parked.pop_front() == model.pop_front()),
                }
            }
            assert!(std::iter::from_fn(|| parked.pop_front()).eq(model));
            assert_eq!(spool.pool().used(), 0);
            assert_eq!(spool.bytes_on_disk(), 0);
        }
    }
}
