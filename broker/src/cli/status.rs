//! `warren status`: shows the cluster's nodes.

use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use warren_http_client::model::{
    ArchiveProof, ArchiveView, BalanceView, ClusterView, DiskPin, ImbalanceRow, LinkRow, NodeRow, PinnedQueue,
    RebalanceState,
};
use warren_types::plural;

use super::client::{Client, ClientError, Target};
use super::{CliError, decommission, output, rebalance, shovel};

/// Which cluster to look at.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    target: Target,
    /// Exit with status 1 if the cluster is degraded: a node is down, has an alarm or has an unacknowledged incident; a
    /// queue is down, has a damaged or out-of-sync replica, or has an unacknowledged unclean takeover; a standby is
    /// stalled; or a shovel or federation link cannot connect.
    #[arg(long)]
    strict: bool,
}

/// An imbalance above this fraction comes with the advice to rebalance.
const IMBALANCE_THRESHOLD: f64 = 0.2;

/// The most broken links that are named.
const MAX_LINKS: usize = 10;

/// The most causes of pinned disk space that are printed.
const MAX_PINS: usize = 10;

/// The JSON document.
#[derive(Serialize)]
struct Status {
    #[serde(flatten)]
    view: ClusterView,
    #[serde(skip_serializing_if = "Option::is_none")]
    balance: Option<BalanceView>,
    /// Only if the node has a bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<ArchiveView>,
    /// The shovels, federation links and links between sites that cannot connect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    broken_links: Vec<LinkRow>,
    /// The causes that keep the disks from shrinking, by descending size.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    disk_pins: Vec<PinnedQueue>,
    /// Only with `--strict`.
    #[serde(skip_serializing_if = "Option::is_none")]
    problems: Option<Vec<String>>,
}

/// The counts in the response of `/api/unwell`.
#[derive(Default, Deserialize)]
struct Degraded {
    queues: DegradedQueues,
    links: Vec<LinkRow>,
}

#[derive(Default, Deserialize)]
struct DegradedQueues {
    down: Count,
    short: Count,
    behind: Count,
    unclean: Count,
    /// Absent in earlier releases.
    #[serde(default)]
    damaged: Count,
}

/// The columns of `/api/queues` that this command asks for.
#[derive(Deserialize)]
struct QueuePins {
    vhost: String,
    name: String,
    #[serde(default)]
    disk_pins: Vec<DiskPin>,
}

#[derive(Default, Deserialize)]
struct Count {
    count: usize,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = Client::new(&args.target);
    let view: ClusterView = client.get("/api/nodes", &[])?;
    // During an outage, the node's view of queues and links is stale.
    let is_current = view.outage.is_none();
    let balance = match is_current.then(|| client.get("/api/balance", &[])).transpose() {
        // The node runs an earlier release, or the user lacks the `monitoring` tag.
        Err(ClientError::Refused { .. }) => None,
        balance => balance?,
    };
    let archive = match client.get::<ArchiveView>("/api/archive", &[]) {
        // As for the balance.
        Err(ClientError::Refused { .. }) => None,
        archive => Some(archive?).filter(|archive| archive.enabled),
    };
    let degraded: Degraded = match is_current.then(|| client.get("/api/unwell", &[])).transpose() {
        // The node runs the first release.
        Err(ClientError::Refused { .. }) if !args.strict => Degraded::default(),
        degraded => degraded?.unwrap_or_default(),
    };
    // Health probes use `--strict`, and should not list all queues.
    let disk_pins = if is_current && !args.strict { disk_pins(&client) } else { Vec::new() };
    let problems = args.strict.then(|| problems(&view, &degraded));
    let code = if problems.as_ref().is_none_or(Vec::is_empty) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    let status = Status { view, balance, archive, broken_links: degraded.links, disk_pins, problems };
    output::show(status, |Status { view, balance, archive, broken_links, disk_pins, problems }| {
        show(view)?;
        for link in broken_links.iter().take(MAX_LINKS) {
            let from = link.upstream.as_ref().map(|upstream| format!(" from '{upstream}'")).unwrap_or_default();
            let LinkRow { kind, name, vhost, .. } = link;
            let error = shovel::last_error(link);
            output::say(&format!("{kind} link '{name}'{from} in vhost '{vhost}' cannot connect: {error}"))?;
        }
        if broken_links.len() > MAX_LINKS {
            output::say(&format!("{} cannot connect", plural(broken_links.len() - MAX_LINKS, "more link")))?;
        }
        archive.iter().flat_map(archive_lines).try_for_each(|line| output::say(&line))?;
        balance.iter().flat_map(balance_lines).try_for_each(|line| output::say(&line))?;
        for PinnedQueue { vhost, name, pin } in disk_pins.iter().take(MAX_PINS) {
            let bytes = output::bytes(pin.bytes);
            output::say(&format!(
                "queue '{name}' in vhost '{vhost}' keeps up to {bytes} on disk: {}",
                pin.cause.summary()
            ))?;
        }
        if disk_pins.len() > MAX_PINS {
            output::say(&format!(
                "--json lists {} of kept disk space",
                plural(disk_pins.len() - MAX_PINS, "more cause")
            ))?;
        }
        problems.iter().flatten().try_for_each(|problem| output::say(&format!("problem: {problem}")))
    })?;
    Ok(code)
}

