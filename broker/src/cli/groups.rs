//! `warren groups`: shows the offsets and lag of consumer groups, and resets or deletes them.

use std::process::ExitCode;

use clap::Subcommand;
use warren_http_client::model::{ConsumerGroup, GroupPartition, GroupReset, OffsetChange, ResetTarget};
use warren_types::plural;

use super::client::{Ask, encode};
use super::removal::{Consent, Item};
use super::{CliError, output, parse_time};

/// The subcommands for consumer groups.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// List consumer groups with their topics, members and lag.
    List {
        /// List this virtual host only.
        #[arg(long, value_name = "VHOST")]
        vhost: Option<String>,
    },
    /// Show a group's offset, lag and member for each partition.
    Show {
        #[command(flatten)]
        group: Group,
    },
    /// Set a group's offsets. Its consumers must be stopped.
    Reset {
        #[command(flatten)]
        group: Group,
        /// `earliest`, `latest`, an offset, or a time in RFC 3339 format such as `2030-01-31T08:00:00Z`.
        #[arg(long, value_name = "TARGET")]
        to: String,
        /// A stream or super stream. [default: every stream in which the group has an offset]
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        /// Reset this partition of the topic only.
        #[arg(long, value_name = "N", requires = "topic")]
        partition: Option<usize>,
        /// Show the new offsets without storing them.
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a group's offsets. Its consumers must be stopped.
    Delete {
        #[command(flatten)]
        group: Group,
        /// Delete the offsets in this stream or super stream only.
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        #[command(flatten)]
        consent: Consent,
    },
}

/// A consumer group.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Group {
    /// A Kafka group ID, or the name of a stream consumer.
    name: String,
    /// The virtual host.
    #[arg(long, default_value = "/", value_name = "VHOST")]
    vhost: String,
}

impl Group {
    fn path(&self) -> String {
        format!("/api/consumer-groups/{}/{}", encode(&self.vhost), encode(&self.name))
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::List { vhost } => {
            let path = format!("/api/consumer-groups/{}", encode(vhost.as_deref().unwrap_or_default()));
            output::show(client.get::<Vec<ConsumerGroup>>(&path, &[])?, |groups| {
                output::table(["vhost", "group", "topics", "members", "lag"], groups.into_iter().map(summary))
            })?;
        }
        Action::Show { group } => output::show(client.get(&group.path(), &[])?, |group| show(&group))?,
        Action::Reset { group, to, topic, partition, dry_run } => {
            let reset = GroupReset { to: target(to)?, topic: topic.clone(), partition: *partition, dry_run: *dry_run };
            output::show(client.post::<Vec<OffsetChange>>(&format!("{}/reset", group.path()), &reset)?, |changes| {
                let row = |it: OffsetChange| [it.stream, number(it.previous), it.offset.to_string()];
                output::table(["stream", "previous offset", "new offset"], changes.into_iter().map(row))?;
                if *dry_run { output::say("dry run: no offset was changed") } else { Ok(()) }
            })?;
        }
        Action::Delete { group, topic, consent } => {
            let removal = consent.review(|| {
                let found: ConsumerGroup = client.get(&group.path(), &[])?;
                let is_selected = |row: &&GroupPartition| {
                    // A stream that is down may have an offset.
                    (row.offset.is_some() || row.end.is_none())
                        && topic.as_ref().is_none_or(|topic| *topic == row.topic || *topic == row.stream)
                };
                let kind = format!("offset of group '{}' for stream", group.name);
                let item =
                    |row: &GroupPartition| Item::in_vhost(&kind, &row.stream, &group.vhost).detail(number(row.offset));
                Ok(found.partitions.iter().filter(is_selected).map(item).collect())
            })?;
            client.delete::<()>(&group.path(), topic.as_deref().map(|topic| ("topic", topic)).as_slice())?;
            removal.report()?;
            let scope = topic.as_ref().map(|topic| format!(" in {topic}")).unwrap_or_default();
            output::say(&format!("the offsets of {}{scope} are deleted", group.name))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn target(text: &str) -> Result<ResetTarget, CliError> {
    let invalid = || {
        format!("invalid --to {text:?}: expected earliest, latest, an offset, or a time such as 2030-01-31T08:00:00Z")
    };
    match text {
        "earliest" => Ok(ResetTarget::Earliest),
        "latest" => Ok(ResetTarget::Latest),
        _ => {
            let offset = text.parse().ok().map(ResetTarget::Offset);
            offset.or_else(|| parse_time(text).map(ResetTarget::Time)).ok_or_else(|| CliError::Usage(invalid()))
        }
    }
}

fn number(value: Option<u64>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn summary(group: ConsumerGroup) -> [String; 5] {
    let mut topics: Vec<String> = group.partitions.into_iter().map(|row| row.topic).collect();
    topics.dedup();
    [group.vhost, group.name, topics.join(", "), group.members.len().to_string(), group.lag.to_string()]
}

fn show(group: &ConsumerGroup) -> Result<(), CliError> {
    let row = |row: &GroupPartition| {
        let member = group.members.iter().find(|member| member.streams.contains(&row.stream));
        let member = member.map_or_else(|| "-".to_owned(), |member| member.id.clone());
        let [offset, start, end, lag] = [row.offset, row.start, row.end, row.lag].map(number);
        [row.topic.clone(), row.partition.to_string(), offset, start, end, lag, member]
    };
    output::table(["topic", "partition", "offset", "start", "end", "lag", "member"], group.partitions.iter().map(row))?;
    let unknown = match group.partitions.iter().filter(|row| row.lag.is_none()).count() {
        0 => String::new(),
        count => format!(" without {}", plural(count, "unavailable partition")),
    };
    output::say(&format!("total lag {}{unknown}, {}", group.lag, plural(group.members.len(), "member")))
}
