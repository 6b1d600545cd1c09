//! The messages between a link's two ends: which are to be published, which wait for the target's
//! answer, and which can be acknowledged to the source. Does no I/O.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use tokio::time::Instant;

use super::ends::Delivery;
use super::position::Position;
use super::quarantine::Quarantine;
use super::retry::RetryBacklog;

/// Messages that were taken from the source and are not acknowledged to it yet.
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// Not published yet.
    fresh: VecDeque<Delivery>,
    /// The target's sequence number of the first message in `published`.
    first: u64,
    published: VecDeque<Published>,
    unanswered: usize,
    held: RetryBacklog,
    quarantine: Quarantine,
    /// Whether the last publish was of a suspect, whose answer has to come before the next.
    is_isolating: bool,
    /// The source's delivery tags of messages that were refused, or wait behind refused ones.
    /// Messages with higher tags may be acknowledged before them.
    late: BTreeSet<u64>,
    /// Whether a message was dropped here that later ones have overtaken. A stream does not take it back, so the position
    /// must stay before it.
    has_gap: bool,
    bytes: u64,
}

#[derive(Debug)]
struct Published {
    delivery: Delivery,
    /// Whether the message had waited in `held` before.
    is_retry: bool,
    /// Whether the target has refused the message before.
    was_refused: bool,
    answer: Option<bool>,
}

/// The acknowledgements for the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settled {
    /// Acknowledge all up to this tag.
    pub(super) through: Option<u64>,
    /// Acknowledge these one by one, as messages before them still wait.
    pub(super) individually: Vec<u64>,
    /// How many messages the target confirmed.
    pub(super) taken: u64,
    /// How many messages were refused for the first time.
    pub(super) refused: u64,
    /// The position at which to continue reading a stream: everything before it has arrived.
    pub(super) next: Option<Position>,
}

impl Flow {
    pub(super) fn new() -> Self {
        Self { first: 1, ..Self::default() }
    }

    /// Adds a message from the source, to be published in its turn.
    pub(super) fn take(&mut self, delivery: Delivery) {
        self.bytes += delivery.size();
        self.fresh.push_back(delivery);
    }

    /// The next message to publish. It gets the target's next sequence number.
    pub(super) fn next(&mut self, now: Instant) -> Option<&Delivery> {
        let has_suspects = self.quarantine.has_suspects(now);
        if (has_suspects || self.is_isolating) && !self.published.is_empty() {
            return None;
        }
        self.is_isolating = has_suspects;
        let (delivery, is_retry, was_refused) = loop {
            if let Some(delivery) = self.quarantine.next_suspect() {
                break (delivery, false, false);
            }
            if let Some((delivery, was_refused)) = self.held.next(now) {
                break (delivery, true, was_refused);
            }
            let delivery = self.fresh.pop_front()?;
            let tag = delivery.tag;
            match self.held.join(delivery) {
                Some(delivery) => break (delivery, false, false),
                None => self.late.insert(tag),
            };
        };
        self.unanswered += 1;
        self.published.push_back(Published { delivery, is_retry, was_refused, answer: None });
        self.published.back().map(|published| &published.delivery)
    }

    /// The next message to publish if the link does not use confirms.
    pub(super) fn next_unanswered(&mut self) -> Option<Delivery> {
        let delivery = self.fresh.pop_front()?;
        self.bytes -= delivery.size();
        Some(delivery)
    }

    /// Messages that the target has not answered.
    pub(super) fn unanswered(&self) -> usize {
        self.unanswered
    }

    /// How many messages are not acknowledged to the source yet.
    pub(super) fn len(&self) -> usize {
        self.fresh.len() + self.published.len() + self.held.len() + self.quarantine.len()
    }

