//! The rules of a queue on a leader with one replica: when messages expire, move to an exchange,
//! make room, come first, or are dropped.

use std::sync::Arc;

use bytes::Bytes;
use warren_amqp::{FieldTable, PropertiesBuilder, Value};
use warren_convert::amqp091::mark;
use warren_message::Message;
use warren_queue::{DeadLetter, Deduplicate, Kind, Once, Overflow, Reason, Rules};
use warren_queue_messages::{ConsumerKey, ConsumerSpec, Share};
use warren_replication::message::SettleReason;
use warren_replication::ranges::RangeSet;
use warren_replication::record;
use warren_replication::step::Write;
use warren_replication::types::{
    Assignment, Boot, Clock, Epoch, Incarnation, Moment, NodeId, Offset, Process, QueueId, Session, Version,
};
use warren_shard::step::{
    CatalogRequest, Deferral, Discard, Effects, Input, Local, Obstacle, Progress, QueueInfo, QueueStatus, ReadRequest,
    ToChannel, Transfers,
};
use warren_shard::{Settings, Shard};

const QUEUE: QueueId = QueueId(1);
const ME: Process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };

/// A node that leads a queue with some rules, and a disk that always syncs at once.
struct Node {
    shard: Shard,
    rules: Rules,
    epoch: u64,
    version: u64,
    now: Moment,
    log: Vec<Bytes>,
    ticket: u64,
    reads: Vec<ReadRequest>,
    published: u64,
    /// The exchange to which it publishes.
    exchange: Bytes,
    numbers: u64,
    heard: Vec<ToChannel>,
    moved: Vec<(Reason, Offset, Bytes)>,
    /// Whether the mover answers at once.
    mover: bool,
    /// The mover defers messages with this body.
    obstacle: Option<(&'static str, Obstacle)>,
    status: Option<QueueStatus>,
    requests: Vec<CatalogRequest>,
}

impl Node {
    fn new(rules: Rules) -> Self {
        let mut settings = Settings { transfer_messages: 4, read_bytes: 64, ..crate::settings() };
        // The clock does not advance during a turn.
        settings.replica.gather_delay = 0;
        let mut node = Self {
            shard: Shard::new(ME, settings),
            rules,
            epoch: 0,
            version: 0,
            now: Moment(1_000_000),
            log: Vec::new(),
            ticket: 0,
            reads: Vec::new(),
            published: 0,
            exchange: Bytes::new(),
            numbers: 0,
            heard: Vec::new(),
            moved: Vec::new(),
            mover: true,
            obstacle: None,
            status: None,
            requests: Vec::new(),
        };
        let lease = Input::Lease(node.now.plus_micros(3_600_000_000));
        node.turn([lease, Input::Registered(ME.node, ME.boot), Input::Live([ME].into())]);
        node.elect();
        node
    }

    fn dead_lettering(rules: Rules) -> Self {
        let dead_letter =
            Some(DeadLetter { exchange: Bytes::from_static(b"dlx"), routing_key: None, at_least_once: false });
        Self::new(Rules { dead_letter, ..rules })
    }

    /// The catalog elects this node again.
    fn elect(&mut self) {
        self.epoch += 1;
        self.catalog();
    }

    fn catalog(&mut self) {
        self.assign();
        self.settle_down();
    }

    /// Applies the catalog's entry, without waiting for the disk.
    fn assign(&mut self) {
        self.version += 1;
        let assignment = Arc::new(Assignment {
            epoch: Epoch(self.epoch),
            version: Version(self.version),
            leader: Some(ME),
            replicas: vec![ME.node],
            isr: [ME.member()].into(),
            min_in_sync: 1,
            predecessor: (self.epoch > 1).then_some(ME),
            ..Assignment::default()
        });
        let rules = Arc::new(self.rules.clone());
        self.turn([Input::Queue(QueueInfo {
            queue: QUEUE,
            assignment,
            handover: None,
            witnesses: Default::default(),
            auto_delete: false,
            rules,
        })]);
    }

    fn turn(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let mut effects = Effects::default();
        self.shard.turn(Clock { now: self.now, wall: self.now.0 / 1_000 }, inputs, &mut effects);
        self.ticket = self.ticket.max(effects.ticket);
        for (_, write) in effects.writes {
            if let Some(Write::Append { entries, .. }) = write {
                self.log.extend(entries);
            }
        }
        self.reads.append(&mut effects.reads);
        self.requests.extend(effects.requests.drain(..).map(|(_, request)| request));
        self.heard.extend(effects.replies.into_iter().map(|(_, _, reply)| reply));
        self.status = effects.statuses.pop().and_then(|(_, mut statuses)| statuses.pop());
        for (_, transfers) in effects.transfers {
            let Transfers::Move(epoch, mut transfers) = transfers else { continue };
            assert_eq!(epoch, Epoch(self.epoch));
            let mut deferrals = Vec::new();
            if let Some((body, obstacle)) = self.obstacle {
                let deferral = |offset| Deferral { offset, obstacles: vec![obstacle], progress: Progress::default() };
                deferrals.extend(transfers.extract_if(.., |t| t.message.body == body).map(|t| deferral(t.offset)));
            }
            let offsets = transfers.iter().map(|transfer| transfer.offset).collect();
            self.moved.extend(transfers.into_iter().map(|t| (t.reason, t.offset, t.message.body)));
            if self.mover {
                self.turn([Input::Transferred(QUEUE, epoch, offsets), Input::Deferred(QUEUE, epoch, deferrals)]);
            }
        }
    }

