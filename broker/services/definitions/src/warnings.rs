//! Finds everything in an export that RabbitMQ rejects, ignores or reads differently, so that an operator can return
//! to RabbitMQ without surprises.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use warren_catalog::{Pattern, State};
use warren_http_client::model::{EXPORT_WARNINGS, ExportWarning};
use warren_policy::Policy;

use crate::policies;

/// How many objects one warning names.
const MAX_OBJECTS: usize = 100;

/// The policy keys that RabbitMQ 4.2 lacks, besides [`OWN_FEATURES`].
const OWN_KEYS: [&str; 4] = ["trace", "archive", "local-bytes", "quorum-initial-group-size"];

/// The keys of shovels and upstreams that RabbitMQ 4.2 lacks.
const LINK_KEYS: [&str; 4] = ["ha-policy", "src-consumer-name", "src-delete-after-duration", "delete-after-duration"];

/// The settings that RabbitMQ 4.2 has neither as policy keys nor, with the prefix `x-`, as queue arguments.
const OWN_FEATURES: [&str; 7] = [
    "message-groups",
    "message-group-key",
    "partitions",
    "delayed-retry-type",
    "delayed-retry-min",
    "delayed-retry-max",
    "delayed-retry-multiplier",
];

/// The plugins that provide exchange types and parameter components.
const PLUGINS: [(&str, &str); 11] = [
    ("x-consistent-hash", "rabbitmq_consistent_hash_exchange"),
    ("x-jms-topic", "rabbitmq_jms_topic_exchange"),
    ("x-random", "rabbitmq_random_exchange"),
    ("x-recent-history", "rabbitmq_recent_history_exchange"),
    ("x-modulus-hash", "rabbitmq_sharding"),
    ("x-delayed-message", "rabbitmq_delayed_message_exchange"),
    ("x-message-deduplication", "rabbitmq_message_deduplication"),
    ("shovel", "rabbitmq_shovel"),
    ("federation-upstream", "rabbitmq_federation"),
    ("federation-upstream-set", "rabbitmq_federation"),
    ("federation-upstream-pattern", "rabbitmq_federation"),
];

/// Adds the field [`EXPORT_WARNINGS`] to an export of this catalog, if there are any. RabbitMQ ignores the field.
pub fn attach_warnings(catalog: &State, definitions: &mut Value) {
    let mut warnings = Warnings::default();
    let rows = |kind: &str| definitions[kind].as_array().into_iter().flatten();
    rows("users").for_each(|row| warnings.user(row));
    for row in rows("permissions").chain(rows("topic_permissions")) {
        let object = format!("permissions of '{}' in '{}'", text(row, "user"), text(row, "vhost"));
        for verb in ["configure", "write", "read"] {
            let variables = ["{username}", "{vhost}"].into_iter().filter(|_| row.get("exchange").is_some());
            warnings.pattern(
                &object,
                &variables.fold(text(row, verb).to_owned(), |source, name| source.replace(name, "x")),
            );
        }
    }
    let by_name: BTreeMap<_, _> =
        catalog.policies().iter().map(|policy| ((&*policy.vhost, &*policy.name, policy.operator), policy)).collect();
    let operators = rows("parameters").filter(|row| row["component"] == policies::OPERATORS);
    let regular = rows("policies").map(|row| (row, row, false));
    for (row, settings, is_operator) in regular.chain(operators.map(|row| (row, &row["value"], true))) {
        let policy = by_name.get(&(text(row, "vhost"), text(row, "name"), is_operator));
        if let (Some(policy), Some(settings)) = (policy, settings.as_object()) {
            warnings.policy(catalog, policy, settings);
        }
    }
    rows("parameters").for_each(|row| warnings.parameter(row));
    rows("exchanges").for_each(|row| warnings.plugin(&named("exchange", row), text(row, "type")));
    rows("queues").for_each(|row| warnings.queue(row));
    if !warnings.0.is_empty() {
        definitions[EXPORT_WARNINGS] = json!(warnings.0);
    }
}

fn text<'a>(row: &'a Value, key: &str) -> &'a str {
    row[key].as_str().unwrap_or_default()
}

fn named(kind: &str, row: &Value) -> String {
    match row["vhost"].as_str() {
        Some(vhost) => format!("{kind} '{}' in '{vhost}'", text(row, "name")),
        None => format!("{kind} '{}'", text(row, "name")),
    }
}

/// One warning for each problem, in the order in which they were found.
#[derive(Default)]
struct Warnings(Vec<ExportWarning>);

