#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use serde::Deserialize;
use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};

use super::*;

/// Just enough of a self-describing format to write policies in tests.
#[derive(Clone)]
enum Toml {
    Flag(bool),
    Number(i64),
    Text(&'static str),
    List(Vec<Toml>),
    Table(Vec<(&'static str, Toml)>),
}

impl<'de> Deserializer<'de> for Toml {
    type Error = Error;
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::Flag(flag) => visitor.visit_bool(flag),
            Self::Number(n) => visitor.visit_i64(n),
            Self::Text(text) => visitor.visit_str(text),
            Self::List(items) => visitor.visit_seq(SeqDeserializer::new(items.into_iter())),
            Self::Table(entries) => visitor.visit_map(MapDeserializer::new(entries.into_iter())),
        }
    }
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self {
            Self::Text(text) => {
                IntoDeserializer::<Error>::into_deserializer(text).deserialize_enum(name, variants, visitor)
            }
            _ => panic!("an enum is text here"),
        }
    }
    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Error> for Toml {
    type Deserializer = Self;
    fn into_deserializer(self) -> Self {
        self
    }
}

fn read(entries: Vec<(&'static str, Toml)>) -> Result<Policy, String> {
    let mut table = vec![("name", Toml::Text("p")), ("pattern", Toml::Text("^a"))];
    if !entries.iter().any(|(key, _)| *key == "mode") {
        table.push(("mode", Toml::Text("mirror")));
    }
    table.extend(entries);
    let source = PolicySource::deserialize(Toml::Table(table)).map_err(|e| e.to_string())?;
    Policy::try_from(source).map_err(|e| e.to_string())
}

fn mirror(entries: Vec<(&'static str, Toml)>) -> Result<Mirror, String> {
    read(vec![("mirror", Toml::Table(entries))]).map(|policy| match policy.mode {
        Some(Mode::Mirror(mirror)) => mirror,
        other => panic!("{other:?}"),
    })
}

#[test]
fn a_policy_without_settings_has_the_defaults() {
    let policy = read(vec![]).unwrap();
    assert_eq!((policy.vhost.as_str(), policy.priority, policy.apply_to), ("/", 0, ApplyTo::All));
    assert_eq!(policy.mode, Some(Mode::Mirror(Mirror::default())));
}

#[test]
fn limits_with_only_default_values_make_a_policy() {
    let limits = Toml::Table(vec![("delivery-limit", Toml::Number(-1))]);
    let table = Toml::Table(vec![("name", Toml::Text("p")), ("pattern", Toml::Text("^a")), ("limits", limits)]);
    let policy = Policy::try_from(PolicySource::deserialize(table).unwrap()).unwrap();
    assert_eq!(policy.limits, Limits::default());
}

#[test]
fn replicas_are_a_number_all_or_nodes() {
    use Toml::{List, Number, Text};
    assert_eq!(mirror(vec![("replicas", Number(2))]).unwrap().replicas, Replicas::Count(2));
    assert_eq!(mirror(vec![("replicas", Text("all"))]).unwrap().replicas, Replicas::All);
    let nodes = mirror(vec![("replicas", List(vec![Text("b"), Text("a")])), ("leaders", Text("first"))]).unwrap();
    assert_eq!(nodes.replicas, Replicas::Nodes(vec!["b".into(), "a".into()]));
    assert_eq!(nodes.leaders, Leaders::First);
}

/// §5.7: for queues that survive a restart, the plan chooses what a confirm waits for.
#[test]
fn a_confirm_waits_for_disks_or_for_memory() {
    use Toml::{List, Text};
    assert_eq!(mirror(vec![("durability", Text("fsync"))]).unwrap(), Mirror::default());
    assert!(mirror(vec![("durability", Text("transient"))]).unwrap_err().contains("transient"));
    let memory = read(vec![("mirror", Toml::Table(vec![("durability", Text("memory"))]))]).unwrap().plan(true);
    assert_eq!(memory.durability, Durability::Memory);
    assert!(memory.explain().contains("A confirm means: received by every in-sync replica"), "{}", memory.explain());
    let backup = vec![("nodes", List(vec![Text("a")])), ("durability", Text("memory"))];
    let backup = read(vec![("mode", Text("primary-backup")), ("primary-backup", Toml::Table(backup))]).unwrap();
    assert_eq!(backup.plan(true).durability, Durability::Memory);
    let default = read(vec![]).unwrap();
    let of = |plan: Plan| plan.durability;
    assert_eq!((of(default.plan(true)), of(default.plan(false))), (Durability::Fsync, Durability::Memory));
    assert_eq!((of(Plan::unnamed(true)), of(Plan::unnamed(false))), (Durability::Fsync, Durability::Transient));
}

#[test]
fn invalid_settings_are_rejected_with_their_key() {
    use Toml::{List, Number, Text};
    let cases: Vec<(Vec<(&str, Toml)>, &str)> = vec![
        (vec![("replicas", Number(0))], "`mirror.replicas`: must be at least 1"),
        (vec![("replicas", Number(-1))], "invalid value: integer `-1`"),
        (vec![("replicas", Text("some"))], "a number of replicas, \"all\", or a list of node names"),
        (vec![("replicas", List(vec![]))], "at least one node"),
        (vec![("replicas", List(vec![Text("a"), Text("b"), Text("a")]))], "lists 'a' twice"),
        (vec![("min-in-sync", Number(0))], "`mirror.min-in-sync`: must be at least 1"),
        (vec![("replicas", Number(2)), ("min-in-sync", Number(3))], "3 exceeds the number of replicas, 2"),
        (vec![("leaders", Text("first"))], "requires `replicas` to be a list"),
        (vec![("sync", Text("x"))], "unknown field `sync`"),
    ];
    for (entries, expected) in cases {
        let error = mirror(entries).unwrap_err();
        assert!(error.contains(expected), "{error:?} does not say {expected:?}");
    }
}

#[test]
fn an_unknown_mode_is_refused_by_name() {
    assert!(read(vec![("mode", Toml::Text("magic"))]).unwrap_err().contains("unknown variant `magic`"));
    let asynchronous = vec![("nodes", Toml::List(vec![Toml::Text("a")])), ("replication", Toml::Text("async"))];
    let asynchronous = vec![("mode", Toml::Text("primary-backup")), ("primary-backup", Toml::Table(asynchronous))];
    let max_lag = read(asynchronous).unwrap().plan(true).max_lag.unwrap();
    assert_eq!((max_lag.messages, max_lag.micros), (10_000, 2_000_000));
}

#[test]
fn multi_active_requires_other_sites_and_a_matching_scope() {
    use Toml::{List, Table, Text};
    let site = |name| Table(vec![("name", Text(name)), ("uri", Text("amqp://h")), ("credentials-env", Text("X"))]);
    let policy = |scope, sites, apply_to| {
        let settings = Table(vec![("scope", Text(scope)), ("sites", List(sites))]);
        read(vec![("mode", Text("multi-active")), ("apply-to", Text(apply_to)), ("multi-active", settings)])
    };
    let Some(Link::Sites(sites)) = policy("exchange", vec![site("b"), site("c")], "exchanges").unwrap().link else {
        panic!("no sites");
    };
    assert_eq!(sites.sites[0].credentials, Some(Credentials::Env("X".into())));
    assert!(sites.explain().contains("multi-active with 'b', 'c'"), "{}", sites.explain());
    let Some(Link::Sites(sites)) = policy("queue", vec![site("b")], "queues").unwrap().link else { panic!("no sites") };
    assert!(sites.explain().contains("until a consumer at any site needs it"), "{}", sites.explain());
    for (scope, sites, apply_to, expected) in [
        ("queue", vec![site("b")], "exchanges", "`apply-to`: scope \"queue\" is for queues"),
        ("all", vec![site("b")], "exchanges", "`multi-active.scope`: is \"all\""),
        ("exchange", vec![], "exchanges", "at least one other site"),
        ("exchange", vec![site("b"), site("b")], "exchanges", "lists 'b' twice"),
        ("exchange", vec![site("b")], "queues", "`apply-to`: scope \"exchange\" is for exchanges"),
    ] {
        let error = policy(scope, sites, apply_to).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn primary_and_backups_are_one_group_in_order() {
    use Toml::{List, Number, Table, Text};
    let settings = vec![("nodes", List(vec![Text("b"), Text("a")])), ("fail-back", Text("auto"))];
    let mode = || ("mode", Text("primary-backup"));
    let policy = read(vec![mode(), ("primary-backup", Table(settings))]).unwrap();
    let plan = policy.plan(true);
    assert_eq!(plan.placement, Placement::Mirrored(Replicas::Nodes(vec!["b".into(), "a".into()])));
    assert_eq!(
        (plan.min_in_sync, plan.leaders, plan.mode()),
        (MinInSync::Count(1), Leaders::Primary, "primary-backup")
    );
    assert_eq!(plan.group, Some(Group { vhost: "/".into(), policy: "p".into() }));
    assert_eq!(policy.primary_backup().unwrap().fail_back, FailBack::Auto);
    let too_many = vec![("nodes", List(vec![Text("a")])), ("min-in-sync", Number(2))];
    let error = read(vec![mode(), ("primary-backup", Table(too_many))]).unwrap_err();
    assert_eq!(error, "`primary-backup.min-in-sync`: 2 exceeds the number of replicas, 1");
    assert!(read(vec![mode()]).unwrap_err().contains("lists the nodes"));
    assert!(read(vec![mode(), ("mirror", Table(vec![]))]).unwrap_err().contains("requires mode = \"mirror\""));
}

#[test]
fn limits_work_with_or_without_a_mode() {
    use Toml::{Number, Table, Text};
    let limits =
        || vec![("message-ttl", Text("1h")), ("max-length-bytes", Text("2MiB")), ("delivery-limit", Number(3))];
    let alone = Policy::try_from(
        PolicySource::deserialize(Table(vec![("name", Text("p")), ("pattern", Text("")), ("limits", Table(limits()))]))
            .unwrap(),
    )
    .unwrap();
    assert_eq!((&alone.mode, alone.limits.message_ttl), (&None, Some(3_600_000)));
    assert_eq!((alone.limits.max_length_bytes, alone.limits.delivery_limit), (Some(2 << 20), Some(3)));
    assert_eq!(alone.plan(true).placement, Plan::unnamed(true).placement);
    assert!(alone.plan(true).explain().contains("message-ttl 3600000, max-length-bytes 2097152"), "{alone:?}");
    let both = read(vec![("limits", Table(limits()))]).unwrap();
    assert_eq!((both.limits, both.mode), (alone.limits.clone(), Some(Mode::Mirror(Mirror::default()))));
    let operator = Limits { message_ttl: Some(5), max_length: Some(9), ..Limits::default() };
    let under = alone.limits.under(&operator);
    assert_eq!((under.message_ttl, under.max_length, under.delivery_limit), (Some(5), Some(9), Some(3)));
    assert!(read(vec![("operator", Text("yes"))]).is_err());
}

#[test]
fn rabbitmqs_keys_mean_a_mode_and_limits() {
    use Toml::{List, Number, Table, Text};
    let define = |entries: Vec<(&'static str, Toml)>| {
        let table = vec![("name", Text("p")), ("pattern", Text("")), ("definition", Table(entries))];
        let source = PolicySource::deserialize(Table(table)).map_err(|e| e.to_string())?;
        Policy::try_from(source).map_err(|e| e.to_string())
    };
    let replicas = |policy: Policy| match policy.mode {
        Some(Mode::Mirror(mirror)) => (mirror.replicas, mirror.min_in_sync, mirror.leaders),
        other => panic!("{other:?}"),
    };
    let one = MinInSync::Count(1);
    let exactly = vec![
        ("ha-mode", Text("exactly")),
        ("ha-params", Number(2)),
        ("ha-sync-mode", Text("automatic")),
        ("queue-master-locator", Text("client-local")),
    ];
    assert_eq!(replicas(define(exactly).unwrap()), (Replicas::Count(2), one, Leaders::ClientLocal));
    let evenly = define(vec![("queue-leader-locator", Text("least-leaders"))]).unwrap();
    assert_eq!(replicas(evenly).2, Leaders::Balanced);
    let all = define(vec![("ha-mode", Text("all"))]).unwrap();
    assert_eq!(replicas(all), (Replicas::All, one, Leaders::Balanced));
    let nodes = vec![("ha-mode", Text("nodes")), ("ha-params", List(vec![Text("rabbit@a")]))];
    assert_eq!(replicas(define(nodes).unwrap()).0, Replicas::Nodes(vec!["rabbit@a".into()]));
    let limits = define(vec![("max-length", Number(7)), ("overflow", Text("reject-publish"))]).unwrap();
    assert_eq!((limits.mode, limits.limits.max_length), (None, Some(7)));
    assert_eq!(limits.limits.overflow, Some(Overflow::RejectPublish));
    for (entries, expected) in [
        (vec![("ha-mode", Text("some"))], "`ha-mode` must be"),
        (vec![("ha-mode", Text("exactly"))], "`ha-params` must be a number"),
        (vec![("ha-params", Number(1))], "`ha-params` requires ha-mode"),
        (vec![("ha-promote-on-failure", Text("often"))], "`ha-promote-on-failure` is \"often\", expected"),
        (vec![("max-length", Number(-1))], "`max-length` is -1, expected a non-negative number"),
        (vec![("overflow", Text("burst"))], "`overflow` is \"burst\", expected"),
        (vec![("shiny", Number(1))], "`shiny` is not recognised"),
        (vec![], "is missing: a policy needs"),
    ] {
        let error = define(entries).unwrap_err();
        assert!(error.contains(expected), "{error:?} does not say {expected:?}");
    }
}

#[test]
fn retry_delays_have_keys_in_both_forms() {
    use Toml::{Number, Table, Text};
    let define = |key, entries: Vec<(&'static str, Toml)>| {
        let table = vec![("name", Text("p")), ("pattern", Text("")), (key, Table(entries))];
        let source = PolicySource::deserialize(Table(table)).map_err(|e| e.to_string())?;
        Policy::try_from(source).map_err(|e| e.to_string())
    };
    let keys = |min| {
        vec![("delayed-retry-type", Text("all")), ("delayed-retry-min", min), ("delayed-retry-multiplier", Number(2))]
    };
    let expected = DelayedRetry { kind: Some(RetryType::All), min: Some(2_000), max: None, multiplier: Some(2) };
    for policy in [define("definition", keys(Number(2_000))), define("limits", keys(Text("2s")))] {
        let policy = policy.unwrap();
        assert_eq!((policy.delayed_retry, policy.version()), (expected, 4));
    }
    for (key, value, why) in [
        ("delayed-retry-type", Text("often"), "often"),
        ("delayed-retry-min", Number(-1), "-1"),
        ("delayed-retry-multiplier", Number(0), "delayed-retry-multiplier"),
    ] {
        for form in ["definition", "limits"] {
            let error = define(form, vec![(key, value.clone())]).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}

/// An incomplete replica may lead, or a rebuild waits for an operator, only if a key requests it.
#[test]
fn rabbitmqs_synchronization_and_promotion_keys_are_translated() {
    use Toml::{Table, Text};
    let plan = |entries: &[(&'static str, &'static str)]| {
        let entries = [("ha-mode", "all")].iter().chain(entries).map(|(key, value)| (*key, Text(value))).collect();
        let table = vec![("name", Text("p")), ("pattern", Text("")), ("definition", Table(entries))];
        let plan = Policy::try_from(PolicySource::deserialize(Table(table)).unwrap()).unwrap().plan(true);
        (plan.synchronization, plan.unclean_after.is_some(), plan.unclean_after_stop)
    };
    let automatic = Synchronization::Automatic;
    assert_eq!(plan(&[]), (automatic, false, None));
    assert_eq!(plan(&[("ha-sync-mode", "automatic")]).0, automatic);
    assert_eq!(plan(&[("ha-sync-mode", "manual")]), (Synchronization::Manual, false, None));
    assert_eq!(plan(&[("ha-promote-on-shutdown", "always")]), (automatic, false, Some(0)));
    assert_eq!(plan(&[("ha-promote-on-failure", "always")]), (automatic, true, None));
    let both = [("ha-promote-on-failure", "always"), ("ha-promote-on-shutdown", "always")];
    assert_eq!(plan(&both), (automatic, true, Some(0)));
}

#[test]
fn synchronization_and_promotion_have_keys_in_both_modes() {
    use Toml::{List, Table, Text};
    let keys = || vec![("synchronization", Text("manual")), ("promote-on-shutdown", Text("always"))];
    let mirrored = mirror(keys()).unwrap();
    assert_eq!((mirrored.synchronization, mirrored.unclean_after_stop), (Synchronization::Manual, Some(0)));
    let pair = |more: Vec<(&'static str, Toml)>| {
        let mut settings = vec![("nodes", List(vec![Text("a"), Text("b")]))];
        settings.extend(more);
        read(vec![("mode", Text("primary-backup")), ("primary-backup", Table(settings))])
    };
    let plan = pair(keys()).unwrap().plan(true);
    assert_eq!((plan.synchronization, plan.unclean_after_stop), (Synchronization::Manual, Some(0)));
    for text in ["only by `warren queues sync`", "elected immediately, and the messages that it lacks are lost"] {
        assert!(plan.explain().contains(text), "{}", plan.explain());
    }
    let never = vec![("replication", Text("async")), ("promote-on-shutdown", Text("when-synced"))];
    assert!(
        pair(never).unwrap_err().contains("`primary-backup.promote-on-shutdown`: \"when-synced\" cannot be combined")
    );
    assert!(mirror(vec![("synchronization", Text("never"))]).unwrap_err().contains("unknown variant `never`"));
}

#[test]
fn the_highest_priority_wins_then_the_first_name() {
    let policy = |name: &str, priority| Policy { name: name.into(), priority, ..read(vec![]).unwrap() };
    assert!(policy("z", 2).beats(&policy("a", 1)));
    assert!(!policy("a", 1).beats(&policy("z", 2)));
    assert!(policy("a", 1).beats(&policy("z", 1)));
    assert!(!policy("z", 1).beats(&policy("a", 1)));
}

#[test]
fn a_majority_depends_on_the_replicas_and_a_count_does_not() {
    let cases = [(MinInSync::Majority, [1, 2, 2, 3, 3]), (MinInSync::Count(2), [2; 5])];
    for (min, expected) in cases {
        let got: Vec<u32> = (1..=5).map(|n| min.of(n)).collect();
        assert_eq!(got, expected);
    }
    assert_eq!(MinInSync::Majority.of(0), 1);
}

#[test]
fn a_plan_explains_itself() {
    let named = read(vec![]).unwrap().plan(true).explain();
    assert!(named.contains("Policy 'p'") && named.contains("up to 3 nodes") && named.contains("majority"), "{named}");
    let local = Plan::unnamed(false).explain();
    assert!(local.contains("No policy matches") && local.contains("is lost when that node stops"), "{local}");
    assert_eq!((Plan::unnamed(true).mode(), Plan::unnamed(false).mode()), ("mirror", "local"));
}

#[test]
fn queues_for_prepared_messages_lose_none() {
    use Toml::{Number, Table, Text};
    let settings = |more: Vec<(&'static str, Toml)>| {
        Table([vec![("exchange", Text("orders")), ("check-queue", Text("checks"))], more].concat())
    };
    let policy = read(vec![("prepared", settings(vec![]))]).unwrap();
    let expected = Prepared {
        exchange: "orders".into(),
        check_queue: "checks".into(),
        interval: 30_000,
        checks: 15,
        end: End::Hold,
    };
    assert_eq!((policy.prepared.as_ref(), policy.consumer_timeout), (Some(&expected), Some(0)));
    assert_eq!(policy.version(), 3);
    let limits = |key, value| ("limits", Table(vec![(key, value)]));
    for (entries, expected) in [
        (vec![("prepared", settings(vec![("interval", Text("10ms"))]))], "`prepared.interval`: must be at least 1s"),
        (vec![("prepared", settings(vec![("checks", Number(0))]))], "`prepared.checks`: must be at least 1"),
        (vec![("prepared", settings(vec![("end", Text("drop"))]))], "unknown variant `drop`"),
        (vec![("prepared", settings(vec![])), ("apply-to", Text("streams"))], "`apply-to`: `prepared` is for queues"),
        (vec![("prepared", settings(vec![])), limits("message-ttl", Text("1h"))], "`message-ttl`, `expires`"),
        (vec![("prepared", settings(vec![])), limits("max-length", Number(1))], "`limits.overflow`: must be"),
        (
            vec![("prepared", Table(vec![("exchange", Text("")), ("check-queue", Text("checks"))]))],
            "`prepared.exchange`: must not be empty",
        ),
    ] {
        let error = read(entries).unwrap_err();
        assert!(error.contains(expected), "{error:?} does not say {expected:?}");
    }
}

#[test]
fn groups_and_partitions_are_validated_and_stored() {
    use Toml::{Flag, Number, Table, Text};
    let groups = || ("message-groups", Flag(true));
    let policy = read(vec![groups(), ("message-group-key", Text("routing-key")), ("partitions", Number(256))]).unwrap();
    assert_eq!((policy.distribution.enabled_key(), policy.version()), (Some(GroupKey::RoutingKey), 8));
    assert_eq!(Policy::from(stored::Stored::from(policy.clone())), policy);
    let prepared = Table(vec![("exchange", Text("x")), ("check-queue", Text("c"))]);
    for (entries, problem) in [
        (vec![("partitions", Number(0))], "`partitions`: is 0, expected 1 to 256"),
        (vec![("partitions", Number(257))], "`partitions`: is 257"),
        (vec![("message-group-key", Text("tenant"))], "`message-group-key`: is \"tenant\""),
        (vec![groups(), ("apply-to", Text("streams"))], "applies only to classic and quorum queues"),
        (vec![groups(), ("operator", Flag(true))], "an operator policy can only"),
        (vec![groups(), ("prepared", prepared)], "cannot be combined with `prepared`"),
    ] {
        let error = read(entries).unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn archiving_is_validated_and_stored() {
    use Toml::{Flag, Number, Table, Text};
    let archive = || ("archive", Flag(true));
    let policy = read(vec![archive(), ("local-bytes", Text("1GB"))]).unwrap();
    assert_eq!((policy.archiving, policy.version()), (Some(Archiving { local_bytes: Some(1_000_000_000) }), 10));
    let compile = |archive, size| {
        definition::compile(&[("archive".to_owned(), Setting::Flag(archive)), ("local-bytes".to_owned(), size)].into())
    };
    assert_eq!(compile(true, Setting::Text("1GB".to_owned())).unwrap().archiving, policy.archiving);
    assert!(compile(false, Setting::Number(1)).is_err() && compile(true, Setting::Number(-1)).is_err());
    assert_eq!(Policy::from(stored::Stored::from(policy.clone())), policy);
    for (entries, problem) in [
        (vec![("local-bytes", Number(1))], "`local-bytes`: requires archive = true"),
        (vec![archive(), ("local-bytes", Text("9000000TiB"))], "is too large"),
        (vec![archive(), ("definition", Table(vec![]))], "move the key into the definition"),
        (vec![archive(), ("apply-to", Text("exchanges"))], "`archive` is for queues and streams"),
        (vec![archive(), ("operator", Flag(true))], "an operator policy can only"),
    ] {
        let error = read(entries).unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}