/// The pins of all queues that the user sees, by descending size. A failure must not hide the state of the nodes.
fn disk_pins(client: &Client) -> Vec<PinnedQueue> {
    let queues: Vec<QueuePins> = client.get("/api/queues", &[("columns", "vhost,name,disk_pins")]).unwrap_or_default();
    let mut pins = Vec::new();
    for QueuePins { vhost, name, disk_pins } in queues {
        pins.extend(disk_pins.into_iter().map(|pin| PinnedQueue { vhost: vhost.clone(), name: name.clone(), pin }));
    }
    pins.sort_by_key(|it| std::cmp::Reverse(it.pin.bytes));
    pins
}

/// Describes the restorable point, and the failures of archiving.
fn archive_lines(archive: &ArchiveView) -> Vec<String> {
    let point = match archive.restorable_at.as_ref().zip(archive.restorable_age_seconds) {
        Some((time, age)) => format!("restorable up to {time} ({age} s ago)"),
        None => "no restorable point yet".to_owned(),
    };
    let url = archive.url.as_deref().unwrap_or_default();
    let waiting = output::bytes(archive.nodes.iter().map(|node| node.unarchived_bytes).sum());
    let mut lines = vec![format!("archive: {point}; {waiting} to upload to {url}")];
    lines.push(match &archive.proof {
        None => "restore proof: none yet".to_owned(),
        Some(ArchiveProof { point, error: Some(error), .. }) => format!("restore proof: failed for {point}: {error}"),
        Some(ArchiveProof { point, age_seconds, verified_queues, queues, .. }) => {
            format!(
                "restore proof: passed for {point} ({age_seconds} s ago); {verified_queues} of {queues} queues verified"
            )
        }
    });
    if let Some(latest) = archive.latest_at.as_ref().filter(|_| archive.stalled_queues > 0) {
        lines.push(format!("stalled queues: {}; all others are restorable up to {latest}", archive.stalled_queues));
    }
    for queue in &archive.stalled {
        let point = queue.restorable_at.as_deref().unwrap_or("its first upload");
        lines.push(format!("the archive of queue '{}' in vhost '{}' is stalled at {point}", queue.name, queue.vhost));
    }
    lines.extend(archive.error.iter().map(|error| format!("the restorable point does not advance: {error}")));
    lines.extend(archive.conflict.iter().map(|conflict| format!("archive conflict: {conflict}")));
    for node in &archive.nodes {
        lines.extend(node.error.iter().map(|error| format!("archiving fails on {}: {error}", node.name)));
    }
    lines
}

