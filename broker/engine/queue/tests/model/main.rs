//! Compares the queue, step by step, with a simple model (`naive`).

#![allow(clippy::unwrap_used, clippy::single_range_in_vec_init)]

mod naive;
mod stream;

use naive::{Model, ModelConsumer, ModelMessage, Place, SITES, WINDOW, site_of};
use proptest::prelude::*;
use warren_message::GroupKey;
use warren_queue::{Arrival, GroupRules, Leave, Membership, Options, Priorities, Queue, Rules, Window};

/// A message to publish: priority, time to live, size of its body.
type Coming = (u8, Option<u8>, u8);

#[derive(Clone, Debug)]
enum Step {
    Publish(Vec<Coming>),
    Watermark(u8),
    Open,
    Attach {
        key: u8,
        prefetch: u32,
        no_ack: bool,
        exclusive: bool,
        priority: i32,
    },
    Detach(u8),
    Suspend(u8),
    Written(u8, u32),
    Deliver,
    Get(u8),
    Settle(u8),
    Return(u8),
    Commit(u8, bool),
    Release(u8),
    Claim(u8, u8),
    Purge,
    /// Time passes. The last messages, as many as the second number says, count as fresh.
    Due(u16, Option<u8>),
    Excess,
    /// Delays the message for this time, or indefinitely.
    Delay(u8, Option<u8>),
    Wake,
    Retire(u8),
    /// Reserves the next message for this site.
    Reserve(u32),
    /// The record of it is committed.
    Reserved(u8),
    DeliverTo(u32),
    /// Reclaims the unsent messages of sites without a link.
    TakeUnsent,
    /// Reclaims all messages that wait for a link of this site.
    GiveUp(u32),
    /// The record of it is committed.
    Reclaimed(u8),
    /// Changes the group key, and whether groups are held.
    Regroup(Option<GroupKey>, bool),
    /// Assigns the next messages to these groups.
    Assign(Vec<Option<u64>>),
}

fn step() -> impl Strategy<Value = Step> {
    let coming = (0u8..5, prop::option::weighted(0.4, 0u8..20), 0u8..20);
    // Mostly the same few messages, so that each goes through many steps.
    let message = || prop_oneof![4 => 0u8..10, 1 => 10u8..40];
    // Consumers, and links of other sites.
    let who = || prop_oneof![5 => 0u8..5, 2 => 8u8..11];
    prop_oneof![
        3 => prop::collection::vec(coming, 1..5).prop_map(Step::Publish),
        2 => (0u8..40).prop_map(Step::Watermark),
        1 => Just(Step::Open),
        3 => (who(), 0u32..3, any::<bool>(), prop::bool::weighted(0.1), 0i32..2)
            .prop_map(|(key, prefetch, no_ack, exclusive, priority)| Step::Attach { key, prefetch, no_ack, exclusive, priority }),
        1 => who().prop_map(Step::Detach),
        1 => who().prop_map(Step::Suspend),
        2 => (who(), 1u32..4).prop_map(|(k, n)| Step::Written(k, n)),
        8 => Just(Step::Deliver),
        1 => (5u8..8).prop_map(Step::Get),
        3 => message().prop_map(Step::Settle),
        2 => message().prop_map(Step::Return),
        4 => (message(), any::<bool>()).prop_map(|(o, s)| Step::Commit(o, s)),
        1 => message().prop_map(Step::Release),
        1 => (message(), who()).prop_map(|(o, k)| Step::Claim(o, k)),
        1 => Just(Step::Purge),
        2 => (prop_oneof![20 => 0u16..8, 1 => 4_995u16..5_010], prop::option::weighted(0.3, 0u8..5))
            .prop_map(|(t, f)| Step::Due(t, f)),
        1 => Just(Step::Excess),
        2 => (message(), prop::option::weighted(0.8, 0u8..10)).prop_map(|(o, t)| Step::Delay(o, t)),
        2 => Just(Step::Wake),
        1 => message().prop_map(Step::Retire),
        4 => (0..SITES).prop_map(Step::Reserve),
        4 => message().prop_map(Step::Reserved),
        4 => (0..SITES).prop_map(Step::DeliverTo),
        1 => Just(Step::TakeUnsent),
        1 => (0..SITES).prop_map(Step::GiveUp),
        4 => message().prop_map(Step::Reclaimed),
        1 => (group_key(), prop::bool::weighted(0.3)).prop_map(|(key, is_held)| Step::Regroup(key, is_held)),
        6 => prop::collection::vec(prop::option::weighted(0.8, 0u64..3), 1..9).prop_map(Step::Assign),
    ]
}

