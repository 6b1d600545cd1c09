//! The delivery tags of one channel, and the unacknowledged messages that its client holds.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;
use warren_types::{Offset, QueueId};

use crate::error::ChannelError;
use crate::report::Holdings;

/// The capacity that a channel keeps after a burst, in messages.
const MAX_SPARE: usize = 16_384;

/// A delivery that the client has not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnackedDelivery {
    /// Its queue.
    pub(super) queue: QueueId,
    /// Its offset in the queue.
    pub(super) offset: Offset,
    /// The number of its consumer; `None` if it was fetched with a get.
    pub(super) consumer: Option<u64>,
    /// The queue requeued it when its consumer was cancelled. The client may still settle it, without effect.
    pub(super) is_requeued: bool,
    /// When it was delivered.
    pub(super) at: Stamp,
}

/// A time in hundredths of a second, which fits into the padding of a delivery. Ages wrap around after 497 days.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp(u32);

impl Stamp {
    pub(crate) fn now() -> Self {
        Self((warren_broker::clock::now().0 / 10_000) as u32)
    }

    fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(u64::from(self.0.wrapping_sub(earlier.0)) * 10)
    }
}

/// The unsettled deliveries of a channel, by delivery tag. Tags count from 1.
#[derive(Debug, Default)]
pub(super) struct Unacked {
    last_tag: u64,
    /// Ascending tags. `None` marks a message that was settled before an earlier one. Such entries
    /// are removed when they are the majority.
    entries: VecDeque<(u64, Option<UnackedDelivery>)>,
    counts: Counts,
    /// When the client last settled a delivery.
    pub(super) settled_at: Option<Stamp>,
}

/// The numbers of unsettled deliveries.
#[derive(Debug, Default)]
struct Counts {
    all: usize,
    /// How many of them were delivered to consumers.
    of_consumers: usize,
    /// Only kept for a channel-wide prefetch. Consumers that hold nothing are left out.
    by_consumer: Option<FxHashMap<u64, u32>>,
}

impl Counts {
    #[inline]
    fn add(&mut self, delivery: UnackedDelivery) {
        self.all += 1;
        let Some(consumer) = delivery.consumer else { return };
        self.of_consumers += 1;
        if let Some(counts) = &mut self.by_consumer {
            *counts.entry(consumer).or_default() += 1;
        }
    }

    #[inline]
    fn remove(&mut self, delivery: UnackedDelivery) {
        self.all -= 1;
        let Some(consumer) = delivery.consumer else { return };
        self.of_consumers -= 1;
        if let Some(counts) = &mut self.by_consumer
            && let Some(count) = counts.get_mut(&consumer)
        {
            *count -= 1;
            if *count == 0 {
                counts.remove(&consumer);
            }
        }
    }
}

impl Unacked {
    /// Assigns a tag to a delivery that needs no acknowledgement.
    #[inline]
    pub(super) fn next_tag(&mut self) -> u64 {
        self.last_tag += 1;
        self.last_tag
    }

    /// Assigns a tag to a delivery that the client holds from now on.
    #[inline]
    pub(super) fn insert(&mut self, delivery: UnackedDelivery) -> u64 {
        let tag = self.next_tag();
        self.entries.push_back((tag, Some(delivery)));
        self.counts.add(delivery);
        tag
    }

    /// The last assigned tag.
    #[inline]
    pub(super) fn last_tag(&self) -> u64 {
        self.last_tag
    }

