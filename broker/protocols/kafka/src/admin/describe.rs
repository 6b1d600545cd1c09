//! DescribeConfigs. It reports the values in force, which policies and the node's options may set or override.

use warren_broker::operations::Topic;
use warren_catalog::{Queue, State};
use warren_coordinator::limits;
use warren_kafka::ErrorCode;
use warren_kafka::messages::describe_configs::{Config, Request, Resource, ResourceResult, Response, Synonym};
use warren_kafka::messages::{RESOURCE_BROKER, RESOURCE_TOPIC};
use warren_policy::{MinInSync, Placement, QueueType, Replicas};

use super::keys::{
    KEYS, Key, Kind, MAX_MESSAGE_BYTES, MIN_INSYNC_REPLICAS, RETENTION_BYTES, RETENTION_MS, TIMESTAMP_AFTER,
    TIMESTAMP_BEFORE, TIMESTAMP_DIFFERENCE, UNCLEAN_ELECTION, int,
};
use super::settings::Settings;
use crate::distinct::distinct_by;
use crate::error::Failure;
use crate::session::{Call, Session, broker_id, check_visible};

/// The values of `config_source`. A policy has the role of Kafka's dynamic default for all brokers.
const SOURCE_TOPIC: i8 = 1;
const SOURCE_POLICY: i8 = 3;
const SOURCE_NODE: i8 = 4;
const SOURCE_DEFAULT: i8 = 5;

/// A value and its `config_source`.
type Sourced = (String, i8);

/// The limits that apply to a topic in addition to its configuration. Where partitions differ, the strictest applies.
struct Inherited {
    /// The policy's limits, in milliseconds and bytes.
    max_age: Option<u64>,
    max_bytes: Option<u64>,
    replicas: usize,
    min_in_sync: u32,
    elects_unclean: bool,
    max_message_bytes: u64,
}

impl Inherited {
    /// The limits of a new topic, from the policies that match every name.
    fn by_default(session: &Session, catalog: &State) -> Self {
        let policies = catalog.policies();
        let vhost = &session.access.vhost;
        let plan = policies.plan(vhost, "", QueueType::Stream, true);
        let policy = policies.matching(vhost, "", QueueType::Stream).next();
        let nodes = catalog.hosts().count().max(1);
        let replicas = match &plan.placement {
            Placement::Local => 1,
            Placement::Mirrored(Replicas::Count(count)) => nodes.min(*count as usize),
            Placement::Mirrored(Replicas::All) => nodes,
            Placement::Mirrored(Replicas::Nodes(names)) => names.len(),
        };
        let is_decided = policy.is_some_and(|policy| policy.decides_min_in_sync());
        Self {
            max_age: policy.and_then(|policy| policy.max_age),
            max_bytes: plan.limits.max_length_bytes,
            replicas,
            min_in_sync: if is_decided { plan.min_in_sync } else { MinInSync::Majority }.of(replicas),
            elects_unclean: plan.unclean_after.is_some(),
            max_message_bytes: session.server.clients.settings().max_message_size,
        }
    }

    fn of_topic(session: &Session, catalog: &State, topic: &Topic) -> Self {
        let find = |name: &str| catalog.queue_named(&session.access.vhost, name).ok().map(|(_, queue)| queue);
        let streams: Vec<&Queue> = topic.partitions.iter().filter_map(|partition| find(&partition.stream)).collect();
        Self {
            max_age: streams.iter().filter_map(|stream| catalog.policies().max_age(stream)).min(),
            max_bytes: streams.iter().filter_map(|stream| stream.plan.limits.max_length_bytes).min(),
            replicas: topic.partitions[0].replicas().len(),
            min_in_sync: streams.iter().map(|stream| stream.planned_min()).max().unwrap_or(1),
            elects_unclean: streams.iter().any(|stream| stream.plan.unclean_after.is_some()),
            max_message_bytes: session.server.clients.settings().max_message_size,
        }
    }

    /// The value of a key that the topic does not set, and whether it also overrides the topic's own value.
    fn value(&self, key: &Key, settings: &Settings) -> (Sourced, bool) {
        let default = || ((key.default.to_owned(), SOURCE_DEFAULT), false);
        let own = settings.number(key.name).and_then(|number| u64::try_from(number).ok());
        let cap =
            |limit: u64, source| ((limit.min(i64::MAX as u64).to_string(), source), own.is_none_or(|own| limit < own));
        let is_limited = settings.deletes() || !settings.has_kafka_retention();
        let retention = |limit: Option<u64>| {
            let Some(limit) = limit.filter(|_| is_limited) else { return default() };
            let (value, is_lower) = cap(limit, SOURCE_POLICY);
            // Under RabbitMQ's rules, a policy also extends a stream's own limit.
            (value, is_lower || !settings.has_kafka_retention())
        };
        match (key.name, settings.get(TIMESTAMP_DIFFERENCE)) {
            (RETENTION_MS, _) => retention(self.max_age),
            (RETENTION_BYTES, _) => retention(self.max_bytes),
            (MAX_MESSAGE_BYTES, _) => cap(self.max_message_bytes, SOURCE_NODE),
            (MIN_INSYNC_REPLICAS, _) => match own {
                Some(own) if own < u64::from(self.min_in_sync) => ((self.min_in_sync.to_string(), SOURCE_POLICY), true),
                // The plan may reflect the topic's own value.
                Some(_) => ((MinInSync::Majority.of(self.replicas).to_string(), SOURCE_DEFAULT), false),
                None => ((self.min_in_sync.to_string(), SOURCE_DEFAULT), false),
            },
            (UNCLEAN_ELECTION, _) if self.elects_unclean != (settings.get(key.name) == Some("true")) => {
                ((self.elects_unclean.to_string(), SOURCE_POLICY), true)
            }
            (TIMESTAMP_AFTER | TIMESTAMP_BEFORE, Some(limit)) => ((limit.to_owned(), SOURCE_DEFAULT), false),
            _ => default(),
        }
    }

