//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.

use warren_broker::update::update;
use warren_catalog::{State, Subject};
use warren_kafka::ErrorCode;
use warren_kafka::messages::describe_configs::{Config, Synonym};
use warren_kafka::messages::{
    RESOURCE_BROKER, RESOURCE_TOPIC, alter_configs, describe_configs, incremental_alter_configs,
};

use super::settings::{CLEANUP_POLICY, KEYS, Key, Kind, MAX_MESSAGE_BYTES, Settings, items};
use crate::audit::Audit;
use crate::distinct::distinct_by;
use crate::error::Failure;
use crate::session::{Call, Session, check_visible, unknown_topic};

/// The values of `config_source`.
const SOURCE_TOPIC: i8 = 1;
const SOURCE_BROKER: i8 = 4;
const SOURCE_DEFAULT: i8 = 5;
/// The values of `config_type`.
const TYPE_STRING: i8 = 2;
const TYPE_LONG: i8 = 5;
const TYPE_LIST: i8 = 7;

/// All keys of a topic with their values.
pub(super) fn describe_topic(session: &Session, settings: &Settings) -> Vec<Config> {
    let describe = |key: &Key| {
        let (value, config_source) = match settings.get(key.name) {
            Some(value) => (value.to_owned(), SOURCE_TOPIC),
            None if key.name == MAX_MESSAGE_BYTES => {
                (session.server.clients.settings().max_message_size.to_string(), SOURCE_BROKER)
            }
            None => (key.default.to_owned(), SOURCE_DEFAULT),
        };
        let config_type = match key.kind {
            Kind::CleanupPolicy => TYPE_LIST,
            Kind::Number(_) => TYPE_LONG,
            Kind::Fixed => TYPE_STRING,
        };
        Config { name: key.name.to_owned(), value: Some(value), config_source, config_type, ..Config::default() }
    };
    KEYS.iter().map(describe).collect()
}

/// The node's options under Kafka's names.
fn describe_broker(session: &Session) -> Vec<Config> {
    let (config, settings) = (&session.server.config, session.server.clients.settings());
    let describe = |(name, value): (&str, String)| Config {
        name: name.to_owned(),
        value: Some(value),
        read_only: true,
        config_source: SOURCE_BROKER,
        config_type: TYPE_STRING,
        ..Config::default()
    };
    Vec::from(
        [
            ("auto.create.topics.enable", config.auto_create_topics.to_string()),
            ("message.max.bytes", settings.max_message_size.to_string()),
            ("num.partitions", config.default_partitions.to_string()),
            ("socket.request.max.bytes", config.max_request_size.get().to_string()),
        ]
        .map(describe),
    )
}

async fn describe(session: &Session, resource: &describe_configs::Resource) -> Result<Vec<Config>, Failure> {
    match resource.resource_type {
        RESOURCE_TOPIC => {
            let topic = session.topic(&resource.resource_name).await?;
            session.operate(|ops| check_visible(ops, &topic)).await?;
            Ok(describe_topic(session, &Settings::of(&topic.partitions[0].arguments)))
        }
        // The empty name stands for the dynamic defaults of all brokers.
        RESOURCE_BROKER if resource.resource_name.is_empty() => Ok(Vec::new()),
        RESOURCE_BROKER => Ok(describe_broker(session)),
        _ => Err(Failure::new(ErrorCode::INVALID_REQUEST, "only topics and brokers have a configuration")),
    }
}

pub(crate) async fn describe_configs(
    Call { session, .. }: Call,
    request: describe_configs::Request,
) -> describe_configs::Response {
    let mut response = describe_configs::Response::default();
    for resource in distinct_by(request.resources, |it| (it.resource_type, it.resource_name.clone())) {
        let result = describe(&session, &resource).await;
        let ((error_code, error_message), mut configs) = (Failure::fields(&result), result.unwrap_or_default());
        let describe_configs::Resource { resource_type, resource_name, configuration_keys } = resource;
        if let Some(names) = configuration_keys.filter(|names| !names.is_empty()) {
            configs.retain(|config| names.contains(&config.name));
        }
        for config in configs.iter_mut().filter(|_| request.include_synonyms) {
            config.synonyms =
                vec![Synonym { name: config.name.clone(), value: config.value.clone(), source: config.config_source }];
        }
        response.results.push(describe_configs::ResourceResult {
            error_code,
            error_message,
            resource_type,
            resource_name,
            configs,
        });
    }
    response
}

