//! Tests the mover with a real catalog and real routes. The tests simulate the queues.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value as Wire};
use warren_catalog::{
    Addresses, Arguments, Bind, Command, DeclareExchange, DeclareQueue, ExchangeKind, Owner, State, Value,
};
use warren_convert::view::mark;
use warren_message::Message;
use warren_queue::{DeadLetter, Reason};
use warren_replication::exit::Exit;
use warren_shard::step::{Deferral, Input, Local, Obstacle, Refusal, Resumption, ToChannel, Transfer, Transfers};
use warren_types::Confirm;
use warren_types::{Boot, Epoch, Incarnation, NodeId, Offset, Process, QueueId, Session};

use super::Moves;
use super::mover::Mover;
use crate::delivery::mqtt::Subscriber;
use crate::ports::Routing;
use crate::routing::Routes;
use crate::storage::spool::Spool;

const ME: Process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
const OWNER: Owner = Owner { process: ME, connection: 1 };
const EPOCH: Epoch = Epoch(3);

struct World {
    state: State,
    routes: Arc<Routes>,
    mover: Mover,
    now: Instant,
    deferred: Vec<Deferral>,
    discarded: Vec<(Exit, u64)>,
}

/// A publish that a queue has received: queue, sequence, message.
type Published = (QueueId, u64, Message);

impl World {
    fn new() -> Self {
        let routes = Arc::new(Routes::new());
        let session = Session::new(ME, 9, 0, 0);
        let mover = Mover::new(session, Arc::clone(&routes) as _, usize::MAX);
        let mut world = Self {
            state: State::default(),
            routes,
            mover,
            now: Instant::now(),
            deferred: Vec::new(),
            discarded: Vec::new(),
        };
        world.apply(Command::Register {
            name: "a".into(),
            process: ME,
            nonce: 1,
            addresses: Addresses::default(),
            voter: true,
            damaged: Vec::new(),
        });
        world.apply(Command::PutVhost { name: "/".into() });
        world
    }

    fn apply(&mut self, command: Command) {
        let (result, changes) = self.state.apply(&command);
        result.unwrap();
        self.routes.applied(&self.state, &changes);
    }

    fn queue(&mut self, name: &str) -> QueueId {
        self.queue_with(name, Arguments::new())
    }

    fn queue_with(&mut self, name: &str, arguments: Arguments) -> QueueId {
        self.apply(Command::DeclareQueue(DeclareQueue { arguments, ..DeclareQueue::durable("/", name, OWNER) }));
        self.state.queue_named("/", name).unwrap().0
    }

    fn bind(&mut self, exchange: &str, queue: &str, key: &str) {
        self.apply(Command::Bind(Bind::queue("/", exchange, queue, key, OWNER)));
    }

    fn moves(&mut self, queue: QueueId, to: Option<DeadLetter>, transfers: Vec<Transfer>) {
        let moves = Moves { queue, dead_letter: to, transfers: Transfers::Move(EPOCH, transfers) };
        self.mover.moves(&self.state, self.now, vec![moves]);
    }

    fn answer(&mut self, answer: ToChannel) {
        self.mover.answers(&self.state, self.now, vec![(0, answer)]);
    }

    fn confirm(&mut self, queue: QueueId, sequence: u64) {
        self.answer(ToChannel::Confirmed(queue, vec![Confirm { first: sequence, last: sequence, offset: None }]));
    }

    fn take(&mut self) -> (Vec<Published>, Vec<(QueueId, Vec<u64>)>) {
        let out = self.mover.take();
        self.routes.subscribers().publish_now(out.outbox);
        let mut published = Vec::new();
        for (queue, request) in out.publishes {
            let Local::Publish { messages, .. } = request else { panic!("{request:?}") };
            published.extend(messages.into_iter().map(|(sequence, message)| (queue, sequence, message)));
        }
        let mut arrived = Vec::new();
        for (_, report) in out.reports {
            match report {
                Input::Transferred(queue, EPOCH, offsets, dropped) => {
                    self.discarded.extend(dropped.map(|exit| (exit, offsets.len() as u64)));
                    arrived.push((queue, offsets.iter().map(|o| o.0).collect()))
                }
                Input::Deferred(_, EPOCH, deferrals) => self.deferred.extend(deferrals),
                other => panic!("{other:?}"),
            }
        }
        (published, arrived)
    }

