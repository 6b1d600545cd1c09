//! Shovels and federation links.

use crate::command::{Command, command};
use crate::context::{Context, text};
use crate::error::{Error, Result};
use crate::node::api;
use crate::table::Table;

pub(super) const COMMANDS: &[Command] = &[
    command("shovel_status", "Lists the shovels of all nodes", |c| {
        list(c, "/api/shovels", &["name", "vhost", "type", "state", "node", "last_error"])
    })
    .banner("Shovel status on node {node}"),
    command("restart_shovel <name>", "Restarts a shovel", |c| c.node.delete(&format!("{}/restart", shovel(c)?), &[]))
        .banner("Restarting dynamic Shovel {0} in virtual host {vhost}"),
    command("delete_shovel <name>", "Deletes a shovel", |c| c.node.delete(&shovel(c)?, &[]))
        .banner("Deleting shovel {0} in vhost {vhost}"),
    command("federation_status [--only-down]", "Lists the federation links of all nodes", |c| {
        let path =
            if c.arguments.flag("only-down") { "/api/federation-links/state/down" } else { "/api/federation-links" };
        list(c, path, &["id", "type", "vhost", "exchange", "queue", "upstream", "status", "uri", "error"])
    })
    .banner("Listing federation links on node {node}..."),
    command("restart_federation_link <id>", "Restarts a federation link, by its ID in federation_status", restart_link)
        .banner("Restarting federation link {0} on node {node}"),
];

fn restart_link(context: &Context) -> Result {
    let id = context.arguments.at(0);
    let link = context.node.rows("/api/federation-links")?.into_iter().find(|link| link["id"] == id);
    let link = link.ok_or_else(|| Error::Unavailable(format!("No federation link has the ID {id}")))?;
    let names = [text(&link["vhost"]), id, &context.status.name, "restart"];
    context.node.delete(&api("federation-links/vhost", &names)?, &[])
}

fn shovel(context: &Context) -> Result<String> {
    api("shovels/vhost", &[context.arguments.vhost(), context.arguments.at(0)])
}

fn list(context: &Context, path: &str, columns: &[&str]) -> Result {
    context.table(&Table::of(columns, &context.node.rows(path)?))?;
    context.require_all_nodes()
}
