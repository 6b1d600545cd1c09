//! `warren policy`: checks, applies, lists, explains and deletes policies.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_catalog::policies::Policies;
use warren_config::{Period, read_text};
use warren_http_client::model::{
    Change, ClusterView, Explanation, MovePrimary, PoliciesApplied, PoliciesView, PolicyDiff, PolicyText, QueueRow,
};
use warren_policy::QueueType;
use warren_policy_file::{self as policy, Nodes, PolicyFile, PolicyFileError};
use warren_types::plural;

use super::client::{Client, ClientError, Target, encode};
use super::removal::{Consent, Item, Question};
use super::{CliError, output};

/// How long a check may wait for the cluster.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many of the queues that are not ready are named.
const MAX_LISTED: usize = 10;
/// Paths of the API for policy files.
const APPLY: &str = "/api/policies";
const DIFF: &str = "/api/policies/diff";

/// What to do with policies.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Validate a policy file and warn about risky settings. Works offline; if a cluster is reachable, the
    /// policies are checked against its nodes too.
    Check {
        /// The policy file.
        file: PathBuf,
        #[command(flatten)]
        target: Target,
        /// Print one JSON document, and errors as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Replace all of the cluster's policies with those in a file, or with --merge only those of the same names.
    Apply {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        consent: Consent,
        /// Wait up to this long for all queues to be placed according to their policies.
        #[arg(long, value_name = "TIME")]
        wait: Option<Period>,
        #[command(flatten)]
        target: Target,
        /// Print one JSON document, and errors as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Delete one policy.
    Delete {
        /// The policy's name.
        name: String,
        /// The policy's virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
        /// Delete the operator policy with this name.
        #[arg(long)]
        operator: bool,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        target: Target,
    },
    /// List the policies in effect.
    List {
        #[command(flatten)]
        target: Target,
        /// Print one JSON document, and errors as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show the changes that applying a file would make.
    Diff {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        target: Target,
        /// Print one JSON document, and errors as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Switch the primary of a primary-backup policy to another node.
    Primary {
        /// The policy.
        policy: String,
        /// The new primary. It must be in sync for all queues of the policy.
        #[arg(value_name = "NODE")]
        primary: String,
        /// The policy's virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
        #[command(flatten)]
        target: Target,
        /// Print one JSON document, and errors as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Explain which policy applies to a queue, and its effect.
    Explain {
        /// The queue's name. The queue does not have to exist.
        queue: String,
        /// The virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
        /// Evaluate this policy file offline instead of querying the cluster.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        target: Target,
        /// Print one JSON document, and errors as JSON.
        #[arg(long)]
        json: bool,
    },
}

/// A policy file to apply.
#[derive(Debug, clap::Args)]
struct Source {
    /// The policy file.
    file: PathBuf,
    /// Add or change the file's policies, and keep all others.
    #[arg(long)]
    merge: bool,
}

impl Source {
    /// The file as it is sent to the node.
    fn read(&self) -> Result<PolicyText, CliError> {
        let content = Some(read_text(&self.file).map_err(PolicyFileError::from)?);
        let (text, merge) = if self.merge { (None, content) } else { (content, None) };
        Ok(PolicyText { file: self.file.display().to_string(), text, merge, revision: None })
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::Check { file, target, json } => {
            let checked = Checked::new(file, target)?;
            if *json { output::json(&checked)? } else { checked.say(file)? }
        }
        Action::Apply { source, consent, wait, target, json } => {
            return apply(source, *consent, target, wait.map(Period::get), *json);
        }
        Action::Delete { name, vhost, operator, consent, target } => {
            let (kind, route) =
                if *operator { ("operator policy", "operator-policies") } else { ("policy", "policies") };
            let client = Client::new(target);
            let path = format!("/api/{route}/{}/{}", encode(vhost), encode(name));
            let removal = consent.review_one(&Item::in_vhost(kind, name, vhost))?;
            client.delete::<()>(&path, &[])?;
            removal.report()?;
            output::say(&format!("{kind} {name} is deleted"))?;
        }
        Action::List { target, json } => list(target, *json)?,
        Action::Diff { source, target, json } => diff(source, target, *json)?,
        Action::Primary { policy, primary, vhost, target, json } => {
            let body = MovePrimary { vhost: vhost.clone(), policy: policy.clone(), node: primary.clone() };
            Client::new(target).put::<()>("/api/policies/primary", &body)?;
            if *json {
                output::json(&body)?;
            } else {
                output::say(&format!("{primary} becomes the primary of policy {policy} as soon as it has caught up"))?;
            }
        }
        Action::Explain { queue, vhost, file, target, json } => {
            let explanation = match file {
                Some(file) => {
                    let policies = Policies::new(1, policy::read(file)?.policies);
                    policy::explain(&policies, vhost, queue, QueueType::default())
                }
                None => Client::new(target).get("/api/policies/explain", &[("vhost", vhost), ("queue", queue)])?,
            };
            if *json {
                output::json(&explanation)?;
            } else {
                explain(&explanation)?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The result of checking a file without mistakes.
#[derive(Serialize)]
struct Checked {
    policies: usize,
    warnings: Vec<String>,
    notes: Vec<String>,
}

impl Checked {
    fn new(file: &Path, target: &Target) -> Result<Self, CliError> {
        let PolicyFile { policies, mut notes } = policy::read(file)?;
        notes.extend(policy::ties(&policies));
        // Without a cluster, the warnings about its nodes are left out; that is no error.
        let cluster = Client::with_timeout(target, CHECK_TIMEOUT).get::<ClusterView>("/api/nodes", &[]).ok();
        let nodes = cluster.map(|it| Nodes::new(it.nodes.iter().map(|node| (node.name.as_str(), node.zone.as_str()))));
        let warnings = policy::warnings(&policies, nodes.as_ref());
        Ok(Self { policies: policies.len(), warnings, notes })
    }

    fn say(&self, file: &Path) -> Result<(), CliError> {
        for (kind, lines) in [("warning", &self.warnings), ("note", &self.notes)] {
            for line in lines {
                output::say(&format!("{kind}: {line}"))?;
            }
        }
        output::say(&format!("{} is valid: {}", file.display(), plural(self.policies, "policy")))
    }
}

fn apply(
    source: &Source,
    consent: Consent,
    target: &Target,
    wait: Option<Duration>,
    json: bool,
) -> Result<ExitCode, CliError> {
    let file = &source.file;
    // Checked here too, so that mistakes name the file as the user gave it.
    let checked = Checked::new(file, target)?;
    let client = Client::new(target);
    let mut applied = match source.merge {
        true => post(&client, APPLY, &source.read()?)?,
        false => replace_all(&client, source.read()?, consent)?,
    };
    if json {
        applied.warnings = checked.warnings;
        output::json(&applied)?;
    } else {
        checked.say(file)?;
        output::removed(applied.removed.iter().flatten().map(|name| format!("policy {name}")).collect(), true)?;
        let how = if applied.changed { "applied" } else { "already in effect" };
        output::say(&format!("{} {how}, revision {}", plural(applied.policies, "policy"), applied.revision))?;
    }
    wait.map_or(Ok(ExitCode::SUCCESS), |wait| settle(&client, wait))
}

/// Replaces all policies. On a terminal, only those that the user has confirmed are removed.
fn replace_all(client: &Client, mut request: PolicyText, consent: Consent) -> Result<PoliciesApplied, CliError> {
    if !consent.is_needed() {
        let diff = client.post(DIFF, &request).unwrap_or_default();
        return Ok(with_removed(client.post(APPLY, &request)?, diff));
    }
    let mut question = Question::new("remove");
    let mut diff = PolicyDiff::default();
    loop {
        question.settle(|| {
            diff = client.post(DIFF, &request)?;
            let removed = diff.policies.iter().filter(|change| change.then.is_empty());
            let item = |change: &Change| Item::new(format!("policy {}", change.of)).version(change.now.join("\n"));
            Ok(removed.map(|change| item(change).detail("not in the file; --merge keeps it")).collect())
        })?;
        // A conflict without a new revision has another cause than a concurrent change.
        let is_new = std::mem::replace(&mut request.revision, diff.revision) != diff.revision;
        match client.post(APPLY, &request) {
            Err(error) if error.status() == Some(409) && is_new => {}
            applied => return Ok(with_removed(applied?, diff)),
        }
    }
}

/// Takes the removed policies from the preview if the node is of an earlier release, which does not report them.
fn with_removed(applied: PoliciesApplied, diff: PolicyDiff) -> PoliciesApplied {
    PoliciesApplied { removed: applied.removed.or(Some(diff.removed)), ..applied }
}

fn post<T: DeserializeOwned>(client: &Client, path: &str, request: &PolicyText) -> Result<T, CliError> {
    client.post(path, request).map_err(|error| match error {
        ClientError::Refused { status: 400, reason } if reason.contains("missing field `text`") => CliError::Failed(
            "the node runs an earlier version that lacks --merge: use --node to ask an upgraded node".to_owned(),
        ),
        other => other.into(),
    })
}

/// Waits until every queue is where its policy wants it.
fn settle(client: &Client, wait: Duration) -> Result<ExitCode, CliError> {
    let deadline = Instant::now() + wait;
    loop {
        let queues: Vec<QueueRow> = client.get("/api/queues", &[])?;
        let moving: Vec<&QueueRow> = queues.iter().filter(|queue| queue.is_moving()).collect();
        if moving.is_empty() {
            output::complain("all queues are placed according to their policies");
            return Ok(ExitCode::SUCCESS);
        }
        if Instant::now() >= deadline {
            output::complain(&format!("still moving {} of {}:", moving.len(), plural(queues.len(), "queue")));
            for queue in moving.iter().take(MAX_LISTED) {
                output::complain(&format!("  {} in vhost {}: {}", queue.name, queue.vhost, queue.why));
            }
            return Ok(ExitCode::FAILURE);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn diff(source: &Source, target: &Target, json: bool) -> Result<(), CliError> {
    let diff: PolicyDiff = post(&Client::new(target), DIFF, &source.read()?)?;
    if json {
        return output::json(&diff);
    }
    for Change { of, now, then } in &diff.policies {
        changed(&format!("policy {of}"), now, then)?;
    }
    for queue in &diff.queues {
        let of = format!("queue {} in vhost {}", queue.queue, queue.vhost);
        changed(&of, &sentences(&queue.now), &sentences(&queue.then))?;
    }
    for (kind, lines) in [("effect", &diff.effects), ("warning", &diff.warnings)] {
        lines.iter().try_for_each(|line| output::say(&format!("{kind}: {line}")))?;
    }
    let policies = diff.removed.len() + diff.added.len() + diff.changed.len();
    let queues = diff.queues.len();
    output::say(&format!("{} and {} would change", plural(policies, "policy"), plural(queues, "queue")))
}

/// Shows removed and added lines, but not those that stay.
fn changed(of: &str, now: &[String], then: &[String]) -> Result<(), CliError> {
    output::say(of)?;
    for (sign, lines, others) in [("-", now, then), ("+", then, now)] {
        for line in lines.iter().filter(|line| !others.contains(line)) {
            output::say(&format!("{sign} {line}"))?;
        }
    }
    Ok(())
}

/// Splits a plan into parts that can change independently.
fn sentences(plan: &str) -> Vec<String> {
    let parts =
        plan.trim_end_matches('.').split(". ").flat_map(|part| part.split("; ")).flat_map(|part| part.split(": "));
    parts.map(str::to_owned).collect()
}

fn list(target: &Target, json: bool) -> Result<(), CliError> {
    let view: PoliciesView = Client::new(target).get("/api/policies", &[])?;
    if json {
        return output::json(&view);
    }
    let header = ["vhost", "policy", "priority", "pattern", "applies to", "mode", "definition"];
    let rows = view.policies.into_iter().map(|policy| {
        [
            policy.vhost,
            policy.name,
            policy.priority.to_string(),
            policy.pattern,
            policy.apply_to,
            policy.mode,
            policy.definition,
        ]
    });
    output::table(header, rows)?;
    output::say(&format!("revision {}; the first matching policy applies", view.revision))
}

fn explain(explanation: &Explanation) -> Result<(), CliError> {
    output::say(&format!("queue {} in vhost {}", explanation.queue, explanation.vhost))?;
    for line in &explanation.because {
        output::say(&format!("  {line}"))?;
    }
    output::say(&explanation.plan)?;
    if let Some(now) = &explanation.now {
        output::say(now)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::sentences;

    #[test]
    fn a_plan_is_compared_part_by_part() {
        let now = "Policy 'a' applies: the queue is mirrored on up to 2 nodes; the first leads. A confirm means: x.";
        let then = now.replace("up to 2", "up to 3");
        let now = sentences(now);
        let then = sentences(&then);
        let changed: Vec<_> = now.iter().filter(|part| !then.contains(part)).collect();
        assert_eq!(changed, ["the queue is mirrored on up to 2 nodes"]);
    }
}
