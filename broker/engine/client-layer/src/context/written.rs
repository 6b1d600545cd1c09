//! Tracks which deliveries the socket has accepted. Reporting them to their queues reopens the delivery windows, which
//! bounds the memory of a client that stops reading.

use std::collections::VecDeque;
use std::ops::Range;

use warren_broker::shard::batch::Batch;
use warren_queue_messages::ConsumerKey;
use warren_types::QueueId;

/// The deliveries in a connection's output buffer.
#[derive(Debug, Default)]
pub(crate) struct WrittenDeliveries {
    /// The deliveries of the current turn. A turn has few consumers, so a linear search suffices.
    turn: Vec<Deliveries>,
    /// The current turn's deliveries that are tracked one by one, each with its end in the protocol's buffer.
    single: Vec<(usize, Deliveries)>,
    /// The deliveries of earlier turns, each with the position in the output stream at which they have ended.
    unwritten: VecDeque<(u64, Deliveries)>,
}

#[derive(Debug)]
struct Deliveries {
    queue: QueueId,
    consumer: ConsumerKey,
    count: u32,
}

impl WrittenDeliveries {
    /// Records a delivery that was added to the output.
    #[inline]
    pub(crate) fn add(&mut self, queue: QueueId, consumer: ConsumerKey) {
        // A consumer of a partitioned queue has a window at each partition.
        match self.turn.iter_mut().rev().find(|known| (known.consumer.number, known.queue) == (consumer.number, queue))
        {
            Some(known) => known.count += 1,
            None => self.turn.push(Deliveries { queue, consumer, count: 1 }),
        }
    }

    /// Records a no-ack delivery that ends at byte `end` of the protocol's buffer. It must be reported without waiting for
    /// the rest of its turn: the client may read it and close the channel, which would requeue it.
    #[inline]
    pub(crate) fn add_single(&mut self, queue: QueueId, consumer: ConsumerKey, end: usize) {
        self.single.push((end, Deliveries { queue, consumer, count: 1 }));
    }

    /// Ends a turn, after which the protocol's buffer holds this range of the output stream.
    pub(crate) fn end_turn(&mut self, buffer: Range<u64>) {
        if !self.single.is_empty() {
            let position = |end: usize| buffer.end.min(buffer.start + end as u64);
            self.unwritten.extend(self.single.drain(..).map(|(end, delivery)| (position(end), delivery)));
        }
        if !self.turn.is_empty() {
            self.unwritten.extend(self.turn.drain(..).map(|deliveries| (buffer.end, deliveries)));
        }
    }

    /// Reports the deliveries that lie within the first `written` bytes of the stream.
    pub(crate) fn report(&mut self, written: u64, batch: &mut Batch) {
        while let Some((_, deliveries)) = self.unwritten.pop_front_if(|(end, _)| *end <= written) {
            batch.written(deliveries.queue, deliveries.consumer, deliveries.count);
        }
    }

    pub(crate) fn shrink(&mut self) {
        self.turn.shrink_to_fit();
        self.single.shrink_to_fit();
        self.unwritten.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use warren_fake_broker::PROCESS;
    use warren_shard::step::Local;

    use super::*;

    #[test]
    fn deliveries_are_reported_only_after_their_last_byte() {
        let key = |number| ConsumerKey { process: PROCESS, connection: 1, channel: 1, number };
        let mut written = WrittenDeliveries::default();
        let mut batch = Batch::default();
        let queue = QueueId(7);
        for number in [1, 2, 1] {
            written.add(queue, key(number));
        }
        written.end_turn(0..24);
        written.report(20, &mut batch);
        assert!(batch.is_empty());
        written.report(24, &mut batch);
        let reports = batch.take();
        let [(_, Local::Written(first, 2)), (_, Local::Written(second, 1))] = &reports[..] else {
            unreachable!("{reports:?}")
        };
        assert_eq!((first.number, second.number), (1, 2));
    }

    #[test]
    fn each_partition_is_credited_with_its_own_deliveries() {
        let key = ConsumerKey { process: PROCESS, connection: 1, channel: 1, number: 1 };
        let mut written = WrittenDeliveries::default();
        let mut batch = Batch::default();
        [0, 3, 3].into_iter().for_each(|partition| written.add(QueueId(7).with_partition(partition), key));
        written.end_turn(0..1);
        written.report(1, &mut batch);
        let reports = batch.take();
        let [(first, Local::Written(_, 1)), (second, Local::Written(_, 2))] = &reports[..] else {
            unreachable!("{reports:?}")
        };
        assert_eq!((first.partition(), second.partition()), (0, 3));
    }
}
