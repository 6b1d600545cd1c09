//! Checks that the node can use its bucket, and that it has one if a policy needs it.

use std::error::Error;
use std::time::Duration;

use warren_config::Config;

use super::{Finding, ports};

const ABOUT: &str = "bucket";
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn check(config: &Config) -> Vec<Finding> {
    let configured = match &config.archive.url {
        Some(url) => Some(match probe(config) {
            Ok(()) => Finding::ok(ABOUT, format!("an object in {url} was written, read, listed and deleted")),
            Err(error) => {
                let advice = "check [archive], the credentials, and their permissions for the bucket and its KMS key";
                Finding::problem(ABOUT, format!("{url}: {error}"), advice)
            }
        }),
        None => archiving_policy(config).map(|name| {
            let says = format!("policy '{name}' sets `archive`, but the node has no bucket");
            Finding::problem(ABOUT, says, "set archive.url, or remove the key from the policy")
        }),
    };
    configured.into_iter().chain(alarm(config)).collect()
}

fn probe(config: &Config) -> Result<(), Box<dyn Error>> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        if let Some(bucket) = warren_node::open_bucket(config, &Default::default())? {
            tokio::time::timeout(TIMEOUT, bucket.probe(rand::random()))
                .await
                .map_err(|_| "the request timed out")??;
        }
        Ok(())
    })
}

/// The name of an archiving policy in the node's policy file.
fn archiving_policy(config: &Config) -> Option<String> {
    let file = warren_policy_file::read(config.policy.file.as_ref()?).ok()?;
    file.policies.into_iter().find(|policy| policy.archiving.is_some()).map(|policy| policy.name)
}

/// Only a running node knows the cluster's policies, and whether its writes succeed.
fn alarm(config: &Config) -> Option<Finding> {
    let alarms = ports::health(config).ok()?.alarms;
    let prefix = format!("{}: archive: ", config.node.name);
    let cause = alarms.iter().find_map(|alarm| alarm.strip_prefix(&prefix))?;
    Some(Finding::problem(ABOUT, cause, "see docs/operations/object-storage.md#outages"))
}
