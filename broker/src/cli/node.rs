//! `warren node`: removes nodes from the cluster, and drains them so that they lead nothing. A node
//! joins by starting with the cluster's seeds in its configuration.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use warren_config::Period;
use warren_http_client::model::{ClusterView, DrainView, QueueRow, resolve_node};
use warren_types::plural;

use super::client::{Ask, Client, encode};
use super::removal::{Consent, Item};
use super::{CliError, decommission, output};

/// How often the progress of a drain is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What to do with a node.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Move all replicas and leaders off nodes, then stop the nodes and remove them from the cluster. Refused if a
    /// policy or the catalog's majority could not be kept.
    Decommission(decommission::Args),
    /// Permanently remove a stopped node from the cluster.
    #[command(alias = "forget")]
    Delete {
        /// The node's name.
        name: String,
        /// Remove the node even if it has the last replica of a queue. Such queues are deleted.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Move queue leadership from a node to in-sync mirrors. The node gets no new leaders or replicas until it is
    /// undrained. Waits for the transfers, and fails if a queue cannot be moved.
    Drain {
        /// The node's name.
        name: String,
        /// Time to wait for the transfers.
        #[arg(long, default_value = "60s", value_name = "TIME")]
        timeout: Period,
    },
    /// Let a drained node lead queues again. Run `warren queues rebalance` to move leaders back.
    Undrain {
        /// The node's name.
        name: String,
    },
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::Delete { name, force, consent } => {
            let mut loses_queues = false;
            let removal = consent.review(|| {
                let lost = if *force { last_replicas(&client, name)? } else { Vec::new() };
                loses_queues = !lost.is_empty();
                Ok(std::iter::once(Item::new(format!("node '{name}'"))).chain(lost).collect())
            })?;
            let force = if *force && (loses_queues || !removal.is_confirmed) { "true" } else { "false" };
            client.delete::<()>(&format!("/api/nodes/{}", encode(name)), &[("force", force)])?;
            removal.report()?;
            output::say(&format!("{name} is removed from the cluster"))?;
        }
        Action::Decommission(options) => return decommission::run(&client, options),
        Action::Drain { name, timeout } => return drain(&client, name, timeout.get()),
        Action::Undrain { name } => {
            client.delete::<DrainView>(&path(name), &[])?;
            output::say(&format!("{name} can lead queues again; run `warren queues rebalance` to move leaders back"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The queues and partitions whose only in-sync replica is on a node.
fn last_replicas(client: &Client, given: &str) -> Result<Vec<Item>, CliError> {
    let cluster: ClusterView = client.get("/api/nodes", &[])?;
    let node = resolve_node(cluster.nodes.iter().map(|node| node.name.as_str()), given).unwrap_or(given);
    let is_last = |row: &QueueRow| {
        let has_replica = row.in_sync.iter().chain(&row.leader).chain(&row.mirrors).any(|name| name == node);
        has_replica && row.in_sync.iter().chain(row.trailing.keys()).all(|name| name == node)
    };
    let mut items = Vec::new();
    for queue in client.get::<Vec<QueueRow>>("/api/queues", &[])? {
        let item = |kind: &str| Item::in_vhost(kind, &queue.name, &queue.vhost).version(queue.id.to_string());
        let lost = queue.partitions.iter().filter(|partition| is_last(&partition.row));
        items.extend(lost.map(|it| item(&format!("the last in-sync replica of partition {} of queue", it.partition))));
        items.extend((queue.partitions.is_empty() && is_last(&queue)).then(|| item("queue")));
    }
    Ok(items)
}

fn path(name: &str) -> String {
    format!("/api/nodes/{}/drain", encode(name))
}

fn drain(client: &Client, name: &str, timeout: Duration) -> Result<ExitCode, CliError> {
    let deadline = Instant::now() + timeout;
    let mut view: DrainView = client.put(&path(name), &())?;
    let mut last_printed = None;
    while view.moving + view.waiting > 0 && Instant::now() < deadline {
        let now = (view.moving, view.waiting);
        if last_printed.replace(now) != Some(now) {
            let (moving, waiting) = now;
            output::say(&format!(
                "transferring {}; {waiting} waiting for a mirror to catch up",
                plural(moving, "queue")
            ))?;
        }
        std::thread::sleep(POLL_INTERVAL);
        view = client.get(&path(name), &[])?;
    }
    let drained = view.moving + view.waiting == 0 && view.stuck.is_empty();
    output::show(view, |view| outcome(&view).iter().try_for_each(|line| output::say(line)))?;
    Ok(if drained { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Describes the result of a drain, in sentences.
fn outcome(view: &DrainView) -> Vec<String> {
    let DrainView { node, moving, waiting, stuck, .. } = view;
    let stays = |queue: &String| format!("{queue} cannot be moved: no other running node has a replica");
    let mut lines: Vec<String> = stuck.iter().map(stays).collect();
    lines.push(match (moving + waiting, stuck.len()) {
        (0, 0) => format!("{node} is drained"),
        (0, stuck) => format!(
            "{node} is NOT drained: {} will be unavailable while it is down. Apply a policy with more \
             replicas, or start the nodes that have the other replicas",
            plural(stuck, "queue")
        ),
        (left, stuck) => {
            format!("{node} is not drained yet: {} left; run the command again", plural(left + stuck as u64, "queue"))
        }
    });
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_keeps_a_queue_is_not_called_drained() {
        let mut view = DrainView { node: "node-1".to_owned(), drained: true, ..DrainView::default() };
        assert_eq!(outcome(&view), ["node-1 is drained"]);
        view.stuck.push("orders in /".to_owned());
        let sentences = outcome(&view);
        assert_eq!(sentences[0], "orders in / cannot be moved: no other running node has a replica");
        assert!(sentences[1].starts_with("node-1 is NOT drained: 1 queue will be unavailable"), "{sentences:?}");
    }
}
