//! The state machine in front of a queue that is simulated in the simplest way, against what each
//! message's application wanted.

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

/// What a message's application wants.
type Wish = Option<Decision>;

/// A queue with its coordinator, and what arrived elsewhere.
struct World {
    now: Instant,
    next: u64,
    /// The queue in order: what nobody has.
    ready: BTreeMap<u64, Sent>,
    /// What the coordinator has, by delivery tag.
    unacked: BTreeMap<u64, (u64, Sent)>,
    /// What a failed coordinator had, and when the broker gives it back.
    late: Vec<(Instant, u64, Sent)>,
    last_tag: u64,
    undecided: Undecided,
    on_the_way: Vec<Ticket>,
    room: Room,
    restarts: usize,
    published: BTreeMap<u8, usize>,
    held: BTreeMap<u8, usize>,
    questions: BTreeMap<u8, Vec<u32>>,
}

fn id(id: u8) -> Message {
    let identity = Identity { message_id: vec![id].into(), attempt: Bytes::new() };
    Message { id: identity, key: ShortStr::EMPTY, properties: Bytes::new(), body: vec![id; 10].into() }
}

impl World {
    fn new(room: Room) -> Self {
        let now = Instant::now();
        let undecided = Undecided::new(settings(), room, now);
        Self {
            now,
            next: 0,
            ready: BTreeMap::new(),
            unacked: BTreeMap::new(),
            late: Vec::new(),
            last_tag: 0,
            undecided,
            on_the_way: Vec::new(),
            room,
            restarts: 0,
            published: BTreeMap::new(),
            held: BTreeMap::new(),
            questions: BTreeMap::new(),
        }
    }

    fn send(&mut self, sent: Sent) {
        self.ready.insert(self.next, sent);
        self.next += 1;
    }

    /// The coordinator reads up to so many messages.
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
                Sent::Prepared(of) => self.undecided.prepared(tag, id(of), now),
                Sent::Decision(of, decision) => self.undecided.decided(tag, &id(of).id, decision),
            }
        }
        if self.ready.is_empty() {
            self.undecided.read_up_to(now);
        }
    }

    /// The coordinator does what there is to do.
    fn act(&mut self) {
        while let Some(step) = self.undecided.next(self.now) {
            match step {
                Step::Publish(ticket, _) => self.on_the_way.push(ticket),
                Step::Return(tag) => {
                    let (offset, sent) = self.unacked.remove(&tag).unwrap();
                    self.ready.insert(offset, sent);
                }
            }
        }
        self.acknowledge();
    }

    fn acknowledge(&mut self) {
        while let Some(tag) = self.undecided.acknowledge() {
            self.unacked.remove(&tag).unwrap();
        }
    }

    /// One publish arrives or is refused. The coordinator hears of it, unless it fails first.
    fn answer(&mut self, which: usize, arrives: bool, is_heard: bool) {
        if self.on_the_way.is_empty() {
            return;
        }
        let ticket = self.on_the_way.swap_remove(which % self.on_the_way.len());
        // A question may arrive after its message was decided.
        let Some(&(_, Sent::Prepared(of))) = self.unacked.get(&ticket.tag) else { return };
        if arrives {
            match ticket.purpose {
                Purpose::Commit => *self.published.entry(of).or_default() += 1,
                Purpose::Hold(_) => *self.held.entry(of).or_default() += 1,
                Purpose::Question(number) => self.questions.entry(of).or_default().push(number),
            }
        }
        if is_heard {
            self.undecided.answered(ticket, arrives, self.now);
            self.acknowledge();
        }
    }

    /// The coordinator fails, and another one begins. What the first had comes back after `delay`.
    fn restart(&mut self, delay: Duration) {
        while !self.on_the_way.is_empty() {
            let arrives = self.on_the_way.len().is_multiple_of(2);
            self.answer(0, arrives, false);
        }
        let time = self.now + delay;
        let all = std::mem::take(&mut self.unacked);
        self.late.extend(all.into_values().map(|(offset, sent)| (time, offset, sent)));
        self.undecided = Undecided::new(settings(), self.room, self.now);
        self.restarts += 1;
    }

    /// Time goes on while everything works.
    fn go_on(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += Duration::from_millis(500);
            self.read(usize::MAX);
            self.act();
            while !self.on_the_way.is_empty() {
                self.answer(0, true, true);
            }
            self.act();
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
    Prepare(Wish, bool),
    /// It decides the oldest message that it has not decided, once or twice.
    Decide(bool),
    Read(usize),
    Act,
    Answer(usize, bool),
    Wait(u64),
    Restart(u64),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let wish = prop_oneof![Just(None), Just(Some(Decision::Commit)), Just(Some(Decision::Rollback))];
    let event = prop_oneof![
        4 => (wish, any::<bool>()).prop_map(|(wish, again)| Event::Prepare(wish, again)),
        3 => any::<bool>().prop_map(Event::Decide),
        4 => (0_usize..6).prop_map(Event::Read),
        4 => Just(Event::Act),
        4 => (any::<usize>(), prop::bool::weighted(0.7)).prop_map(|(which, arrives)| Event::Answer(which, arrives)),
        1 => (0_u64..400).prop_map(Event::Wait),
        1 => (0_u64..4_000).prop_map(Event::Restart),
    ];
    prop::collection::vec(event, 0..120)
}