    fn settle_down(&mut self) {
        let mut synced = 0;
        while synced < self.ticket || !self.reads.is_empty() {
            synced = self.ticket;
            let mut inputs = vec![Input::Persisted(synced)];
            for ReadRequest { request, first, max_bytes, .. } in self.reads.split_off(0) {
                let mut bytes = 0;
                let entries = self.log[first.0 as usize - 1..].iter().take_while(|entry| {
                    let fits = bytes == 0 || bytes + entry.len() <= max_bytes;
                    bytes += entry.len();
                    fits
                });
                inputs.push(Input::Read { request, entries: entries.cloned().collect() });
            }
            self.turn(inputs);
        }
    }

    /// Attaches a consumer without a prefetch limit.
    fn consume(&mut self) -> ConsumerKey {
        self.consume_with(|_| {})
    }

    fn consume_with(&mut self, change: impl FnOnce(&mut ConsumerSpec)) -> ConsumerKey {
        let key = self.key();
        let mut spec = ConsumerSpec {
            key,
            tag: Bytes::new(),
            prefetch: 0,
            no_ack: false,
            exclusive: false,
            priority: 0,
            reading: None,
            site: None,
            standing: Default::default(),
            share: None,
            flow: None,
        };
        change(&mut spec);
        self.say(Local::Consume { spec, cancel_on_failover: false });
        key
    }

    fn say(&mut self, local: Local) -> Vec<ToChannel> {
        self.heard.clear();
        self.turn([Input::Local(QUEUE, local)]);
        self.settle_down();
        std::mem::take(&mut self.heard)
    }

    fn publish(&mut self, body: &'static str, properties: &Bytes) -> Vec<ToChannel> {
        self.published += 1;
        let session = Session::new(ME, 1, 1, 0);
        let properties = properties.clone();
        let exchange = self.exchange.clone();
        let message = Message { exchange, body: Bytes::from_static(body.as_bytes()), properties, ..Message::default() };
        self.say(Local::Publish { session, messages: vec![(self.published, message)] })
    }