/// Replaces a topic's configuration by the result of `change`.
async fn alter(
    session: &Session,
    (resource_type, resource_name): (i8, String),
    validate_only: bool,
    audit: &mut Audit<'_>,
    change: impl Fn(Settings) -> Result<Settings, Failure>,
) -> alter_configs::ResourceResult {
    let result = async {
        if resource_type != RESOURCE_TOPIC {
            return Err(Failure::new(ErrorCode::INVALID_REQUEST, "only the configuration of topics can be changed"));
        }
        let topic = session.topic(&resource_name).await?;
        change(Settings::of(&topic.partitions[0].arguments))?;
        // This asks the authorization backends, whose answers the update reuses.
        session.operate(|ops| ops.alter_topic(&topic, |_| ())).await?;
        let plan = |catalog: &State| {
            let ops = session.operations(catalog);
            let current = ops.topic(&resource_name).ok_or_else(|| unknown_topic(&resource_name))?;
            let settings = change(Settings::of(&current.partitions[0].arguments))?;
            let command = ops.alter_topic(&current, |arguments| settings.apply(arguments))?;
            Ok::<_, Failure>((!validate_only).then_some(command))
        };
        let subject = Subject::QueueArguments(session.access.vhost.clone(), topic.partitions[0].stream.clone());
        update(session.broker(), &session.access.user, subject, plan).await.map(drop)
    };
    let (error_code, error_message) = Failure::fields(&result.await);
    if !validate_only {
        audit.record(&resource_name, error_code);
    }
    alter_configs::ResourceResult { error_code, error_message, resource_type, resource_name }
}

pub(crate) async fn alter_configs(
    Call { session, .. }: Call,
    request: alter_configs::Request,
) -> alter_configs::Response {
    let (mut response, mut audit) = (alter_configs::Response::default(), Audit::new(&session, "AlterConfigs"));
    for alter_configs::Resource { resource_type, resource_name, configs } in request.resources {
        let replace = |_| Settings::parse(configs.iter().map(|config| (&*config.name, config.value.as_deref())));
        response
            .responses
            .push(alter(&session, (resource_type, resource_name), request.validate_only, &mut audit, replace).await);
    }
    response
}

pub(crate) async fn incremental_alter_configs(
    Call { session, .. }: Call,
    request: incremental_alter_configs::Request,
) -> alter_configs::Response {
    let (mut response, mut audit) =
        (alter_configs::Response::default(), Audit::new(&session, "IncrementalAlterConfigs"));
    for incremental_alter_configs::Resource { resource_type, resource_name, configs } in request.resources {
        let change = |settings| configs.iter().try_fold(settings, apply_operation);
        response
            .responses
            .push(alter(&session, (resource_type, resource_name), request.validate_only, &mut audit, change).await);
    }
    response
}

fn apply_operation(mut settings: Settings, config: &incremental_alter_configs::Config) -> Result<Settings, Failure> {
    let (name, value) = (&*config.name, config.value.as_deref());
    match config.config_operation {
        0 => settings.set(name, value)?,
        1 => settings.unset(name)?,
        operation @ (2 | 3) if name == CLEANUP_POLICY => {
            let (current, given) = (settings.get(name).unwrap_or("delete"), value.unwrap_or_default());
            let kept = items(current).filter(|item| items(given).all(|other| other != *item));
            let list = kept.chain(items(given).filter(|_| operation == 2)).collect::<Vec<_>>().join(",");
            settings.set(name, Some(&list))?;
        }
        _ => {
            return Err(Failure::new(
                ErrorCode::INVALID_CONFIG,
                format_args!("'{name}' does not support this operation"),
            ));
        }
    }
    Ok(settings)
}
