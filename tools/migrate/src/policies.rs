//! Writes RabbitMQ's policies to a Warren policy file, for the user to check, change and apply. The
//! file replaces all policies in force when it is applied. It may use RabbitMQ's keys as they are.

use std::path::Path;

use serde_json::Value;

use super::Problems;
use super::definitions::{Definitions, Policy};

/// The text of a policy file with these policies. Invalid ones are in it as comments, and are added
/// to `problems`.
#[must_use]
pub fn policy_file(definitions: &Definitions, problems: &mut Problems) -> String {
    let mut text = String::new();
    for policy in &definitions.policies {
        let table = table(policy);
        match warren_policy_file::parse(Path::new("policy"), table.clone()) {
            Ok(file) => {
                file.notes.iter().for_each(|note| text.push_str(&format!("# {note}\n")));
                text.push_str(&table);
            }
            Err(error) => {
                problems.add(format!("policy {:?} in vhost {:?}: {error}", policy.name, policy.vhost));
                table.lines().for_each(|line| text.push_str(&format!("# {line}\n")));
            }
        }
        text.push('\n');
    }
    text
}

fn table(policy: &Policy) -> String {
    let definition: Vec<String> =
        policy.definition.iter().map(|(key, value)| format!("{} = {}", quoted(key), setting(value))).collect();
    format!(
        "[[policy]]\nname = {}\nvhost = {}\npattern = {}\npriority = {}\napply-to = {}\nmatching = \"rabbitmq\"\ndefinition = {{ {} }}\n",
        quoted(&policy.name),
        quoted(&policy.vhost),
        quoted(&policy.pattern),
        policy.priority,
        quoted(&policy.apply_to),
        definition.join(", "),
    )
}

/// A JSON value in TOML's notation. Both write the values that policies have in the same way.
fn setting(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => format!("[{}]", items.iter().map(setting).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn valid_policies_are_kept_and_invalid_ones_are_reported() {
        let policy = |name: &str, definition: Value| {
            json!({"vhost": "/", "name": name, "pattern": "^a\\.\"", "apply-to": "queues", "priority": 3,
                "definition": definition})
        };
        let definitions = serde_json::from_value(json!({"policies": [
            policy("all", json!({"ha-mode": "all", "ha-sync-mode": "automatic"})),
            policy("two", json!({"ha-mode": "exactly", "ha-params": 2, "message-ttl": 5})),
            policy("named", json!({"ha-mode": "nodes", "ha-params": ["rabbit@a", "rabbit@b"]})),
            policy("odd", json!({"ha-mode": "exactly"})),
        ]}));
        let mut problems = Problems::default();
        let text = policy_file(&definitions.unwrap(), &mut problems);
        let policies = warren_policy_file::parse(Path::new("p"), text).unwrap().policies;
        assert_eq!(policies.iter().map(|policy| policy.name.as_str()).collect::<Vec<_>>(), ["all", "two", "named"]);
        assert_eq!(policies[0].pattern, "^a\\.\"");
        assert!(policies.iter().all(|policy| policy.matching.name() == "rabbitmq"));
        assert_eq!(problems.all().len(), 1, "{problems:?}");
    }
}