    fn publish_all(&mut self, bodies: &[&'static str]) {
        for body in bodies {
            self.publish(body, &plain());
        }
    }

    fn key(&mut self) -> ConsumerKey {
        self.numbers += 1;
        ConsumerKey { process: ME, connection: 1, channel: 1, number: self.numbers }
    }

    fn get(&mut self) -> Option<(Offset, String)> {
        let key = self.key();
        let heard = self.say(Local::Get(key));
        heard.into_iter().find_map(|event| match event {
            ToChannel::Got { found, .. } => {
                Some(found.map(|found| (found.0, String::from_utf8(found.2.body.to_vec()).unwrap())))
            }
            _ => None,
        })?
    }

    fn body(&mut self) -> String {
        self.get().map_or_else(|| "-".to_owned(), |(_, body)| body)
    }

    fn ready(&mut self) -> u64 {
        let heard = self.say(Local::Count { connection: 1, channel: 1, request: 0 });
        heard
            .into_iter()
            .find_map(|e| if let ToChannel::Counted { ready, .. } = e { Some(ready) } else { None })
            .unwrap()
    }

    /// Lets time pass, with ticks.
    fn pass(&mut self, millis: u64) {
        let until = self.now.plus_micros(millis * 1_000);
        while self.now < until {
            self.now = until.min(self.now.plus_micros(50_000));
            self.turn([Input::Tick]);
            self.settle_down();
        }
    }

    fn moved(&mut self) -> Vec<(Reason, String)> {
        let text = |body: Bytes| String::from_utf8(body.to_vec()).unwrap();
        std::mem::take(&mut self.moved).into_iter().map(|(reason, _, body)| (reason, text(body))).collect()
    }

    fn status(&mut self) -> QueueStatus {
        self.turn([Input::Status { request: 1, queues: vec![QUEUE] }]);
        self.status.take().unwrap()
    }

    /// The counters of discarded messages that are not 0.
    fn discarded(&mut self) -> Vec<(Discard, u64)> {
        Discard::ALL.into_iter().zip(self.status().totals.discarded).filter(|(_, count)| *count > 0).collect()
    }

    fn live(&self) -> u64 {
        self.shard.replica(QUEUE).unwrap().queue_state().live().len()
    }
}

fn plain() -> Bytes {
    PropertiesBuilder::default().encode()
}

fn expiring(millis: &'static str) -> Bytes {
    PropertiesBuilder { expiration: Some(Bytes::from_static(millis.as_bytes())), ..Default::default() }.encode()
}

fn keyed(value: &'static str) -> Bytes {
    let headers = FieldTable::from([("x-deduplication-header", Value::from(value))]);
    PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode()
}

fn priority(priority: u8) -> Bytes {
    PropertiesBuilder { priority: Some(priority), ..Default::default() }.encode()
}

fn delayed(millis: i64) -> Bytes {
    let headers = FieldTable::from([("x-delay", Value::I64(millis))]);
    PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode()
}

/// Its publisher wants to hear of it, and perhaps also if it is still there after a time.
fn watched(check_after: Option<i64>) -> Bytes {
    let check = check_after.map(|after| ("x-check-after", Value::I64(after)));
    let headers = [("x-notify", Value::from("heard"))].into_iter().chain(check);
    let headers = headers.map(|(name, value)| (Bytes::from_static(name.as_bytes()), value)).collect();
    mark::set(&PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode())
}

fn moves(reason: Reason, bodies: &[&str]) -> Vec<(Reason, String)> {
    bodies.iter().map(|body| (reason, (*body).to_owned())).collect()
}

#[test]
fn higher_priorities_come_first_and_returns_go_back_to_their_place() {
    let mut node = Node::new(Rules { max_priority: 5, ..Rules::default() });
    for (body, level) in [("a0", 0), ("b3", 3), ("c9", 9), ("d5", 5), ("e3", 3)] {
        node.publish(body, &priority(level));
    }
    node.publish("f", &plain());
    let (offset, body) = node.get().unwrap();
    assert_eq!(body, "c9", "above the highest is the highest, and it came before");
    node.say(Local::Return(vec![offset]));
    node.elect();
    for body in ["c9", "d5", "b3", "e3", "a0", "f", "-"] {
        assert_eq!(node.body(), body);
    }
}

#[test]
fn messages_expire_wherever_they_are_and_by_the_shorter_time() {
    let mut node = Node::new(Rules { message_ttl: Some(1_000), ..Rules::default() });
    node.publish("queue's", &plain());
    node.publish("own", &expiring("200"));
    node.publish("longer", &expiring("9000"));
    node.pass(300);
    assert_eq!((node.ready(), node.live()), (2, 2));
    node.elect();
    assert_eq!(node.ready(), 2, "their age is the same whoever leads");
    node.pass(800);
    assert_eq!((node.ready(), node.live()), (0, 0));
}

/// §6.3: a mirror got compacted entries, without the bodies of settled messages, and then leads
/// without the record that settled them. These messages stay settled, whatever the queue's rules
/// need to know about messages.
#[test]
fn what_is_live_without_its_body_is_settled_by_the_next_leader() {
    for rules in [Rules::default(), Rules { message_ttl: Some(3_600_000), ..Rules::default() }] {
        let mut node = Node::dead_lettering(rules);
        let long = "what nobody can have any more, for it is not there, and would be rather long";
        node.publish_all(&["a", long, "b", long]);
        for entry in &mut node.log {
            let offsets = record::offsets(entry).unwrap();
            let live = RangeSet::from_iter([0..1, 2..3]);
            if offsets == (1..2) || offsets == (3..4) {
                *entry = record::compact(entry, &live).unwrap().unwrap();
            }
        }
        node.elect();
        assert_eq!((node.body(), node.body(), node.body()), ("a".into(), "b".into(), "-".into()));
        assert_eq!((node.ready(), node.live()), (0, 2));
    }
}

#[test]
fn an_expiration_counts_on_a_plain_queue_too() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["a", "b"]);
    node.publish("own", &expiring("200"));
    node.publish_all(&["c"]);
    node.elect();
    assert_eq!(node.ready(), 4);
    node.pass(300);
    assert_eq!(node.ready(), 3);
    for body in ["a", "b", "c", "-"] {
        assert_eq!(node.body(), body);
    }
}

#[test]
fn what_expires_while_it_is_held_does_so_as_it_comes_back() {
    let mut node = Node::dead_lettering(Rules { message_ttl: Some(100), ..Rules::default() });
    node.publish_all(&["kept", "returned"]);
    let (kept, returned) = (node.get().unwrap().0, node.get().unwrap().0);
    node.pass(500);
    assert_eq!(node.moved(), []);
    node.say(Local::Settle(vec![kept], SettleReason::Acked));
    node.say(Local::Return(vec![returned]));
    assert_eq!(node.body(), "-");
    node.pass(100);
    assert_eq!(node.moved(), moves(Reason::Expired, &["returned"]));
    assert_eq!(node.live(), 0);
}

