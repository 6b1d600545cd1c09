//! Compares the compiled routes with the catalog itself. After any change, both must lead to the same queues.

use std::collections::BTreeSet;

use proptest::prelude::*;
use warren_amqp::{FieldTable, Value as Wire};
use warren_catalog::{
    Addresses, Arguments, Bind, Binding, Command, DeclareExchange, DeclareQueue, Destination, DestinationName,
    ExchangeKind, Owner, State, Value,
};
use warren_convert::Metadata;
use warren_policy::PolicySource;
use warren_types::{Boot, Incarnation, NodeId, Process, QueueId};

use super::Routes;
use crate::ports::Routing;

const ME: Process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
const OWNER: Owner = Owner { process: ME, connection: 1 };

/// A catalog and its routing table.
struct World {
    state: State,
    routes: Routes,
}

impl World {
    fn new() -> Self {
        let mut world = Self { state: State::default(), routes: Routes::of_node(ME.node) };
        let me = Command::Register {
            name: "a".into(),
            process: ME,
            nonce: 1,
            addresses: Addresses::default(),
            voter: true,
            damaged: Vec::new(),
        };
        world.apply(&me);
        world.apply(&Command::PutVhost { name: "/".into() });
        world
    }

    fn apply(&mut self, command: &Command) {
        let (_, changes) = self.state.apply(command);
        self.routes.applied(&self.state, &changes);
    }

    fn declare(&mut self, name: &str) -> QueueId {
        self.apply(&queue(name));
        self.state.queue_named("/", name).unwrap().0
    }

    fn with_headers(&self, exchange: &str, keys: &[&str], headers: FieldTable) -> Option<Vec<QueueId>> {
        self.routes.route("/", exchange, keys, Some(&Metadata { headers: Some(headers), ..Metadata::default() }))
    }

    fn route(&self, exchange: &str, key: &str) -> Option<Vec<QueueId>> {
        self.routes.route("/", exchange, &[key], None)
    }
}

fn queue(name: &str) -> Command {
    Command::DeclareQueue(DeclareQueue::durable("/", name, OWNER))
}

fn exchange(name: &str, kind: ExchangeKind) -> Command {
    Command::DeclareExchange(DeclareExchange::durable("/", name, kind, OWNER))
}

fn binding(source: &str, destination: DestinationName, key: &str) -> Bind {
    Bind { destination, ..to_queue(source, "", key) }
}

fn to_queue(source: &str, queue: &str, key: &str) -> Bind {
    Bind::queue("/", source, queue, key, OWNER)
}

#[test]
fn the_default_exchange_routes_by_queue_name() {
    let mut world = World::new();
    assert_eq!(world.route("", "q"), Some(vec![]));
    let queue = world.declare("q");
    assert_eq!(world.route("", "q"), Some(vec![queue]));
    world.apply(&Command::DeleteQueue { queue, compared: None });
    assert_eq!(world.route("", "q"), Some(vec![]));
    assert_eq!(world.route("nowhere", "q"), None);
    assert_eq!(world.routes.route("nowhere", "", &["q"], None), None);
}

#[test]
fn the_generation_increases_when_a_route_may_have_changed() {
    let mut world = World::new();
    let before = world.routes.generation();
    world.apply(&Command::PutUser { name: "u".into(), password_hash: String::new(), tags: Vec::new() });
    assert_ne!(world.routes.generation(), before, "permissions are remembered under it, too");
    let before = world.routes.generation();
    world.apply(&Command::ApplyPolicies { revision: 1, policies: Vec::new() });
    assert_ne!(world.routes.generation(), before, "alternate exchanges may come by policy");
    let before = world.routes.generation();
    world.apply(&Command::Drain { node: ME.node, drained: true });
    assert_eq!(world.routes.generation(), before);
    world.apply(&queue("q"));
    assert_ne!(world.routes.generation(), before);
    let before = world.routes.generation();
    world.apply(&queue("q"));
    assert_eq!(world.routes.generation(), before, "it was there");
    world.apply(&Command::Bind(to_queue("amq.topic", "q", "k")));
    assert_ne!(world.routes.generation(), before);
}

