//! Policies, runtime parameters and global parameters.

use serde_json::{Value, json};
use warren_catalog::Pattern;

use crate::command::{Command, command};
use crate::context::{Context, text};
use crate::error::{Error, Result};
use crate::node::api;
use crate::table::{Cell, Table};

pub(super) const POLICY: [&str; 6] = ["vhost", "name", "pattern", "apply-to", "definition", "priority"];

pub(super) const COMMANDS: &[Command] = &[
    command(
        "set_policy <name> <pattern> <json> [--priority=<integer>] [--apply-to=<kind>]",
        "Creates or updates a policy",
        |c| set_policy(c, "policies", "all"),
    )
    .banner(
        "Setting policy \"{0}\" for pattern \"{1}\" to \"{2}\" with priority \"{priority}\" for vhost \"{vhost}\" ...",
    ),
    command("clear_policy <name>", "Deletes a policy", |c| clear_policy(c, "policies"))
        .banner("Clearing policy \"{0}\" on vhost \"{vhost}\" ..."),
    command("list_policies", "Lists the policies of a virtual host", |c| {
        list(c, &POLICY, &c.node.rows(&api("policies", &[c.vhost()?])?)?)
    })
    .banner("Listing policies for vhost \"{vhost}\" ..."),
    command(
        "list_policies_that_match <name> [--object-type=<queue|exchange>]",
        "Lists the policies that match a queue or an exchange, the one in force first",
        matching,
    )
    .banner("Listing policies that match '{0}' in vhost '{vhost}' ..."),
    command(
        "set_operator_policy <name> <pattern> <json> [--priority=<integer>] [--apply-to=<kind>]",
        "Creates or updates an operator policy",
        |c| set_policy(c, "operator-policies", "queues"),
    )
    .banner(
        "Setting operator policy override \"{0}\" for pattern \"{1}\" to \"{2}\" with priority \"{priority}\" \
         for vhost \"{vhost}\" ...",
    ),
    command("clear_operator_policy <name>", "Deletes an operator policy", |c| clear_policy(c, "operator-policies"))
        .banner("Clearing operator policy \"{0}\" on vhost \"{vhost}\" ..."),
    command("list_operator_policies", "Lists the operator policies of a virtual host", |c| {
        list(c, &POLICY, &c.node.rows(&api("operator-policies", &[c.vhost()?])?)?)
    })
    .banner("Listing operator policy overrides for vhost \"{vhost}\" ..."),
    command("set_parameter <component> <name> <json>", "Sets a runtime parameter, such as a shovel", |c| {
        c.node.put(&parameter(c)?, &json!({"value": c.json(2)?}))
    })
    .banner("Setting runtime parameter \"{1}\" for component \"{0}\" to \"{2}\" in vhost \"{vhost}\" ..."),
    command("clear_parameter <component> <name>", "Deletes a runtime parameter", |c| {
        c.node.delete(&parameter(c)?, &[])
    })
    .banner("Clearing runtime parameter \"{1}\" for component \"{0}\" on vhost \"{vhost}\" ..."),
    command("list_parameters", "Lists the runtime parameters of a virtual host", list_parameters)
        .banner("Listing runtime parameters for vhost \"{vhost}\" ..."),
    command("set_global_parameter <name> <json>", "Sets a global parameter", |c| {
        c.node.put(&api("global-parameters", &[c.arguments.at(0)])?, &json!({"value": c.json(1)?}))
    })
    .banner("Setting global runtime parameter \"{0}\" to \"{1}\" ..."),
    command("clear_global_parameter <name>", "Deletes a global parameter", |c| {
        c.node.delete(&api("global-parameters", &[c.arguments.at(0)])?, &[])
    })
    .banner("Clearing global runtime parameter \"{0}\" ..."),
    command("list_global_parameters", "Lists the global parameters", |c| {
        list(c, &["name", "value"], &c.node.rows("/api/global-parameters")?)
    })
    .banner("Listing global runtime parameters ..."),
    command("set_cluster_name <name>", "Sets the cluster's display name", |c| {
        c.node.put("/api/cluster-name", &json!({"name": c.arguments.at(0)}))
    })
    .banner("Setting cluster name to {0} ..."),
];

fn set_policy(context: &Context, kind: &str, applies_to: &str) -> Result {
    let arguments = &context.arguments;
    let body = json!({
        "pattern": arguments.at(1), "definition": context.json(2)?,
        "priority": arguments.number::<i64>("priority").unwrap_or(0),
        "apply-to": arguments.option("apply-to").unwrap_or(applies_to),
    });
    context.node.put(&api(kind, &[context.vhost()?, arguments.at(0)])?, &body)
}

fn matching(context: &Context) -> Result {
    let kinds = match context.arguments.option("object-type").unwrap_or("queue") {
        "exchange" => ["exchanges"; 2],
        "queue" => match text(&super::clients::queue(context)?["type"]) {
            "stream" => ["queues", "streams"],
            "quorum" => ["queues", "quorum_queues"],
            _ => ["queues", "classic_queues"],
        },
        other => return Err(Error::Usage(format!("Invalid object type {other}: expected queue or exchange"))),
    };
    let mut rows = context.node.rows(&api("policies", &[context.vhost()?])?)?;
    rows.retain(|row| {
        (row["apply-to"] == "all" || kinds.contains(&text(&row["apply-to"])))
            && Pattern::new(text(&row["pattern"])).is_match(context.arguments.at(0))
    });
    // The API sorts by name, which also decides among equal priorities.
    rows.sort_by_key(|row| std::cmp::Reverse(row["priority"].as_i64()));
    list(context, &POLICY, &rows)
}

fn clear_policy(context: &Context, kind: &str) -> Result {
    context.node.delete(&api(kind, &[context.vhost()?, context.arguments.at(0)])?, &[])
}

fn parameter(context: &Context) -> Result<String> {
    api("parameters", &[context.arguments.at(0), context.vhost()?, context.arguments.at(1)])
}

fn list_parameters(context: &Context) -> Result {
    let vhost = context.vhost()?;
    let mut rows = context.node.rows("/api/parameters")?;
    rows.retain(|row| row["vhost"] == vhost);
    list(context, &["component", "name", "value"], &rows)
}

/// Values and definitions are JSON texts, even inside JSON output.
pub(super) fn list(context: &Context, columns: &[&str], rows: &[Value]) -> Result {
    let cell = |row: &Value, column: &str| match column {
        "value" | "definition" => row[column].to_string().into(),
        _ => Cell::from(&row[column]),
    };
    context.table(&Table::with(columns, rows, &cell))
}