#[test]
fn what_lives_for_no_time_reaches_only_those_who_wait() {
    let mut node = Node::new(Rules { message_ttl: Some(0), ..Rules::default() });
    node.publish_all(&["nobody's"]);
    assert_eq!(node.body(), "-");
    let spec = ConsumerSpec {
        key: node.key(),
        tag: Bytes::new(),
        prefetch: 1,
        no_ack: false,
        exclusive: false,
        priority: 0,
        reading: None,
        site: None,
        standing: Default::default(),
        share: None,
        flow: None,
    };
    node.say(Local::Consume { spec, cancel_on_failover: false });
    let heard = node.publish("somebody's", &plain());
    assert!(heard.iter().any(|event| matches!(event, ToChannel::Deliver { .. })), "{heard:?}");
    node.publish_all(&["too many"]);
    node.pass(100);
    assert_eq!(node.live(), 1, "only what is held");
}

#[test]
fn rejected_messages_move_on_and_are_settled_once_they_have_arrived() {
    let mut node = Node::dead_lettering(Rules::default());
    node.mover = false;
    node.publish_all(&["a", "b"]);
    let a = node.get().unwrap().0;
    node.say(Local::Settle(vec![a], SettleReason::Rejected));
    assert_eq!(node.moved(), moves(Reason::Rejected, &["a"]));
    assert_eq!((node.ready(), node.live()), (1, 2), "it is gone for consumers, and kept until it has arrived");
    // There is another leader, to which the client side repeats the rejection.
    node.elect();
    assert_eq!(node.moved(), moves(Reason::Rejected, &["a"]));
    node.turn([Input::Transferred(QUEUE, Epoch(1), vec![a])]);
    node.settle_down();
    assert_eq!(node.live(), 2, "of an earlier epoch");
    node.turn([Input::Transferred(QUEUE, Epoch(2), vec![a])]);
    node.settle_down();
    assert_eq!((node.ready(), node.live()), (1, 1));
}

#[test]
fn without_a_dead_letter_exchange_the_rejected_are_gone() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["a"]);
    let a = node.get().unwrap().0;
    node.say(Local::Settle(vec![a], SettleReason::Rejected));
    assert_eq!((node.moved(), node.live()), (vec![], 0));
}

#[test]
fn the_moving_are_bounded_and_all_arrive_in_order() {
    let mut node = Node::dead_lettering(Rules { message_ttl: Some(100), ..Rules::default() });
    node.mover = false;
    let bodies = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
    node.publish_all(&bodies);
    node.pass(200);
    assert_eq!(node.moved.len(), 4, "as many as the settings say");
    let first = node.moved.iter().map(|(_, offset, _)| *offset).collect();
    node.mover = true;
    node.turn([Input::Transferred(QUEUE, Epoch(1), first)]);
    node.settle_down();
    assert_eq!(node.moved(), moves(Reason::Expired, &bodies));
    assert_eq!(node.live(), 0);
}

#[test]
fn a_full_target_delays_only_its_own_messages_also_after_a_failover() {
    let mut node = Node::dead_lettering(Rules { message_ttl: Some(100), ..Rules::default() });
    node.obstacle = Some(("blocked", Obstacle::Queue(QueueId(2))));
    node.publish_all(&["blocked"; 20]);
    node.publish_all(&["free"]);
    node.pass(200);
    assert_eq!((node.moved(), node.status().deferred), (moves(Reason::Expired, &["free"]), 20));
    node.elect();
    node.publish_all(&["later"]);
    node.pass(20_000);
    assert_eq!((node.moved(), node.status().deferred), (moves(Reason::Expired, &["later"]), 20));
    node.obstacle = None;
    node.pass(8_100);
    assert!(node.moved.is_sorted_by_key(|(_, offset, _)| *offset));
    assert_eq!((node.moved().len(), node.status().deferred, node.live()), (20, 0, 0));
}

#[test]
fn kept_dead_letters_count_against_the_length_limits() {
    let dead_letter = Some(DeadLetter { exchange: "dlx".into(), routing_key: None, at_least_once: true });
    let rules = Rules { dead_letter, message_ttl: Some(10), overflow: Overflow::RejectPublish, ..Rules::default() };
    for rules in [Rules { max_length: Some(2), ..rules.clone() }, Rules { max_bytes: Some(8), ..rules }] {
        let mut node = Node::new(rules);
        node.obstacle = Some(("lost", Obstacle::NoRoute));
        node.publish_all(&["lost", "lost"]);
        node.pass(1_000);
        assert!(refused(&node.publish("more", &plain())));
        node.obstacle = None;
        node.pass(8_100);
        assert_eq!(node.moved(), moves(Reason::Expired, &["lost", "lost"]));
        assert!(!refused(&node.publish("more", &plain())));
    }
}