    /// The number of messages that the client holds.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.counts.all
    }

    /// How many of them were delivered to consumers.
    #[inline]
    pub(super) fn of_consumers(&self) -> usize {
        self.counts.of_consumers
    }

    /// Starts or stops the counting for [`Unacked::of_consumer`].
    pub(super) fn count_by_consumer(&mut self, is_on: bool) {
        let mut counts = Counts { by_consumer: is_on.then(FxHashMap::default), ..Counts::default() };
        self.iter().for_each(|(_, delivery)| counts.add(*delivery));
        self.counts = counts;
    }

    /// How many messages this consumer holds, if they are counted by consumer; otherwise 0.
    #[inline]
    pub(super) fn of_consumer(&self, consumer: u64) -> u32 {
        self.counts.by_consumer.as_ref().and_then(|counts| counts.get(&consumer)).copied().unwrap_or(0)
    }

    /// Removes the message with this tag, and with `multiple` all earlier ones, in the order of
    /// delivery. Tag 0 with `multiple` means all.
    ///
    /// # Errors
    /// The client does not hold this tag. Nothing is removed.
    pub(super) fn take(
        &mut self,
        tag: u64,
        multiple: bool,
        mut each: impl FnMut(u64, UnackedDelivery),
    ) -> Result<(), ChannelError> {
        if multiple && tag == 0 {
            self.take_all(each);
            return Ok(());
        }
        let index = self
            .entries
            .binary_search_by_key(&tag, |&(tag, _)| tag)
            .map_err(|_| ChannelError::UnknownDeliveryTag(tag))?;
        if self.entries[index].1.is_none() {
            return Err(ChannelError::UnknownDeliveryTag(tag));
        }
        if multiple {
            for (tag, delivery) in self.entries.drain(..=index).filter_map(|(tag, delivery)| Some((tag, delivery?))) {
                self.counts.remove(delivery);
                each(tag, delivery);
            }
        } else if let Some(delivery) = self.entries[index].1.take() {
            self.counts.remove(delivery);
            each(tag, delivery);
        }
        self.compact();
        Ok(())
    }

    /// The message with this tag, if the client holds it.
    pub(super) fn get(&self, tag: u64) -> Option<UnackedDelivery> {
        self.entries[self.entries.binary_search_by_key(&tag, |&(tag, _)| tag).ok()?].1
    }

    /// All messages that the client holds, in ascending order of their tags.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &UnackedDelivery)> {
        self.entries.iter().filter_map(|(tag, delivery)| Some((*tag, delivery.as_ref()?)))
    }

    /// The holdings of each consumer that holds a message.
    pub(super) fn holdings(&self) -> FxHashMap<u64, Holdings> {
        let mut all = FxHashMap::<u64, Holdings>::default();
        let now = Stamp::now();
        for (_, delivery) in self.iter().filter(|(_, delivery)| !delivery.is_requeued) {
            let Some(consumer) = delivery.consumer else { continue };
            let age = now.since(delivery.at);
            let stalled = self.settled_at.map_or(age, |at| now.since(at).min(age));
            let holdings = all.entry(consumer).or_insert(Holdings { count: 0, oldest: age, newest: age, stalled });
            holdings.count += 1;
            holdings.newest = age;
        }
        all
    }

    /// Removes all messages.
    pub(super) fn take_all(&mut self, mut each: impl FnMut(u64, UnackedDelivery)) {
        for (tag, delivery) in self.entries.drain(..).filter_map(|(tag, delivery)| Some((tag, delivery?))) {
            self.counts.remove(delivery);
            each(tag, delivery);
        }
    }

    /// Marks the messages of a cancelled consumer, which have returned to their queue.
    pub(super) fn mark_requeued(&mut self, consumer: u64) {
        let all = self.entries.iter_mut().filter_map(|(_, delivery)| delivery.as_mut());
        all.filter(|it| it.consumer == Some(consumer)).for_each(|it| it.is_requeued = true);
    }

    /// Restores removed messages under their tags, for a rollback.
    pub(super) fn restore(&mut self, taken: impl IntoIterator<Item = (u64, UnackedDelivery)>) {
        self.entries.retain(|(_, delivery)| delivery.is_some());
        for (tag, delivery) in taken {
            self.entries.push_back((tag, Some(delivery)));
            self.counts.add(delivery);
        }
        self.entries.make_contiguous().sort_unstable_by_key(|&(tag, _)| tag);
    }

    /// Removes the entries of settled messages: at the front immediately, others when they are the majority.
    fn compact(&mut self) {
        while self.entries.front().is_some_and(|(_, delivery)| delivery.is_none()) {
            self.entries.pop_front();
        }
        if self.entries.len() > 64 && self.counts.all < self.entries.len() / 2 {
            self.entries.retain(|(_, delivery)| delivery.is_some());
        }
        if self.entries.capacity() > MAX_SPARE + 4 * self.entries.len() {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn delivery(offset: u64) -> UnackedDelivery {
        UnackedDelivery {
            queue: QueueId(1),
            offset: Offset(offset),
            consumer: offset.is_multiple_of(2).then_some(1),
            is_requeued: false,
            at: Stamp::default(),
        }
    }

    fn take(unacked: &mut Unacked, tag: u64, multiple: bool) -> Result<Vec<u64>, ChannelError> {
        let mut out = Vec::new();
        unacked.take(tag, multiple, |_, delivery| out.push(delivery.offset.0)).map(|()| out)
    }

    #[test]
    fn multiple_takes_everything_up_to_the_tag_in_order() {
        let mut unacked = Unacked::default();
        for offset in 10..15 {
            unacked.insert(delivery(offset));
        }
        assert_eq!(take(&mut unacked, 2, false), Ok(vec![11]));
        assert_eq!(take(&mut unacked, 4, true), Ok(vec![10, 12, 13]));
        assert_eq!(take(&mut unacked, 4, true), Err(ChannelError::UnknownDeliveryTag(4)));
        assert_eq!(take(&mut unacked, 0, true), Ok(vec![14]));
        assert_eq!(take(&mut unacked, 0, true), Ok(vec![]));
        assert_eq!(take(&mut unacked, 0, false), Err(ChannelError::UnknownDeliveryTag(0)));
    }

    #[test]
    fn a_tag_that_needs_no_ack_cannot_be_acknowledged() {
        let mut unacked = Unacked::default();
        assert_eq!(unacked.next_tag(), 1);
        assert_eq!(unacked.insert(delivery(1)), 2);
        assert_eq!(take(&mut unacked, 1, false), Err(ChannelError::UnknownDeliveryTag(1)));
        assert_eq!(unacked.len(), 1);
    }

    #[test]
    fn requeued_messages_can_still_be_settled() {
        let mut unacked = Unacked::default();
        for offset in 10..14 {
            unacked.insert(delivery(offset));
        }
        unacked.mark_requeued(1);
        assert_eq!((unacked.len(), unacked.of_consumers()), (4, 2));
        let mut is_requeued = Vec::new();
        unacked.take(4, true, |tag, delivery| is_requeued.push((tag, delivery.is_requeued))).unwrap();
        assert_eq!(is_requeued, [(1, true), (2, false), (3, true), (4, false)]);
    }

    #[test]
    fn restored_messages_keep_their_tags() {
        let mut unacked = Unacked::default();
        for offset in 10..15 {
            unacked.insert(delivery(offset));
        }
        let mut taken = Vec::new();
        unacked.take(4, false, |tag, delivery| taken.push((tag, delivery))).unwrap();
        unacked.take(2, true, |tag, delivery| taken.push((tag, delivery))).unwrap();
        assert_eq!((unacked.len(), unacked.of_consumers()), (2, 2));
        unacked.restore(taken);
        assert_eq!((unacked.len(), unacked.of_consumers()), (5, 3));
        assert_eq!(take(&mut unacked, 5, true), Ok(vec![10, 11, 12, 13, 14]));
    }

    proptest! {
        /// Compares with a map: each tag is taken once, unknown ones change nothing, and settled
        /// entries do not pile up behind a message that is held forever.
        #[test]
        fn matches_a_reference_model(steps in proptest::collection::vec((0u8..4, 0u64..300), 0..400)) {
            let mut unacked = Unacked::default();
            let mut model: BTreeMap<u64, u64> = BTreeMap::new();
            for (offset, (kind, tag)) in steps.into_iter().enumerate() {
                let offset = offset as u64;
                match kind {
                    0 | 1 => {
                        let tag = unacked.insert(delivery(offset));
                        model.insert(tag, offset);
                    }
                    _ => {
                        let multiple = kind == 3;
                        let expected = match model.contains_key(&tag) {
                            true if multiple => {
                                let rest = model.split_off(&(tag + 1));
                                Ok(std::mem::replace(&mut model, rest).into_values().collect())
                            }
                            true => Ok(model.remove(&tag).into_iter().collect()),
                            false if multiple && tag == 0 => Ok(std::mem::take(&mut model).into_values().collect()),
                            false => Err(ChannelError::UnknownDeliveryTag(tag)),
                        };
                        prop_assert_eq!(take(&mut unacked, tag, multiple), expected);
                    }
                }
                prop_assert_eq!(unacked.len(), model.len());
                prop_assert_eq!(unacked.of_consumers(), model.values().filter(|offset| offset.is_multiple_of(2)).count());
                prop_assert!(unacked.entries.len() <= 64.max(2 * unacked.len() + 1));
            }
        }
    }
}