#[test]
fn bindings_that_differ_in_arguments_only_route_once_and_are_removed_separately() {
    let mut world = World::new();
    let queue = world.declare("q");
    let other = Bind { arguments: Arguments::from([("n".into(), Value::I32(1))]), ..to_queue("amq.direct", "q", "k") };
    world.apply(&Command::Bind(to_queue("amq.direct", "q", "k")));
    world.apply(&Command::Bind(other.clone()));
    assert_eq!(world.route("amq.direct", "k"), Some(vec![queue]));
    world.apply(&Command::Unbind(other));
    assert_eq!(world.route("amq.direct", "k"), Some(vec![queue]));
    world.apply(&Command::Unbind(to_queue("amq.direct", "q", "k")));
    assert_eq!(world.route("amq.direct", "k"), Some(vec![]));
}

#[test]
fn headers_are_read_if_a_headers_exchange_is_reachable() {
    let mut world = World::new();
    let queue = world.declare("q");
    let wanted = Bind { arguments: Arguments::from([("a".into(), Value::I32(1))]), ..to_queue("amq.headers", "q", "") };
    world.apply(&Command::Bind(wanted));
    assert!(world.routes.reads_properties("/", "amq.headers") && !world.routes.reads_properties("/", "amq.fanout"));
    let route = |world: &World, exchange: &str, headers: FieldTable| world.with_headers(exchange, &[""], headers);
    assert_eq!(route(&world, "amq.headers", FieldTable::from([("a", Wire::from(1))])), Some(vec![queue]));
    assert_eq!(route(&world, "amq.headers", FieldTable::from([("a", Wire::from(2))])), Some(vec![]));
    assert_eq!(world.route("amq.headers", ""), Some(vec![]));

    let chain = binding("amq.fanout", DestinationName::Exchange("amq.headers".into()), "");
    world.apply(&Command::Bind(chain.clone()));
    assert!(world.routes.reads_properties("/", "amq.fanout"));
    assert_eq!(route(&world, "amq.fanout", FieldTable::from([("a", Wire::from(1i64))])), Some(vec![queue]));
    world.apply(&Command::Unbind(chain));
    assert!(!world.routes.reads_properties("/", "amq.fanout"));
}

#[test]
fn routing_terminates_in_a_cycle_of_exchanges() {
    let mut world = World::new();
    let queue = world.declare("q");
    for (from, to) in [("amq.fanout", "amq.topic"), ("amq.topic", "amq.fanout")] {
        world.apply(&Command::Bind(binding(from, DestinationName::Exchange(to.into()), "#")));
    }
    world.apply(&Command::Bind(to_queue("amq.fanout", "q", "")));
    assert_eq!(world.route("amq.topic", "x"), Some(vec![queue]));
}

#[test]
fn a_state_ahead_of_its_changes_yields_the_same_routes() {
    let mut world = World::new();
    let mut changes = vec![];
    for command in [
        queue("q"),
        exchange("x", ExchangeKind::Fanout),
        Command::Bind(to_queue("x", "q", "k")),
        Command::DeleteExchange { vhost: "/".into(), name: "x".into(), if_unused: false },
        Command::DeleteVhost { name: "/".into() },
        Command::PutVhost { name: "/".into() },
        queue("q"),
        exchange("x", ExchangeKind::Direct),
        Command::Bind(to_queue("x", "q", "k")),
    ] {
        changes.extend(world.state.apply(&command).1);
    }
    world.routes.applied(&world.state, &changes);
    let queue = world.state.queue_named("/", "q").unwrap().0;
    assert_eq!((world.route("x", "k"), world.route("x", "other")), (Some(vec![queue]), Some(vec![])));
    assert_eq!(world.route("", "q"), Some(vec![queue]));
}

