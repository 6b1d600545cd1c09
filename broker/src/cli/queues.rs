//! `warren queues`: shows the leader, mirrors and messages of each queue,
//! and explains, pauses, synchronizes, verifies, elects, purges or deletes on request.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::Value;
use warren_config::Period;
use warren_http_client::model::{LagRow, QueueAction, QueueRow, RedriveOrder, RedriveRow};
use warren_types::plural;

use super::client::{Client, Target, encode};
use super::removal::{Consent, Item, field, message_count};
use super::{CliError, backlog, output, rebalance, verify};

/// How often to check whether queues are in sync.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How many queues are named together with a reason that they share.
const MAX_LISTED: usize = 5;

/// Which queues to show, or what to do with them.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: Target,
    /// Show this virtual host only.
    #[arg(long, value_name = "VHOST")]
    vhost: Option<String>,
    /// Show only queues with this name.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Explain why messages wait in a queue: the cause, the clients concerned, the remedy, and when the backlog ends or
    /// reaches a limit.
    Explain {
        #[command(flatten)]
        queue: Named,
    },
    /// Stop the deliveries of a queue, stream or Kafka topic until it is resumed. Publishes are accepted, and consumers
    /// stay attached.
    Pause {
        #[command(flatten)]
        queue: Named,
    },
    /// Resume the deliveries of a paused queue.
    Resume {
        #[command(flatten)]
        queue: Named,
    },
    /// Show ready and unacknowledged messages, oldest first, without changing their order or delivery counts.
    Browse {
        #[command(flatten)]
        queue: Named,
        #[command(flatten)]
        options: backlog::Selection,
    },
    /// Move chosen messages to another queue. A message is removed only after that queue has confirmed it.
    Move {
        #[command(flatten)]
        queue: Named,
        /// The messages, as `warren queues browse` names them.
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        /// The target queue.
        #[arg(long, value_name = "QUEUE")]
        to: String,
    },
    /// Delete chosen messages, whether they are ready or unacknowledged.
    DeleteMessages {
        #[command(flatten)]
        queue: Named,
        /// The messages, as `warren queues browse` names them.
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Spread replicas and leaders evenly across the nodes, by number, disk use and traffic, as far as policies and
    /// zones allow. Clients stay connected.
    Rebalance(rebalance::Args),
    /// Start synchronizing the mirrors of a queue whose policy has manual `synchronization`. The queue stays
    /// available.
    Sync {
        #[command(flatten)]
        queue: Named,
        /// Wait up to this long for the mirrors to be in sync.
        #[arg(long, value_name = "TIME")]
        wait: Option<Period>,
    },
    /// Read the replicas of queues from disk, repair damaged entries, and compare the replicas. The queues stay
    /// available. Exits with 1 if replicas differ or damage remains.
    Verify(verify::Args),
    /// Force the election of an out-of-sync replica for a queue that is down. Messages that only the other replicas
    /// have are set aside when those replicas return.
    Elect {
        #[command(flatten)]
        queue: Named,
        /// Confirm that messages may be lost.
        #[arg(long, required = true)]
        unclean: bool,
    },
    /// Acknowledge unclean takeovers. `warren queues` reports their possible message loss until then.
    Acknowledge {
        /// The queue's name. [default: all queues]
        queue: Option<String>,
        /// The virtual host.
        #[arg(long, value_name = "VHOST")]
        vhost: Option<String>,
    },
    /// Move dead-lettered messages from a parking queue back to their original queues, or to another queue. A
    /// message is removed only after its destination has confirmed it.
    Redrive {
        #[command(flatten)]
        queue: Named,
        /// Move all messages to this queue.
        #[arg(long, value_name = "QUEUE")]
        to: Option<String>,
        /// Maximum number of messages to move.
        #[arg(long, value_name = "N")]
        count: Option<u64>,
    },
    /// Delete all ready messages of a queue.
    Purge {
        #[command(flatten)]
        queue: Named,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete a queue and its messages.
    Delete {
        #[command(flatten)]
        queue: Named,
        /// Delete the queue only if it is empty.
        #[arg(long)]
        if_empty: bool,
        /// Delete the queue only if it has no consumers.
        #[arg(long)]
        if_unused: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Cancel a manual synchronization.
    CancelSync {
        #[command(flatten)]
        queue: Named,
    },
}

/// One queue.
#[derive(Debug, clap::Args)]
struct Named {
    /// The queue's name.
    queue: String,
    /// The virtual host. [default: /]
    #[arg(long, value_name = "VHOST")]
    vhost: Option<String>,
}

/// A queue with its virtual host.
struct Queue<'a> {
    queue: &'a str,
    vhost: &'a str,
}

impl Args {
    /// `--vhost` may precede or follow the subcommand.
    fn locate<'a>(&'a self, named: &'a Named) -> Queue<'a> {
        Queue { queue: &named.queue, vhost: named.vhost.as_deref().or(self.vhost.as_deref()).unwrap_or("/") }
    }
}

impl Queue<'_> {
    fn path(&self) -> String {
        format!("/api/queues/{}/{}", encode(self.vhost), encode(self.queue))
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = Client::new(&args.target);
    match &args.action {
        Some(Action::Explain { queue }) => backlog::explain(&client, &args.locate(queue).path())?,
        Some(Action::Pause { queue }) => {
            client.put::<()>(&format!("{}/pause", args.locate(queue).path()), &())?;
            output::say(&format!("deliveries of {} are paused until `warren queues resume`", queue.queue))?;
        }
        Some(Action::Resume { queue }) => {
            client.delete::<()>(&format!("{}/pause", args.locate(queue).path()), &[])?;
            output::say(&format!("deliveries of {} are resumed", queue.queue))?;
        }
        Some(Action::Browse { queue, options }) => backlog::browse(&client, &args.locate(queue).path(), options)?,
        Some(Action::Move { queue, ids, to }) => {
            return backlog::remove(&client, &args.locate(queue).path(), ids, Some(to));
        }
        Some(Action::DeleteMessages { queue, ids, consent }) => {
            let queue = args.locate(queue);
            let item = |id: &String| Item::in_vhost(&format!("message {id} of queue"), queue.queue, queue.vhost);
            // The result names the messages that were deleted.
            drop(consent.review(|| Ok(ids.iter().map(item).collect()))?);
            return backlog::remove(&client, &queue.path(), ids, None);
        }
        Some(Action::Rebalance(options)) => return rebalance::run(&client, options, args.vhost.as_deref()),
        Some(Action::Sync { queue, wait }) => return sync(&client, &args.locate(queue), wait.map(|wait| wait.get())),
        Some(Action::Verify(options)) => return verify::run(&args.target, options, args.vhost.as_deref()),
        Some(Action::Elect { queue, .. }) => {
            act(&client, &args.locate(queue), "elect")?;
            output::say(&format!("the most up-to-date replica of {} will be elected leader", queue.queue))?;
        }
        Some(Action::Acknowledge { queue, vhost }) => {
            acknowledge(&client, queue.as_deref(), vhost.as_deref().or(args.vhost.as_deref()))?;
        }
        Some(Action::CancelSync { queue }) => {
            act(&client, &args.locate(queue), "cancel_sync")?;
            output::say(&format!("synchronization of {} is cancelled", queue.queue))?;
        }
        Some(Action::Redrive { queue, to, count }) => return redrive(&client, &args.locate(queue), to.clone(), *count),
        Some(Action::Purge { queue, consent }) => {
            let queue = args.locate(queue);
            let removal = consent.review(|| {
                let mut row: Value = client.get(&queue.path(), &[])?;
                row["unacked"] = 0.into();
                row["messages_deferred"] = 0.into();
                Ok(vec![Item::queue("the ready messages of queue", &row)])
            })?;
            client.delete::<()>(&format!("{}/contents", queue.path()), &[])?;
            removal.report()?;
            output::say(&format!("{} is purged", queue.queue))?;
        }
        Some(Action::Delete { queue, if_empty, if_unused, consent }) => {
            let queue = args.locate(queue);
            let mut row = Value::Null;
            let removal = consent.review(|| {
                row = client.get(&queue.path(), &[])?;
                Ok(vec![Item::queue("queue", &row)])
            })?;
            // Only classic queues support the condition.
            let must_be_empty =
                removal.is_confirmed && message_count(&row) == Some(0) && field(&row, "type") == "classic";
            let [empty, unused] =
                [*if_empty || must_be_empty, *if_unused].map(|only| if only { "true" } else { "false" });
            client.delete::<()>(&queue.path(), &[("if-empty", empty), ("if-unused", unused)])?;
            removal.report()?;
            output::say(&format!("{} and its messages are deleted", queue.queue))?;
        }
        None => {
            let mut query = Vec::new();
            query.extend(args.vhost.as_deref().map(|vhost| ("vhost", vhost)));
            query.extend(args.name.as_deref().map(|name| ("name", name)));
            output::show(client.get("/api/queues", &query)?, list)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list(queues: Vec<QueueRow>) -> Result<(), CliError> {
    let header = [
        "vhost",
        "queue",
        "leader",
        "mirrors",
        "in sync",
        "state",
        "ready",
        "unacked",
        "consumers",
        "size",
        "in/s",
        "out/s",
    ];
    output::table(header, queues.iter().flat_map(lines))?;
    // A reason that several queues share is shown once.
    let mut reasons: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for queue in queues.iter().filter(|queue| !queue.why.is_empty()) {
        reasons.entry(&queue.why).or_default().push(format!("{} in {}", queue.name, queue.vhost));
    }
    for (why, queues) in reasons {
        let (named, more) = queues.split_at(queues.len().min(MAX_LISTED));
        let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
        output::say(&format!("{}{more}: {why}", named.join(", ")))?;
    }
    if queues.iter().any(|queue| queue.backlog.needs_attention) {
        output::say("`warren queues explain QUEUE` shows the clients concerned and the remedy")?;
    }
    for queue in &queues {
        for (backup, lag) in queue.trailing.iter().filter(|(_, lag)| lag.messages > 0) {
            let LagRow { messages, bytes, seconds, .. } = lag;
            let size = output::bytes(*bytes);
            let text = format!("{backup} lags by {}, {size}, {seconds:.3} s", plural(messages, "message"));
            output::say(&format!("{} in {}: {text}", queue.name, queue.vhost))?;
        }
        for unclean in queue.unclean_before.iter().chain(&queue.unclean) {
            output::say(&format!("{} in {}: {}", queue.name, queue.vhost, unclean.says))?;
        }
    }
    Ok(())
}

fn act(client: &Client, queue: &Queue<'_>, action: &str) -> Result<(), CliError> {
    Ok(client.post(&format!("{}/actions", queue.path()), &QueueAction { action: action.to_owned(), node: None })?)
}

/// Moves dead letters, with as many requests as that takes. Each moves at most what is left of those
/// that were there in the beginning, so that this ends however many die meanwhile.
fn redrive(client: &Client, queue: &Queue<'_>, to: Option<String>, count: Option<u64>) -> Result<ExitCode, CliError> {
    let mut order = RedriveOrder { to, count };
    let mut moved = 0;
    let done = loop {
        let done: RedriveRow = client.post(&format!("{}/redrive", queue.path()), &order)?;
        moved += done.moved;
        if done.more == 0 || done.moved == 0 {
            break RedriveRow { moved, ..done };
        }
        // What stays is in the queue again, and is looked at again.
        order.count = Some(done.more + done.left.values().sum::<u64>());
    };
    let is_done = done.left.is_empty() && done.more == 0;
    output::show(done, |done| {
        output::say(&format!("moved {}", plural(done.moved, "message")))?;
        for (why, messages) in &done.left {
            output::say(&format!("{messages} not moved: {why}"))?;
        }
        if done.more > 0 {
            output::say(&format!("{} more not examined", done.more))?;
        }
        Ok(())
    })?;
    Ok(if is_done { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Acknowledges unclean takeovers of one queue, or of all.
fn acknowledge(client: &Client, queue: Option<&str>, vhost: Option<&str>) -> Result<(), CliError> {
    let query: Vec<_> = [("vhost", vhost), ("name", queue)].into_iter().filter_map(|(k, v)| Some((k, v?))).collect();
    let mut queues: Vec<QueueRow> = client.get("/api/queues", &query)?;
    queues.retain(|queue| queue.unclean.is_some() || !queue.unclean_before.is_empty());
    for QueueRow { name, vhost, .. } in &queues {
        act(client, &Queue { queue: name, vhost }, "acknowledge")?;
    }
    output::say(&format!("acknowledged unclean takeovers of {}", plural(queues.len(), "queue")))
}

/// The reasons why a queue is not known to be in sync: mirrors that are catching up, or a leader that cannot tell.
fn lagging(client: &Client, queue: &Queue<'_>) -> Result<Vec<String>, CliError> {
    let query = [("vhost", queue.vhost), ("name", queue.queue)];
    let rows: Vec<QueueRow> = client.get("/api/queues", &query)?;
    let row = rows.first().ok_or_else(|| CliError::Failed(format!("queue '{}' has been deleted", queue.queue)))?;
    let mirrors = row.parts().flat_map(|part| &part.lagging).map(|(node, mirror)| format!("{node}: {}", mirror.why));
    let unserved = row.parts().filter(|part| !["running", "short"].contains(&part.state.as_str()));
    Ok(mirrors.chain(unserved.map(|part| part.why.clone())).collect())
}

fn sync(client: &Client, queue: &Queue<'_>, wait: Option<Duration>) -> Result<ExitCode, CliError> {
    act(client, queue, "sync")?;
    let Some(wait) = wait else {
        output::say(&format!("{} is synchronizing; `warren queues` shows the progress", queue.queue))?;
        return Ok(ExitCode::SUCCESS);
    };
    let deadline = Instant::now() + wait;
    loop {
        let left = lagging(client, queue)?;
        if left.is_empty() {
            output::say(&format!("{} is in sync", queue.queue))?;
            return Ok(ExitCode::SUCCESS);
        }
        if Instant::now() >= deadline {
            output::say(&format!("{} is not in sync yet: {}", queue.queue, left.join("; ")))?;
            return Ok(ExitCode::FAILURE);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The queue's line, followed by one for each partition.
fn lines(queue: &QueueRow) -> Vec<[String; 12]> {
    let mut lines = vec![row(queue)];
    if !queue.partitions.is_empty() {
        lines[0][2..5].fill("-".to_owned());
    }
    for partition in &queue.partitions {
        let mut line = row(&partition.row);
        line[0] = String::new();
        line[1] = format!("  partition {}", partition.partition);
        line[8] = String::new();
        lines.push(line);
    }
    lines
}

fn row(queue: &QueueRow) -> [String; 12] {
    let replicas = queue.mirrors.len() + usize::from(queue.leader.is_some());
    let known = !["down", "unknown"].contains(&queue.state.as_str());
    [
        queue.vhost.clone(),
        queue.name.clone(),
        queue.leader.clone().unwrap_or_else(|| "-".to_owned()),
        output::names(&queue.mirrors),
        match queue.trailing.len() {
            0 => format!("{} of {replicas}", queue.in_sync.len()),
            trailing => format!("{} of {replicas}, {trailing} trailing", queue.in_sync.len()),
        },
        queue.state.clone(),
        // Only the leader knows the exact figures.
        if known { queue.ready.to_string() } else { format!("{}?", queue.ready) },
        if known { queue.unacked.to_string() } else { "?".to_owned() },
        if known { queue.consumers.to_string() } else { "?".to_owned() },
        if known { output::bytes(queue.bytes) } else { "?".to_owned() },
        format!("{:.0}", queue.rates.publish),
        // A message that is delivered again and again has not left its queue. Those of a stream never do.
        format!("{:.0}", if queue.kind == "stream" { queue.rates.deliver } else { queue.rates.settle }),
    ]
}
