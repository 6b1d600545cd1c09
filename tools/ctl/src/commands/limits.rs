//! The limits of virtual hosts and users.

use serde_json::{Value, json};

use crate::command::{Command, command};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::node::api;
use crate::table::{Cell, Table};

pub(super) const COMMANDS: &[Command] = &[
    command("set_vhost_limits <json>", "Replaces the limits of a virtual host", |c| {
        c.node.put(&api("vhost-limits", &[c.vhost()?])?, &complete(c.json(0)?))
    })
    .banner("Setting vhost limits to \"{0}\" for vhost \"{vhost}\" ..."),
    command("clear_vhost_limits", "Removes the limits of a virtual host", |c| {
        c.node.delete(&api("vhost-limits", &[c.vhost()?])?, &[])
    })
    .banner("Clearing vhost \"{vhost}\" limits ..."),
    command("list_vhost_limits [--global]", "Shows the limits of one or all virtual hosts", list_of_vhosts),
    command("set_user_limits <user> <json>", "Sets some limits of a user", |c| {
        c.node.put(&api("user-limits", &[c.arguments.at(0)])?, &c.json(1)?)
    })
    .banner("Setting user limits to \"{1}\" for user \"{0}\" ..."),
    command("clear_user_limits <user> <limit>", "Removes one limit of a user, or `all`", clear_of_user),
    command("list_user_limits [--user=<user>] [--global]", "Shows the limits of one or all users", list_of_users),
];

/// Adds the value -1, which means unlimited, for each limit that a virtual host lacks.
fn complete(mut limits: Value) -> Value {
    if let Value::Object(limits) = &mut limits {
        for name in ["max-connections", "max-queues"] {
            limits.entry(name).or_insert((-1).into());
        }
    }
    limits
}

fn table(context: &Context, owner: &str, rows: &[Value]) -> Result {
    let cell = |row: &Value, column: &str| {
        if column == owner { Cell::from(&row[owner]) } else { row["value"].to_string().into() }
    };
    context.table(&Table::with(&[owner, "limits"], rows, &cell))
}

/// Ansible sets an absent limit to -1 and expects to read that back, but Warren does not store it.
fn list_of_vhosts(context: &Context) -> Result {
    if context.arguments.flag("global") {
        context.inform("Listing limits for all vhosts ...")?;
        return table(context, "vhost", &context.node.rows("/api/vhost-limits")?);
    }
    context.inform("Listing limits for vhost \"{vhost}\" ...")?;
    let row = context.node.rows(&api("vhost-limits", &[context.vhost()?])?)?.pop();
    context.result(&row.map(|row| complete(row["value"].clone()).to_string()).unwrap_or_default())
}

fn list_of_users(context: &Context) -> Result {
    if context.arguments.flag("global") {
        context.inform("Listing limits for all users ...")?;
        return table(context, "user", &context.node.rows("/api/user-limits")?);
    }
    let user =
        context.arguments.option("user").ok_or_else(|| Error::Usage("Expected --user or --global".to_owned()))?;
    context.progress(&format!("Listing limits for user \"{user}\" ..."))?;
    let row = context.node.rows(&api("user-limits", &[user])?)?.pop();
    context.result(&row.map_or_else(|| json!({}), |row| row["value"].clone()).to_string())
}

fn clear_of_user(context: &Context) -> Result {
    let user = context.arguments.at(0);
    let limit = context.arguments.at(1);
    if limit == "all" {
        context.inform("Clearing all limits for user \"{0}\" ...")?;
        return context.node.delete(&api("user-limits", &[user])?, &[]);
    }
    context.inform("Clearing \"{1}\" limit for user \"{0}\" ...")?;
    // Unlike `DELETE`, this rejects a misspelled limit.
    context.node.put(&api("user-limits", &[user])?, &json!({limit: -1}))
}
