//! Records which messages were confirmed and delivered, and whether in order. It takes one bit per
//! message, so that millions need little memory.

use super::Stamp;

/// A set of sequence numbers.
#[derive(Clone, Debug, Default)]
pub struct BitSet {
    words: Vec<u64>,
    count: u64,
}

impl BitSet {
    /// Numbers from this limit on are ignored as corrupt, since no run is this long.
    const LIMIT: u64 = 1 << 33;

    /// Adds a number. Returns false if it is already present or corrupt.
    #[inline]
    pub fn insert(&mut self, number: u64) -> bool {
        let Some(word) = usize::try_from(number / 64).ok().filter(|_| number < Self::LIMIT) else { return false };
        if word >= self.words.len() {
            self.words.resize(word + 1 + word / 2, 0);
        }
        let bit = 1 << (number % 64);
        match self.words.get_mut(word) {
            Some(word) if *word & bit == 0 => *word |= bit,
            _ => return false,
        }
        self.count += 1;
        true
    }

    /// The size of the set.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.count
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The numbers that are not in `other`.
    #[must_use]
    pub fn missing_from(&self, other: &BitSet) -> Missing {
        let theirs = other.words.iter().copied().chain(std::iter::repeat(0));
        let mut missing = Missing::default();
        let mut before = 0;
        for (nth, (ours, theirs)) in self.words.iter().zip(theirs).enumerate() {
            let word = ours & !theirs;
            if word != 0 {
                missing.first.get_or_insert(nth as u64 * 64 + u64::from(word.trailing_zeros()));
                missing.count += u64::from(word.count_ones());
                missing.runs += u64::from((word & !((word << 1) | before)).count_ones());
            }
            before = word >> 63;
        }
        missing
    }

    /// Adds all numbers of `other`; returns how many were there already.
    pub fn merge(&mut self, other: &BitSet) -> u64 {
        if self.words.len() < other.words.len() {
            self.words.resize(other.words.len(), 0);
        }
        let mut both = 0;
        for (ours, theirs) in self.words.iter_mut().zip(&other.words) {
            both += u64::from((*ours & theirs).count_ones());
            *ours |= theirs;
        }
        self.count += other.count - both;
        both
    }
}

/// Numbers of one set that another lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Missing {
    /// The count of missing numbers.
    pub count: u64,
    /// The lowest missing number.
    pub first: Option<u64>,
    /// How many runs of consecutive numbers they form.
    pub runs: u64,
}

/// The messages that consumers received.
#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    publishers: Vec<Seen>,
    /// Deliveries marked as redelivered.
    pub redelivered: u64,
    /// Deliveries without a stamp of this run.
    pub foreign: u64,
}

/// The messages received from one publisher.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// The messages delivered.
    pub delivered: BitSet,
    /// Deliveries of messages seen before.
    pub duplicated: u64,
    /// Messages first seen after a later one, and not marked as redelivered.
    pub out_of_order: u64,
    /// One more than the highest sequence number seen.
    next: u64,
}

/// Publisher numbers from here on indicate a corrupt stamp.
const MAX_PUBLISHERS: usize = 1 << 20;

impl Deliveries {
    /// Counts a delivery; true if the message was not seen before.
    #[inline]
    pub fn deliver(&mut self, stamp: &Stamp, redelivered: bool) -> bool {
        self.redelivered += u64::from(redelivered);
        let Some(publisher) = usize::try_from(stamp.publisher).ok().filter(|publisher| *publisher < MAX_PUBLISHERS)
        else {
            self.foreign += 1;
            return false;
        };
        if publisher >= self.publishers.len() {
            self.publishers.resize_with(publisher + 1, Seen::default);
        }
        let Some(seen) = self.publishers.get_mut(publisher) else { return false };
        if !seen.delivered.insert(stamp.sequence) {
            seen.duplicated += 1;
            return false;
        }
        if stamp.sequence < seen.next {
            seen.out_of_order += u64::from(!redelivered);
        } else {
            seen.next = stamp.sequence + 1;
        }
        true
    }

    /// Adds another consumer's deliveries.
    pub fn merge(&mut self, other: &Deliveries) {
        if self.publishers.len() < other.publishers.len() {
            self.publishers.resize_with(other.publishers.len(), Seen::default);
        }
        for (ours, theirs) in self.publishers.iter_mut().zip(&other.publishers) {
            ours.duplicated += theirs.duplicated + ours.delivered.merge(&theirs.delivered);
            ours.out_of_order += theirs.out_of_order;
        }
        self.redelivered += other.redelivered;
        self.foreign += other.foreign;
    }

    /// The messages received from a publisher, if any.
    #[must_use]
    pub fn publisher(&self, publisher: u32) -> Option<&Seen> {
        self.publishers.get(usize::try_from(publisher).ok()?)
    }

    /// Distinct messages delivered.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.publishers.iter().map(|seen| seen.delivered.len()).sum()
    }

    /// Deliveries of messages that were seen before.
    #[must_use]
    pub fn duplicated(&self) -> u64 {
        self.publishers.iter().map(|seen| seen.duplicated).sum()
    }

    /// Messages seen after later ones of the same publisher.
    #[must_use]
    pub fn out_of_order(&self) -> u64 {
        self.publishers.iter().map(|seen| seen.out_of_order).sum()
    }

    /// Which of a publisher's confirmed messages were never seen.
    #[must_use]
    pub fn lost(&self, publisher: u32, confirmed: &BitSet) -> Missing {
        let nothing = BitSet::default();
        confirmed.missing_from(self.publisher(publisher).map_or(&nothing, |seen| &seen.delivered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deliveries(sequences: &[(u64, bool)]) -> Deliveries {
        let mut deliveries = Deliveries::default();
        for (sequence, redelivered) in sequences {
            deliveries.deliver(&Stamp { run: 0, publisher: 1, sequence: *sequence, intended: 0 }, *redelivered);
        }
        deliveries
    }

    #[test]
    fn confirmed_but_undelivered_messages_are_lost() {
        let confirmed = (0..200).fold(BitSet::default(), |mut bits, n| {
            bits.insert(n);
            bits
        });
        let all: Vec<(u64, bool)> = (0..200).filter(|n| ![3, 64, 199].contains(n)).map(|n| (n, false)).collect();
        let deliveries = deliveries(&all);
        assert_eq!(deliveries.lost(1, &confirmed), Missing { count: 3, first: Some(3), runs: 3 });
        for unseen_publisher in [0, 9] {
            assert_eq!(deliveries.lost(unseen_publisher, &confirmed), Missing { count: 200, first: Some(0), runs: 1 });
        }
        assert_eq!((deliveries.delivered(), deliveries.duplicated(), deliveries.out_of_order()), (197, 0, 0));
    }

    #[test]
    fn duplicates_and_reordering_are_counted_separately() {
        let seen = deliveries(&[(0, false), (2, false), (1, false), (2, false), (2, true), (4, false), (3, true)]);
        assert_eq!((seen.duplicated(), seen.out_of_order(), seen.redelivered), (2, 1, 2));
    }

    #[test]
    fn a_message_delivered_to_two_consumers_is_a_duplicate() {
        let mut one = deliveries(&[(0, false), (1, false), (70, false)]);
        one.merge(&deliveries(&[(1, false), (2, false)]));
        assert_eq!((one.delivered(), one.duplicated(), one.out_of_order()), (4, 1, 0));
    }

    #[test]
    fn corrupt_numbers_allocate_no_memory() {
        let damaged = deliveries(&[(u64::MAX, false)]);
        assert_eq!((damaged.delivered(), damaged.duplicated()), (0, 1));
    }
}
