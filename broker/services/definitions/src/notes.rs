//! Explains settings in RabbitMQ's definitions that have another meaning in Warren.

use serde_json::Value;
use warren_policy::{Definition, Policy, idle};

/// The keys of a policy's definition that mean something else or have no effect, each with a
/// sentence.
pub(crate) fn of_policy(definition: &Definition, policy: &Policy) -> Vec<(String, String)> {
    let mut notes: Vec<(String, String)> = Vec::new();
    for (key, value) in definition {
        let text = value.to_string().replace('"', "");
        let note = match (key.as_str(), text.as_str()) {
            ("ha-mode", _) => {
                let replicas = policy.mode.as_ref().map(|mode| match mode {
                    warren_policy::Mode::Mirror(mirror) => mirror.replicas.to_string(),
                    warren_policy::Mode::PrimaryBackup(settings) => settings.nodes.join(", "),
                });
                let replicas = replicas.unwrap_or_default();
                format!("replicas on {replicas}: a confirm means that all in-sync replicas have the message on disk")
            }
            ("ha-params", _) => "see ha-mode".to_owned(),
            ("ha-sync-mode", "manual") => {
                "a new mirror waits for `warren queues sync`; the queue stays available while it synchronizes"
                    .to_owned()
            }
            ("ha-sync-mode", _) => "mirrors synchronize while the queue stays available".to_owned(),
            ("ha-promote-on-failure", "always") => {
                "if no in-sync replica returns, the most up-to-date replica takes over, and the possible \
                 loss is reported"
                    .to_owned()
            }
            ("ha-promote-on-failure", _) => "only an in-sync replica takes over".to_owned(),
            ("ha-promote-on-shutdown", "always") => {
                "when the leader's node is stopped, the most up-to-date replica takes over immediately".to_owned()
            }
            ("ha-promote-on-shutdown", _) => {
                "a stopping node transfers leadership only to an in-sync replica".to_owned()
            }
            _ => continue,
        };
        notes.push((key.clone(), note));
    }
    let known: Vec<String> = notes.iter().map(|(key, _)| key.clone()).collect();
    let ignored = idle(definition).filter(|(key, _)| !known.iter().any(|known| known == key));
    let ignored = ignored.map(|(key, reason)| (key.to_owned(), format!("has no effect: {reason}")));
    notes.extend(ignored.collect::<Vec<_>>());
    notes
}

/// The meaning of a queue argument in Warren, if that differs.
pub(crate) fn of_argument(name: &str, value: &Value) -> Option<&'static str> {
    Some(match (name, value.as_str()) {
        ("x-queue-mode", Some("lazy")) => "every queue stores its messages on disk and keeps few of them in memory",
        ("x-queue-version", _) => "all queues use the same storage format",
        ("x-queue-type", Some("quorum")) => {
            "a mirrored queue with the confirm semantics and delivery counts of a quorum queue"
        }
        _ => return None,
    })
}
