use warren_catalog::{Addresses, Command, DeclareQueue, Outcome, Owner, VERSION};
use warren_policy::{Matching, Policy};
use warren_types::{Boot, Incarnation, NodeId, Process};

use super::*;

const QUORUM: (&str, &str) = ("x-queue-type", "quorum");
const STREAM: (&str, &str) = ("x-queue-type", "stream");

fn texts(pairs: &[(&str, &str)]) -> Arguments {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), Value::text(value))).collect()
}

fn with(mut arguments: Arguments, name: &str, value: Value) -> Arguments {
    arguments.insert(name.to_owned(), value);
    arguments
}

fn policy(limits: Limits) -> Policy {
    Policy { name: "p".to_owned(), vhost: "/".to_owned(), limits, ..Policy::default() }
}

/// The rules of a queue with these arguments, apart from the cluster's version.
fn rules_of(arguments: Arguments, policies: Vec<Policy>) -> Rules {
    let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
    let name = "a".to_owned();
    let addresses = Addresses::default();
    let mut state = State::default();
    for command in [
        Command::RaiseVersion { to: VERSION },
        Command::Register { name, process, nonce: 1, addresses, voter: true, damaged: Vec::new() },
        Command::PutVhost { name: "/".to_owned() },
        Command::ApplyPolicies { revision: 1, policies },
    ] {
        state.apply(&command).0.unwrap();
    }
    let declare = DeclareQueue::durable("/", "q", Owner { process, connection: 1 });
    let declared = state.apply(&Command::DeclareQueue(DeclareQueue { arguments, live: vec![process], ..declare })).0;
    assert!(matches!(declared, Ok(Outcome::Queue { .. })), "{declared:?}");
    let (id, queue) = state.queue_named("/", "q").unwrap();
    Rules { cluster_version: 0, partition: Partition::default(), ..Rules::clone(&rules(&state, id, queue, false)) }
}

#[test]
fn arguments_become_rules() {
    let of_arguments = |arguments: &Arguments| rules_of(arguments.clone(), Vec::new());
    assert_eq!(of_arguments(&Arguments::new()), Rules::default());
    let mut arguments = texts(&[("x-overflow", "reject-publish"), ("x-dead-letter-exchange", "")]);
    arguments.extend([
        ("x-message-ttl".to_owned(), Value::I32(5)),
        ("x-max-priority".to_owned(), Value::U8(9)),
        ("x-single-active-consumer".to_owned(), Value::Bool(true)),
    ]);
    let rules = Rules {
        message_ttl: Some(5),
        priorities: Priorities::UpTo(9),
        overflow: Overflow::RejectPublish,
        dead_letter: Some(DeadLetter { exchange: Bytes::new(), routing_key: None, at_least_once: false }),
        single_active: true,
        ..Rules::default()
    };
    assert_eq!(of_arguments(&arguments), rules);
    assert_eq!(
        of_arguments(&with(texts(&[QUORUM]), "x-delivery-limit", Value::I64(3))),
        Rules {
            is_quorum: true,
            priorities: Priorities::NormalAndHigh,
            delivery_limit: Some(3),
            counted: true,
            ..Rules::default()
        }
    );
    let unlimited = with(texts(&[QUORUM]), "x-delivery-limit", Value::I32(-1));
    assert_eq!(of_arguments(&unlimited).max_returns_in_place, Some(20));
    let deduplicating = with(Arguments::new(), "x-message-deduplication", Value::Bool(true));
    assert!(of_arguments(&deduplicating).releases_keys());
    assert!(!of_arguments(&with(deduplicating, "x-cache-ttl", Value::I32(5))).releases_keys());
    assert_eq!(of_arguments(&texts(&[STREAM, ("x-max-age", "1m")])).kind, Kind::stream(Some(60_000)));
}

#[test]
fn a_policy_lowers_numbers_and_fills_in_missing_arguments() {
    let limits = Limits {
        message_ttl: Some(9),
        max_length: Some(3),
        overflow: Some(warren_policy::Overflow::RejectPublish),
        dead_letter_exchange: Some("policy's".to_owned()),
        dead_letter_routing_key: Some("key".to_owned()),
        ..Limits::default()
    };
    let mut arguments = texts(&[("x-dead-letter-exchange", "own")]);
    arguments.extend(["x-message-ttl", "x-max-length"].map(|name| (name.to_owned(), Value::I32(5))));
    let rules = rules_of(arguments, vec![policy(limits)]);
    assert_eq!((rules.message_ttl, rules.max_length, rules.overflow), (Some(5), Some(3), Overflow::RejectPublish));
    let exchange = Bytes::from_static(b"own");
    let routing_key = Some(Bytes::from_static(b"key"));
    assert_eq!(rules.dead_letter, Some(DeadLetter { exchange, routing_key, at_least_once: false }));
}

#[test]
fn a_policy_replaces_the_retention_of_a_stream() {
    let arguments = with(texts(&[STREAM, ("x-max-age", "1m")]), "x-max-length-bytes", Value::I64(500));
    for (max_age, max_bytes) in [(5_000, 50), (500_000, 5_000)] {
        let limits = Limits { max_length_bytes: Some(max_bytes), ..Limits::default() };
        let rules = rules_of(arguments.clone(), vec![Policy { max_age: Some(max_age), ..policy(limits) }]);
        assert_eq!((rules.kind, rules.max_bytes), (Kind::stream(Some(max_age)), Some(max_bytes)));
    }
}

#[test]
fn a_policy_replaces_the_overflow_of_a_quorum_queue_unless_that_starts_to_drop_under_warrens_rule() {
    let drops = "drop-head";
    let rejects = "reject-publish";
    for (kind, declared, by_policy, matching, expected) in [
        ("quorum", drops, rejects, Matching::Warren, Overflow::RejectPublish),
        ("quorum", drops, rejects, Matching::RabbitMq, Overflow::RejectPublish),
        ("quorum", rejects, drops, Matching::Warren, Overflow::RejectPublish),
        ("quorum", rejects, drops, Matching::RabbitMq, Overflow::DropHead),
        ("classic", drops, rejects, Matching::RabbitMq, Overflow::DropHead),
        ("classic", rejects, drops, Matching::RabbitMq, Overflow::RejectPublish),
    ] {
        for operator in [false, true] {
            let limits = Limits { overflow: warren_policy::Overflow::parse(by_policy), ..Limits::default() };
            let arguments = texts(&[("x-queue-type", kind), ("x-overflow", declared)]);
            let rules = rules_of(arguments, vec![Policy { matching, operator, ..policy(limits) }]);
            assert_eq!(rules.overflow, expected, "{kind} with {declared} under {matching:?}, operator: {operator}");
        }
    }
}

#[test]
fn a_stored_expiry_of_zero_deletes_no_queue() {
    let limits = Limits { expires: Some(0), ..Limits::default() };
    assert_eq!(rules_of(Arguments::new(), vec![policy(limits)]).expires, None);
}
