//! Delayed messages on a leader with one replica: retry delays, and a delay queue whose messages are cancelled and
//! moved by schedule commands.

use std::collections::BTreeMap;

use proptest::prelude::*;
use warren_queue::{Capability, Retry};
use warren_queue_messages::{QueueMessage, ToLeader};

use super::*;
use crate::PEER;

const SESSION: Session = Session::new(ME, 1, 1, 0);

impl Node {
    fn delay_queue() -> Self {
        Self::new(Rules {
            kind: Kind::Delayed,
            cluster_version: Capability::ScheduleCommands.since(),
            ..Rules::default()
        })
    }

    /// Publishes messages together; each has an id and headers.
    fn publish_batch(&mut self, messages: &[(&str, &str, FieldTable)]) -> Vec<ToChannel> {
        let messages = messages.iter().map(|(id, body, headers)| {
            self.published += 1;
            let message_id = (!id.is_empty()).then(|| (*id).to_owned().into());
            let properties = PropertiesBuilder { message_id, headers: Some(headers.clone()), ..Default::default() };
            let exchange = "later".into();
            let body = (*body).to_owned().into();
            (self.published, Message { exchange, body, properties: properties.encode(), ..Message::default() })
        });
        let messages = messages.collect();
        self.request(Local::Publish { session: SESSION, messages })
    }

    /// Publishes a schedule command. Returns whether it found a message.
    fn command(&mut self, id: &str, headers: FieldTable) -> bool {
        let replies = self.publish_batch(&[(id, "", headers)]);
        let answer = (self.published, self.published);
        match &replies[..] {
            [ToChannel::Confirmed(QUEUE, confirms)] if confirms.iter().map(|confirm| confirm.range()).eq([answer]) => {
                true
            }
            [ToChannel::Missed(QUEUE, ranges)] if ranges == &[answer] => false,
            other => panic!("{other:?}"),
        }
    }

    fn moved_bodies(&mut self) -> Vec<String> {
        self.moved().into_iter().map(|(_, body)| body).collect()
    }

    /// When messages are due, relative to now, in the order in which they are.
    fn scheduled(&self) -> Vec<u64> {
        let all = self.shard.scheduled(QUEUE, (0, 0), 100).unwrap();
        all.into_iter().map(|message| message.due - self.wall()).collect()
    }
}

fn delay(millis: i64) -> FieldTable {
    [("x-delay", Value::I64(millis))].into()
}

fn cancel() -> FieldTable {
    [("x-scheduled", Value::from("cancel"))].into()
}

fn move_by(millis: i64) -> FieldTable {
    [("x-scheduled", Value::from("move")), ("x-delay", Value::I64(millis))].into()
}

#[test]
fn the_retry_delay_grows_and_the_message_keeps_its_position() {
    let retry = Some(Retry { min: 1_000, max: None, multiplier: Some(2) });
    let dead_letter = Some(DeadLetter { exchange: "dlx".into(), routing_key: None, at_least_once: false });
    let mut node = Node::new(Rules { retry, dead_letter, delivery_limit: Some(2), ..Rules::default() });
    node.publish_batch(&[("", "a", FieldTable::default()), ("", "b", FieldTable::default())]);
    for pause in [1_000, 2_000] {
        let (a, body) = node.get().unwrap();
        assert_eq!(body, "a");
        node.request(Local::Return(vec![a]));
        node.pass(pause - 100);
        let (b, body) = node.get().unwrap();
        assert_eq!((body.as_str(), node.get()), ("b", None));
        node.request(Local::GiveBack(vec![b]));
        node.pass(200);
    }
    let (a, _) = node.get().unwrap();
    node.request(Local::Return(vec![a]));
    assert_eq!(node.moved_bodies(), ["a"], "it was returned too often");
    assert_eq!(node.get().unwrap().1, "b", "a message that the broker returns is not delayed");
}

#[test]
fn the_next_leader_delivers_messages_in_a_retry_delay() {
    let retry = Some(Retry { min: 3_600_000, max: None, multiplier: None });
    let mut node = Node::new(Rules { retry, ..Rules::default() });
    node.publish_batch(&[("", "a", FieldTable::default())]);
    let (a, _) = node.get().unwrap();
    node.request(Local::Return(vec![a]));
    node.pass(1_000);
    assert_eq!((node.get(), node.live()), (None, 1));
    node.elect();
    assert_eq!(node.get().unwrap().1, "a");
}

#[test]
fn schedule_commands_survive_failovers() {
    let mut node = Node::delay_queue();
    node.publish_batch(&[("a", "a", delay(1_000)), ("b", "b", delay(1_000)), ("c", "c", delay(5_000))]);
    assert!(node.command("a", cancel()) && node.command("b", move_by(3_000)) && node.command("c", move_by(500)));
    assert!(!node.command("a", cancel()) && !node.command("nobody", move_by(1)));
    for _ in 0..2 {
        assert_eq!(node.scheduled(), [500, 3_000]);
        node.elect();
    }
    assert!(node.command("b", move_by(2_000)));
    node.pass(1_900);
    assert_eq!(node.moved_bodies(), ["c"]);
    node.elect();
    node.pass(200);
    assert_eq!(node.moved_bodies(), ["b"]);
    assert_eq!((node.live(), node.scheduled()), (0, vec![]), "no command is left");
    assert!(!node.command("b", cancel()), "it was delivered");
}