fn group_key() -> impl Strategy<Value = Option<GroupKey>> {
    prop::option::of(prop_oneof![4 => Just(GroupKey::Id), 1 => Just(GroupKey::RoutingKey)])
}

/// Half of the queues have no rules.
fn rules() -> impl Strategy<Value = Rules> {
    let flags = (any::<bool>(), any::<bool>());
    let ruled = (0u8..4, flags, prop::option::of(0u64..6), prop::option::of(0u64..60)).prop_map(
        |(max_priority, (single_active, is_quorum), max_length, max_bytes)| Rules {
            priorities: if is_quorum { Priorities::NormalAndHigh } else { Priorities::UpTo(max_priority) },
            single_active,
            is_quorum,
            max_length,
            max_bytes,
            ..Rules::default()
        },
    );
    prop_oneof![Just(Rules::default()), ruled]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_024, ..ProptestConfig::default() })]

    #[test]
    fn behaves_like_the_naive_queue(
        rules in rules(),
        groups in group_key(),
        theirs in prop::collection::btree_map(0u64..6, 0..SITES, 0..3),
        steps in prop::collection::vec(step(), 1..120),
    ) {
        let mut queue: Queue<u8> = Queue::new(WINDOW, [0..6u64], 6, 3);
        let plain = rules == Rules::default();
        let rules = Rules { groups: groups.map(GroupRules::from), ..rules };
        queue.adopt(&rules);
        let mut model = Model { next: 6, inherited: 3, now: 100, rules, ..Model::default() };
        let inherited = ModelMessage::default();
        model.messages = (0..6).map(|o| (o, inherited)).collect();
        for (o, site) in theirs {
            queue.inherit_reserved(o, site);
            model.messages.insert(o, ModelMessage { place: Place::Waiting, site: Some(site), ..inherited });
        }
        for step in steps {
            match step {
                Step::Publish(coming) if plain => {
                    let weights: Vec<u32> = (0..coming.len() as u32).map(|i| 10 + i).collect();
                    queue.published(model.next, &weights);
                    for _ in coming {
                        model.messages.insert(model.next, inherited);
                        model.next += 1;
                    }
                }
                Step::Publish(coming) => {
                    for (priority, ttl, body) in coming {
                        let due = ttl.map(|ttl| model.now + u64::from(ttl));
                        let body = u32::from(body);
                        queue.arrived(Arrival { offset: model.next, priority, due, weight: 10, body });
                        let has_two = model.rules.priorities == Priorities::NormalAndHigh;
                        let lane = priority.min(model.rules.priorities.max_strict() + u8::from(has_two));
                        model.messages.insert(model.next, ModelMessage { lane, due, body, ..inherited });
                        model.next += 1;
                    }
                }
                Step::Regroup(key, is_held) => {
                    if key.as_ref() != model.rules.group_key() {
                        model.assigned = 0;
                        model.messages.values_mut().for_each(|m| m.group = None);
                    }
                    model.rules.groups = key.map(|key| GroupRules { key, is_held });
                    queue.adopt(&model.rules);
                }
                Step::Assign(groups) => {
                    let groups = groups.into_iter().filter(|_| model.rules.groups.is_some());
                    for ((o, m), group) in model.messages.range_mut(model.assigned..).zip(groups) {
                        queue.assign_group(*o, group.map(|hash| Membership { hash, name: b"", published: 0 }));
                        m.group = group;
                        model.assigned = o + 1;
                    }
                }
                Step::Watermark(to) => {
                    queue.set_watermark(u64::from(to));
                    model.watermark = model.watermark.max(u64::from(to));
                }
                Step::Open => {
                    queue.open();
                    model.open = true;
                    model.choose_active();
                }
                Step::Attach { key, prefetch, no_ack, exclusive, priority } => {
                    let site = site_of(key);
                    // Links always acknowledge, and are never exclusive.
                    let exclusive = exclusive && site.is_none();
                    let no_ack = no_ack && site.is_none();
                    let asked = Options { prefetch, no_ack, exclusive, priority, site };
                    let exclusive = exclusive && !model.rules.is_quorum;
                    let options = Options { exclusive, ..asked };
                    let others = model.local().filter(|c| c.key != key).count();
                    let taken = model.local().any(|c| c.key != key && c.options.exclusive);
                    let refused = site.is_none() && (taken || (exclusive && (others > 0 || model.rules.single_active)));
                    prop_assert_eq!(queue.attach(key, asked).is_err(), refused);
                    if !refused {
                        let new = ModelConsumer { key, options, unwritten: vec![], suspended: false, since: 0, had_room: false };
                        match model.consumers.iter_mut().find(|c| c.key == key) {
                            Some(old) => *old = new,
                            None => model.consumers.push(new),
                        }
                        model.succeed_active();
                    }
                }
                Step::Detach(key) => {
                    let before = model.consumers.len();
                    model.consumers.retain(|c| c.key != key);
                    let was = model.consumers.len() != before;
                    prop_assert_eq!(queue.detach(&key), was && site_of(key).is_none());
                    if was {
                        model.active.take_if(|active| *active == key);
                    }
                    model.succeed_active();
                }
                Step::Suspend(key) => {
                    queue.suspend(&key);
                    model.consumers.iter_mut().filter(|c| c.key == key).for_each(|c| c.suspended = true);
                }
                Step::Written(key, n) => {
                    queue.written(&key, n);
                    for c in model.consumers.iter_mut().filter(|c| c.key == key) {
                        c.unwritten.drain(..(n as usize).min(c.unwritten.len()));
                    }
                }
                Step::Deliver => {
                    let expected = model.deliverable().zip(model.next_consumer());
                    prop_assert_eq!(queue.has_room(), model.next_consumer().is_some());
                    prop_assert_eq!(queue.deliverable(), model.deliverable());
                    let got = queue.deliver(10, model.deliverable().map_or(0, |o| model.messages[&o].count));
                    prop_assert_eq!(got.is_some(), expected.is_some());
                    if let (Some(got), Some((offset, i))) = (got, expected) {
                        prop_assert_eq!((got.key, got.offset), (model.consumers[i].key, offset));
                        let count = model.messages[&offset].count;
                        prop_assert_eq!(got.redelivered, count > 0 || offset < model.inherited);
                        model.serve(offset, i);
                    }
                }
                Step::Get(key) => {
                    let expected = model.deliverable();
                    let count = expected.map_or(0, |o| model.messages[&o].count);
                    let got = queue.get(key, 10, count);
                    prop_assert_eq!(got.map(|d| d.offset), expected);
                    if let Some(o) = expected { model.place(o, Place::Held(key)); }
                }
                Step::Settle(o) => {
                    let o = u64::from(o);
                    let (expected, place) = match model.messages.get(&o).map(|m| m.place) {
                        None => (Leave::Unknown, None),
                        Some(Place::Held(k)) => (Leave::Leaving, Some(Place::Settling(k))),
                        Some(Place::Returning(k)) => (Leave::Leaving, Some(Place::ReturningThenSettling(k))),
                        Some(place) if place == Place::Ready || place.is_idle() => (Leave::Leaving, Some(Place::Leaving)),
                        Some(_) => (Leave::Already, None),
                    };
                    prop_assert_eq!(queue.settle(o), expected);
                    match place {
                        Some(Place::Leaving) => model.leave(o),
                        Some(place) => model.place(o, place),
                        None => {}
                    }
                }
                Step::Return(o) => {
                    let o = u64::from(o);
                    let held = model.messages.get(&o).and_then(|m| if let Place::Held(k) = m.place { Some(k) } else { None });
                    if let Some(k) = held { model.place(o, Place::Returning(k)); }
                    prop_assert_eq!(queue.start_return(o), held.is_some());
                }
                Step::Commit(o, settle) => {
                    let o = u64::from(o);
                    match model.messages.get(&o).map(|m| m.place) {
                        Some(Place::Returning(k)) if !settle => {
                            prop_assert_eq!(queue.returned(o), Some(k));
                            model.messages.get_mut(&o).unwrap().count += 1;
                            model.put_back(o);
                        }
                        Some(Place::ReturningThenSettling(k)) if !settle => {
                            prop_assert_eq!(queue.returned(o), Some(k));
                            model.messages.get_mut(&o).unwrap().count += 1;
                            model.leave(o);
                        }
                        Some(place) if settle => {
                            prop_assert_eq!(queue.settled(o), place.holder());
                            model.messages.remove(&o);
                        }
                        None if settle => prop_assert_eq!(queue.settled(o), None),
                        _ => {}
                    }
                }
                Step::Release(o) => {
                    let o = u64::from(o);
                    let held = matches!(model.messages.get(&o).map(|m| m.place), Some(Place::Held(_)));
                    prop_assert_eq!(queue.release(o), held);
                    if held { model.put_back(o); }
                }
                Step::Claim(o, key) => {
                    let o = u64::from(o);
                    let count = model.messages.get(&o).map_or(0, |m| m.count);
                    let free = model.messages.get(&o).is_some_and(|m| model.may_claim(m, key));
                    prop_assert!(!queue.claim(o, key, count, count + 1), "a stale claim holds nothing");
                    prop_assert_eq!(queue.claim(o, key, count, count), free);
                    if free { model.hold(o, key); }
                }
                Step::Purge => {
                    let purged: Vec<u64> = queue.purge().into_iter().flatten().collect();
                    let expected: Vec<u64> = model.ready().map(|(o, _)| o).collect();
                    prop_assert_eq!(&purged, &expected);
                    for o in purged { model.place(o, Place::Leaving); }
                }
                Step::Due(passed, fresh) => {
                    model.now += u64::from(passed);
                    let fresh = fresh.map_or(u64::MAX, |fresh| model.next.saturating_sub(u64::from(fresh)));
                    let first = model.messages.values().filter(|m| m.place != Place::Leaving).filter_map(|m| m.due).min();
                    let first = if model.overdue.is_empty() { first } else { Some(0) };
                    // The queue may report an earlier time, that of a message that has left.
                    prop_assert!(first.is_none_or(|first| queue.next_due().is_some_and(|due| due <= first)));
                    prop_assert_eq!(queue.take_due(model.now, fresh), model.take_due(fresh));
                }
                Step::Excess => {
                    let excess = queue.take_excess(model.rules.max_length, model.rules.max_bytes);
                    prop_assert_eq!(excess, model.take_excess());
                }
                Step::Delay(o, pause) => {
                    let o = u64::from(o);
                    let until = pause.map(|pause| model.now + u64::from(pause));
                    prop_assert_eq!(queue.delay(o, until), model.delay(o, until));
                    prop_assert!(until.is_none() || !queue.is_delayed(o) || queue.next_delay_end().is_some());
                }
                Step::Wake => prop_assert_eq!(queue.end_delays(model.now), model.end_delays()),
                Step::Retire(o) => {
                    let o = u64::from(o);
                    let dies = model.messages.get(&o).is_some_and(|m| {
                        m.place.is_idle() || matches!(m.place, Place::Ready | Place::Held(_) | Place::Returning(_))
                    });
                    prop_assert_eq!(queue.retire(o), dies);
                    if dies { model.leave(o); }
                }
                Step::Reserve(site) => {
                    let expected = model.deliverable();
                    prop_assert_eq!(queue.reserve(site), expected);
                    if let Some(o) = expected { model.reserve(o, site); }
                }
                Step::Reserved(o) => {
                    queue.reserved(o.into());
                    if let Some(m) = model.messages.get_mut(&o.into()).filter(|m| m.place == Place::Coming) {
                        m.place = Place::Waiting;
                        m.unsent = true;
                    }
                }
                Step::DeliverTo(site) => {
                    let expected = model.deliverable_to(site);
                    let got = queue.deliver_to(site, 10, expected.map_or(0, |(o, _)| model.messages[&o].count));
                    let to = expected.map(|(o, i)| (o, model.consumers[i].key));
                    prop_assert_eq!(got.map(|got| (got.offset, got.key)), to);
                    if let Some((o, i)) = expected { model.serve(o, i); }
                }
                Step::TakeUnsent => {
                    let left = |model: &Model, m: &ModelMessage| m.site.is_some_and(|site| !model.is_linked(site));
                    let expected = model.take_back(|model, m| m.unsent && left(model, m));
                    let mut unsent = queue.take_unsent();
                    unsent.sort_unstable();
                    prop_assert_eq!(unsent, expected);
                }
                Step::GiveUp(site) => {
                    let linked = model.is_linked(site);
                    let expected = (!linked).then(|| model.take_back(|_, m| m.site == Some(site)));
                    prop_assert_eq!(queue.take_reserved(site), expected);
                }
                // Such a record is written only for a reclaimed message, or for one that its first link returns.
                Step::Reclaimed(o) => {
                    let o = u64::from(o);
                    let given_back = matches!(model.messages.get(&o).map(|m| m.place), Some(Place::Returning(_)));
                    if model.messages.get(&o).is_some_and(|m| m.place == Place::Reclaiming || m.first && given_back) {
                        queue.reclaimed(o);
                        model.reclaim(o);
                    }
                }
            }
            model.settle_rooms();
            prop_assert_eq!(queue.check_invariants(), Ok(()));
            let counts = queue.counts();
            let unacked = |m: &&ModelMessage| matches!(m.place, Place::Held(_)) || m.place.is_idle();
            let unacked = model.messages.values().filter(unacked).count() as u64;
            prop_assert_eq!((counts.ready, counts.unacked), (model.ready().count() as u64, unacked));
            prop_assert_eq!(queue.head(), model.head());
            let depths = [0, 1, 2].map(|hash| model.messages.values().filter(|m| m.group == Some(hash)).count() as u64);
            prop_assert_eq!([0, 1, 2].map(|hash| queue.any_group(|other| other == hash)), depths.map(|depth| depth > 0));
            let deepest = queue.top_groups(1).deepest.first().map_or(0, |group| group.messages);
            prop_assert_eq!(Some(deepest), depths.into_iter().max());
            prop_assert!(queue.head().is_none_or(|head| queue.upcoming(2)[0] == head), "the prediction starts elsewhere");
            prop_assert_eq!(queue.first_ready_from(0), model.ready().map(|(o, _)| o).min());
            if model.rules.max_bytes.is_some() {
                prop_assert_eq!(queue.body_bytes(), model.bodies());
            }
            prop_assert_eq!(counts.consumers as usize, model.local().count());
            let keys: Vec<u8> = model.consumers.iter().map(|c| c.key).collect();
            prop_assert_eq!(queue.consumers(), keys);
            for site in 0..SITES {
                prop_assert_eq!(queue.wanted_by(site), model.wanted_by(site));
                prop_assert_eq!(queue.deliverable_to(site), model.deliverable_to(site).map(|(o, _)| o));
                prop_assert_eq!(queue.is_linked(site), model.is_linked(site));
            }
            for (o, m) in &model.messages {
                prop_assert_eq!(queue.is_reserved(*o), m.site.is_some());
                prop_assert_eq!(queue.is_first_sent(*o), m.first);
                prop_assert_eq!(queue.waiting_for_sites().any(|waiting| waiting == *o), m.place == Place::Waiting);
            }
            for key in 0..11u8 {
                let held: Vec<u64> = queue.held_by(|k| *k == key).into_iter().map(|h| h.0).collect();
                let expected = model.messages.iter().filter(|(_, m)| m.place == Place::Held(key)).map(|(o, _)| *o);
                prop_assert_eq!(held, expected.collect::<Vec<_>>());
            }
        }
    }
}

/// §4.9: a message may come due while it is reserved for a site, and be claimed by a link after that.
#[test]
fn a_claimed_message_that_expired_at_a_site_is_retired_on_return() {
    let mut queue: Queue<u8> = Queue::new(WINDOW, [], 0, 0);
    queue.arrived(Arrival { offset: 0, priority: 0, due: Some(10), weight: 10, body: 1 });
    queue.inherit_reserved(0, 0);
    queue.open();
    assert_eq!(queue.take_due(20, u64::MAX), []);
    assert!(queue.claim(0, 8, 0, 0) && queue.release(0));
    assert_eq!(queue.take_reserved(0), Some(vec![0]));
    queue.reclaimed(0);
    assert_eq!((queue.is_ready(0), queue.take_due(20, u64::MAX)), (false, vec![0]));
}

#[test]
fn a_million_ready_messages_are_one_range() {
    let mut queue: Queue<u8> = Queue::new(Window::default(), [], 0, 0);
    for batch in 0..1_000u64 {
        queue.published(batch * 1_000, &[100; 1_000]);
    }
    assert_eq!(queue.purge(), vec![0..1_000_000]);
}
