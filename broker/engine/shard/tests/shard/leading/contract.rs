//! The parts of the shard's contract that AMQP 0-9-1 does not use: other message formats, batches, offsets in
//! confirms, credit, named producers and stored positions.

use std::sync::Arc;

use bytes::Bytes;
use warren_message::{Annotations, Envelope, Format, Message, Origin, Producer, RemoteQueue, Sender};
use warren_queue::{FORMAT_3, FORMAT_4, Kind, Rules};
use warren_queue_messages::{ConsumerSpec, Expected, Flow, NamedAnswer, NamedRequest, ReadFrom, Reading};
use warren_replication::message::SettleReason;
use warren_replication::positions::{Author, Role};
use warren_shard::step::{Input, Local, QueueInfo, ToChannel};
use warren_types::{Confirm, Offset, Session};

use super::node::{CHANNEL, ME, Node, QUEUE, elected, key};

const QUEUE_AND_STREAM: [Kind; 2] = [Kind::Queue, Kind::stream(None)];

struct Client {
    node: Node,
    rules: Arc<Rules>,
    epoch: u64,
    sessions: u32,
}

impl Client {
    fn new(kind: Kind) -> Self {
        let rules = Arc::new(Rules { kind, cluster_version: FORMAT_3, ..Rules::default() });
        let mut client = Self { node: Node::new(), rules, epoch: 1, sessions: 0 };
        client.fail_over();
        client
    }

    /// Starts a new epoch, whose leader has only the log and the claims.
    fn fail_over(&mut self) -> Vec<ToChannel> {
        self.epoch += 1;
        let Input::Queue(info) = elected(self.epoch) else { panic!("no assignment") };
        let info = QueueInfo { rules: Arc::clone(&self.rules), auto_delete: false, ..info };
        [self.node.turn([Input::Queue(info)]), self.node.sync()].concat()
    }

    fn request(&mut self, request: Local) -> Vec<ToChannel> {
        [self.node.request([request]), self.node.sync()].concat()
    }

    /// A publish in a new session, as after a reconnect.
    fn publishing(&mut self, envelopes: &[Envelope]) -> Local {
        self.sessions += 1;
        let mut next = 1;
        let messages = envelopes.iter().map(|envelope| {
            let message = Message { envelope: envelope.encode(), body: "body".into(), ..Message::default() };
            next += message.span();
            (next - message.span(), message)
        });
        Local::Publish { session: Session::new(ME, 9, 1, self.sessions), messages: messages.collect() }
    }

    /// Publishes one message, and returns its offset as confirmed, or `Err` if it is refused.
    fn publish(&mut self, envelope: Envelope) -> Result<Option<u64>, ()> {
        let publish = self.publishing(&[envelope]);
        let answers = self.request(publish).into_iter().find_map(|event| match event {
            ToChannel::Confirmed(_, confirms) => Some(Ok(confirms[0].offset.map(|offset| offset.0))),
            ToChannel::Refused(..) => Some(Err(())),
            _ => None,
        });
        answers.expect("an answer")
    }

    fn consume(&mut self, from: u64, credit: Option<u32>) -> Vec<ToChannel> {
        let reading = Reading { from: ReadFrom::Offset(Offset(from)), unacked: 0, filter: None, subscriber: None };
        let reading = (self.rules.kind != Kind::Queue).then_some(reading);
        let flow = credit.map(|credit| Flow { credit, ..Flow::default() });
        let spec = ConsumerSpec { reading, flow, ..ConsumerSpec::new(key(1)) };
        self.request(Local::Consume { spec: Box::new(spec), cancel_on_failover: false })
    }

    fn flow(&mut self, credit: u32, drain: bool) -> Vec<ToChannel> {
        self.request(Local::Flow { consumer: key(1), credit, unused: 0, drain })
    }

    fn ask(&mut self, named: NamedRequest) -> NamedAnswer {
        let (connection, channel) = CHANNEL;
        let early = self.node.request([Local::Named { connection, channel, request: 7, named: Box::new(named) }]);
        match (&early[..], &self.node.sync()[..]) {
            ([], [ToChannel::Named { request: 7, answer }]) => answer.clone(),
            other => panic!("an answer must wait for its commit: {other:?}"),
        }
    }
}

fn delivered(events: &[ToChannel]) -> Vec<(Offset, Message)> {
    let messages = events.iter().flat_map(|event| match event {
        ToChannel::Deliver { offset, message, .. } => vec![(*offset, message.clone())],
        ToChannel::Read { messages, .. } => messages.clone(),
        _ => Vec::new(),
    });
    messages.collect()
}