fn with(name: &str, kind: ExchangeKind, arguments: &[(&str, &str)]) -> Command {
    let arguments = arguments.iter().map(|(name, text)| ((*name).to_owned(), Value::text(text))).collect();
    let Command::DeclareExchange(declare) = exchange(name, kind) else { unreachable!() };
    Command::DeclareExchange(DeclareExchange { arguments, ..declare })
}

#[test]
fn an_unroutable_message_goes_to_the_alternate_exchange_once() {
    let mut world = World::new();
    let lost = world.declare("lost");
    let found = world.declare("found");
    world.apply(&with("a", ExchangeKind::Direct, &[("alternate-exchange", "b")]));
    assert_eq!(world.route("a", "k"), Some(vec![]), "there is no such exchange yet");
    world.apply(&with("b", ExchangeKind::Direct, &[("alternate-exchange", "c")]));
    world.apply(&with("c", ExchangeKind::Fanout, &[("alternate-exchange", "a")]));
    assert_eq!(world.route("a", "k"), Some(vec![]), "a cycle terminates");
    world.apply(&Command::Bind(to_queue("c", "lost", "")));
    world.apply(&Command::Bind(to_queue("b", "found", "k")));
    assert_eq!((world.route("a", "k"), world.route("a", "l")), (Some(vec![found]), Some(vec![lost])));
    world.apply(&Command::Bind(to_queue("a", "found", "l")));
    assert_eq!(world.route("a", "l"), Some(vec![found]));

    // As in RabbitMQ, a message that reaches another exchange does not go to the alternate one.
    world.apply(&exchange("dead-end", ExchangeKind::Direct));
    world.apply(&Command::Bind(binding("a", DestinationName::Exchange("dead-end".into()), "m")));
    assert_eq!(world.route("a", "m"), Some(vec![]));

    assert!(!world.routes.reads_properties("/", "a"));
    world.apply(&with("d", ExchangeKind::Direct, &[("alternate-exchange", "amq.headers")]));
    assert!(world.routes.reads_properties("/", "d"));
}

#[test]
fn a_policy_sets_and_removes_the_alternate_exchange() {
    let mut world = World::new();
    let lost = world.declare("lost");
    let own = world.declare("own");
    for name in ["a", "ae", "other"] {
        world.apply(&exchange(name, ExchangeKind::Fanout));
    }
    world.apply(&with("b", ExchangeKind::Direct, &[("alternate-exchange", "other")]));
    world.apply(&Command::Bind(to_queue("ae", "lost", "")));
    world.apply(&Command::Bind(to_queue("other", "own", "")));
    let text = "name = \"AE\"\npattern = \"^[a-c]$\"\napply-to = \"exchanges\"\nalternate-exchange = \"ae\"\n";
    let policies = vec![toml::from_str::<PolicySource>(text).unwrap().try_into().unwrap()];
    let generation = world.routes.generation();
    world.apply(&Command::ApplyPolicies { revision: 1, policies });
    assert!(world.routes.generation() > generation, "what connections remember is over");
    assert_eq!(world.route("a", "k"), Some(vec![lost]), "it applies to existing exchanges");
    assert_eq!(world.route("b", "k"), Some(vec![own]), "the exchange's own argument takes precedence");
    world.apply(&exchange("c", ExchangeKind::Direct));
    assert_eq!(world.route("c", "k"), Some(vec![lost]));
    world.apply(&Command::ApplyPolicies { revision: 2, policies: Vec::new() });
    assert_eq!(world.route("a", "k"), Some(vec![]));
}

#[test]
fn several_keys_reach_each_queue_once() {
    let mut world = World::new();
    let p = world.declare("p");
    let q = world.declare("q");
    for (exchange, queue, key) in [("amq.direct", "p", "k"), ("amq.topic", "q", "l.#"), ("amq.topic", "p", "k")] {
        world.apply(&Command::Bind(to_queue(exchange, queue, key)));
    }
    let route = |exchange, keys: &[&str]| world.routes.route("/", exchange, keys, None).unwrap();
    assert_eq!(route("", &["p", "q", "p", "nothing"]), [p, q]);
    assert_eq!(route("amq.direct", &["x", "k", "k"]), [p]);
    assert_eq!(route("amq.topic", &["k", "l.m", "l"]), [p, q]);
    assert_eq!(route("amq.topic", &[]), []);
}