#[test]
fn discarded_messages_are_counted_by_reason() {
    let deduplicate = Some(Deduplicate { window: 9_000, values: 9 });
    let rules = Rules { max_length: Some(3), delivery_limit: Some(0), deduplicate, ..Rules::default() };
    let die = |node: &mut Node| {
        node.publish_all(&["too many", "too many", "rejected", "returned"]);
        (0..4).for_each(|_| drop(node.publish("twin", &keyed("1"))));
        let (rejected, returned) = (node.get().unwrap().0, node.get().unwrap().0);
        node.say(Local::Settle(vec![rejected], SettleReason::Rejected));
        node.say(Local::Return(vec![returned]));
        node.publish("expired", &expiring("10"));
        node.pass(100);
        node.say(Local::Purge { connection: 1, channel: 1, request: 0 });
    };
    let mut node = Node::new(rules.clone());
    die(&mut node);
    let dead = [(Discard::Expired, 1), (Discard::MaxLength, 2), (Discard::DeliveryLimit, 1), (Discard::Rejected, 1)];
    assert_eq!(node.discarded(), [&dead[..], &[(Discard::Duplicate, 3)]].concat());
    let mut node = Node::dead_lettering(rules);
    die(&mut node);
    node.turn([Input::Discarded(QUEUE, Discard::Cycle, 2)]);
    assert_eq!(node.discarded(), [(Discard::Cycle, 2), (Discard::Duplicate, 3)]);
}

#[test]
fn the_head_makes_room_by_number_and_by_bytes_of_bodies() {
    let mut node = Node::dead_lettering(Rules { max_length: Some(2), ..Rules::default() });
    node.publish_all(&["a", "b", "c", "d"]);
    assert_eq!(node.moved(), moves(Reason::MaxLength, &["a", "b"]));
    let mut node = Node::new(Rules { max_bytes: Some(10), ..Rules::default() });
    node.publish_all(&["four", "four", "two!"]);
    assert_eq!((node.ready(), node.live()), (2, 2));
    node.elect();
    node.publish_all(&["nine nine"]);
    assert_eq!((node.ready(), node.body()), (1, "nine nine".to_owned()));
}

#[test]
fn a_message_that_comes_back_too_often_is_dead() {
    let mut node = Node::dead_lettering(Rules { delivery_limit: Some(2), counted: true, ..Rules::default() });
    node.publish_all(&["poison"]);
    for count in 0..3 {
        let key = node.key();
        let heard = node.say(Local::Get(key));
        let [ToChannel::Got { count: said, found: Some((offset, ..)), .. }] = heard.as_slice() else {
            panic!("{heard:?}")
        };
        assert_eq!(*said, Some(count));
        let offset = *offset;
        assert_eq!(node.moved(), []);
        node.say(Local::Return(vec![offset]));
    }
    assert_eq!(node.moved(), moves(Reason::DeliveryLimit, &["poison"]));
    assert_eq!((node.body(), node.live()), ("-".to_owned(), 0));
}

#[test]
fn a_message_that_is_always_returned_lets_the_others_pass_and_stays() {
    let mut node = Node::new(Rules { max_returns_in_place: Some(2), ..Rules::default() });
    let get_and_return = |node: &mut Node, expected: &str| {
        let (offset, body) = node.get().unwrap();
        assert_eq!(body, expected);
        node.say(Local::Return(vec![offset]));
    };
    node.publish_all(&["poison", "a", "b"]);
    (0..3).for_each(|_| get_and_return(&mut node, "poison"));
    node.publish_all(&["c"]);
    assert_eq!((node.ready(), node.body(), node.body()), (4, "a".into(), "b".into()));
    get_and_return(&mut node, "poison");
    // A new leader knows the count, so the next return moves the message again.
    node.elect();
    get_and_return(&mut node, "poison");
    assert_eq!(node.body(), "c");
    get_and_return(&mut node, "poison");
    let heard = node.say(Local::Purge { connection: 1, channel: 1, request: 0 });
    assert!(heard.iter().any(|event| matches!(event, ToChannel::Purged { messages: 1, .. })), "{heard:?}");
    assert_eq!((node.ready(), node.body()), (0, "-".into()));
}

#[test]
fn the_delayed_move_on_when_they_are_due() {
    let mut node = Node::new(Rules { kind: Kind::Delayed, ..Rules::default() });
    node.publish("later", &delayed(500));
    node.publish("soon", &delayed(100));
    node.publish("now", &plain());
    node.pass(50);
    assert_eq!(node.moved(), moves(Reason::Due, &["now"]));
    node.pass(150);
    assert_eq!(node.moved(), moves(Reason::Due, &["soon"]));
    node.elect();
    node.pass(100);
    assert_eq!((node.moved(), node.live()), (vec![], 1));
    node.pass(300);
    assert_eq!((node.moved(), node.live()), (moves(Reason::Due, &["later"]), 0));
}

#[test]
fn new_rules_hold_for_what_is_there() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["a", "b", "c"]);
    node.rules.max_length = Some(1);
    node.catalog();
    assert_eq!(node.ready(), 1);
    node.rules.message_ttl = Some(100);
    node.catalog();
    node.pass(200);
    assert_eq!((node.ready(), node.live()), (0, 0));
}

