//! The client side of a queue that another node leads.

mod partitions;
mod resends;

use bytes::Bytes;
use warren_message::Message;
use warren_queue_messages::{
    ClaimedMessage, ConsumeOutcome, ConsumerKey, ConsumerSpec, Delivery, QueueMessage, Share, ToEntry, ToLeader,
};
use warren_replication::message::SettleReason;
use warren_shard::step::{Effects, Input, Local, QueueInfo, ToChannel};
use warren_shard::{Settings, Shard};
use warren_types::{Clock, Confirm, Epoch, Moment, Offset, QueueId, Session};

use crate::{ME, PEER as LEADER, QUEUE, queue_info};

fn key(number: u64) -> ConsumerKey {
    ConsumerKey { process: ME, connection: number, channel: 1, number }
}

fn from_leader(message: ToEntry) -> Input {
    Input::Peer { from: LEADER, messages: vec![(QUEUE, QueueMessage::ToEntry(Epoch(1), message))] }
}

fn delivered(to: u64, count: u32) -> Input {
    let offset = Offset(0);
    let delivery = Delivery {
        consumer: key(to),
        offset,
        count,
        redelivered: count > 0,
        reservation: None,
        message: Message::default(),
    };
    from_leader(ToEntry::Deliver { deliveries: vec![delivery], floor: Offset(0) })
}

/// Runs a turn, and returns the messages for the leader.
fn turn(shard: &mut Shard, inputs: impl IntoIterator<Item = Input>) -> Vec<ToLeader> {
    both(shard, inputs).0
}

/// Runs a turn, and returns the messages for the leader and the events for channels.
fn both(shard: &mut Shard, inputs: impl IntoIterator<Item = Input>) -> (Vec<ToLeader>, Vec<ToChannel>) {
    let mut effects = Effects::default();
    shard.turn(Clock { now: Moment(1_000_000), wall: 1_000 }, inputs, &mut effects);
    let replies = effects.replies.into_iter().map(|(_, _, event)| event).collect();
    let messages = effects.messages.into_iter().map(|(_, _, message)| message);
    let sent = messages
        .filter_map(|message| if let QueueMessage::ToLeader(_, message) = message { Some(message) } else { None });
    (sent.collect(), replies)
}

/// The catalog entry of a queue that another node leads, in its nth epoch.
fn elected(nth: u64) -> Input {
    Input::Queue(queue_info(LEADER, nth, nth, &Default::default()))
}

fn consume(number: u64, cancel_on_failover: bool, no_ack: bool) -> Input {
    let key = key(number);
    let tag = Bytes::new();
    let spec = ConsumerSpec { tag, no_ack, ..ConsumerSpec::new(key) };
    Input::Local(QUEUE, Local::Consume { spec: Box::new(spec), cancel_on_failover })
}

/// A node with these consumers of the queue.
fn node(consumers: &[u64]) -> Shard {
    let mut shard = Shard::new(ME, crate::settings());
    let consume = consumers.iter().map(|number| consume(*number, false, false));
    let lease = Input::Lease(Moment(u64::MAX));
    let sent = turn(&mut shard, [lease, elected(1), Input::LinkUp(LEADER)].into_iter().chain(consume));
    assert!(matches!(sent.as_slice(), [ToLeader::Claim { .. }, ToLeader::Consume { .. }, ..]), "{sent:?}");
    shard
}

#[test]
fn a_queue_that_slept_through_a_broken_link_claims_over_the_next() {
    let mut shard = Shard::new(ME, Settings { sleep_after: 0, ..crate::settings() });
    turn(&mut shard, [Input::Lease(Moment(u64::MAX)), elected(1), Input::LinkUp(LEADER), consume(1, false, false)]);
    turn(&mut shard, [from_leader(ToEntry::Consuming { consumer: key(1), outcome: ConsumeOutcome::Attached })]);
    for input in [Input::Tick, Input::Tick, Input::LinkDown(LEADER.node)] {
        turn(&mut shard, [input]);
    }
    assert_eq!(shard.asleep(), 1);
    let sent = turn(&mut shard, [Input::LinkUp(LEADER)]);
    assert!(matches!(sent.as_slice(), [ToLeader::Claim { consumers, .. }] if consumers.len() == 1), "{sent:?}");
}

