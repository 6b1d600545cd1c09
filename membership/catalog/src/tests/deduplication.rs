//! De-duplicating exchanges: their arguments, and which queues de-duplicate the messages of which
//! exchanges.

use super::*;

fn exchange(name: &str, kind: ExchangeKind, arguments: &[(&str, Value)]) -> DeclareExchange {
    let arguments = arguments.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    DeclareExchange { arguments, ..super::exchange(name, kind) }
}

fn dedup(name: &str) -> DeclareExchange {
    exchange(name, ExchangeKind::Deduplicating, &[("x-cache-size", Value::I32(10)), ("x-cache-ttl", Value::text("50"))])
}

fn to_queue(exchange: &str, queue: &str) -> Bind {
    bind(exchange, queue, "k")
}

impl World {
    /// The exchanges whose messages the queue de-duplicates, each followed by the de-duplicating
    /// exchange.
    fn deduplicated_sources(&self, id: QueueId) -> Vec<String> {
        let taken = self.state.exchange_dedups(self.queue(id));
        taken.iter().map(|dedup| format!("{} {}", dedup.exchange, dedup.via)).collect()
    }

    /// Whether the last command reported the queue as changed.
    fn was_reported(&self, id: QueueId) -> bool {
        self.changes.contains(&Change::Queue(id))
    }
}

#[test]
fn arguments_are_those_of_the_plugin() {
    let mut world = World::of(1);
    let number = |value| [("x-cache-size", value)];
    let size = "PRECONDITION_FAILED - Missing or invalid argument, 'x-cache-size' must be an integer greater than 0";
    for arguments in [&[][..], &number(Value::I32(0)), &number(Value::text("some")), &number(Value::Bool(true))] {
        let declare = exchange("x", ExchangeKind::Deduplicating, arguments);
        assert_eq!(world.refused(Command::DeclareExchange(declare)), size);
    }
    for (key, value, must) in [
        ("x-cache-ttl", Value::I32(-1), "must be an integer greater than 0"),
        ("x-cache-persistence", Value::text("paper"), "must be either 'disk' or 'memory'"),
    ] {
        let declare = exchange("x", ExchangeKind::Deduplicating, &[("x-cache-size", Value::text("9")), (key, value)]);
        let text = world.refused(Command::DeclareExchange(declare));
        assert_eq!(text, format!("PRECONDITION_FAILED - Invalid argument, '{key}' {must}"));
    }
    world.ok(Command::DeclareExchange(dedup("x")));
}

#[test]
fn a_queue_deduplicates_all_routes_through_a_deduplicating_exchange() {
    let mut world = World::of(1);
    let near = world.declare(durable("near"));
    let far = world.declare(durable("far"));
    let other = world.declare(durable("o"));
    world.ok(Command::DeclareExchange(exchange("plain", ExchangeKind::Fanout, &[])));
    world.ok(Command::Bind(to_queue("plain", "far")));
    assert!(!world.was_reported(far), "no exchange de-duplicates yet");
    world.ok(Command::DeclareExchange(dedup("x")));
    world.ok(Command::Bind(to_queue("x", "near")));
    assert!(world.was_reported(near) && !world.was_reported(other));
    let [found] = world.state.exchange_dedups(world.queue(near)).try_into().unwrap();
    assert_eq!((found.exchange, found.via, found.size, found.ttl), ("x", "x", 10, Some(50)));

    // Add exchanges in front of `x` and behind it, connected by bindings and as an alternate
    // exchange.
    world.ok(Command::DeclareExchange(exchange("first", ExchangeKind::Topic, &[])));
    let stray = exchange("stray", ExchangeKind::Direct, &[("alternate-exchange", Value::text("x"))]);
    world.ok(Command::DeclareExchange(stray));
    assert!(world.was_reported(near));
    world.ok(Command::Bind(to_exchange("first", "x")));
    assert!(world.was_reported(near));
    world.ok(Command::Bind(to_exchange("x", "plain")));
    assert!(world.was_reported(far) && !world.was_reported(near));
    for queue in [near, far] {
        assert_eq!(world.deduplicated_sources(queue), ["first x", "stray x", "x x"]);
    }
    world.ok(Command::Bind(to_queue("plain", "o")));
    assert!(world.was_reported(other));
    assert_eq!(world.deduplicated_sources(other), world.deduplicated_sources(far));

    world.ok(Command::Unbind(to_exchange("first", "x")));
    assert!(world.was_reported(near) && world.was_reported(far));
    assert_eq!(world.deduplicated_sources(far), ["stray x", "x x"]);
    world.ok(Command::DeleteExchange { vhost: "/".into(), name: "x".into(), if_unused: false });
    assert!(world.was_reported(near) && world.was_reported(far) && world.was_reported(other));
    assert_eq!((world.deduplicated_sources(near), world.deduplicated_sources(far)), (vec![], vec![]));
    world.ok(Command::Bind(to_queue("first", "o")));
    assert!(!world.was_reported(other), "no exchange de-duplicates any more");
}