    /// The transfer as its leader retries it after the last deferral, which has only this obstacle.
    fn resumed(&mut self, transfer: Transfer, obstacle: Obstacle) -> Vec<Transfer> {
        assert_eq!(self.output(), (vec![], vec![]));
        let Deferral { offset, obstacles, progress } = self.deferred.pop().unwrap();
        assert_eq!((offset, obstacles), (transfer.offset, vec![obstacle]));
        vec![Transfer { resumption: Some(Box::new(Resumption { obstacle, progress, is_last: true })), ..transfer }]
    }

    /// The queues that have received a publish, and the messages that have arrived.
    fn output(&mut self) -> (Vec<u64>, Vec<(QueueId, Vec<u64>)>) {
        let (published, arrived) = self.take();
        (published.into_iter().map(|(queue, ..)| queue.0).collect(), arrived)
    }
}

fn to(exchange: &'static str, key: Option<&'static str>) -> DeadLetter {
    DeadLetter { exchange: exchange.into(), routing_key: key.map(Bytes::from), at_least_once: false }
}

fn dead(offset: u64, reason: Reason) -> Transfer {
    let properties = PropertiesBuilder::default().encode();
    let message = Message::bare("x".into(), "k".into(), properties, "body".into());
    Transfer { offset: Offset(offset), reason, count: 0, message, floor: None, resumption: None }
}

#[test]
fn a_message_has_arrived_when_all_its_queues_have_confirmed_it() {
    let mut world = World::new();
    let source = world.queue("source");
    let one = world.queue("one");
    let two = world.queue("two");
    world.bind("amq.fanout", "one", "");
    world.bind("amq.fanout", "two", "");
    world.moves(source, Some(to("amq.fanout", None)), vec![dead(7, Reason::Rejected), dead(8, Reason::Rejected)]);
    let (published, arrived) = world.take();
    assert!(arrived.is_empty());
    let places: Vec<_> = published.iter().map(|(queue, sequence, _)| (*queue, *sequence)).collect();
    assert_eq!(places, [(one, 1), (one, 2), (two, 1), (two, 2)]);
    let message = &published[0].2;
    assert_eq!(
        (&message.exchange[..], &message.routing_key[..], &message.body[..]),
        (&b"amq.fanout"[..], &b"k"[..], &b"body"[..])
    );
    assert!(Properties::parse(&message.properties).unwrap().headers().unwrap().get("x-death").is_some());

    world.answer(ToChannel::Confirmed(one, vec![Confirm { first: 1, last: 2, offset: None }]));
    assert_eq!(world.output(), (vec![], vec![]));
    world.confirm(two, 2);
    assert_eq!(world.output(), (vec![], vec![(source, vec![8])]));
    world.confirm(two, 2);
    world.confirm(two, 1);
    assert_eq!(world.output(), (vec![], vec![(source, vec![7])]));
}

#[test]
fn another_mover_gives_a_repeated_transfer_the_same_origin() {
    let origins = |floor| {
        let mut world = World::new();
        let source = world.queue("source");
        world.queue("target");
        let transfers = [7, 8].map(|offset| Transfer { floor, ..dead(offset, Reason::Rejected) });
        world.moves(source, Some(to("", Some("target"))), transfers.into());
        let published = world.take().0.into_iter();
        published.map(|(.., mut message)| message.envelope.take_sender()?.origin).collect::<Vec<_>>()
    };
    let first = origins(Some(Offset(5)));
    assert_eq!(first.iter().flatten().map(|it| (it.sequence, it.floor)).collect::<Vec<_>>(), [(8, 6), (9, 6)]);
    assert_eq!(origins(Some(Offset(5))), first);
    assert_eq!(origins(None), [None, None], "earlier releases cannot read envelopes");
}

#[test]
fn an_unroutable_transfer_completes_immediately() {
    let mut world = World::new();
    let source = world.queue("source");
    for to in [Some(to("nowhere", None)), Some(to("amq.direct", None)), Some(to("", Some("gone"))), None] {
        world.moves(source, to, vec![dead(1, Reason::Expired)]);
        assert_eq!(world.output(), (vec![], vec![(source, vec![1])]));
    }
    let unroutable = (Exit::Unroutable, 1);
    assert_eq!(world.discarded, [unroutable, unroutable, unroutable, (Exit::Expired, 1)]);
}