/// The node was cut off, and its first client's message was delivered to another of its clients meanwhile.
#[test]
fn an_outdated_return_takes_nothing_from_the_present_holder() {
    let mut shard = node(&[1, 2]);
    turn(&mut shard, [delivered(1, 0)]);
    turn(&mut shard, [delivered(2, 1)]);
    let give_back = || Input::Local(QUEUE, Local::Return(vec![Offset(0)]));
    assert_eq!(turn(&mut shard, [give_back()]), []);
    assert_eq!(
        turn(&mut shard, [give_back()]),
        [ToLeader::Return { offsets: vec![(Offset(0), 2)], unused: true, is_excusable: false }]
    );
}

/// The next leader counts it as held. Its deliveries may be in flight, and would overtake a released message that is not
/// marked as redelivered.
#[test]
fn a_withdrawn_delivery_that_was_claimed_meanwhile_is_returned() {
    let mut shard = node(&[1]);
    let mut effects = Effects::default();
    let now = Moment(1_000_000);
    shard.turn(Clock { now, wall: 1_000 }, [delivered(1, 0), elected(2)], &mut effects);
    shard.lease_lost(now, &mut effects);
    assert_eq!(effects.replies, []);
    let sent = turn(&mut shard, [Input::Tick]);
    assert!(
        sent.contains(&ToLeader::Return { offsets: vec![(Offset(0), 1)], unused: false, is_excusable: true }),
        "{sent:?}"
    );
}

/// A share is reassigned only if no leader can use it.
#[test]
fn a_share_waits_for_the_report_of_a_new_leader_but_not_of_a_lost_one() {
    let mut shard = node(&[1]);
    let attached = ToEntry::Consuming { consumer: key(1), outcome: ConsumeOutcome::Attached };
    let share = Local::Share(key(1), Some(Share { limit: 1, is_contended: true }));
    turn(&mut shard, [from_leader(attached), Input::Local(QUEUE, share)]);
    assert_eq!(both(&mut shard, [elected(2), Input::Tick]).1, []);
    let report = ToChannel::Demand { consumer: 1, limit: 1, has_backlog: false };
    assert_eq!(both(&mut shard, [Input::LinkDown(LEADER.node), Input::Tick]).1, [report]);
}

#[test]
fn a_return_counts_once_the_outdated_channel_is_gone() {
    let mut shard = node(&[1, 2]);
    turn(&mut shard, [delivered(1, 0)]);
    turn(&mut shard, [delivered(2, 1)]);
    let session = Session::new(ME, 1, 1, 0);
    let sent = turn(&mut shard, [Input::Local(QUEUE, Local::ChannelClosed { session })]);
    assert_eq!(sent, [ToLeader::Cancel { consumer: key(1), arrived: None }]);
    let sent = turn(&mut shard, [Input::Local(QUEUE, Local::Return(vec![Offset(0)]))]);
    assert_eq!(sent, [ToLeader::Return { offsets: vec![(Offset(0), 2)], unused: true, is_excusable: false }]);
}