impl Warnings {
    fn add(&mut self, object: &str, problem: &str, fix: &str) {
        let index = self.0.iter().position(|warning| warning.problem == problem).unwrap_or(self.0.len());
        if index == self.0.len() {
            self.0.push(ExportWarning {
                objects: Vec::new(),
                count: 0,
                problem: problem.to_owned(),
                fix: fix.to_owned(),
            });
        }
        let warning = &mut self.0[index];
        if warning.objects.last().is_none_or(|last| last != object) {
            warning.count += 1;
            if warning.objects.len() < MAX_OBJECTS {
                warning.objects.push(object.to_owned());
            }
        }
    }

    fn user(&mut self, row: &Value) {
        if !text(row, "hashing_algorithm").starts_with("rabbit_") {
            let problem = "RabbitMQ cannot verify argon2 or bcrypt password hashes, so logins fail there";
            let fix = "Run `rabbitmqctl change_password USER` after the import, or replace `password_hash` and \
                       `hashing_algorithm` with `password` in the file";
            self.add(&named("user", row), problem, fix);
        }
    }

    fn pattern(&mut self, object: &str, source: &str) {
        if !Pattern::is_portable(source) {
            let fix = r"Rewrite it without \<, \>, \u, nested classes and the class operators &&, -- and ~~";
            self.add(object, "RabbitMQ rejects a pattern, or reads it differently", fix);
        }
    }

    fn plugin(&mut self, object: &str, feature: &str) {
        if let Some((_, plugin)) = PLUGINS.iter().find(|(known, _)| *known == feature) {
            let problem = format!("RabbitMQ rejects the file without the plugin {plugin}");
            self.add(object, &problem, &format!("Run `rabbitmq-plugins enable {plugin}` before the import"));
        }
    }

    fn parameter(&mut self, row: &Value) {
        let object = &named(text(row, "component"), row);
        self.plugin(object, text(row, "component"));
        for key in LINK_KEYS.iter().filter(|key| row["value"].get(key).is_some()) {
            self.add(object, &format!("RabbitMQ 4.2 rejects the link key `{key}`"), "Remove the key from the file");
        }
    }

    fn policy(&mut self, catalog: &State, policy: &Policy, settings: &Map<String, Value>) {
        let kind = if policy.operator { "operator policy" } else { "policy" };
        let object = &format!("{kind} '{}' in '{}'", policy.name, policy.vhost);
        let keys = settings.get("definition").and_then(Value::as_object).cloned().unwrap_or_default();
        self.pattern(object, &policy.pattern);
        if keys.is_empty() {
            self.add(object, "RabbitMQ rejects a policy without keys", "Remove the policy from the file");
        }
        for (key, value) in &keys {
            self.plugin(object, key);
            if key == "federation-upstream-pattern" {
                self.pattern(object, value.as_str().unwrap_or_default());
            } else if key == "queue-leader-locator" && value == "min-masters" {
                self.add(object, "RabbitMQ 4.2 rejects the leader locator `min-masters`", "Replace it with `balanced`");
            } else if key.starts_with("ha-") {
                let fix = "For RabbitMQ 4, remove the keys from the file and use quorum queues";
                self.add(object, "RabbitMQ 4 has no mirrored classic queues, and rejects `ha-` keys", fix);
            } else if OWN_KEYS.iter().chain(&OWN_FEATURES).any(|own| own == key)
                || policy.operator && (key == "queue-leader-locator" || !policies::is_for_operators(key))
            {
                self.add(
                    object,
                    &format!("RabbitMQ 4.2 rejects the {kind} key `{key}`"),
                    "Remove the key from the file",
                );
            }
        }
        if !policies::is_complete(catalog, policy) {
            let problem =
                "RabbitMQ ignores the settings that its keys cannot express, such as `min-in-sync` or `multi-active`";
            self.add(object, problem, "In RabbitMQ, use quorum queues, shovels or federation");
        }
    }

    fn queue(&mut self, row: &Value) {
        let arguments = row["arguments"].as_object().into_iter().flat_map(Map::keys);
        for argument in arguments.filter(|name| name.strip_prefix("x-").is_some_and(|key| OWN_FEATURES.contains(&key)))
        {
            let fix = "Check that the queue's applications work without that feature";
            self.add(&named("queue", row), &format!("RabbitMQ 4.2 ignores the argument `{argument}`"), fix);
        }
        if text(row, "name").starts_with("amq.") {
            self.add(
                &named("queue", row),
                "RabbitMQ does not import server-named queues",
                "Let their clients declare new ones",
            );
        }
    }
}
