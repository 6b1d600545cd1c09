//! Permissions and topic permissions.

use serde_json::json;

use crate::command::{Command, command};
use crate::context::{Context, text};
use crate::error::{Result, found};
use crate::node::api;
use crate::table::Table;

pub(super) const COMMANDS: &[Command] = &[
    command("set_permissions <user> <configure> <write> <read>", "Sets a user's permissions in a virtual host", |c| {
        set(c, c.user()?, c.arguments.vhost())
    })
    .banner("Setting permissions for user \"{0}\" in vhost \"{vhost}\" ..."),
    command(
        "set_permissions_globally <user> <configure> <write> <read>",
        "Sets a user's permissions in all existing virtual hosts",
        set_globally,
    )
    .banner("Setting permissions for user \"{0}\" in all virtual hosts ..."),
    command("clear_permissions <user>", "Revokes a user's permissions in a virtual host", |c| clear(c, "permissions"))
        .banner("Clearing permissions for user \"{0}\" in vhost \"{vhost}\" ..."),
    command("list_permissions", "Lists the permissions in a virtual host", |c| {
        c.table(&table(c, "vhosts", c.vhost()?, "permissions", &["user", "configure", "write", "read"])?)
    })
    .banner("Listing permissions for vhost \"{vhost}\" ..."),
    command("list_user_permissions <user>", "Lists a user's permissions", |c| {
        c.table(&table(c, "users", c.arguments.at(0), "permissions", &["vhost", "configure", "write", "read"])?)
    })
    .banner("Listing permissions for user \"{0}\" ..."),
    command("set_topic_permissions <user> <exchange> <write> <read>", "Restricts a user's routing keys", set_topic)
        .banner("Setting topic permissions on \"{1}\" for user \"{0}\" in vhost \"{vhost}\" ..."),
    command("clear_topic_permissions <user> [<exchange>]", "Removes the restrictions on a user's routing keys", |c| {
        c.inform(match c.arguments.optional(1) {
            Some(_) => "Clearing topic permissions on \"{1}\" for user \"{0}\" in vhost \"{vhost}\" ...",
            None => "Clearing topic permissions for user \"{0}\" in vhost \"{vhost}\" ...",
        })?;
        clear(c, "topic-permissions")
    }),
    command("list_topic_permissions", "Lists the topic permissions in a virtual host", |c| {
        c.table(&table(c, "vhosts", c.vhost()?, "topic-permissions", &["user", "exchange", "write", "read"])?)
    })
    .banner("Listing topic permissions for vhost \"{vhost}\" ..."),
    command("list_user_topic_permissions <user>", "Lists a user's topic permissions", |c| {
        let mut table =
            table(c, "users", c.arguments.at(0), "topic-permissions", &["vhost", "exchange", "write", "read"])?;
        table.has_header = false;
        c.table(&table)
    })
    .banner("Listing topic permissions for user \"{0}\" ..."),
];

fn table(context: &Context, owners: &str, owner: &str, kind: &str, columns: &[&str]) -> Result<Table> {
    Ok(Table::of(columns, &context.node.rows(&api(owners, &[owner, kind])?)?))
}

fn set(context: &Context, user: &str, vhost: &str) -> Result {
    let [configure, write, read] = [1, 2, 3].map(|index| context.arguments.at(index));
    context
        .node
        .put(&api("permissions", &[vhost, user])?, &json!({"configure": configure, "write": write, "read": read}))
}

fn set_globally(context: &Context) -> Result {
    let user = context.user()?;
    context
        .node
        .rows("/api/vhosts?disable_stats=true")?
        .iter()
        .try_for_each(|row| set(context, user, text(&row["name"])))
}

fn set_topic(context: &Context) -> Result {
    let [exchange, write, read] = [1, 2, 3].map(|index| context.arguments.at(index));
    let path = api("topic-permissions", &[context.arguments.vhost(), context.user()?])?;
    context.node.put(&path, &json!({"exchange": exchange, "write": write, "read": read}))
}

/// Also succeeds if there are no such permissions.
fn clear(context: &Context, kind: &str) -> Result {
    let exchange = Vec::from_iter(context.arguments.optional(1).map(|name| ("exchange", name)));
    found(context.node.delete(&api(kind, &[context.arguments.vhost(), context.arguments.at(0)])?, &exchange)).map(drop)
}