/// `x-cancel-on-ha-failover`: the consumer is cancelled once and its messages are returned, except
/// those that it has settled before. Other consumers continue.
#[test]
fn a_consumer_with_cancel_on_failover_is_cancelled_by_a_failover() {
    let mut shard = node(&[1]);
    turn(&mut shard, [consume(2, true, false)]);
    let attached = |number| ToEntry::Consuming { consumer: key(number), outcome: ConsumeOutcome::Attached };
    turn(&mut shard, [from_leader(attached(1)), from_leader(attached(2))]);
    let delivery = |offset, to| Delivery {
        consumer: key(to),
        offset: Offset(offset),
        count: 0,
        redelivered: false,
        reservation: None,
        message: Message::default(),
    };
    let deliveries = vec![delivery(0, 1), delivery(1, 2), delivery(2, 2)];
    turn(&mut shard, [from_leader(ToEntry::Deliver { floor: Offset(0), deliveries })]);
    turn(&mut shard, [Input::Local(QUEUE, Local::Settle(vec![Offset(2)], SettleReason::Acked))]);
    // A broken link does not mean that there is another leader.
    let (_, replies) = both(&mut shard, [Input::LinkDown(LEADER.node), Input::LinkUp(LEADER)]);
    assert_eq!(replies, []);
    let (sent, replies) = both(&mut shard, [elected(2)]);
    assert_eq!(replies, [ToChannel::Cancelled { consumer: 2 }]);
    let [ToLeader::Claim { consumers, held, .. }, rest @ ..] = sent.as_slice() else { panic!("{sent:?}") };
    assert_eq!(consumers.iter().map(|spec| spec.key).collect::<Vec<_>>(), [key(1)]);
    let claimed = |offset, to| ClaimedMessage { offset: Offset(offset), count: 0, consumer: key(to) };
    assert_eq!(*held, [claimed(0, 1), claimed(1, 2), claimed(2, 2)]);
    assert_eq!(
        rest,
        [
            ToLeader::Settle { offsets: vec![Offset(2)], reason: SettleReason::Acked },
            ToLeader::Return { offsets: vec![(Offset(1), 1)], unused: false, is_excusable: true },
        ]
    );
    assert_eq!(both(&mut shard, [elected(3)]).1, [], "it is notified once");
}

fn delivered_offset(offset: u64) -> Input {
    let offset = Offset(offset);
    let message = Message::default();
    let delivery = Delivery { consumer: key(1), offset, count: 0, redelivered: false, reservation: None, message };
    from_leader(ToEntry::Deliver { deliveries: vec![delivery], floor: Offset(0) })
}

#[test]
fn a_delivery_whose_lease_expires_is_not_overtaken_by_those_in_flight() {
    let mut shard = node(&[1]);
    let mut effects = Effects::default();
    let now = Moment(1_000_000);
    shard.turn(Clock { now, wall: 1_000 }, [delivered_offset(0), delivered_offset(1)], &mut effects);
    shard.lease_lost(now, &mut effects);
    assert_eq!(effects.replies, []);
    assert_eq!(both(&mut shard, [delivered_offset(2)]), (vec![], vec![]));
    let offset = |reply| if let ToChannel::Deliver { offset, .. } = reply { offset.0 } else { panic!("{reply:?}") };
    let (_, replies) = both(&mut shard, [Input::Lease(Moment(u64::MAX)), Input::Tick]);
    assert_eq!(replies.into_iter().map(offset).collect::<Vec<_>>(), [0, 1, 2]);
}

/// The channel would give the share to another consumer, although the delivery still uses it.
#[test]
fn a_report_does_not_overtake_a_delivery_whose_lease_expires() {
    let report = ToEntry::Demand { consumer: key(1), limit: 0, has_backlog: true };
    for has_leader_reported in [true, false] {
        let mut shard = node(&[1]);
        turn(&mut shard, [Input::Local(QUEUE, Local::Share(key(1), Some(Share { limit: 0, is_contended: true })))]);
        let mut effects = Effects::default();
        let inputs = [delivered_offset(0)].into_iter().chain(has_leader_reported.then(|| from_leader(report.clone())));
        shard.turn(Clock { now: Moment(1_000_000), wall: 1_000 }, inputs, &mut effects);
        shard.lease_lost(Moment(1_000_000), &mut effects);
        assert_eq!(effects.replies, []);

        // By now, the report has timed out.
        let later = Clock { now: Moment(9_000_000), wall: 9_000 };
        shard.turn(later, [Input::Tick], &mut effects);
        assert_eq!(effects.replies, []);
        shard.turn(later, [Input::Lease(Moment(u64::MAX)), Input::Tick], &mut effects);
        shard.turn(later, [Input::Tick], &mut effects);
        let [(.., ToChannel::Deliver { .. }), (.., last)] = &effects.replies[..] else {
            panic!("{:?}", effects.replies)
        };
        assert_eq!(*last, ToChannel::Demand { consumer: 1, limit: 0, has_backlog: has_leader_reported });
    }
}