fn offsets(events: &[ToChannel]) -> Vec<u64> {
    delivered(events).into_iter().map(|(offset, _)| offset.0).collect()
}

fn sent_by(sender: Sender) -> Envelope {
    Envelope { annotations: Annotations { sender, ..Annotations::default() }, ..Envelope::default() }
}

fn produced(epoch: u64, sequence: u64) -> Envelope {
    sent_by(Sender {
        producer: Some(Producer { name: "p".into(), epoch, sequence, allows_gaps: false }),
        ..Sender::default()
    })
}

fn store(name: &str, expected: Expected, offset: Option<u64>) -> NamedRequest {
    let position = offset.map(|offset| (Offset(offset), "m".into()));
    NamedRequest::StorePosition { name: name.to_owned().into(), expected, position }
}

fn batch(messages: u32) -> Envelope {
    Envelope { format: Format(9), batch: Some(messages), ..Envelope::default() }
}

#[test]
fn a_message_of_another_format_arrives_unchanged_and_its_envelope_applies() {
    let mut client = Client::new(Kind::Queue);
    let message = |ttl| Message {
        envelope: Envelope { format: Format(9), ttl, ..Envelope::default() }.encode(),
        ..Message::bare("x".into(), vec![b'k'; 65_535].into(), vec![0xff; 7].into(), "body".into())
    };
    let messages = vec![(1, message(Some(50))), (2, message(None))];
    client.request(Local::Publish { session: Session::new(ME, 9, 1, 0), messages });
    client.fail_over();
    client.node.wait(200_000);
    assert_eq!(delivered(&client.consume(0, None)), [(Offset(1), message(None))]);
}

#[test]
fn entries_have_the_layout_of_earlier_releases_until_all_nodes_read_format_3() {
    let layout = |node: &Node| node.log.last().unwrap()[4];
    let mut node = Node::new();
    node.publish(&[b"a"]);
    assert_eq!(layout(&node), 2);
    assert_eq!(node.shard.replica(QUEUE).unwrap().queue_state().notes(), None);
    let mut client = Client { node, ..Client::new(Kind::Queue) };
    client.fail_over();
    assert_eq!(client.publish(Envelope::default()), Ok(Some(1)));
    assert_eq!(layout(&client.node), 4);
    assert_eq!(offsets(&client.consume(0, None)), [0, 1]);
}

#[test]
fn a_batch_occupies_its_offsets_in_a_stream_and_is_read_whole() {
    let mut client = Client::new(Kind::stream(None));
    let publish = client.publishing(&[batch(10), Envelope::default(), batch(5)]);
    let confirm = Confirm { first: 1, last: 16, offset: Some(Offset(0)) };
    assert_eq!(client.request(publish), [ToChannel::Confirmed(QUEUE, vec![confirm])]);
    assert_eq!(client.publish(batch(2)), Ok(Some(16)));
    assert_eq!((client.node.status().ready, client.node.status().totals.published), (18, 18));
    client.fail_over();
    assert_eq!(offsets(&client.consume(13, None)), [11, 16]);
    assert_eq!(Client::new(Kind::Queue).publish(batch(2)), Err(()));
}

#[test]
fn credit_limits_deliveries_across_acknowledgements_and_failovers() {
    for kind in QUEUE_AND_STREAM {
        let mut client = Client::new(kind);
        assert_eq!(offsets(&client.consume(0, Some(3))), []);
        let publish = client.publishing(&vec![Envelope::default(); 2]);
        assert_eq!(offsets(&client.request(publish)), [0, 1]);
        let ack = match kind {
            Kind::Queue => Local::Settle(vec![Offset(0), Offset(1)], SettleReason::Acked),
            _ => Local::Acknowledged(key(1), 2),
        };
        client.request(ack);
        client.fail_over();
        let publish = client.publishing(&vec![Envelope::default(); 6]);
        assert_eq!(offsets(&client.request(publish)), [2], "{kind:?}: one credit was left");
        assert_eq!(offsets(&client.flow(2, false)), [3, 4]);
        assert_eq!(offsets(&client.fail_over()), []);
    }
}

#[test]
fn deliveries_that_the_channel_has_not_seen_count_against_new_credit() {
    let mut client = Client::new(Kind::Queue);
    client.consume(0, Some(3));
    let publish = client.publishing(&vec![Envelope::default(); 9]);
    assert_eq!(offsets(&client.request(publish)), [0, 1, 2]);
    let flow = Local::Flow { consumer: key(1), credit: 3, unused: 2, drain: false };
    assert_eq!(offsets(&client.request(flow)), [3]);
}

