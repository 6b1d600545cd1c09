use super::*;
use crate::jms::{TOPIC_ARGUMENT, TOPIC_EXCHANGE};

#[test]
fn a_selector_exchange_needs_version_9_and_valid_selectors() {
    let mut world = World::of(1);
    world.ok(Command::RaiseVersion { to: 8 });
    let declare = Command::DeclareExchange(exchange("x", ExchangeKind::JmsTopic));
    assert_eq!(world.refused(declare.clone()), "COMMAND_INVALID - unknown exchange type 'x-jms-topic'");
    world.ok(Command::RaiseVersion { to: 9 });
    world.ok(declare);
    world.declare(durable("q"));
    let selecting = |text: &str| {
        let arguments = Arguments::from([("rjms_erlang_selector".to_owned(), Value::text(text))]);
        Command::Bind(Bind { arguments, ..bind("x", "q", "") })
    };
    world.ok(selecting("'true'."));
    let expected = "PRECONDITION_FAILED - invalid 'rjms_erlang_selector': expected a value at position 0";
    assert_eq!(world.refused(selecting("a = 1")), expected);
    assert!(world.refused(Command::Bind(bind("x", "q", ""))).contains("needs the string 'rjms_erlang_selector'"));
}

#[test]
fn version_9_binds_subscriptions_without_the_prefix_of_their_topic() {
    let mut world = World::of(1);
    world.ok(Command::RaiseVersion { to: 8 });
    let arguments = Arguments::from([(TOPIC_ARGUMENT.to_owned(), Value::text("amq.topic/topic://a.#"))]);
    let subscription = world.declare(DeclareQueue { arguments, ..durable("subscription") });
    world.declare(durable("other"));
    for queue in ["subscription", "other"] {
        world.ok(Command::Bind(bind(TOPIC_EXCHANGE, queue, "topic://a.#")));
    }
    world.ok(Command::RaiseVersion { to: 9 });
    let added = world.changes.iter().filter_map(|change| match change {
        Change::Bound(bound) => Some((bound.routing_key.as_str(), bound.destination.clone())),
        _ => None,
    });
    assert_eq!(added.collect::<Vec<_>>(), [("a.#", Destination::Queue(subscription))]);
    assert_eq!(world.state.exchange("/", TOPIC_EXCHANGE).unwrap().bindings.len(), 3);
}