#[test]
fn the_cancellation_of_a_single_active_consumer_lists_what_has_arrived() {
    let rules = warren_queue::Rules { single_active: true, ..Default::default() };
    let session = Session::new(ME, 1, 1, 0);
    for end in [Local::Cancel(key(1)), Local::ChannelClosed { session }] {
        let mut shard = node(&[1]);
        turn(&mut shard, [Input::Queue(queue_info(LEADER, 1, 2, &rules)), delivered_offset(0), delivered_offset(1)]);
        let sent = turn(&mut shard, [Input::Local(QUEUE, end)]);
        assert_eq!(sent[0], ToLeader::Cancel { consumer: key(1), arrived: Some(vec![Offset(0), Offset(1)]) });
    }
}

/// All of them together would send more than a link should buffer.
#[test]
fn many_queues_start_to_use_a_new_link_in_batches() {
    let mut shard = Shard::new(ME, crate::settings());
    let claims = |shard: &mut Shard, inputs: Vec<Input>| -> Vec<u64> {
        let mut effects = Effects::default();
        shard.turn(Clock { now: Moment(1_000_000), wall: 1_000 }, inputs, &mut effects);
        let is_claim = |message: &QueueMessage| matches!(message, QueueMessage::ToLeader(_, ToLeader::Claim { .. }));
        effects.messages.iter().filter(|(_, _, message)| is_claim(message)).map(|(_, queue, _)| queue.0).collect()
    };
    let queues = (1..=2_500).map(|number| match elected(1) {
        Input::Queue(info) => Input::Queue(QueueInfo { queue: QueueId(number), ..info }),
        other => other,
    });
    assert_eq!(claims(&mut shard, queues.collect()), []);
    assert_eq!(claims(&mut shard, vec![Input::LinkUp(LEADER)]), (1..=1_000).collect::<Vec<_>>());
    assert_eq!(shard.greeting().collect::<Vec<_>>(), [LEADER.node]);
    // A queue that gets a message answers it, and sends its claim first like all others.
    let nothing = ToEntry::Deliver { deliveries: Vec::new(), floor: Offset(0) };
    let message =
        Input::Peer { from: LEADER, messages: vec![(QueueId(2_400), QueueMessage::ToEntry(Epoch(1), nothing))] };
    assert_eq!(claims(&mut shard, vec![message]), [2_400]);
    assert_eq!(claims(&mut shard, vec![Input::Greet(LEADER.node)]), (1_001..=2_000).collect::<Vec<_>>());
    let last: Vec<u64> = (2_001..=2_500).filter(|queue| *queue != 2_400).collect();
    assert_eq!(claims(&mut shard, vec![Input::Greet(LEADER.node)]), last);
    assert_eq!(shard.greeting().count(), 0);
}

const SESSION: Session = Session::new(ME, 1, 1, 0);

fn publish(sequence: u64) -> Input {
    Input::Local(QUEUE, Local::Publish { session: SESSION, messages: vec![(sequence, Message::default())] })
}

fn confirmed(sequence: u64) -> Input {
    let confirms = vec![Confirm { first: sequence, last: sequence, offset: None }];
    from_leader(ToEntry::Confirmed { session: SESSION, confirms })
}

/// An end that followed an unanswered publish would let the leader store a resent copy.
#[test]
fn a_session_is_suspended_only_while_all_its_publishes_are_answered() {
    let mut shard = Shard::new(ME, Settings { shard_idle_sessions: 0, ..crate::settings() });
    turn(&mut shard, [Input::Lease(Moment(u64::MAX)), elected(1), Input::LinkUp(LEADER), consume(1, false, false)]);
    turn(&mut shard, [publish(1), publish(2)]);
    assert_eq!(turn(&mut shard, [confirmed(1)]), []);
    assert_eq!(turn(&mut shard, [Input::Tick]), []);
    turn(&mut shard, [confirmed(2)]);
    assert_eq!(turn(&mut shard, [Input::Tick]), [ToLeader::EndSession { session: SESSION }]);

    let sent = turn(&mut shard, [publish(3)]);
    assert!(matches!(sent.as_slice(), [ToLeader::Publish { floor: 3, prev: 0, .. }]), "{sent:?}");
    let resent = turn(&mut shard, [elected(2)]);
    assert!(matches!(resent.last(), Some(ToLeader::Publish { floor: 3, .. })), "{resent:?}");
    assert!(!resent.contains(&ToLeader::EndSession { session: SESSION }), "{resent:?}");
}
