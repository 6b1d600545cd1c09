//! §6.11: a consumer of a queue whose two partitions another node leads.

use warren_message::Message;
use warren_queue::Rules;
use warren_queue::partition::Partition;
use warren_queue_messages::{ConsumeOutcome, Delivery, QueueMessage, ToEntry, ToLeader};
use warren_shard::Shard;
use warren_shard::step::{Effects, Input, Local, QueueInfo, ToChannel};
use warren_types::{Clock, Epoch, Moment, Offset};

use super::{consume, key};
use crate::{ME, PEER as LEADER, QUEUE, queue_info};

fn elected(index: u16, epoch: u64) -> Input {
    let rules = Rules { partition: Partition { index, count: 2, ..Partition::default() }, ..Rules::default() };
    Input::Queue(QueueInfo { queue: QUEUE.with_partition(index), ..queue_info(LEADER, epoch, epoch, &rules) })
}

fn from_leader(partition: u16, message: ToEntry) -> Input {
    let messages = vec![(QUEUE.with_partition(partition), QueueMessage::ToEntry(Epoch(1), message))];
    Input::Peer { from: LEADER, messages }
}

/// Runs a turn, and the next one for the requests that its merge causes.
fn turns(shard: &mut Shard, inputs: impl IntoIterator<Item = Input>) -> Effects {
    let mut effects = Effects::default();
    let clock = Clock { now: Moment(1_000_000), wall: 1_000 };
    shard.turn(clock, inputs, &mut effects);
    shard.merge_partitions(&mut effects);
    shard.turn(clock, [], &mut effects);
    shard.merge_partitions(&mut effects);
    effects
}

/// The channel would otherwise keep messages that other consumers receive.
#[test]
fn a_cancellation_by_a_failover_takes_effect_although_the_client_cancels_too() {
    let mut shard = Shard::new(ME, crate::settings());
    let lease = Input::Lease(Moment(u64::MAX));
    turns(&mut shard, [lease, elected(0, 1), elected(1, 1), Input::LinkUp(LEADER), consume(1, true, false)]);
    for partition in 0..2 {
        let attached = ToEntry::Consuming { consumer: key(1), outcome: ConsumeOutcome::Attached };
        let offset = Offset(0);
        let message = Message::default();
        let delivery = Delivery { consumer: key(1), offset, count: 0, redelivered: false, reservation: None, message };
        let delivered = ToEntry::Deliver { deliveries: vec![delivery], floor: offset };
        turns(&mut shard, [attached, delivered].map(|message| from_leader(partition, message)));
    }

    let effects = turns(&mut shard, [elected(0, 2), Input::Local(QUEUE, Local::Cancel(key(1)))]);
    assert_eq!(effects.replies, [(1, 1, ToChannel::Cancelled { consumer: 1 })]);
    let returns =
        effects.messages.iter().filter(|(.., it)| matches!(it, QueueMessage::ToLeader(_, ToLeader::Return { .. })));
    assert_eq!(returns.map(|(_, queue, _)| queue.partition()).collect::<Vec<_>>(), [0, 1]);
}