/// Describes the imbalance, and the operations that move replicas.
fn balance_lines(balance: &BalanceView) -> Vec<String> {
    let ImbalanceRow { replicas, leaders, disk, traffic } = balance.imbalance;
    let measures = [("replicas", replicas), ("leaders", leaders), ("disk", disk), ("traffic", traffic)];
    let running = balance.rebalance.as_ref().filter(|rebalance| rebalance.state == RebalanceState::Running);
    let is_idle = running.is_none() && balance.decommissions.is_empty();
    let is_notable = measures.iter().any(|(_, value)| *value > IMBALANCE_THRESHOLD);
    let advice = if is_notable && is_idle { "; see `warren queues rebalance --dry-run`" } else { "" };
    let measures = measures.map(|(name, value)| format!("{name} {:.0}%", value * 100.0));
    let mut lines = vec![format!("imbalance: {}{advice}", measures.join(", "))];
    lines.extend((balance.displaced > 0).then(|| format!("displaced leaders: {}", balance.displaced)));
    lines.extend(running.map(|rebalance| format!("rebalancing: {}", rebalance::progress(rebalance))));
    lines.extend(balance.decommissions.iter().map(decommission::progress));
    lines.extend(
        balance.nodes.iter().filter(|node| balance.lost.contains(&node.name)).map(|node| {
            format!("{} stays down: its replicas are rebuilt elsewhere, {} left", node.name, node.replicas)
        }),
    );
    lines
}

fn problems(view: &ClusterView, Degraded { queues, links }: &Degraded) -> Vec<String> {
    let mut problems = Vec::new();
    if view.outage.is_some() {
        problems.push(format!("{} is unavailable", view.answered_by));
    }
    if view.raft_leader.is_none() {
        problems.push("the catalog has no leader".to_owned());
    }
    for NodeRow { name, alive, alarms, .. } in &view.nodes {
        if !alive {
            problems.push(format!("{name} is down"));
        }
        problems.extend(alarms.iter().map(|alarm| format!("{name} has an alarm: {alarm}")));
    }
    for (count, noun, state) in [
        (queues.down.count, "queue", "without a leader"),
        (queues.short.count, "queue", "below min-in-sync"),
        (queues.behind.count, "queue", "with a replica out of sync"),
        (queues.unclean.count, "queue", "with an unacknowledged unclean takeover"),
        (queues.damaged.count, "queue", "with a damaged replica"),
        (links.len(), "link", "unable to connect"),
    ] {
        if count > 0 {
            problems.push(format!("{} {state}", plural(count, noun)));
        }
    }
    problems
}

/// Shows the cluster as a table.
pub(super) fn show(view: ClusterView) -> Result<(), CliError> {
    let leader = view.raft_leader.as_deref().unwrap_or("none");
    output::say(&format!("cluster {}, reported by {}; catalog leader: {leader}", view.cluster, view.answered_by))?;
    if let Some(outage) = &view.outage {
        output::say(&format!("{} is unavailable: {outage}", view.answered_by))?;
    }
    let header = ["node", "zone", "state", "catalog role", "queue leaders", "alarms", "amqp", "http", "version"];
    let nodes = view.nodes.len();
    output::table(header, view.nodes.into_iter().map(row))?;
    if nodes == 2 {
        // §6.9
        output::say("a two-node cluster is unavailable when either node is down; add a third node or a witness")?;
    }
    if !view.unowned_links.is_empty() {
        output::say(
            "these links have no owner and reach another vhost with full rights; delete them, or set them again:",
        )?;
        view.unowned_links.iter().try_for_each(|link| output::say(&format!("  {link}")))?;
    }
    for setting in &view.ignored_settings {
        output::say(&format!("warning: {}: {setting}", view.answered_by))?;
    }
    view.mode_conflicts.iter().chain(&view.unsatisfiable_policies).try_for_each(|line| output::say(line))
}

fn row(node: NodeRow) -> [String; 9] {
    [
        node.name,
        if node.zone.is_empty() { "-".to_owned() } else { node.zone },
        match (node.alive, node.drained) {
            (true, false) => "up",
            (true, true) => "drained",
            (false, _) => "down",
        }
        .to_owned(),
        node.raft,
        node.leads.to_string(),
        output::names(&node.alarms),
        node.amqp,
        node.http,
        node.version.unwrap_or_else(|| "-".to_owned()),
    ]
}