#[test]
fn a_schedule_command_applies_in_the_publish_order_of_its_channel() {
    let mut node = Node::delay_queue();
    let replies = node.publish_batch(&[
        ("a", "first", delay(500)),
        ("a", "", cancel()),
        ("a", "second", delay(500)),
        ("b", "", cancel()),
        ("b", "third", delay(500)),
        ("b", "", move_by(100)),
    ]);
    let missed = replies.iter().any(|event| *event == ToChannel::Missed(QUEUE, vec![(4, 4)]));
    assert!(missed, "{replies:?}");
    node.pass(1_000);
    assert_eq!(node.moved_bodies(), ["third", "second"]);
    assert_eq!(node.live(), 0);
}

/// A repeated command must not apply to a message that has arrived since.
#[test]
fn a_repeated_schedule_command_applies_once() {
    let mut node = Node::delay_queue();
    node.turn([Input::Registered(PEER.node, PEER.boot), Input::Live([ME, PEER].into()), Input::LinkUp(PEER)]);
    let command = |node: &mut Node, ends_session: bool| {
        let properties =
            PropertiesBuilder { message_id: Some("a".into()), headers: Some(cancel()), ..Default::default() };
        let message = Message { exchange: "later".into(), properties: properties.encode(), ..Message::default() };
        let session = Session { process: PEER, ..SESSION };
        let publish = ToLeader::Publish { session, floor: 1, prev: 0, messages: vec![(1, message)] };
        let mut messages = vec![(QUEUE, QueueMessage::ToLeader(Epoch(node.epoch), publish))];
        if ends_session {
            messages.push((QUEUE, QueueMessage::ToLeader(Epoch(node.epoch), ToLeader::EndSession { session })));
        }
        node.turn([Input::Peer { from: PEER, messages }]);
        node.run_until_idle();
    };
    node.publish_batch(&[("a", "old", delay(500))]);
    command(&mut node, false);
    assert_eq!(node.scheduled(), []);
    node.publish_batch(&[("a", "new", delay(500))]);
    command(&mut node, false);
    command(&mut node, true);
    node.pass(1_000);
    assert_eq!(node.moved_bodies(), ["new"]);
}

#[derive(Clone, Debug)]
enum Step {
    Publish(u8, u16),
    Cancel(u8),
    Move(u8, u16),
    Pass(u16),
    Elect,
}

fn step() -> impl Strategy<Value = Step> {
    let id = || 0u8..4;
    let delay = || 1u16..2_000;
    prop_oneof![
        4 => (id(), delay()).prop_map(|(id, delay)| Step::Publish(id, delay)),
        2 => id().prop_map(Step::Cancel),
        4 => (id(), delay()).prop_map(|(id, delay)| Step::Move(id, delay)),
        3 => (1u16..700).prop_map(Step::Pass),
        2 => Just(Step::Elect),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// With any commands and failovers, each message is transferred once and not before its time, unless it was
    /// cancelled.
    #[test]
    fn no_schedule_command_loses_or_duplicates_a_message(steps in prop::collection::vec(step(), 1..40)) {
        let mut node = Node::delay_queue();
        // The waiting messages: body, ID and due time.
        let mut waits: BTreeMap<String, (u8, u64)> = BTreeMap::new();
        for (nth, step) in steps.into_iter().chain([Step::Pass(3_000)]).enumerate() {
            match step {
                Step::Publish(id, pause) => {
                    let body = format!("{id}-{nth}");
                    node.publish_batch(&[(&format!("m{id}"), &body, delay(pause.into()))]);
                    waits.insert(body, (id, node.wall() + u64::from(pause)));
                }
                Step::Cancel(id) => {
                    let found = node.command(&format!("m{id}"), cancel());
                    prop_assert_eq!(found, waits.values().any(|(of, _)| *of == id));
                    waits.retain(|_, (of, _)| *of != id);
                }
                Step::Move(id, pause) => {
                    let found = node.command(&format!("m{id}"), move_by(pause.into()));
                    prop_assert_eq!(found, waits.values().any(|(of, _)| *of == id));
                    let due = node.wall() + u64::from(pause);
                    waits.values_mut().filter(|(of, _)| *of == id).for_each(|(_, old)| *old = due);
                }
                Step::Pass(millis) => node.pass(millis.into()),
                Step::Elect => node.elect(),
            }
            for Moved { reason, body, at, .. } in std::mem::take(&mut node.moved) {
                let due = waits.remove(&body).map(|(_, due)| due);
                prop_assert!(due.is_some_and(|due| due <= at), "{body} moved at {at}, and was due at {due:?}");
                prop_assert_eq!(reason, Reason::Due);
            }
            let late: Vec<_> = waits.iter().filter(|(_, (_, due))| *due + 60 < node.wall()).collect();
            prop_assert!(late.is_empty(), "late at {}: {:?}", node.wall(), late);
            let expected: Vec<u64> = {
                let mut due: Vec<u64> = waits.values().map(|(_, due)| due - node.wall()).collect();
                due.sort_unstable();
                due
            };
            prop_assert_eq!(node.scheduled(), expected);
        }
        prop_assert!(waits.is_empty());
        prop_assert_eq!(node.live(), 0, "commands are left");
    }
}