#[test]
fn a_queue_that_nobody_uses_expires() {
    let mut node = Node::new(Rules { expires: Some(1_000), ..Rules::default() });
    node.pass(900);
    node.ready();
    node.pass(900);
    assert_eq!(node.requests, [], "it was asked for meanwhile");
    node.pass(200);
    assert!(matches!(node.requests.as_slice(), [CatalogRequest::DeleteUnused(_)]), "{:?}", node.requests);
}

/// The queue never expires while it has consumers.
#[test]
fn a_queue_expires_that_long_after_its_last_consumer() {
    let mut node = Node::new(Rules { expires: Some(1_000), ..Rules::default() });
    let key = node.consume();
    node.pass(60_000);
    node.say(Local::Cancel(key));
    node.pass(900);
    assert_eq!(node.requests, []);
    node.pass(200);
    assert!(matches!(node.requests.as_slice(), [CatalogRequest::DeleteUnused(_)]), "{:?}", node.requests);
}

#[test]
fn only_one_consumer_is_active_and_the_next_takes_over() {
    let mut node = Node::new(Rules { single_active: true, ..Rules::default() });
    let specs = [node.consume(), node.consume()];
    let to = |node: &mut Node| -> Vec<u64> {
        let heard = node.publish("m", &plain());
        heard
            .iter()
            .filter_map(|e| if let ToChannel::Deliver { consumer, .. } = e { Some(*consumer) } else { None })
            .collect()
    };
    assert_eq!(to(&mut node), [specs[0].number]);
    assert_eq!(to(&mut node), [specs[0].number]);
    node.elect();
    assert_eq!(to(&mut node), [specs[0].number], "whoever has messages stays the one");
    node.say(Local::Cancel(specs[0]));
    assert_eq!(to(&mut node), [specs[1].number]);
}

/// The numbers of the consumers that get a new message, which they acknowledge.
fn served(node: &mut Node) -> Vec<u64> {
    let heard = node.publish("m", &plain());
    let acknowledge = |event| {
        let ToChannel::Deliver { consumer, offset, .. } = event else { return None };
        node.say(Local::Settle(vec![offset], SettleReason::Acked));
        Some(consumer)
    };
    heard.into_iter().filter_map(acknowledge).collect()
}

#[test]
fn an_idle_active_consumer_stays_active_under_every_new_leader() {
    let mut node = Node::new(Rules { single_active: true, ..Rules::default() });
    let (first, second, preferred) = (node.consume(), node.consume(), node.consume_with(|spec| spec.priority = 5));
    for next in [first, preferred, second] {
        node.elect();
        node.pass(3_000);
        node.elect();
        assert_eq!(served(&mut node), [next.number]);
        node.say(Local::Cancel(next));
    }
}

#[test]
fn a_consumer_gets_no_more_than_its_share_and_its_channel_learns_of_the_backlog() {
    let mut node = Node::new(Rules::default());
    let share = |limit| Some(Share { limit, is_contended: true });
    let key = node.consume_with(|spec| spec.share = share(0));
    let demand = |limit, has_backlog| ToChannel::Demand { consumer: key.number, limit, has_backlog };
    assert!(node.publish("a", &plain()).contains(&demand(0, true)));
    assert_eq!(node.publish("b", &plain()).len(), 1, "only the confirm");
    let heard = node.say(Local::Share(key, share(1)));
    assert!(matches!(&heard[..], [ToChannel::Deliver { .. }, last] if *last == demand(1, true)), "{heard:?}");
    node.elect();
    assert_eq!(node.heard.last(), Some(&demand(1, true)));
    assert_eq!(node.ready(), 1);
    assert_eq!(node.say(Local::Share(key, share(5))).last(), Some(&demand(5, false)));
    node.say(Local::Share(key, None));
    node.publish_all(&["c"; 9]);
    assert_eq!(node.ready(), 0);
}

fn refused(heard: &[ToChannel]) -> bool {
    let (mut refused, mut confirmed) = (false, false);
    for event in heard {
        refused |= matches!(event, ToChannel::Refused(..));
        confirmed |= matches!(event, ToChannel::Confirmed(..));
    }
    assert!(refused != confirmed, "{heard:?}");
    refused
}

#[test]
fn a_full_queue_refuses_until_there_is_room() {
    let full =
        Rules { max_length: Some(2), max_bytes: Some(10), overflow: Overflow::RejectPublish, ..Rules::default() };
    let mut node = Node::new(full);
    assert!(!refused(&node.publish("four", &plain())));
    assert!(refused(&node.publish("too large", &plain())), "by bytes");
    assert!(!refused(&node.publish("six...", &plain())));
    assert!(refused(&node.publish("", &plain())), "by number");
    node.elect();
    assert!(refused(&node.publish("", &plain())));
    assert_eq!(node.body(), "four");
    assert!(!refused(&node.publish("nice", &plain())), "what is held is not counted");
    assert_eq!((node.body(), node.body(), node.body()), ("six...".into(), "nice".into(), "-".into()));
}