#[test]
fn a_direct_subscriber_receives_a_dead_letter_once_and_does_not_satisfy_at_least_once() {
    let mut world = World::new();
    let source = world.queue("source");
    let transfer = dead(1, Reason::Expired);
    let mut subscriber = Subscriber::new(world.routes.subscribers(), "/", "amq.topic", 1 << 20, Spool::default());
    subscriber.subscribe("dead/+");
    let to = to("amq.topic", Some("dead.letter"));
    world.moves(source, Some(to.clone()), vec![transfer.clone()]);
    assert_eq!((world.output(), world.discarded.len()), ((vec![], vec![(source, vec![1])]), 0));
    assert!(subscriber.take().is_some());

    let to = Some(DeadLetter { at_least_once: true, ..to });
    world.moves(source, to.clone(), vec![transfer.clone()]);
    let retry = world.resumed(transfer.clone(), Obstacle::NoRoute);
    world.moves(source, to, retry);
    world.resumed(transfer, Obstacle::NoRoute);
    assert_eq!(std::iter::from_fn(|| subscriber.take()).map(|run| run.count()).sum::<usize>(), 1);
}

#[test]
fn a_dead_letter_without_a_route_is_kept_under_at_least_once() {
    let mut world = World::new();
    let source = world.queue("source");
    let keeping = |exchange, key| Some(DeadLetter { at_least_once: true, ..to(exchange, key) });
    for to in [keeping("nowhere", None), keeping("", Some("source")), keeping("amq.fanout", None)] {
        world.moves(source, to, vec![dead(1, Reason::Expired)]);
        assert_eq!(world.output(), (vec![], vec![]));
    }
    assert_eq!((world.deferred.len(), world.discarded.len()), (3, 0));
    let late = world.queue("late");
    world.bind("amq.fanout", "late", "");
    let retry = world.resumed(dead(1, Reason::Expired), Obstacle::NoRoute);
    world.moves(source, keeping("amq.fanout", None), retry);
    world.confirm(late, 1);
    assert_eq!(world.output(), (vec![late.0], vec![(source, vec![1])]));
}

#[test]
fn a_target_that_refuses_gets_only_retries_while_the_others_get_new_messages() {
    let mut world = World::new();
    let source = world.queue("source");
    let one = world.queue("one");
    let two = world.queue("two");
    world.bind("amq.fanout", "one", "");
    world.bind("amq.fanout", "two", "");
    let to = || Some(to("amq.fanout", None));
    world.moves(source, to(), vec![dead(7, Reason::Rejected)]);
    world.take();
    world.confirm(one, 1);
    world.answer(ToChannel::Refused(two, vec![(1, 1)], Refusal::Full));
    let retry = world.resumed(dead(7, Reason::Rejected), Obstacle::Queue(two));

    world.moves(source, to(), vec![dead(8, Reason::Rejected)]);
    assert_eq!(world.output(), (vec![one.0], vec![]));
    world.confirm(one, 2);
    world.resumed(dead(8, Reason::Rejected), Obstacle::Queue(two));

    world.moves(source, to(), retry);
    world.confirm(two, 3);
    assert_eq!(world.output(), (vec![two.0], vec![(source, vec![7])]));
    let unblocked = Moves { queue: source, dead_letter: to(), transfers: Transfers::Unblocked(two) };
    world.mover.moves(&world.state, world.now, vec![unblocked]);
    world.moves(source, to(), vec![dead(9, Reason::Rejected)]);
    assert_eq!(world.output().0, [one.0, two.0]);
}

#[test]
fn a_target_that_was_unavailable_gets_its_backlog_before_new_messages() {
    let mut world = World::new();
    let source = world.queue("source");
    let target = world.queue("target");
    let to = || Some(to("", Some("target")));
    let elect = |dead, live| Command::Elect { dead, live, unwilling: Vec::new(), queues: Vec::new() };
    world.apply(elect(vec![ME], Vec::new()));
    world.moves(source, to(), vec![dead(7, Reason::Rejected)]);
    let retry = world.resumed(dead(7, Reason::Rejected), Obstacle::Queue(target));

    world.apply(elect(Vec::new(), vec![ME]));
    world.moves(source, to(), vec![dead(8, Reason::Rejected)]);
    world.resumed(dead(8, Reason::Rejected), Obstacle::Queue(target));
    world.moves(source, to(), retry);
    assert_eq!(world.output().0, [target.0]);
}