proptest! {
    /// Whatever fails, each message ends as its application wanted, once, or at most once more for
    /// each failure. What nobody decides is held after all questions. Nothing stays in the queue.
    #[test]
    fn each_message_ends_as_its_application_wants(
        events in events(), messages in 1_usize..8, repeats in any::<bool>(),
    ) {
        let mut world = World::new(Room { messages, bytes: 1_000 });
        let (mut wishes, mut open): (Vec<Wish>, VecDeque<(u8, Decision)>) = (Vec::new(), VecDeque::new());
        for event in events {
            match event {
                Event::Prepare(wish, again) => {
                    let of = u8::try_from(wishes.len()).unwrap();
                    wishes.push(wish);
                    world.send(Sent::Prepared(of));
                    if again && repeats {
                        world.send(Sent::Prepared(of));
                    }
                    open.extend(wish.map(|decision| (of, decision)));
                }
                Event::Decide(again) => {
                    if let Some((of, decision)) = open.pop_front() {
                        world.send(Sent::Decision(of, decision));
                        if again {
                            world.send(Sent::Decision(of, decision));
                        }
                    }
                }
                Event::Read(count) => world.read(count),
                Event::Act => world.act(),
                Event::Answer(which, arrives) => world.answer(which, arrives, true),
                Event::Wait(millis) => world.now += Duration::from_millis(millis),
                // A repetition may come back later than the first one was decided. Then the
                // application is asked about it, which is not simulated.
                Event::Restart(_) if repeats => {}
                Event::Restart(delay) => world.restart(Duration::from_millis(delay)),
            }
        }
        for (of, decision) in open {
            world.send(Sent::Decision(of, decision));
        }
        // Messages for which there is no room wait until others have ended.
        let rounds = u32::try_from(wishes.len() + 2).unwrap();
        world.go_on(INTERVAL * (CHECKS + 2) * rounds + UNSETTLED * rounds);
        prop_assert!(world.ready.is_empty() && world.unacked.is_empty() && world.late.is_empty(), "{:?}", world.unacked);
        prop_assert!(world.undecided.held.is_empty() && world.undecided.ids.is_empty() && world.undecided.bytes == 0);
        let most = 1 + world.restarts;
        for (of, wish) in (0..).zip(&wishes) {
            let count = |of_all: &BTreeMap<u8, usize>| of_all.get(&of).copied().unwrap_or_default();
            let ends = (count(&world.published), count(&world.held));
            match wish {
                Some(Decision::Commit) => prop_assert!((1..=most).contains(&ends.0) && ends.1 == 0, "{} {:?}", of, ends),
                Some(Decision::Rollback) => prop_assert_eq!(ends, (0, 0)),
                None => prop_assert!(ends.0 == 0 && (1..=most).contains(&ends.1), "{} {:?}", of, ends),
            }
            if wish.is_none() {
                let asked: BTreeSet<u32> = world.questions[&of].iter().copied().collect();
                prop_assert_eq!(asked, (1..=CHECKS).collect());
            }
        }
    }
}

