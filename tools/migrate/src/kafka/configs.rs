//! Copies a topic's configs.

use std::collections::{BTreeMap, BTreeSet};

use warren_kafka::ErrorCode;
use warren_kafka::messages::{RESOURCE_TOPIC, describe_configs, incremental_alter_configs as alter};
use warren_kafka_client::Brokers;

use super::Error;

/// The configs that decide which records a topic keeps and how consumers see them. They are copied even if the topic
/// inherits them from its broker, because Warren's defaults differ. Kafka's default for `min.insync.replicas` is not among
/// them, because Warren's is safer.
const INHERITED: [&str; 8] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];
/// A topic is not migrated without these, because it would keep or lose the wrong records.
const ESSENTIAL: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];
/// The suffix of the configs that name the source's brokers.
const THROTTLED_REPLICAS: &str = ".replication.throttled.replicas";
/// The `config_source` of a value that is set for the topic.
const SOURCE_TOPIC: i8 = 1;
const SET: i8 = 0;
const DELETE: i8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Value {
    text: String,
    is_inherited: bool,
}

/// A topic's configs, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Configs(BTreeMap<String, Value>);

fn items(list: &str) -> BTreeSet<&str> {
    list.split(',').map(str::trim).collect()
}

/// Whether two values mean the same: lists are unordered, and a ratio has several spellings.
fn is_same(one: &str, other: &str) -> bool {
    let ratio = |text: &str| text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
    items(one) == items(other) || ratio(one).is_some_and(|one| Some(one) == ratio(other))
}

impl Configs {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.text.as_str())
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.get("cleanup.policy").is_some_and(|policy| items(policy).contains("compact"))
    }

    /// Whether old records are deleted.
    pub(super) fn has_retention(&self) -> bool {
        self.get("cleanup.policy").is_some_and(|policy| items(policy).contains("delete"))
            && ["retention.ms", "retention.bytes"].into_iter().any(|name| self.get(name).is_some_and(|it| it != "-1"))
    }

    /// The configs that the copy lacks. An inherited value is set only if Warren's differs.
    fn missing_in<'a>(&'a self, copy: &'a Self) -> impl Iterator<Item = (&'a String, &'a Value)> {
        self.0.iter().filter(|(name, wanted)| {
            let has = |it: &Value| is_same(&it.text, &wanted.text) && (wanted.is_inherited || !it.is_inherited);
            !copy.0.get(*name).is_some_and(has)
        })
    }
}

async fn describe(brokers: &mut Brokers, topic: &str) -> Result<Configs, Error> {
    let resource = describe_configs::Resource {
        resource_type: RESOURCE_TOPIC,
        resource_name: topic.to_owned(),
        ..Default::default()
    };
    let request = describe_configs::Request { resources: vec![resource], ..Default::default() };
    let described = brokers.call(None, &request).await?.results.into_iter().flat_map(|result| result.configs);
    let entry = |config: describe_configs::Config| {
        Some((config.name, Value { text: config.value?, is_inherited: config.config_source != SOURCE_TOPIC }))
    };
    Ok(Configs(described.filter_map(entry).collect()))
}

/// Reads the configs of a source topic that are to be copied.
pub(super) async fn read(source: &mut Brokers, topic: &str) -> Result<Configs, Error> {
    let mut configs = describe(source, topic).await?;
    configs.0.retain(|name, value| {
        (!value.is_inherited || INHERITED.contains(&name.as_str())) && !name.ends_with(THROTTLED_REPLICAS)
    });
    Ok(configs)
}

async fn change(target: &mut Brokers, topic: &str, configs: Vec<alter::Config>) -> Result<(), Error> {
    let resources = vec![alter::Resource { resource_type: RESOURCE_TOPIC, resource_name: topic.to_owned(), configs }];
    target.call(None, &alter::Request { resources, validate_only: false }).await?;
    Ok(())
}

/// Gives Warren's topic the wanted configs, and removes those that were copied `earlier` and are no longer wanted.
/// Returns a description of each config that Warren does not report afterwards.
///
/// # Errors
/// A request has failed, or an essential config is among those.
pub(super) async fn write(
    target: &mut Brokers,
    topic: &str,
    wanted: &Configs,
    earlier: &Configs,
) -> Result<Vec<String>, Error> {
    let mut copy = describe(target, topic).await?;
    let operation =
        |name: &String, config_operation, value| alter::Config { name: name.clone(), config_operation, value };
    let is_obsolete = |name: &&String| !wanted.0.contains_key(*name) && copy.0.contains_key(*name);
    let obsolete = earlier.0.keys().filter(is_obsolete).map(|name| operation(name, DELETE, None));
    let missing = wanted.missing_in(&copy).map(|(name, value)| operation(name, SET, Some(value.text.clone())));
    let changes: Vec<_> = missing.chain(obsolete).collect();
    let mut refusals = BTreeMap::new();
    if !changes.is_empty() {
        let is_refusal = |error: &Error| error.code() == Some(ErrorCode::INVALID_CONFIG);
        match change(target, topic, changes.clone()).await {
            // One refused config must not prevent the others. The cleanup policy precedes the retention limits.
            Err(error) if is_refusal(&error) => {
                for config in changes {
                    let name = config.name.clone();
                    match change(target, topic, vec![config]).await {
                        Err(error) if is_refusal(&error) && !ESSENTIAL.contains(&name.as_str()) => {
                            refusals.insert(name, error.to_string());
                        }
                        result => result?,
                    }
                }
            }
            result => result?,
        }
        copy = describe(target, topic).await?;
    }
    let problem = |(name, value): (&String, &Value)| {
        let reported = || format!("Warren reports {}", copy.get(name).unwrap_or("no value"));
        let problem = format!("config {name}={}: {}", value.text, refusals.get(name).cloned().unwrap_or_else(reported));
        if ESSENTIAL.contains(&name.as_str()) { Err(Error::Permanent(problem)) } else { Ok(problem) }
    };
    wanted.missing_in(&copy).map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(values: &[(&str, &str, bool)]) -> Configs {
        let entry = |&(name, text, is_inherited): &(&str, &str, bool)| {
            (name.to_owned(), Value { text: text.to_owned(), is_inherited })
        };
        Configs(values.iter().map(entry).collect())
    }

    #[test]
    fn an_inherited_value_is_set_only_if_it_differs() {
        let copy =
            configs(&[("a", "compact,delete", false), ("b", "-1", true), ("c", "1", true), ("d", "0.50", false)]);
        let same = configs(&[("a", "delete, compact", false), ("b", "-1", true), ("d", "0.5", false)]);
        assert_eq!(same.missing_in(&copy).count(), 0);
        let other = configs(&[("a", "compact", true), ("b", "604800000", true), ("c", "1", false), ("e", "", false)]);
        assert_eq!(other.missing_in(&copy).count(), 4);
    }
}