#[test]
fn what_is_refused_moves_on_if_it_is_to() {
    let overflow = Overflow::RejectPublishDeadLetter;
    let mut node = Node::dead_lettering(Rules { max_length: Some(1), overflow, ..Rules::default() });
    node.mover = false;
    assert!(!refused(&node.publish("in", &plain())));
    assert!(refused(&node.publish("out", &plain())));
    assert_eq!((node.moved(), node.ready()), (moves(Reason::MaxLength, &["out"]), 1));
    node.mover = true;
    node.elect();
    assert_eq!((node.moved(), node.ready(), node.live()), (moves(Reason::MaxLength, &["out"]), 1, 1));
}

#[test]
fn a_value_seen_before_is_confirmed_and_not_taken() {
    let known = Deduplicate { window: 1_000, values: 100 };
    let mut node = Node::new(Rules { deduplicate: Some(known), ..Rules::default() });
    for (body, properties) in [("a", keyed("1")), ("b", keyed("2")), ("c", keyed("1")), ("d", plain()), ("e", plain())]
    {
        assert!(!refused(&node.publish(body, &properties)));
    }
    let a = node.get().unwrap().0;
    node.say(Local::Settle(vec![a], SettleReason::Acked));
    node.pass(100);
    node.elect();
    assert!(!refused(&node.publish("f", &keyed("1"))));
    assert_eq!(node.ready(), 3, "it is gone and still known, also to the next leader");
    node.pass(1_000);
    node.publish("g", &keyed("1"));
    assert_eq!(node.ready(), 4);
}

fn releasing_keys() -> Node {
    let deduplicate = Some(Deduplicate { window: u64::MAX / 2, values: 100 });
    Node::dead_lettering(Rules { deduplicate, releases_keys: true, ..Rules::default() })
}

#[test]
fn a_key_is_released_however_its_message_leaves() {
    let mut node = releasing_keys();
    // A dead letter releases its key before it has arrived.
    node.mover = false;
    let ways: [fn(Offset) -> Vec<Local>; 3] = [
        |offset| vec![Local::Settle(vec![offset], SettleReason::Acked)],
        |offset| vec![Local::Settle(vec![offset], SettleReason::Rejected)],
        |offset| vec![Local::Return(vec![offset]), Local::Purge { connection: 1, channel: 1, request: 0 }],
    ];
    for leave in ways {
        node.publish("first", &keyed("1"));
        node.publish("twin of a ready message", &keyed("1"));
        let (offset, body) = node.get().unwrap();
        node.publish("twin of an unacknowledged message", &keyed("1"));
        assert_eq!((body, node.ready()), ("first".into(), 0));
        leave(offset).into_iter().for_each(|local| drop(node.say(local)));
    }
    node.publish("last", &keyed("1"));
    assert_eq!(node.body(), "last");
}

#[test]
fn publishes_during_a_takeover_are_compared_with_the_queued_messages_only() {
    let mut node = releasing_keys();
    node.publish("gone", &keyed("1"));
    node.publish("queued", &keyed("2"));
    let gone = node.get().unwrap().0;
    node.say(Local::Settle(vec![gone], SettleReason::Acked));
    node.pass(100);
    // The new leader gets the publishes before it has read its log.
    node.epoch += 1;
    node.assign();
    let session = Session::new(ME, 2, 1, 0);
    let message = |body: &'static str, key| Message { body: body.into(), properties: keyed(key), ..Message::default() };
    let messages = vec![(1, message("again", "1")), (2, message("twin", "2")), (3, message("twin", "1"))];
    assert!(!refused(&node.say(Local::Publish { session, messages })));
    assert_eq!((node.body(), node.body(), node.body()), ("queued".into(), "again".into(), "-".into()));
}

/// Values of a de-duplicating exchange are compared in the queues behind it.
#[test]
fn what_comes_through_a_deduplicating_exchange_is_taken_once() {
    let known = Deduplicate { window: 1_000, values: 10 };
    let once = |exchange: &'static str| Once { exchange: exchange.into(), by: "x".into(), known };
    let mut node = Node::new(Rules { once: vec![once("x"), once("before")], ..Rules::default() });
    let value = |ttl: Option<i32>| {
        let ttl = ttl.map(|ttl| ("x-cache-ttl", Value::from(ttl)));
        let headers = [("x-deduplication-header", Value::from("1"))].into_iter().chain(ttl);
        let headers = headers.map(|(name, value)| (Bytes::from_static(name.as_bytes()), value)).collect();
        PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode()
    };
    for (exchange, ready) in [("x", 1), ("x", 1), ("before", 1), ("", 2), ("", 3)] {
        node.exchange = exchange.into();
        assert!(!refused(&node.publish("a", &value(None))));
        assert_eq!(node.ready(), ready, "after one from {exchange:?}");
    }
    node.elect();
    node.exchange = "x".into();
    node.publish("a", &value(None));
    assert_eq!(node.ready(), 3, "the next leader knows it, too");
    node.publish("b", &plain());
    node.pass(1_000);
    node.publish("c", &value(Some(100)));
    node.pass(150);
    node.publish("d", &value(None));
    assert_eq!(node.ready(), 6, "a message may say for how long it is known");
}