#[test]
fn a_message_that_can_never_fit_does_not_block_its_target() {
    let mut world = World::new();
    let source = world.queue("source");
    let small = world.queue_with("small", Arguments::from([("x-max-length-bytes".to_owned(), Value::I32(3))]));
    world.moves(source, Some(to("", Some("small"))), vec![dead(7, Reason::Rejected)]);
    world.take();
    world.answer(ToChannel::Refused(small, vec![(1, 1)], Refusal::Full));
    let mut transfers = world.resumed(dead(7, Reason::Rejected), Obstacle::NoRoute);
    transfers.push(dead(8, Reason::Rejected));
    world.moves(source, Some(to("", Some("small"))), transfers);
    assert_eq!(world.output().0, [small.0, small.0]);
}

#[test]
fn a_message_for_a_deleted_queue_goes_to_its_replacement_only() {
    let mut world = World::new();
    let source = world.queue("source");
    let one = world.queue("one");
    let two = world.queue("two");
    world.bind("amq.fanout", "one", "");
    world.bind("amq.fanout", "two", "");
    world.moves(source, Some(to("amq.fanout", None)), vec![dead(7, Reason::Rejected)]);
    world.take();
    world.confirm(one, 1);
    world.apply(Command::DeleteQueue { queue: two, compared: None });
    world.answer(ToChannel::Refused(two, vec![(1, 1)], Refusal::Full));
    let retry = world.resumed(dead(7, Reason::Rejected), Obstacle::Queue(two));
    world.moves(source, Some(to("amq.fanout", None)), retry.clone());
    assert_eq!(world.output(), (vec![], vec![(source, vec![7])]));
    let replacement = world.queue("two");
    world.bind("amq.fanout", "two", "");
    world.moves(source, Some(to("amq.fanout", None)), retry);
    assert_eq!((world.output().0, world.discarded), (vec![replacement.0], vec![]));
}

#[test]
fn a_former_leader_receives_no_reports() {
    let mut world = World::new();
    let source = world.queue("source");
    let one = world.queue("one");
    let over = |queue| Moves { queue, dead_letter: None, transfers: Transfers::Over };
    world.moves(source, Some(to("", Some("one"))), vec![dead(7, Reason::Rejected), dead(8, Reason::Rejected)]);
    world.take();
    world.mover.moves(&world.state, world.now, vec![over(source)]);
    world.answer(ToChannel::Refused(one, vec![(2, 2)], Refusal::Full));
    world.confirm(one, 1);
    assert_eq!((world.output(), world.deferred), ((vec![], vec![]), vec![]));
}

#[test]
fn only_rejected_messages_may_return_to_their_own_queue() {
    let mut world = World::new();
    let source = world.queue("source");
    for (reason, is_routed) in
        [(Reason::Expired, false), (Reason::MaxLength, false), (Reason::DeliveryLimit, false), (Reason::Rejected, true)]
    {
        world.moves(source, Some(to("", Some("source"))), vec![dead(1, reason)]);
        let (published, arrived) = world.output();
        assert_eq!((published.is_empty(), arrived.is_empty()), (!is_routed, is_routed), "{reason:?}");
    }
    assert_eq!(world.discarded, [(Exit::Cycle, 1); 3]);
}

#[test]
fn cc_keys_route_dead_letters_unless_the_queue_sets_a_routing_key() {
    let mut world = World::new();
    let source = world.queue("source");
    let k = world.queue("k");
    let other = world.queue("other");
    let cc = FieldTable::from([("CC", Wire::Array([Wire::from("other")].into_iter().collect()))]);
    let properties = PropertiesBuilder { headers: Some(cc), ..PropertiesBuilder::default() }.encode();
    let mut transfer = dead(1, Reason::Rejected);
    transfer.message.properties = properties;
    world.moves(source, Some(to("", None)), vec![transfer.clone()]);
    assert_eq!(world.output().0, [k.0, other.0]);
    world.moves(source, Some(to("", Some("k"))), vec![transfer]);
    assert_eq!(world.output().0, [k.0]);
}

#[test]
fn a_due_message_is_routed_by_its_exchange_and_not_delayed_again() {
    let mut world = World::new();
    let queue = world.queue("q");
    world.apply(Command::DeclareExchange(DeclareExchange {
        arguments: Arguments::from([("x-delayed-type".to_owned(), Value::text("direct"))]),
        ..DeclareExchange::durable("/", "later", ExchangeKind::Delayed, OWNER)
    }));
    world.bind("later", "q", "k");
    let room = world.state.exchange("/", "later").unwrap().hidden_queue.unwrap();
    let headers = FieldTable::from([("x-delay", Wire::from(50))]);
    let mut transfer = dead(1, Reason::Due);
    transfer.message.properties = PropertiesBuilder { headers: Some(headers), ..PropertiesBuilder::default() }.encode();
    world.moves(room, None, vec![transfer]);
    let (published, _) = world.take();
    let [(to, sequence, message)] = &published[..] else { panic!("{published:?}") };
    assert_eq!((*to, &message.exchange[..], &message.routing_key[..]), (queue, &b"x"[..], &b"k"[..]));
    let headers = Properties::parse(&message.properties).unwrap().headers().unwrap();
    assert_eq!(headers, FieldTable::from([("x-delay", Wire::from(-50))]));
    let sequence = *sequence;
    world.confirm(queue, sequence);
    assert_eq!(world.output().1, [(room, vec![1])]);
}