#[test]
fn a_drain_delivers_what_is_there_and_ends_the_credit() {
    for kind in QUEUE_AND_STREAM {
        let mut client = Client::new(kind);
        let publish = client.publishing(&vec![Envelope::default(); 3]);
        client.request(publish);
        client.consume(0, Some(0));
        for (credit, expected) in [(1, &[0][..]), (10, &[1, 2]), (10, &[])] {
            let events = client.flow(credit, true);
            assert_eq!((&offsets(&events)[..], events.last()), (expected, Some(&ToChannel::Drained { consumer: 1 })));
        }
        let publish = client.publishing(&[Envelope::default()]);
        assert_eq!(offsets(&[client.request(publish), client.fail_over()].concat()), [], "{kind:?}");
    }
}

#[test]
fn a_named_producer_outlives_its_session_and_its_leader() {
    for kind in QUEUE_AND_STREAM {
        let mut client = Client::new(kind);
        assert_eq!(client.ask(NamedRequest::Producers(None)), NamedAnswer::Producers(Vec::new()));
        assert_eq!(client.publish(Envelope::default()), Ok(Some(0)));
        assert_eq!(client.publish(produced(1, 0)), Ok(Some(1)));
        // The next leader inherits this one uncommitted, and its entry node repeats it.
        let uncommitted = client.publishing(&[produced(1, 1)]);
        client.node.request([uncommitted]);
        let confirm = Confirm { first: 1, last: 1, offset: Some(Offset(2)) };
        assert_eq!(client.fail_over(), [ToChannel::Confirmed(QUEUE, vec![confirm])]);
        assert_eq!(client.publish(produced(1, 1)), Ok(Some(2)), "a repeat gets its original offset");
        assert_eq!(client.publish(produced(1, 3)), Err(()), "a gap");
        assert_eq!(client.publish(produced(2, 0)), Ok(Some(3)));
        client.fail_over();
        assert_eq!(client.publish(produced(1, 2)), Err(()), "a fenced epoch");
        let NamedAnswer::Producers(found) = client.ask(NamedRequest::Producers(Some("p".into()))) else { panic!() };
        assert_eq!((found[0].epoch, found[0].last_sequence), (2, Some(0)));
        assert_eq!((client.node.status().ready, client.node.status().totals.published), (4, 4));
    }
}

#[test]
fn an_unlogged_lookup_waits_only_for_earlier_requests() {
    let mut client = Client::new(Kind::stream(None));
    let (connection, channel) = CHANNEL;
    let named = |request, named| Local::Named { connection, channel, request, named: Box::new(named) };
    let lookup = || named(2, NamedRequest::Unlogged(Box::new(NamedRequest::Position("g".into()))));
    let has_position = |event: &ToChannel| matches!(event, ToChannel::Named { request: 2, answer: NamedAnswer::Positions(found) } if found.len() == 1);
    assert_eq!(client.node.request([named(1, store("g", Expected::Any, Some(5))), lookup()]), []);
    assert!(has_position(&client.node.sync()[1]));
    assert!(has_position(&client.node.request([lookup()])[0]));

    // A new leader must commit the inherited log first.
    let Input::Queue(info) = elected(client.epoch + 1) else { panic!("no assignment") };
    client.node.turn([Input::Queue(QueueInfo { rules: Arc::clone(&client.rules), auto_delete: false, ..info })]);
    assert_eq!(client.node.request([lookup()]), []);
    assert!(client.node.sync().iter().any(has_position));
}

#[test]
fn a_stored_position_outlives_its_leader_and_takes_no_offset() {
    for kind in QUEUE_AND_STREAM {
        let mut client = Client::new(kind);
        assert_eq!(client.ask(store("group", Expected::Any, Some(41))), NamedAnswer::Stored);
        assert_eq!(client.ask(store("other", Expected::Any, Some(1))), NamedAnswer::Stored);
        client.fail_over();
        let NamedAnswer::Positions(found) = client.ask(NamedRequest::Positions("gr".into())) else { panic!() };
        assert_eq!(found.iter().map(|(_, it)| (it.offset.0, &it.metadata[..])).collect::<Vec<_>>(), [(41, &b"m"[..])]);
        assert_eq!(client.ask(store("group", Expected::Any, None)), NamedAnswer::Stored);
        assert_eq!(client.ask(NamedRequest::Position("group".into())), NamedAnswer::Positions(Vec::new()));
        assert_eq!(client.ask(store(&"n".repeat(513), Expected::Any, Some(1))), NamedAnswer::LimitReached);
        assert_eq!(client.publish(Envelope::default()), Ok(Some(0)));
    }
}

