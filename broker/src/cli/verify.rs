//! `warren queues verify`: reads the replicas of queues from disk, and compares them.

use std::process::ExitCode;
use std::time::Duration;

use warren_http_client::model::{ReplicaDifference, ReplicaVerdict, VerifiedQueue, VerifyRequest};
use warren_types::plural;

use super::client::{Client, Target};
use super::{CliError, output};

/// Verification reads whole logs, so it may take very long.
const TIMEOUT: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The queues to verify.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The queues' names. [default: all queues]
    #[arg(value_name = "QUEUE")]
    queues: Vec<String>,
    /// The virtual host. [default: / if queues are named, otherwise all]
    #[arg(long, value_name = "VHOST")]
    vhost: Option<String>,
}

pub(super) fn run(target: &Target, args: &Args, vhost: Option<&str>) -> Result<ExitCode, CliError> {
    let request =
        VerifyRequest { vhost: args.vhost.as_deref().or(vhost).map(str::to_owned), queues: args.queues.clone() };
    let client = Client::with_timeout(target, TIMEOUT);
    let queues: Vec<VerifiedQueue> = match client.post("/api/verify", &request) {
        // A missing queue has the same status as a missing route.
        Err(error) if error.status() == Some(404) && !has_route(&client) => {
            let node = &target.node;
            return Err(CliError::Failed(format!(
                "{node} runs an earlier version that cannot verify queues: use --node to ask an upgraded node"
            )));
        }
        response => response?,
    };
    let code = if queues.iter().any(VerifiedQueue::has_failed) { ExitCode::FAILURE } else { ExitCode::SUCCESS };
    output::show(queues, |queues| {
        queues.iter().flat_map(problems).try_for_each(|line| output::say(&line))?;
        output::say(&summary(&queues))
    })?;
    Ok(code)
}

/// Whether the node knows the route, in which case it rejects another method with 405.
fn has_route(client: &Client) -> bool {
    client.get::<()>("/api/verify", &[]).err().and_then(|error| error.status()) != Some(404)
}

const fn label(verdict: ReplicaVerdict) -> &'static str {
    match verdict {
        ReplicaVerdict::Damaged => "damaged",
        ReplicaVerdict::Different => "different",
        ReplicaVerdict::NotVerified => "not verified",
        ReplicaVerdict::Repaired => "repaired",
        ReplicaVerdict::Verified => "verified",
    }
}

fn problems(queue: &VerifiedQueue) -> Vec<String> {
    let partition = queue.partition.map(|number| format!(", partition {number}")).unwrap_or_default();
    let name = format!("{} in {}{partition}", queue.name, queue.vhost);
    let differences = queue.differences.iter().map(|ReplicaDifference { nodes: [one, other], index, reason }| {
        format!("{name}: {one} and {other} differ at index {index}: {reason}")
    });
    let replicas =
        queue.replicas.iter().filter(|it| !matches!(it.state, ReplicaVerdict::Verified | ReplicaVerdict::Different));
    differences.chain(replicas.map(|it| format!("{name}: {}: {}: {}", it.node, label(it.state), it.reason))).collect()
}

fn summary(queues: &[VerifiedQueue]) -> String {
    use ReplicaVerdict::{Damaged, Different, NotVerified, Repaired, Verified};
    let replicas = || queues.iter().flat_map(|queue| &queue.replicas);
    let counts = [Verified, Repaired, NotVerified, Different, Damaged].into_iter().filter_map(|verdict| {
        let count = replicas().filter(|replica| replica.state == verdict).count();
        (count > 0 || verdict == Verified).then(|| format!("{count} {}", label(verdict)))
    });
    format!(
        "read {} from {} of {}: {}",
        output::bytes(replicas().map(|replica| replica.bytes).sum()),
        plural(replicas().count(), "replica"),
        plural(queues.iter().filter(|queue| queue.partition.unwrap_or(0) == 0).count(), "queue"),
        counts.collect::<Vec<_>>().join(", ")
    )
}