/// A message whose publisher has requested notifications.
fn watched(offset: u64, reason: Reason) -> Transfer {
    let headers = FieldTable::from([("x-notify", Wire::from("notices")), ("x-check-after", Wire::from(5))]);
    let properties =
        PropertiesBuilder { headers: Some(headers), message_id: Some("m".into()), ..PropertiesBuilder::default() };
    let mut transfer = dead(offset, reason);
    transfer.message.properties = mark::set(&properties.encode());
    transfer
}

#[test]
fn a_publisher_is_notified_of_the_outcome() {
    let mut world = World::new();
    let source = world.queue("source");
    world.moves(source, None, vec![watched(1, Reason::Acknowledged)]);
    assert_eq!(world.output(), (vec![], vec![(source, vec![1])]), "the notification queue does not exist");
    let notices = world.queue("notices");
    for (reason, outcome) in [
        (Reason::Acknowledged, "acknowledged"),
        (Reason::Rejected, "rejected"),
        (Reason::Expired, "expired"),
        (Reason::MaxLength, "dropped"),
        (Reason::DeliveryLimit, "dropped"),
        (Reason::Purged, "purged"),
        (Reason::Waiting, "waiting"),
    ] {
        world.moves(source, None, vec![watched(7, reason)]);
        let (published, arrived) = world.take();
        let [(to, sequence, notice)] = &published[..] else { panic!("{published:?}") };
        assert_eq!((*to, notice.body.len(), arrived.len()), (notices, 0, 0));
        let properties = Properties::parse(&notice.properties).unwrap();
        assert_eq!((properties.kind().unwrap(), properties.correlation_id().unwrap()), ("outcome".into(), "m".into()));
        assert!(properties.is_persistent());
        let headers = FieldTable::from([
            ("x-outcome", Wire::from(outcome)),
            ("x-queue", Wire::from("source")),
            ("x-exchange", Wire::from("x")),
            ("x-routing-key", Wire::from("k")),
        ]);
        assert_eq!(properties.headers(), Some(headers));
        world.confirm(notices, *sequence);
        assert_eq!(world.output(), (vec![], vec![(source, vec![7])]));
    }
}

#[test]
fn the_notification_follows_the_dead_letter_and_is_not_requested_again() {
    let mut world = World::new();
    let source = world.queue("source");
    let parking = world.queue("parking");
    let notices = world.queue("notices");
    let to = || Some(to("", Some("parking")));
    world.moves(source, to(), vec![watched(7, Reason::Rejected)]);
    let (published, _) = world.take();
    let [(place, 1, letter)] = &published[..] else { panic!("{published:?}") };
    let headers = Properties::parse(&letter.properties).unwrap().headers().unwrap();
    assert_eq!((*place, mark::is_set(&letter.properties), headers.get("x-notify")), (parking, false, None));
    world.confirm(parking, 1);
    assert_eq!(world.output(), (vec![notices.0], vec![]));
    // A refused notification is retried without repeating the dead letter.
    world.answer(ToChannel::Refused(notices, vec![(2, 2)], Refusal::Full));
    let retry = world.resumed(watched(7, Reason::Rejected), Obstacle::Queue(notices));
    world.moves(source, to(), retry);
    assert_eq!(world.output(), (vec![notices.0], vec![]));
    world.confirm(notices, 3);
    assert_eq!(world.output(), (vec![], vec![(source, vec![7])]));
    let unblocked = Moves { queue: source, dead_letter: to(), transfers: Transfers::Unblocked(notices) };
    world.mover.moves(&world.state, world.now, vec![unblocked]);
    // An acknowledged message is not dead-lettered.
    world.moves(source, to(), vec![watched(8, Reason::Acknowledged)]);
    assert_eq!(world.output(), (vec![notices.0], vec![]));
}
