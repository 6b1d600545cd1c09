//! Runs the state machine against a simulated queue, and compares the outcomes with the application's decisions.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use warren_amqp::ShortStr;

use super::*;

const INTERVAL: Duration = Duration::from_secs(20);
const CHECKS: u32 = 3;

/// A message in the queue, from an application.
#[derive(Clone, Copy, Debug)]
enum Sent {
    Prepared(u8),
    Decision(u8, Decision),
}

/// The application's decision for a message, if it ever makes one.
type Intent = Option<Decision>;

/// A queue, its coordinator, and the messages that the coordinator has published.
struct World {
    now: Instant,
    next: u64,
    /// Ready messages, by offset.
    ready: BTreeMap<u64, Sent>,
    /// Delivered messages, by delivery tag.
    unacked: BTreeMap<u64, (u64, Sent)>,
    /// The messages of a failed coordinator, with the time at which the broker requeues them.
    late: Vec<(Instant, u64, Sent)>,
    last_tag: u64,
    undecided: Undecided,
    in_flight: Vec<Ticket>,
    capacity: Capacity,
    restarts: usize,
    published: BTreeMap<u8, usize>,
    held: BTreeMap<u8, usize>,
    check_backs: BTreeMap<u8, Vec<u32>>,
}

fn id(id: u8) -> Message {
    let identity = Identity { message_id: vec![id].into(), attempt: Bytes::new() };
    Message { id: identity, key: ShortStr::EMPTY, properties: Bytes::new(), body: vec![id; 10].into() }
}

impl World {
    fn new(capacity: Capacity) -> Self {
        let now = Instant::now();
        let undecided = Undecided::new(settings(), capacity, now);
        Self {
            now,
            next: 0,
            ready: BTreeMap::new(),
            unacked: BTreeMap::new(),
            late: Vec::new(),
            last_tag: 0,
            undecided,
            in_flight: Vec::new(),
            capacity,
            restarts: 0,
            published: BTreeMap::new(),
            held: BTreeMap::new(),
            check_backs: BTreeMap::new(),
        }
    }

    fn send(&mut self, sent: Sent) {
        self.ready.insert(self.next, sent);
        self.next += 1;
    }

    /// Delivers up to `count` messages.
    fn read(&mut self, count: usize) {
        let now = self.now;
        let back: Vec<_> = self.late.extract_if(.., |(time, ..)| *time <= now).collect();
        self.ready.extend(back.into_iter().map(|(_, offset, sent)| (offset, sent)));
        for _ in 0..count {
            let Some((offset, sent)) = self.ready.pop_first() else { break };
            self.last_tag += 1;
            let tag = self.last_tag;
            self.unacked.insert(tag, (offset, sent));
            match sent {
                Sent::Prepared(key) => self.undecided.on_prepared(tag, id(key), now),
                Sent::Decision(key, decision) => self.undecided.on_decision(tag, &id(key).id, decision),
            }
        }
        if self.ready.is_empty() {
            self.undecided.read_up_to(now);
        }
    }

    /// Executes all pending steps.
    fn execute_steps(&mut self) {
        while let Some(step) = self.undecided.next(self.now) {
            match step {
                Step::Publish(ticket, _) => self.in_flight.push(ticket),
                Step::Requeue(tag) => {
                    let (offset, sent) = self.unacked.remove(&tag).unwrap();
                    self.ready.insert(offset, sent);
                }
            }
        }
        self.acknowledge();
    }

    fn acknowledge(&mut self) {
        while let Some(tag) = self.undecided.next_ack() {
            self.unacked.remove(&tag).unwrap();
        }
    }

    /// Completes one publish. The result is not reported if the coordinator fails first.
    fn complete_publish(&mut self, index: usize, succeeds: bool, is_reported: bool) {
        if self.in_flight.is_empty() {
            return;
        }
        let ticket = self.in_flight.swap_remove(index % self.in_flight.len());
        // A check-back may complete after its message was decided.
        let Some(&(_, Sent::Prepared(key))) = self.unacked.get(&ticket.tag) else { return };
        if succeeds {
            match ticket.purpose {
                Purpose::Commit => *self.published.entry(key).or_default() += 1,
                Purpose::Hold(_) => *self.held.entry(key).or_default() += 1,
                Purpose::CheckBack(number) => self.check_backs.entry(key).or_default().push(number),
            }
        }
        if is_reported {
            self.undecided.on_publish_result(ticket, succeeds, self.now);
            self.acknowledge();
        }
    }

    /// Replaces the coordinator. Its messages are requeued after `delay`.
    fn restart(&mut self, delay: Duration) {
        while !self.in_flight.is_empty() {
            let succeeds = self.in_flight.len().is_multiple_of(2);
            self.complete_publish(0, succeeds, false);
        }
        let time = self.now + delay;
        let all = std::mem::take(&mut self.unacked);
        self.late.extend(all.into_values().map(|(offset, sent)| (time, offset, sent)));
        self.undecided = Undecided::new(settings(), self.capacity, self.now);
        self.restarts += 1;
    }