#[test]
fn what_its_publisher_asks_about_stays_until_that_has_heard_of_its_end() {
    let mut node = Node::new(Rules::default());
    node.mover = false;
    node.publish("a", &watched(None));
    node.publish_all(&["b"]);
    let (a, b) = (node.get().unwrap().0, node.get().unwrap().0);
    node.say(Local::Settle(vec![a, b], SettleReason::Acked));
    assert_eq!((node.moved(), node.live()), (moves(Reason::Acknowledged, &["a"]), 1));
    // There is another leader, to which the client side repeats the acknowledgement.
    node.elect();
    assert_eq!((node.moved(), node.body()), (moves(Reason::Acknowledged, &["a"]), "-".to_owned()));
    node.turn([Input::Transferred(QUEUE, Epoch(2), vec![a])]);
    node.settle_down();
    assert_eq!(node.live(), 0);
}

#[test]
fn a_new_leader_knows_of_whom_publishers_want_to_hear() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["plain"]);
    node.publish("held", &watched(None));
    node.publish("ready", &watched(None));
    node.publish("rejected", &watched(None));
    let held: Vec<Offset> = (0..2).map(|_| node.get().unwrap().0).collect();
    node.elect();
    node.say(Local::Settle(held, SettleReason::Acked));
    assert_eq!(node.moved(), moves(Reason::Acknowledged, &["held"]));
    assert_eq!(node.body(), "ready");
    let rejected = node.get().unwrap().0;
    node.say(Local::Settle(vec![rejected], SettleReason::Rejected));
    assert_eq!((node.moved(), node.live()), (moves(Reason::Rejected, &["rejected"]), 1));
}

#[test]
fn publishers_hear_of_what_nobody_got() {
    let mut node = Node::new(Rules { max_length: Some(2), message_ttl: Some(1_000), ..Rules::default() });
    for body in ["too many", "expired", "expired, too"] {
        node.publish(body, &watched(None));
    }
    assert_eq!(node.moved(), moves(Reason::MaxLength, &["too many"]));
    node.pass(1_100);
    assert_eq!((node.moved(), node.live()), (moves(Reason::Expired, &["expired", "expired, too"]), 0));
    node.publish_all(&["plain"]);
    node.publish("purged", &watched(None));
    let heard = node.say(Local::Purge { connection: 1, channel: 1, request: 0 });
    assert!(heard.iter().any(|event| matches!(event, ToChannel::Purged { messages: 2, .. })), "{heard:?}");
    assert_eq!((node.moved(), node.live()), (moves(Reason::Purged, &["purged"]), 0));
}

#[test]
fn what_still_waits_is_reported_once_and_stays() {
    let mut node = Node::new(Rules::default());
    node.publish("late", &watched(Some(200)));
    node.publish("in time", &watched(Some(200)));
    node.publish("later", &watched(Some(9_000)));
    let late = node.get().unwrap().0;
    let in_time = node.get().unwrap().0;
    node.say(Local::Settle(vec![in_time], SettleReason::Acked));
    assert_eq!(node.moved(), moves(Reason::Acknowledged, &["in time"]));
    node.pass(1_000);
    assert_eq!((node.moved(), node.live()), (moves(Reason::Waiting, &["late"]), 2));
    node.say(Local::Return(vec![late]));
    // Another leader reports it again.
    node.elect();
    node.pass(1_000);
    assert_eq!((node.moved(), node.body()), (moves(Reason::Waiting, &["late"]), "late".to_owned()));
}

#[test]
fn who_hears_that_a_message_waits_hears_of_its_end_after_that() {
    let mut node = Node::new(Rules::default());
    node.mover = false;
    node.publish("a", &watched(Some(100)));
    node.pass(200);
    assert_eq!(node.moved(), moves(Reason::Waiting, &["a"]));
    let a = node.get().unwrap().0;
    node.say(Local::Settle(vec![a], SettleReason::Acked));
    assert_eq!((node.moved(), node.live()), (vec![], 1));
    node.turn([Input::Transferred(QUEUE, Epoch(1), vec![a])]);
    node.settle_down();
    assert_eq!((node.moved(), node.live()), (moves(Reason::Acknowledged, &["a"]), 1));
    node.turn([Input::Transferred(QUEUE, Epoch(1), vec![a])]);
    node.settle_down();
    assert_eq!(node.live(), 0);
}