    /// Their size in bytes, without the quarantine, which has its own limit.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes - self.quarantine.bytes()
    }

    /// Their size in bytes, with the quarantine.
    pub(super) fn total_bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn deliveries_mut(&mut self) -> impl Iterator<Item = &mut Delivery> {
        let published = self.published.iter_mut().map(|published| &mut published.delivery);
        published.chain(&mut self.fresh).chain(self.held.deliveries_mut()).chain(self.quarantine.deliveries_mut())
    }

    /// How many messages the target has rejected for their content.
    pub(super) fn parked(&self) -> usize {
        self.quarantine.parked()
    }

    /// The target has closed its connection because of an unanswered message, and publishes count from 1 again. Call
    /// [`Self::settle`] first.
    pub(super) fn isolate(&mut self, now: Instant) {
        let mut published: Vec<Delivery> = self.published.drain(..).map(|published| published.delivery).collect();
        published.extend(std::mem::take(&mut self.held).into_deliveries());
        self.late.extend(published.iter().map(|delivery| delivery.tag));
        // Settling has left the unanswered message in front.
        if std::mem::take(&mut self.unanswered) == 1 {
            let rejected = published.remove(0);
            if !self.quarantine.park(&rejected, now) {
                self.bytes -= rejected.size();
            }
        }
        self.quarantine.suspect(published);
        self.first = 1;
    }

    /// Whether the target has accepted the rejected messages that were kept, so that the others are worth fetching again.
    pub(super) fn needs_redelivery(&self) -> bool {
        self.quarantine.has_only_tags() && (!self.is_isolating || self.published.is_empty())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether messages wait here because the target refused some.
    pub(super) fn is_refused(&self) -> bool {
        self.held.len() > 0
    }

    /// When a waiting message may be retried.
    pub(super) fn wake(&self) -> Option<Instant> {
        // A lane's pause ends unnoticed while a suspect is awaited.
        let is_waiting = self.is_isolating && !self.published.is_empty() || self.quarantine.len() > self.parked();
        self.held.wake().filter(|_| !is_waiting).into_iter().chain(self.quarantine.wake()).min()
    }

    /// Records the target's answer to the messages with these sequence numbers.
    pub(super) fn answered(&mut self, sequences: RangeInclusive<u64>, taken: bool) {
        let index = sequences.end().checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        let Some(last) = index.filter(|index| *index < self.published.len()) else { return };
        let first = sequences.start().saturating_sub(self.first) as usize;
        for published in self.published.range_mut(first..=last) {
            // An answer to several messages does not change an earlier answer to a single one.
            if published.answer.is_none() {
                published.answer = Some(taken);
                self.unanswered -= 1;
            }
        }
    }

    /// The acknowledgements for the source after the answers so far, up to the first unanswered message.
    /// Refused messages are kept, to be retried.
    pub(super) fn settle(&mut self, now: Instant) -> Settled {
        let mut settled = Settled::default();
        while let Some(Published { delivery, is_retry, was_refused, answer: Some(taken) }) =
            self.published.pop_front_if(|published| published.answer.is_some())
        {
            let number = self.first;
            let tag = delivery.tag;
            self.first += 1;
            if !taken {
                self.late.insert(tag);
                let next = self.first + self.published.len() as u64;
                self.held.refused(&delivery, number, next, is_retry, now);
                settled.refused += u64::from(!was_refused);
                continue;
            }
            self.held.taken(&delivery, number, is_retry);
            self.bytes -= delivery.size();
            self.late.remove(&tag);
            settled.taken += 1;
            if self.late.first().is_none_or(|first| *first > tag) {
                settled.through = Some(tag);
                settled.next = delivery.position().filter(|_| !self.has_gap);
            } else {
                settled.individually.push(tag);
            }
        }
        settled.individually.retain(|tag| settled.through.is_none_or(|through| *tag > through));
        settled
    }

    /// Drops the messages that are not in flight, or only those that were never published. Returns their tags, so that
    /// the caller can requeue them at the source.
    pub(super) fn release(&mut self, unpublished: bool) -> Vec<u64> {
        let mut released = self.held.release(unpublished);
        if !unpublished {
            released.extend(self.quarantine.release());
        }
        self.has_gap |= !released.is_empty();
        released.extend(self.fresh.drain(..).map(|delivery| (delivery.tag, delivery.size())));
        for (tag, size) in &released {
            self.late.remove(tag);
            self.bytes -= size;
        }
        released.into_iter().map(|(tag, _)| tag).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use warren_amqp::ShortStr;

    use super::*;
    use crate::spool::{self, Spool};

    fn delivery(tag: u64, key: &str) -> Delivery {
        Delivery { tag, routing_key: ShortStr::truncated(key), body: vec![0; 10].into(), ..Delivery::default() }
    }

    /// Takes these messages, and publishes what may be published.
    fn publish(flow: &mut Flow, tags: impl IntoIterator<Item = u64>, now: Instant) -> Vec<u64> {
        tags.into_iter().for_each(|tag| flow.take(delivery(tag, "k")));
        std::iter::from_fn(|| flow.next(now).map(|delivery| delivery.tag)).collect()
    }

    #[test]
    fn acknowledgements_stop_at_the_first_unconfirmed_message() {
        let mut flow = Flow::new();
        let now = Instant::now();
        assert_eq!(publish(&mut flow, 11..=14, now), [11, 12, 13, 14]);
        flow.answered(2..=2, true);
        assert_eq!(flow.settle(now), Settled::default());
        flow.answered(1..=1, true);
        assert_eq!(flow.settle(now), Settled { through: Some(12), taken: 2, ..Settled::default() });
        flow.answered(0..=4, true);
        assert_eq!(flow.settle(now), Settled { through: Some(14), taken: 2, ..Settled::default() });
        assert_eq!((flow.len(), flow.bytes(), flow.unanswered()), (0, 0, 0));
    }

    #[test]
    fn refused_messages_are_retried_before_later_ones() {
        let mut flow = Flow::new();
        let now = Instant::now();
        publish(&mut flow, 1..=3, now);
        flow.answered(1..=1, true);
        flow.answered(0..=3, false);
        assert_eq!(flow.settle(now), Settled { through: Some(1), taken: 1, refused: 2, ..Settled::default() });
        // While the route is blocked, nothing is requeued or published.
        assert!(publish(&mut flow, [4], now).is_empty());
        let mut now = flow.wake().unwrap();
        let mut taken = Vec::new();
        let mut number = 4;
        while !flow.is_empty() {
            let published = publish(&mut flow, [], now);
            number += published.len() as u64;
            taken.extend(published);
            flow.answered(0..=number - 1, true);
            flow.settle(now);
            now += Duration::from_millis(1);
        }
        assert_eq!(taken, [2, 3, 4]);
    }

    #[test]
    fn each_refused_message_is_counted_once() {
        let mut flow = Flow::new();
        let mut now = Instant::now();
        publish(&mut flow, [1], now);
        flow.answered(1..=1, false);
        let mut refused = flow.settle(now).refused;
        publish(&mut flow, [2], now);
        // The first message is eventually confirmed, and the second is refused twice.
        for (number, taken) in [(2, false), (3, true), (4, false), (5, false)] {
            now = flow.wake().unwrap_or(now);
            assert_eq!(publish(&mut flow, [], now).len(), 1);
            flow.answered(number..=number, taken);
            refused += flow.settle(now).refused;
        }
        assert_eq!(refused, 2);
    }

    /// A full target is probed with one message per second. Once it has capacity, the backlog follows without delay.
    #[test]
    fn retries_back_off_while_the_target_is_full_and_ramp_up_afterwards() {
        let mut flow = Flow::new();
        let begin = Instant::now();
        publish(&mut flow, 1..=1000, begin);
        flow.answered(0..=1000, false);
        flow.settle(begin);
        let mut now = begin;
        let mut number = 1000;
        let mut tries = 0;
        while now < begin + Duration::from_secs(60) {
            now = flow.wake().unwrap();
            let published = publish(&mut flow, [], now).len() as u64;
            assert_eq!(published, 1, "a blocked route is probed with one message");
            number += 1;
            tries += 1;
            flow.answered(number..=number, false);
            flow.settle(now);
        }
        assert!((60..70).contains(&tries), "{tries} tries in a minute");
        let emptied = flow.wake().unwrap();
        let mut round_trips = 0;
        assert!(emptied <= now + Duration::from_secs(1));
        while !flow.is_empty() {
            number += publish(&mut flow, [], emptied).len() as u64;
            flow.answered(0..=number, true);
            flow.settle(emptied);
            round_trips += 1;
        }
        assert_eq!(round_trips, 10, "each round trip doubles the window");
    }

    #[test]
    fn many_rejected_messages_block_no_other_and_take_bounded_memory() {
        let mut flow = Flow::new();
        let now = Instant::now();
        for tag in 1..=150 {
            assert_eq!(publish(&mut flow, [tag], now), [tag]);
            flow.isolate(now);
        }
        assert_eq!((flow.parked(), flow.bytes(), flow.needs_redelivery()), (150, 0, false));
        assert_eq!(publish(&mut flow, [151], now), [151]);
        flow.answered(1..=1, true);
        assert_eq!(flow.settle(now).individually, [151]);
        let later = flow.wake().unwrap();
        for tag in 1..=100 {
            assert_eq!(publish(&mut flow, [], later), [tag]);
            assert!(!flow.needs_redelivery());
            flow.answered(tag + 1..=tag + 1, true);
            assert_eq!(flow.settle(later).through, Some(tag));
        }
        assert!(flow.needs_redelivery());
    }

    #[test]
    fn a_message_that_closes_the_target_is_parked_and_the_others_pass() {
        let mut flow = Flow::new();
        let now = Instant::now();
        assert_eq!(publish(&mut flow, 1..=3, now), [1, 2, 3]);
        flow.isolate(now);
        assert_eq!(publish(&mut flow, [4, 5], now), [1]);
        flow.answered(1..=1, true);
        assert_eq!(flow.settle(now).through, Some(1));
        assert_eq!(publish(&mut flow, [], now), [2]);
        flow.isolate(now);
        assert_eq!(flow.parked(), 1);
        assert_eq!(publish(&mut flow, [], now), [3]);
        flow.answered(1..=1, true);
        assert_eq!(flow.settle(now).individually, [3]);
        assert_eq!(publish(&mut flow, [], now), [4, 5]);
        flow.answered(0..=3, true);
        assert_eq!(flow.settle(now), Settled { individually: vec![4, 5], taken: 2, ..Settled::default() });
        let later = flow.wake().unwrap();
        assert_eq!(publish(&mut flow, [6], later), [2]);
        flow.answered(4..=4, true);
        assert_eq!((flow.settle(later).through, flow.parked()), (Some(2), 0));
    }

    #[tokio::test]
    async fn parked_refused_unanswered_and_fresh_messages_are_spooled_and_keep_their_place() {
        let mut flow = Flow::new();
        let now = Instant::now();
        assert_eq!(publish(&mut flow, [1], now), [1]);
        flow.isolate(now);
        assert_eq!(publish(&mut flow, [2, 3], now), [2, 3]);
        flow.answered(1..=1, false);
        flow.settle(now);
        flow.take(delivery(4, "k"));

        let directory = tempfile::tempdir().unwrap();
        let mut spool = Spool::new(directory.path().to_owned());
        spool.store(flow.deliveries_mut().collect()).await.unwrap();
        assert_eq!((spool.bytes(), flow.total_bytes(), flow.parked()), (40, 40, 1));

        flow.answered(2..=2, false);
        flow.settle(now);
        let later = now + Duration::from_secs(60);
        for tag in 1..=4 {
            let loaded = spool::load(flow.next(later).unwrap().clone()).await.unwrap();
            assert_eq!((loaded.tag, loaded.body), (tag, delivery(tag, "k").body));
            flow.answered(tag + 2..=tag + 2, true);
            flow.settle(later);
        }
        assert_eq!((spool.bytes(), flow.total_bytes()), (0, 0));
    }

    #[test]
    fn the_position_in_a_stream_stays_before_a_message_that_was_released() {
        let mut flow = Flow::new();
        let now = Instant::now();
        for (tag, key) in [(1, "open"), (2, "shut"), (3, "open")] {
            flow.take(Delivery { offset: Some(tag), ..delivery(tag, key) });
        }
        while flow.next(now).is_some() {}
        flow.answered(1..=1, true);
        flow.answered(2..=2, false);
        assert_eq!(flow.settle(now).next.map(|position| position.next), Some(2));
        assert_eq!(flow.release(false), [2]);
        flow.answered(3..=3, true);
        assert_eq!(flow.settle(now).next, None);
    }

    #[test]
    fn a_blocked_route_does_not_delay_another() {
        let mut flow = Flow::new();
        let now = Instant::now();
        flow.take(delivery(1, "shut"));
        flow.take(delivery(2, "open"));
        while flow.next(now).is_some() {}
        flow.answered(1..=1, false);
        flow.answered(2..=2, true);
        assert_eq!(flow.settle(now), Settled { individually: vec![2], taken: 1, refused: 1, ..Settled::default() });
        flow.take(delivery(3, "shut"));
        flow.take(delivery(4, "open"));
        assert_eq!(flow.next(now).map(|delivery| delivery.tag), Some(4));
        assert!(flow.next(now).is_none());
        assert_eq!(flow.release(true), [3], "the first one was published");
        assert_eq!(flow.release(false), [1]);
    }

    proptest! {
        /// For any sequence of confirms and refusals, each message eventually arrives, and is acknowledged once, after
        /// its confirm.
        #[test]
        fn each_message_arrives_and_is_settled_once(
            steps in prop::collection::vec((0_u64..6, 0_usize..9, any::<bool>(), any::<bool>()), 0..200),
        ) {
            let mut flow = Flow::new();
            let mut now = Instant::now();
            let mut last = 0;
            let mut first_number = 1;
            let mut on_the_way = VecDeque::new();
            let mut taken = BTreeSet::new();
            let mut forgotten = BTreeSet::new();
            let finish = std::iter::repeat_n((0, 9, true, true), 4000);
            for (more, answers, accepts, multiple) in steps.into_iter().chain(finish) {
                for _ in 0..more {
                    last += 1;
                    flow.take(delivery(last, if last % 3 == 0 { "a" } else { "b" }));
                }
                while let Some(delivery) = flow.next(now) {
                    on_the_way.push_back(delivery.tag);
                }
                prop_assert_eq!(flow.unanswered(), on_the_way.len());
                let answers = answers.min(on_the_way.len());
                if multiple && answers > 0 {
                    flow.answered(0..=first_number + answers as u64 - 1, accepts);
                }
                for tag in on_the_way.drain(..answers) {
                    if !multiple {
                        flow.answered(first_number..=first_number, accepts);
                    }
                    first_number += 1;
                    if accepts {
                        prop_assert!(taken.insert(tag), "{} was published after it was taken", tag);
                    }
                }
                let settled = flow.settle(now);
                let before = forgotten.len();
                for tag in settled.individually {
                    prop_assert!(forgotten.insert(tag));
                }
                if let Some(through) = settled.through {
                    prop_assert!(!forgotten.contains(&through), "a tag that is not known to the source any more");
                    forgotten.extend(1..=through);
                }
                prop_assert!(forgotten.is_subset(&taken));
                prop_assert_eq!(forgotten.len() - before, usize::try_from(settled.taken).unwrap());
                now += Duration::from_millis(20);
            }
            prop_assert!(flow.is_empty() && flow.bytes() == 0 && flow.wake().is_none());
            prop_assert_eq!(forgotten.len() as u64, last);
        }
    }
}