#[test]
fn a_delayed_message_goes_to_the_delay_queue_of_its_exchange() {
    let mut world = World::new();
    let queue = world.declare("q");
    world.apply(&with("later", ExchangeKind::Delayed, &[("x-delayed-type", "topic")]));
    world.apply(&Command::Bind(to_queue("later", "q", "k.*")));
    let delay_queue = world.state.exchange("/", "later").unwrap().hidden_queue.unwrap();
    assert!(world.routes.reads_properties("/", "later"));
    let delayed = |delay: i32| FieldTable::from([("x-delay", Wire::from(delay))]);
    let route = |world: &World, exchange: &str, delay| world.with_headers(exchange, &["k.l"], delayed(delay)).unwrap();
    assert_eq!(route(&world, "later", 5), [delay_queue]);
    assert_eq!((route(&world, "later", 0), route(&world, "later", -5)), (vec![queue], vec![queue]));
    assert_eq!(world.route("later", "k.l"), Some(vec![queue]));
    assert_eq!(world.route("later", "k"), Some(vec![]));
    // Clients cannot address the delay queue by its name.
    assert_eq!(world.route("", "x-delayed-message:later"), Some(vec![]));
    // The same behind another exchange that also leads to a queue.
    world.apply(&Command::Bind(binding("amq.fanout", DestinationName::Exchange("later".into()), "")));
    world.apply(&Command::Bind(to_queue("amq.fanout", "q", "")));
    assert_eq!(route(&world, "amq.fanout", 5), [queue, delay_queue]);
    let rebuilt = Routes::new();
    rebuilt.reset(&world.state);
    assert_eq!(rebuilt.route("/", "", &["x-delayed-message:later"], None), Some(vec![]));
}

/// The queues that follow from the catalog's bindings.
fn naive(state: &State, exchange: &str, key: &str, seen: &mut BTreeSet<String>) -> BTreeSet<QueueId> {
    let Ok(found) = state.exchange("/", exchange) else { return BTreeSet::new() };
    if exchange.is_empty() {
        return state.queue_named("/", key).map(|(id, _)| id).into_iter().collect();
    }
    if !seen.insert(exchange.to_owned()) {
        return BTreeSet::new();
    }
    let leads = |binding: &Binding| match found.kind {
        ExchangeKind::Fanout => true,
        ExchangeKind::Direct => binding.routing_key == key,
        ExchangeKind::Topic => binding.routing_key == key || binding.routing_key == "#" || binding.routing_key == "*",
        ExchangeKind::Headers => binding.arguments.is_empty(),
        other => panic!("{other:?} is not modelled"),
    };
    let mut queues = BTreeSet::new();
    let leading: Vec<&Binding> = found.bindings.iter().filter(|binding| leads(binding)).collect();
    if let Some(alternate) = found.alternate().filter(|_| leading.is_empty()) {
        return naive(state, alternate, key, seen);
    }
    for binding in leading {
        match &binding.destination {
            Destination::Queue(id) => {
                queues.insert(*id);
            }
            Destination::Exchange(name) => queues.extend(naive(state, name, key, seen)),
        }
    }
    queues
}