#[test]
fn a_second_message_with_the_same_id_is_not_lost() {
    let mut world = World::new(Room { messages: 9, bytes: 1_000 });
    let other = Message { body: "other".into(), ..id(1) };
    world.undecided.prepared(1, id(1), world.now);
    world.undecided.prepared(2, id(1), world.now);
    world.undecided.prepared(3, other, world.now);
    assert_eq!(world.undecided.acknowledge(), Some(2));
    let Some(Step::Publish(ticket, message)) = world.undecided.next(world.now) else { unreachable!() };
    assert_eq!((ticket, message.body.as_ref()), (Ticket { tag: 3, purpose: Purpose::Hold(AMBIGUOUS) }, &b"other"[..]));
    world.undecided.decided(4, &id(1).id, Decision::Rollback);
    assert!(world.undecided.next(world.now).is_none());
    assert_eq!([(); 2].map(|()| world.undecided.acknowledge()), [Some(1), Some(4)], "the decision comes last");
}

#[test]
fn a_decision_applies_to_one_attempt() {
    let mut world = World::new(Room { messages: 9, bytes: 1_000 });
    let (undecided, now) = (&mut world.undecided, world.now);
    let attempt = |name: &'static str, body: &'static str| Message {
        id: Identity { attempt: name.into(), ..id(1).id },
        body: body.into(),
        ..id(1)
    };
    let attempts = [attempt("a", "wrong"), attempt("b", "right"), attempt("c", "right")];
    (1..).zip(&attempts).for_each(|(tag, message)| undecided.prepared(tag, message.clone(), now));
    let mut decide = |tag, id: &Identity| {
        undecided.decided(tag, id, Decision::Commit);
        undecided.next(now).map(|step| if let Step::Publish(ticket, _) = step { ticket } else { unreachable!() })
    };
    assert_eq!(decide(4, &id(1).id), None, "it names none of them");
    assert_eq!(decide(5, &attempts[1].id), Some(Ticket { tag: 2, purpose: Purpose::Commit }));
    assert_eq!(decide(6, &attempts[0].id), Some(Ticket { tag: 1, purpose: Purpose::Hold(AMBIGUOUS) }));
    assert_eq!(decide(7, &attempts[2].id), None, "it is a duplicate");

    let only = Message { id: Identity { attempt: "a".into(), ..id(2).id }, ..id(2) };
    undecided.prepared(8, only, now);
    undecided.decided(9, &id(2).id, Decision::Commit);
    assert!(matches!(undecided.next(now), Some(Step::Publish(Ticket { tag: 8, purpose: Purpose::Commit }, _))));
}

#[test]
fn a_backlog_beyond_the_room_is_delivered_at_most_twice() {
    let mut world = World::new(Room { messages: 4, bytes: 1_000 });
    (0..200).for_each(|of| world.send(Sent::Prepared(of)));
    (0..200).for_each(|of| world.send(Sent::Decision(of, Decision::Commit)));
    world.go_on(INTERVAL * 5);
    assert_eq!((world.published.len(), world.unacked.len()), (200, 0));
    assert!(world.last_tag <= 3 * 200, "{} deliveries", world.last_tag);
}

#[test]
fn a_parked_message_with_the_id_of_an_earlier_one_is_held_when_it_returns() {
    let mut world = World::new(Room { messages: 1, bytes: 1_000 });
    let (undecided, now, other) = (&mut world.undecided, world.now, Message { body: "other".into(), ..id(1) });
    undecided.prepared(1, id(1), now);
    undecided.prepared(2, other.clone(), now);
    undecided.decided(3, &id(1).id, Decision::Rollback);
    assert!(matches!((0..2).find_map(|_| undecided.next(now)), Some(Step::Return(2))));
    undecided.prepared(4, other, now);
    let Some(Step::Publish(ticket, _)) = undecided.next(now) else { unreachable!() };
    assert_eq!(ticket, Ticket { tag: 4, purpose: Purpose::Hold(AMBIGUOUS) });
}

#[test]
fn an_alarm_uses_up_no_check_backs_and_ends_no_message() {
    let start = Instant::now();
    let mut undecided = Undecided::new(settings(), Room { messages: 10, bytes: 1_000 }, start);
    undecided.prepared(1, id(1), start);
    let mut published = Vec::new();
    for nth in 1..=20 {
        let now = start + INTERVAL * nth;
        if nth <= 10 {
            undecided.alarmed(now);
        }
        undecided.read_up_to(now);
        while let Some(Step::Publish(ticket, _)) = undecided.next(now) {
            published.push((nth, matches!(ticket.purpose, Purpose::Question(_))));
            undecided.answered(ticket, true, now);
        }
    }
    assert_eq!(published, [(1, true), (11, true), (12, true), (13, false)]);
}