    /// Advances time without faults.
    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += Duration::from_millis(500);
            self.read(usize::MAX);
            self.execute_steps();
            while !self.in_flight.is_empty() {
                self.complete_publish(0, true, true);
            }
            self.execute_steps();
        }
    }
}

fn settings() -> Prepared {
    Prepared {
        exchange: "x".into(),
        check_queue: "c".into(),
        interval: u64::try_from(INTERVAL.as_millis()).unwrap(),
        checks: CHECKS,
        end: End::Hold,
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The application prepares its next message, once or twice.
    Prepare(Intent, bool),
    /// It decides the oldest message that it has not decided, once or twice.
    Decide(bool),
    Read(usize),
    Act,
    Answer(usize, bool),
    Wait(u64),
    Restart(u64),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let intent = prop_oneof![Just(None), Just(Some(Decision::Commit)), Just(Some(Decision::Rollback))];
    let event = prop_oneof![
        4 => (intent, any::<bool>()).prop_map(|(intent, again)| Event::Prepare(intent, again)),
        3 => any::<bool>().prop_map(Event::Decide),
        4 => (0_usize..6).prop_map(Event::Read),
        4 => Just(Event::Act),
        4 => (any::<usize>(), prop::bool::weighted(0.7)).prop_map(|(index, succeeds)| Event::Answer(index, succeeds)),
        1 => (0_u64..400).prop_map(Event::Wait),
        1 => (0_u64..4_000).prop_map(Event::Restart),
    ];
    prop::collection::vec(event, 0..120)
}

proptest! {
    /// Each message gets its intended outcome, with at most one duplicate per restart. Undecided messages are held
    /// after the last check-back, and the queue ends up empty.
    #[test]
    fn each_message_gets_its_intended_outcome(
        events in events(), messages in 1_usize..8, repeats in any::<bool>(),
    ) {
        let mut world = World::new(Capacity { messages, bytes: 1_000 });
        let mut intents: Vec<Intent> = Vec::new();
        let mut open: VecDeque<(u8, Decision)> = VecDeque::new();
        for event in events {
            match event {
                Event::Prepare(intent, again) => {
                    let key = u8::try_from(intents.len()).unwrap();
                    intents.push(intent);
                    world.send(Sent::Prepared(key));
                    if again && repeats {
                        world.send(Sent::Prepared(key));
                    }
                    open.extend(intent.map(|decision| (key, decision)));
                }
                Event::Decide(again) => {
                    if let Some((key, decision)) = open.pop_front() {
                        world.send(Sent::Decision(key, decision));
                        if again {
                            world.send(Sent::Decision(key, decision));
                        }
                    }
                }
                Event::Read(count) => world.read(count),
                Event::Act => world.execute_steps(),
                Event::Answer(index, succeeds) => world.complete_publish(index, succeeds, true),
                Event::Wait(millis) => world.now += Duration::from_millis(millis),
                // A duplicate may be redelivered after the original was decided. That causes a check-back, whose reply
                // is not simulated.
                Event::Restart(_) if repeats => {}
                Event::Restart(delay) => world.restart(Duration::from_millis(delay)),
            }
        }
        for (key, decision) in open {
            world.send(Sent::Decision(key, decision));
        }
        // Parked messages wait for earlier ones to finish.
        let rounds = u32::try_from(intents.len() + 2).unwrap();
        world.run_for(INTERVAL * (CHECKS + 2) * rounds + REORDER_WINDOW * rounds);
        prop_assert!(world.ready.is_empty() && world.unacked.is_empty() && world.late.is_empty(), "{:?}", world.unacked);
        prop_assert!(world.undecided.held.is_empty() && world.undecided.ids.is_empty() && world.undecided.bytes == 0);
        let max_copies = 1 + world.restarts;
        for (key, intent) in (0..).zip(&intents) {
            let count = |counts: &BTreeMap<u8, usize>| counts.get(&key).copied().unwrap_or_default();
            let copies = (count(&world.published), count(&world.held));
            match intent {
                Some(Decision::Commit) => prop_assert!((1..=max_copies).contains(&copies.0) && copies.1 == 0, "{} {:?}", key, copies),
                Some(Decision::Rollback) => prop_assert_eq!(copies, (0, 0)),
                None => prop_assert!(copies.0 == 0 && (1..=max_copies).contains(&copies.1), "{} {:?}", key, copies),
            }
            if intent.is_none() {
                let asked: BTreeSet<u32> = world.check_backs[&key].iter().copied().collect();
                prop_assert_eq!(asked, (1..=CHECKS).collect());
            }
        }
    }
}

#[test]
fn a_second_message_with_the_same_id_is_not_lost() {
    let mut world = World::new(Capacity { messages: 9, bytes: 1_000 });
    let other = Message { body: "other".into(), ..id(1) };
    world.undecided.on_prepared(1, id(1), world.now);
    world.undecided.on_prepared(2, id(1), world.now);
    world.undecided.on_prepared(3, other, world.now);
    assert_eq!(world.undecided.next_ack(), Some(2));
    let Some(Step::Publish(ticket, message)) = world.undecided.next(world.now) else { unreachable!() };
    assert_eq!((ticket, message.body.as_ref()), (Ticket { tag: 3, purpose: Purpose::Hold(AMBIGUOUS) }, &b"other"[..]));
    world.undecided.on_decision(4, &id(1).id, Decision::Rollback);
    assert!(world.undecided.next(world.now).is_none());
    assert_eq!([(); 2].map(|()| world.undecided.next_ack()), [Some(1), Some(4)], "the decision comes last");
}

#[test]
fn a_decision_applies_to_one_attempt() {
    let mut world = World::new(Capacity { messages: 9, bytes: 1_000 });
    let undecided = &mut world.undecided;
    let now = world.now;
    let attempt = |name: &'static str, body: &'static str| Message {
        id: Identity { attempt: name.into(), ..id(1).id },
        body: body.into(),
        ..id(1)
    };
    let attempts = [attempt("a", "wrong"), attempt("b", "right"), attempt("c", "right")];
    (1..).zip(&attempts).for_each(|(tag, message)| undecided.on_prepared(tag, message.clone(), now));
    let mut decide = |tag, id: &Identity| {
        undecided.on_decision(tag, id, Decision::Commit);
        undecided.next(now).map(|step| if let Step::Publish(ticket, _) = step { ticket } else { unreachable!() })
    };
    assert_eq!(decide(4, &id(1).id), None, "it names none of them");
    assert_eq!(decide(5, &attempts[1].id), Some(Ticket { tag: 2, purpose: Purpose::Commit }));
    assert_eq!(decide(6, &attempts[0].id), Some(Ticket { tag: 1, purpose: Purpose::Hold(AMBIGUOUS) }));
    assert_eq!(decide(7, &attempts[2].id), None, "it is a duplicate");

    let only = Message { id: Identity { attempt: "a".into(), ..id(2).id }, ..id(2) };
    undecided.on_prepared(8, only, now);
    undecided.on_decision(9, &id(2).id, Decision::Commit);
    assert!(matches!(undecided.next(now), Some(Step::Publish(Ticket { tag: 8, purpose: Purpose::Commit }, _))));
}

#[test]
fn a_backlog_beyond_the_capacity_is_delivered_at_most_twice() {
    let mut world = World::new(Capacity { messages: 4, bytes: 1_000 });
    (0..200).for_each(|key| world.send(Sent::Prepared(key)));
    (0..200).for_each(|key| world.send(Sent::Decision(key, Decision::Commit)));
    world.run_for(INTERVAL * 5);
    assert_eq!((world.published.len(), world.unacked.len()), (200, 0));
    assert!(world.last_tag <= 3 * 200, "{} deliveries", world.last_tag);
}

#[test]
fn a_parked_message_with_the_id_of_an_earlier_one_is_held_when_it_returns() {
    let mut world = World::new(Capacity { messages: 1, bytes: 1_000 });
    let undecided = &mut world.undecided;
    let now = world.now;
    let other = Message { body: "other".into(), ..id(1) };
    undecided.on_prepared(1, id(1), now);
    undecided.on_prepared(2, other.clone(), now);
    undecided.on_decision(3, &id(1).id, Decision::Rollback);
    assert!(matches!((0..2).find_map(|_| undecided.next(now)), Some(Step::Requeue(2))));
    undecided.on_prepared(4, other, now);
    let Some(Step::Publish(ticket, _)) = undecided.next(now) else { unreachable!() };
    assert_eq!(ticket, Ticket { tag: 4, purpose: Purpose::Hold(AMBIGUOUS) });
}

#[test]
fn an_alarm_suspends_check_backs_and_the_end_action() {
    let start = Instant::now();
    let mut undecided = Undecided::new(settings(), Capacity { messages: 10, bytes: 1_000 }, start);
    undecided.on_prepared(1, id(1), start);
    let mut published = Vec::new();
    for nth in 1..=20 {
        let now = start + INTERVAL * nth;
        if nth <= 10 {
            undecided.on_alarm(now);
        }
        undecided.read_up_to(now);
        while let Some(Step::Publish(ticket, _)) = undecided.next(now) {
            published.push((nth, matches!(ticket.purpose, Purpose::CheckBack(_))));
            undecided.on_publish_result(ticket, true, now);
        }
    }
    assert_eq!(published, [(1, true), (11, true), (12, true), (13, false)]);
}
