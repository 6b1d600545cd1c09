//! AlterConfigs and IncrementalAlterConfigs.

use std::collections::HashSet;

use futures_util::StreamExt;
use warren_broker::catalog::update::update;
use warren_catalog::{State, Subject};
use warren_kafka::ErrorCode;
use warren_kafka::messages::{RESOURCE_BROKER, RESOURCE_TOPIC, alter_configs, incremental_alter_configs};

use super::describe::named_broker;
use super::settings::Settings;
use crate::audit::Audit;
use crate::concurrent::in_order;
use crate::error::Failure;
use crate::session::{Call, Session, unknown_topic};

/// The values of `config_operation`.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// A `config_operation`, with its key and value.
type Operation<'a> = (i8, &'a str, Option<&'a str>);

/// The changes that a request makes to one resource.
struct Change<'a> {
    resource: (i8, &'a str),
    operations: Vec<Operation<'a>>,
    /// Whether all other keys return to their defaults.
    replaces: bool,
}

fn invalid(message: impl ToString) -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, message)
}

impl Change<'_> {
    /// Checks the form of the operations.
    fn check(&self) -> Result<(), Failure> {
        let mut names = HashSet::new();
        self.operations.iter().try_for_each(|&(operation, name, value)| match (operation, value) {
            _ if !names.insert(name) => Err(invalid(format_args!("'{name:.300}' is changed more than once"))),
            (DELETE, _) | (SET | APPEND | SUBTRACT, Some(_)) => Ok(()),
            (SET | APPEND | SUBTRACT, None) => Err(invalid(format_args!("'{name:.300}' has no value"))),
            _ => Err(invalid(format_args!("unknown operation {operation} for '{name:.300}'"))),
        })
    }

    fn applied_to(&self, current: Settings) -> Result<Settings, Failure> {
        let mut settings = if self.replaces { Settings::parse([])? } else { current };
        for &(operation, name, value) in &self.operations {
            match operation {
                SET => settings.set(name, value)?,
                DELETE => settings.unset(name),
                _ => settings.edit_list(name, value.unwrap_or_default(), operation == APPEND)?,
            }
        }
        settings.check_lags()?;
        Ok(settings)
    }
}

async fn alter_topic(session: &Session, change: &Change<'_>, validate_only: bool) -> Result<(), Failure> {
    let name = change.resource.1;
    let topic = session.topic(name).await?;
    change.applied_to(Settings::of(&topic.partitions[0].arguments))?;
    // This asks the authorization backends, whose answers the update reuses.
    session.operate(|ops| ops.alter_topic(&topic, |_| ())).await?;
    let plan = |catalog: &State| {
        let ops = session.operations(catalog);
        let current = ops.topic(name).ok_or_else(|| unknown_topic(name))?;
        let settings = change.applied_to(Settings::of(&current.partitions[0].arguments))?;
        settings.check_supported(catalog)?;
        let command = ops.alter_topic(&current, |arguments| settings.apply(arguments))?;
        Ok::<_, Failure>((!validate_only).then_some(command))
    };
    let subject = Subject::QueueArguments(session.access.vhost.clone(), topic.partitions[0].stream.clone());
    update(session.broker(), &session.access.user, subject, plan).await.map(drop)
}

/// Brokers have no dynamic configs, so only deleting them succeeds. Kafka's tools do that after a reassignment.
fn alter_broker(session: &Session, change: &Change<'_>) -> Result<(), Failure> {
    named_broker(session, change.resource.1)?;
    match change.operations.iter().find(|(operation, ..)| *operation != DELETE) {
        Some((_, name, _)) => {
            Err(invalid(format_args!("'{name:.300}' cannot be set: use the node's configuration file or a policy")))
        }
        None => Ok(()),
    }
}

async fn alter(
    session: &Session,
    mut audit: Audit<'_>,
    changes: Vec<Change<'_>>,
    validate_only: bool,
) -> alter_configs::Response {
    let mut seen = HashSet::new();
    let mut response = alter_configs::Response::default();
    let repeated: HashSet<_> = changes.iter().map(|it| it.resource).filter(|it| !seen.insert(*it)).collect();
    let changes = &changes;
    let repeated = &repeated;
    let mut results = in_order((0..changes.len()).collect(), |nth: usize| async move {
        let change = &changes[nth];
        let result = match (change.check(), change.resource.0) {
            _ if repeated.contains(&change.resource) => Err(invalid("the request names this resource more than once")),
            (Err(failure), _) => Err(failure),
            (Ok(()), RESOURCE_TOPIC) => alter_topic(session, change, validate_only).await,
            (Ok(()), RESOURCE_BROKER) => alter_broker(session, change),
            (Ok(()), _) => Err(invalid("only the configuration of topics can be changed")),
        };
        (nth, result)
    });
    while let Some((nth, result)) = results.next().await {
        let (resource_type, name) = changes[nth].resource;
        let (error_code, error_message) = Failure::fields(&result);
        let resource_name = name.to_owned();
        if !validate_only && resource_type == RESOURCE_TOPIC {
            audit.record(&resource_name, error_code);
        }
        response.responses.push(alter_configs::ResourceResult {
            error_code,
            error_message,
            resource_type,
            resource_name,
        });
    }
    response
}

pub(crate) async fn alter_configs(
    Call { session, .. }: Call,
    request: alter_configs::Request,
) -> alter_configs::Response {
    let changes = request.resources.iter().map(|resource| Change {
        resource: (resource.resource_type, &resource.resource_name),
        operations: resource.configs.iter().map(|it| (SET, &*it.name, it.value.as_deref())).collect(),
        replaces: true,
    });
    let changes = changes.collect();
    alter(&session, Audit::new(&session, "AlterConfigs"), changes, request.validate_only).await
}

pub(crate) async fn incremental_alter_configs(
    Call { session, .. }: Call,
    request: incremental_alter_configs::Request,
) -> alter_configs::Response {
    let changes = request.resources.iter().map(|resource| Change {
        resource: (resource.resource_type, &resource.resource_name),
        operations: resource.configs.iter().map(|it| (it.config_operation, &*it.name, it.value.as_deref())).collect(),
        replaces: false,
    });
    let changes = changes.collect();
    alter(&session, Audit::new(&session, "IncrementalAlterConfigs"), changes, request.validate_only).await
}