fn command() -> impl Strategy<Value = Command> {
    let names = prop::sample::select(vec!["x1", "x2", "x3", "amq.topic", "amq.headers"]);
    let kinds = prop::sample::select(vec![
        ExchangeKind::Direct,
        ExchangeKind::Fanout,
        ExchangeKind::Topic,
        ExchangeKind::Headers,
    ]);
    let queues = prop::sample::select(vec!["q1", "q2", "q3"]);
    let keys = prop::sample::select(vec!["k", "l", "*", "#"]);
    let bind = (names.clone(), queues.clone(), names.clone(), keys, 0u8..4, 0i32..2).prop_map(
        |(from, queue, to, key, kind, extra)| {
            let destination =
                if kind & 1 == 0 { DestinationName::Queue(queue.into()) } else { DestinationName::Exchange(to.into()) };
            let arguments =
                if extra == 0 { Arguments::new() } else { Arguments::from([("n".to_owned(), Value::I32(extra))]) };
            let bind = Bind { arguments, ..binding(from, destination, key) };
            if kind & 2 == 0 { Command::Bind(bind) } else { Command::Unbind(bind) }
        },
    );
    prop_oneof![
        3 => (names.clone(), kinds, names.clone(), any::<bool>()).prop_map(|(name, kind, other, has)| {
            if has { with(name, kind, &[("alternate-exchange", other)]) } else { exchange(name, kind) }
        }),
        1 => names.prop_map(|name| Command::DeleteExchange { vhost: "/".into(), name: name.into(), if_unused: false }),
        3 => queues.prop_map(queue),
        1 => (1u64..9).prop_map(|id| Command::DeleteQueue { queue: QueueId(id), compared: None }),
        8 => bind,
    ]
}

proptest! {
    #[test]
    fn incrementally_updated_routes_match_the_catalog(commands in prop::collection::vec(command(), 1..60)) {
        let mut world = World::new();
        for command in &commands {
            world.apply(command);
            let rebuilt = Routes::new();
            rebuilt.reset(&world.state);
            for exchange in ["", "x1", "x2", "x3", "amq.topic", "amq.headers"] {
                for key in ["k", "l", "q1"] {
                    let expected = world.state.exchange("/", exchange).is_ok().then(|| {
                        naive(&world.state, exchange, key, &mut BTreeSet::new()).into_iter().collect::<Vec<_>>()
                    });
                    prop_assert_eq!(world.route(exchange, key), expected.clone(), "{} {}", exchange, key);
                    prop_assert_eq!(rebuilt.route("/", exchange, &[key], None), expected);
                }
                prop_assert_eq!(world.routes.reads_properties("/", exchange), rebuilt.reads_properties("/", exchange));
            }
        }
    }
}

#[test]
fn the_exchange_types_of_version_eight_route_once_all_nodes_know_them() {
    let mut world = World::new();
    let kinds = [ExchangeKind::LocalRandom, ExchangeKind::ModulusHash, ExchangeKind::RecentHistory];
    for version in [7, 8] {
        world.apply(&Command::RaiseVersion { to: version });
        for kind in kinds {
            world.apply(&exchange(kind.name(), kind));
            assert_eq!(world.route(kind.name(), "").is_some(), version == 8, "{kind:?}");
        }
    }
    let queues = BTreeSet::from(["a", "b"].map(|name| world.declare(name)));
    for kind in kinds {
        ["a", "b"].into_iter().for_each(|queue| world.apply(&Command::Bind(to_queue(kind.name(), queue, ""))));
    }
    let reached = |exchange, key: fn(u32) -> String| -> BTreeSet<QueueId> {
        let routes = (0..100).map(|n| world.route(exchange, &key(n)).unwrap());
        routes.inspect(|route| assert_eq!(route.len(), 1)).flatten().collect()
    };
    assert_eq!(reached("x-local-random", |_| "same".into()), queues);
    assert_eq!(reached("x-modulus-hash", |n| n.to_string()), queues);
    assert_eq!(reached("x-modulus-hash", |_| "same".into()).len(), 1);

    let elsewhere = Routes::of_node(NodeId(2));
    elsewhere.reset(&world.state);
    assert_eq!(elsewhere.route("/", "x-local-random", &[""], None), Some(vec![]));

    let history = world.state.exchange("/", "x-recent-history").unwrap().history().unwrap();
    for no_store in [false, true] {
        let headers = FieldTable::from([("x-recent-history-no-store", Wire::Bool(no_store))]);
        let route = world.with_headers("x-recent-history", &[""], headers).unwrap();
        assert_eq!((route.contains(&history), route.len()), (!no_store, 3 - usize::from(no_store)));
    }
}