    /// The keys of a topic. Each has its value in force as the first synonym, and the overridden one as the second.
    fn describe(&self, settings: &Settings) -> Vec<Config> {
        let describe = |key: &Key| {
            let ((value, source), overrides) = self.value(key, settings);
            let inherited = Synonym { name: key.synonym.unwrap_or(key.name).to_owned(), value: Some(value), source };
            let own = settings.get(key.name).map(|value| Synonym {
                name: key.name.to_owned(),
                value: Some(value.to_owned()),
                source: SOURCE_TOPIC,
            });
            let mut synonyms: Vec<_> = own.into_iter().chain([inherited]).collect();
            if overrides {
                synonyms.reverse();
            }
            let value = synonyms[0].value.clone();
            let config_source = synonyms[0].source;
            synonyms.retain(|synonym| key.synonym.is_some() || synonym.source == SOURCE_TOPIC);
            let name = key.name.to_owned();
            let documentation = Some(key.documentation());
            let config_type = key.kind.code();
            Config { name, value, config_source, synonyms, config_type, documentation, ..Config::default() }
        };
        KEYS.iter().filter(|key| key.is_listed || settings.get(key.name).is_some()).map(describe).collect()
    }
}

/// All keys of a topic with their values.
pub(super) fn describe_existing(session: &Session, topic: &Topic) -> Vec<Config> {
    let inherited = session.look_up(|ops| Inherited::of_topic(session, ops.catalog, topic));
    inherited.describe(&Settings::of(&topic.partitions[0].arguments))
}

/// The keys of a topic that does not exist yet. Policies for its name may change their values.
pub(super) fn describe_planned(session: &Session, settings: &Settings) -> Vec<Config> {
    let mut inherited = session.look_up(|ops| Inherited::by_default(session, ops.catalog));
    inherited.min_in_sync = settings.number(MIN_INSYNC_REPLICAS).map_or(inherited.min_in_sync, |min| min as u32);
    inherited.elects_unclean |= settings.get(UNCLEAN_ELECTION) == Some("true");
    inherited.describe(settings)
}

