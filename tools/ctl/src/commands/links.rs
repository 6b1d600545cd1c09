//! Shovels and federation links.

use crate::command::{Command, command};
use crate::context::Context;
use crate::error::Result;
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
];

fn shovel(context: &Context) -> Result<String> {
    api("shovels/vhost", &[context.arguments.vhost(), context.arguments.at(0)])
}

fn list(context: &Context, path: &str, columns: &[&str]) -> Result {
    context.table(&Table::of(columns, &context.node.rows(path)?))?;
    context.require_all_nodes()
}
