//! The commands with which scripts prepare for RabbitMQ 4, which has no mirrored classic queues.

use serde_json::{Value, json};

use super::policies::{POLICY, list};
use crate::command::{Command, command};
use crate::context::{Context, text};
use crate::error::Result;
use crate::node::api;

const REGULAR: &str = "policies";
const OPERATOR: &str = "operator-policies";

pub(super) const COMMANDS: &[Command] = &[
    command("list_policies_with_classic_queue_mirroring", "Lists the policies with ha-mode", |c| {
        list(c, &POLICY, &mirroring(c, REGULAR)?)
    })
    .banner("Listing policies with classic queue mirroring ..."),
    command("list_operator_policies_with_classic_queue_mirroring", "Lists the operator policies with ha-mode", |c| {
        list(c, &POLICY, &mirroring(c, OPERATOR)?)
    })
    .banner("Listing operator policies with classic queue mirroring ..."),
    command("check_if_cluster_has_classic_queue_mirroring_policy", "Fails if a policy has ha-mode", check)
        .banner("Checking if cluster has any classic queue mirroring policy ..."),
    command("remove_classic_queue_mirroring_from_policies", "Removes the ha-* keys from all policies", remove)
        .banner("Will remove keys that enable classic queue mirroring from all regular and operator policies"),
];

fn mirroring(context: &Context, kind: &str) -> Result<Vec<Value>> {
    let mut policies = Vec::new();
    // Without a virtual host, the route would return Warren's own form of the policies.
    for vhost in context.node.rows("/api/vhosts?disable_stats=true")? {
        policies.extend(context.node.rows(&api(kind, &[text(&vhost["name"])])?)?);
    }
    policies.retain(|policy| !policy["definition"]["ha-mode"].is_null());
    Ok(policies)
}

fn describe(policy: &Value) -> String {
    format!("policy '{}' in vhost '{}'", text(&policy["name"]), text(&policy["vhost"]))
}

fn check(context: &Context) -> Result {
    let regular = mirroring(context, REGULAR)?;
    let operator = mirroring(context, OPERATOR)?;
    let found: Vec<String> = regular.iter().chain(&operator).map(describe).collect();
    if found.is_empty() {
        return context.passed("Cluster reported no policies that enable classic queue mirroring");
    }
    let message = format!("Classic queue mirroring is enabled by {}", found.join(", "));
    Err(context.failed(message, json!({"policies": regular, "operator_policies": operator})))
}

/// Deletes a policy that has no other keys.
fn remove(context: &Context) -> Result {
    for kind in [REGULAR, OPERATOR] {
        for policy in mirroring(context, kind)? {
            let path = api(kind, &[text(&policy["vhost"]), text(&policy["name"])])?;
            let mut definition = policy["definition"].as_object().cloned().unwrap_or_default();
            definition.retain(|key, _| !key.starts_with("ha-"));
            if definition.is_empty() {
                context.node.delete(&path, &[])?;
                context.progress(&format!("Deleted {}", describe(&policy)))?;
            } else {
                let [pattern, priority, applies_to] = ["pattern", "priority", "apply-to"].map(|field| &policy[field]);
                let body =
                    json!({"pattern": pattern, "priority": priority, "apply-to": applies_to, "definition": definition});
                context.node.put(&path, &body)?;
                context.progress(&format!("Removed the ha-* keys from {}", describe(&policy)))?;
            }
        }
    }
    Ok(())
}
