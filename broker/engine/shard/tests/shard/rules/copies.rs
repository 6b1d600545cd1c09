//! Messages that a restore or a standby site copies into the queue.

use warren_message::{Annotations, Envelope, History, MessageState, Origin, RemoteQueue, Sender};
use warren_queue::FORMAT_4;
use warren_replication::saved_state::SavedState;
use warren_shard::standby::Update;
use warren_types::SessionKind;

use super::*;

const SOURCE: RemoteQueue = RemoteQueue { cluster: 8, name: 9, queue: 3 };

fn rules() -> Rules {
    Rules { cluster_version: FORMAT_4, ..Rules::default() }
}

fn message(body: &'static str) -> Message {
    Message { body: body.into(), properties: plain(), ..Message::default() }
}

impl Node {
    fn restore(&mut self, messages: &[(&'static str, MessageState)]) {
        let session = Session { kind: SessionKind::Restore, ..Session::new(ME, 2, 1, 0) };
        let messages = (1..).zip(messages).map(|(sequence, (body, state))| {
            let origin = Some(Origin { queue: SOURCE, sequence, floor: 1 });
            let history = Some(Box::new(History { time: 1, state: state.clone() }));
            let annotations = Annotations { sender: Sender { origin, producer: None, history }, ..Default::default() };
            (sequence, Message { envelope: Envelope { annotations, ..Envelope::default() }.encode(), ..message(body) })
        });
        assert!(!refused(&self.request(Local::Publish { session, messages: messages.collect() })));
    }

    fn follow(&mut self, bodies: &[&'static str], states: &[(u64, MessageState)]) {
        let messages = (0..).zip(bodies).map(|(offset, body)| (Offset(offset), Some(1), message(body))).collect();
        let saved = Some(SavedState { messages: states.iter().cloned().collect(), ..SavedState::default() });
        let update = Update { source: SOURCE, messages, settled: RangeSet::new(), state: None, saved };
        self.turn([Input::Follow(QUEUE, Box::new(update))]);
        self.run_until_idle();
    }

    fn set_standby(&mut self, standby: bool) {
        self.rules.standby = standby;
        self.catalog();
    }
}

fn new(bodies: [&'static str; 4]) -> [(&'static str, MessageState); 4] {
    bodies.map(|body| (body, MessageState::default()))
}

#[test]
fn a_limit_is_raised_while_restored_messages_remain_also_under_a_new_leader() {
    for limited in [Rules { max_length: Some(2), ..rules() }, Rules { max_bytes: Some(2), ..rules() }] {
        let mut node = Node::new(limited);
        node.restore(&new(["a", "b", "c", "d"]));
        node.elect();
        assert_eq!(node.ready(), 4);
        node.publish_all(&["e"]);
        assert_eq!(node.ready(), 4, "a publish displaces one message");
        node.publish_all(&["f", "g", "h"]);
        assert_eq!((node.ready(), node.body()), (2, "g".to_owned()));
    }
}

#[test]
fn a_changed_limit_applies_to_restored_messages() {
    let mut node = Node::new(Rules { max_length: Some(2), ..rules() });
    node.restore(&new(["a", "b", "c", "d"]));
    node.rules.max_length = Some(3);
    node.catalog();
    assert_eq!(node.ready(), 3);
}

#[test]
fn a_restored_dead_letter_is_transferred_or_else_delivered() {
    let rejected = [("a", MessageState { leaving: Some(0), ..MessageState::default() })];
    let mut with_exchange = Node::dead_lettering(rules());
    let mut without = Node::new(rules());
    with_exchange.restore(&rejected);
    without.restore(&rejected);
    assert_eq!((with_exchange.moved(), with_exchange.live()), (moves(Reason::Rejected, &["a"]), 0));
    assert_eq!(without.body(), "a");
}

#[test]
fn a_takeover_applies_only_the_last_state_that_the_standby_received() {
    let paused = || MessageState { count: 1, paused_until: Some(9_000), ..MessageState::default() };
    let mut node = Node::new(Rules { standby: true, ..rules() });
    node.follow(&["a", "b"], &[(0, paused())]);
    node.elect();
    node.follow(&[], &[(1, paused())]);
    node.set_standby(false);
    assert_eq!([node.body(), node.body()], ["a", "-"]);
    node.pass(8_000);
    assert_eq!(node.body(), "b");
}

#[test]
fn a_site_that_steps_down_notes_the_dead_letters_in_transit() {
    let mut node = Node::dead_lettering(rules());
    node.mover = false;
    node.publish_all(&["a"]);
    let (offset, _) = node.get().unwrap();
    node.request(Local::Settle(vec![offset], SettleReason::Rejected));
    node.set_standby(true);
    let saved = SavedState::of(node.shard.replica(QUEUE).unwrap().queue_state());
    assert_eq!(saved.messages[&offset.0].leaving, Some(0));
}

/// The mover sends a message to all its targets again while one of them is full.
#[test]
fn a_duplicate_that_its_source_sends_again_is_counted_once_and_never_stored() {
    let deduplicate = Some(DedupCache { window: 1_000, values: 9 }.into());
    let mut node = Node::new(Rules { deduplicate, ..rules() });
    let send = |node: &mut Node, sequence: u64, number_at_source: u64| {
        let origin = Some(Origin { queue: SOURCE, sequence: number_at_source, floor: 1 });
        let sender = Sender { origin, ..Sender::default() };
        let annotations = Annotations { sender, deduplication_value: Some("key".into()), ..Annotations::default() };
        let message = Message { envelope: Envelope { annotations, ..Envelope::default() }.encode(), ..message("twin") };
        node.request(Local::Publish { session: Session::new(ME, 2, 1, 0), messages: vec![(sequence, message)] });
    };
    send(&mut node, 1, 1);
    send(&mut node, 2, 2);
    send(&mut node, 3, 2);
    node.pass(2_000);
    send(&mut node, 4, 2);
    assert_eq!((node.ready(), node.discarded()), (1, vec![(Exit::Duplicate, 1)]));
}