/// The node's options, and the defaults of new topics, under Kafka's names.
fn describe_broker(session: &Session, id: i32) -> Result<Vec<Config>, Failure> {
    let inherited = session.look_up(|ops| Inherited::by_default(session, ops.catalog));
    let entry = |name: &str, kind: Kind, (value, config_source): Sourced, documentation: &str| Config {
        name: name.to_owned(),
        synonyms: vec![Synonym { name: name.to_owned(), value: Some(value.clone()), source: config_source }],
        value: Some(value),
        read_only: true,
        config_source,
        config_type: kind.code(),
        documentation: Some(documentation.to_owned()),
        ..Config::default()
    };
    let node = |name: &str, kind, value: &dyn ToString, about: &str| {
        entry(name, kind, (value.to_string(), SOURCE_NODE), about)
    };
    let fixed = |name: &str, value: i64, about: &str| entry(name, int(0), (value.to_string(), SOURCE_DEFAULT), about);
    let hours = inherited.max_age.map_or(("-1".to_owned(), SOURCE_DEFAULT), |millis| {
        (millis.div_ceil(3_600_000).min(i32::MAX as u64).to_string(), SOURCE_POLICY)
    });
    let config = &session.server.config;
    let sessions = limits::CLASSIC_SESSION_TIMEOUTS;
    let id_origin = "Derived from the node's name.";
    let constant = "A fixed value in Warren.";
    let mut configs = vec![
        node("auto.create.topics.enable", Kind::Boolean, &config.auto_create_topics, "kafka.auto-create-topics"),
        node("broker.id", int(0), &id, id_origin),
        node("node.id", int(0), &id, id_origin),
        node("num.partitions", int(1), &config.default_partitions, "kafka.default-partitions"),
        node("socket.request.max.bytes", int(1), &config.max_request_size.get(), "kafka.max-request-size"),
        entry("delete.topic.enable", Kind::Boolean, ("true".to_owned(), SOURCE_DEFAULT), constant),
        entry(
            "inter.broker.protocol.version",
            Kind::Version,
            ("4.1".to_owned(), SOURCE_DEFAULT),
            "The release of Kafka whose client protocol Warren follows. Consoles enable features by it.",
        ),
        entry("log.cleaner.enable", Kind::Boolean, ("true".to_owned(), SOURCE_DEFAULT), constant),
        entry("log.retention.hours", int(-1), hours, "log.retention.ms, rounded up to hours."),
        fixed(
            "default.replication.factor",
            inherited.replicas as i64,
            "Up to three, unless a policy sets the replicas.",
        ),
        fixed("group.consumer.session.timeout.ms", limits::CONSUMER_SESSION_TIMEOUT as i64, constant),
        fixed("group.initial.rebalance.delay.ms", limits::INITIAL_REBALANCE_DELAY as i64, constant),
        fixed("group.max.session.timeout.ms", (*sessions.end()).into(), constant),
        fixed("group.min.session.timeout.ms", (*sessions.start()).into(), constant),
        fixed("offset.metadata.max.bytes", limits::MAX_OFFSET_METADATA_BYTES as i64, constant),
        fixed("offsets.retention.minutes", i32::MAX.into(), "Offsets expire only above kafka.max-offsets."),
        node(
            "transaction.max.timeout.ms",
            int(1),
            &config.max_transaction_timeout.get().as_millis(),
            "kafka.max-transaction-timeout",
        ),
        fixed("transactional.id.expiration.ms", limits::TRANSACTIONAL_ID_RETENTION as i64, constant),
    ];
    if let Some(endpoint) = session.endpoints().into_iter().find(|endpoint| broker_id(endpoint.node) == id) {
        let scheme = if session.info.tls.is_some() { "SSL" } else { "PLAINTEXT" };
        let listener = match endpoint.host.contains(':') {
            true => format!("{scheme}://[{}]:{}", endpoint.host, endpoint.port),
            false => format!("{scheme}://{}:{}", endpoint.host, endpoint.port),
        };
        configs.push(node(
            "advertised.listeners",
            Kind::Text,
            &listener,
            "The listener of the kind that this client uses.",
        ));
        if !endpoint.zone.is_empty() {
            configs.push(node("broker.rack", Kind::Text, &endpoint.zone, "node.zone"));
        }
    }
    let unset = Settings::parse([])?;
    let default = |key: &Key| Some(entry(key.synonym?, key.kind, inherited.value(key, &unset).0, &key.documentation()));
    configs.extend(KEYS.iter().filter_map(default));
    configs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(configs)
}

/// The broker that a resource names; `None` for the empty name, which stands for the dynamic defaults of all brokers.
pub(super) fn named_broker(session: &Session, name: &str) -> Result<Option<i32>, Failure> {
    let exists = |id: &i32| session.look_up(|ops| ops.catalog.nodes().any(|node| broker_id(node.id()) == *id));
    match name.parse().ok().filter(exists) {
        None if !name.is_empty() => {
            Err(Failure::new(ErrorCode::INVALID_REQUEST, format_args!("no broker has the ID '{name:.300}'")))
        }
        id => Ok(id),
    }
}

async fn describe(session: &Session, resource: &Resource) -> Result<Vec<Config>, Failure> {
    match resource.resource_type {
        RESOURCE_TOPIC => {
            let topic = session.topic(&resource.resource_name).await?;
            session.operate(|ops| check_visible(ops, &topic)).await?;
            Ok(describe_existing(session, &topic))
        }
        RESOURCE_BROKER => match named_broker(session, &resource.resource_name)? {
            Some(id) => describe_broker(session, id),
            None => Ok(Vec::new()),
        },
        _ => Err(Failure::new(ErrorCode::INVALID_REQUEST, "only topics and brokers have a configuration")),
    }
}

pub(crate) async fn describe_configs(Call { session, .. }: Call, mut request: Request) -> Response {
    let mut response = Response::default();
    // Otherwise every spelling of an ID, such as `+01`, would get its own copy of the answer.
    let identity = |it: &Resource| match it.resource_name.parse::<i32>() {
        Ok(id) if it.resource_type == RESOURCE_BROKER => (RESOURCE_BROKER, id.to_string()),
        _ => (it.resource_type, it.resource_name.clone()),
    };
    for resource in distinct_by(std::mem::take(&mut request.resources), identity) {
        let result = describe(&session, &resource).await;
        let (error_code, error_message) = Failure::fields(&result);
        let mut configs = result.unwrap_or_default();
        let Resource { resource_type, resource_name, configuration_keys } = resource;
        if let Some(names) = configuration_keys.filter(|names| !names.is_empty()) {
            configs.retain(|config| names.contains(&config.name));
        }
        for config in &mut configs {
            config.synonyms.retain(|_| request.include_synonyms);
            config.documentation.take_if(|_| !request.include_documentation);
        }
        response.results.push(ResourceResult { error_code, error_message, resource_type, resource_name, configs });
    }
    response
}