impl Client {
    fn with_authors(max_bytes: Option<u64>) -> Self {
        let mut client = Self::new(Kind::stream(None));
        client.rules = Arc::new(Rules { cluster_version: FORMAT_4, max_bytes, ..Rules::clone(&client.rules) });
        client.fail_over();
        client
    }

    /// Sends requests in one turn, and counts the positions that are stored.
    fn store_all(&mut self, requests: impl Iterator<Item = NamedRequest>) -> usize {
        let (connection, channel) = CHANNEL;
        let local = |(request, named)| Local::Named { connection, channel, request, named: Box::new(named) };
        let events = [self.node.request((100..).zip(requests).map(local)), self.node.sync()].concat();
        events.iter().filter(|event| matches!(event, ToChannel::Named { answer: NamedAnswer::Stored, .. })).count()
    }
}

fn store_as(name: &str, (user, role): (&str, Role), expected: Expected, offset: Option<u64>) -> NamedRequest {
    let position = offset.map(|offset| (Offset(offset), Bytes::new()));
    NamedRequest::StorePositionAs {
        name: name.to_owned().into(),
        expected,
        position,
        author: Author::named(user, role),
    }
}

#[test]
fn a_reader_can_neither_change_nor_preset_the_position_of_a_group() {
    let reader = ("eve", Role::Reader);
    let group = ("bob", Role::Group);
    let operator = ("root", Role::Permitted);
    let mut client = Client::with_authors(None);
    assert_eq!(client.ask(store_as("g", reader, Expected::Any, Some(999))), NamedAnswer::Stored);
    assert_eq!(client.ask(NamedRequest::GroupPosition("g".into())), NamedAnswer::Positions(Vec::new()));
    assert_eq!(client.ask(store_as("g", group, Expected::Absent, Some(1))), NamedAnswer::Stored);
    assert_eq!(client.ask(store_as("g", operator, Expected::Any, Some(2))), NamedAnswer::Stored);
    client.fail_over();
    for offset in [Some(999), None] {
        assert_eq!(client.ask(store_as("g", reader, Expected::Any, offset)), NamedAnswer::Protected);
    }
    assert_eq!(client.ask(store_as("g", group, Expected::Offset(Offset(2)), None)), NamedAnswer::Stored);
}

#[test]
fn a_user_takes_only_half_of_the_names() {
    let mut client = Client::with_authors(None);
    let name = |nth: u32| store_as(&nth.to_string(), ("eve", Role::Reader), Expected::Any, Some(0));
    let stored: usize = (0..70).map(|turn| client.store_all((turn * 1_000..(turn + 1) * 1_000).map(name))).sum();
    assert_eq!(stored, 65_536);
    assert_eq!(client.ask(store_as("other", ("bob", Role::Reader), Expected::Any, Some(0))), NamedAnswer::Stored);
    assert_eq!(client.ask(name(0)), NamedAnswer::Stored);
}

#[test]
fn positions_do_not_count_against_the_size_of_a_stream() {
    let mut client = Client::with_authors(Some(10_000));
    client.publish(Envelope::default()).unwrap();
    let before = client.node.status().bytes;
    for offset in 0..200 {
        client.ask(store_as(&"n".repeat(250), ("eve", Role::Reader), Expected::Any, Some(offset)));
        client.ask(NamedRequest::Bounds);
    }
    assert_eq!(client.node.status().bytes, before);
}

/// This is how the mover repeats a dead letter after a failover of its source.
#[test]
fn a_message_with_a_known_origin_is_neither_stored_nor_counted() {
    let mut client = Client::new(Kind::Queue);
    let origin = |sequence| Some(Origin { queue: RemoteQueue::session(5), sequence, floor: 1 });
    let moved = |sequence| sent_by(Sender { origin: origin(sequence), ..Sender::default() });
    assert_eq!([9, 4, 9].map(|sequence| client.publish(moved(sequence))), [Ok(Some(0)), Ok(Some(1)), Ok(None)]);
    assert_eq!(client.node.status().totals.published, 2);
    assert!(delivered(&client.consume(0, None)).iter().all(|(_, it)| it.envelope == Envelope::default().encode()));
}
