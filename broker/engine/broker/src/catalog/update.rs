//! Atomic read-modify-write of the catalog. A command that is computed from the catalog must be proposed through this
//! module, or it may undo a change that was acknowledged in the meantime.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use warren_catalog::{Capability, Command, PolicyChange, Refusal, State, Subject};

use crate::ports::{CatalogAccess, ProposalError};

/// How long an update is retried while concurrent changes win.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause before a retry, in milliseconds. Pauses are random, so that no node always loses.
const MAX_PAUSE: u64 = 20;

/// Serializes this node's updates while some nodes do not support [`Command::Conditional`].
static UNCONDITIONAL: Mutex<()> = Mutex::const_new(());

/// Proposes the command that `plan` computes from the catalog, on behalf of the user `by`. If the subject changes before
/// the command is applied, `plan` is called again. It must not lock the catalog. Returns `false` if it had no command.
///
/// Until all nodes support catalog version 9, updates through different nodes are atomic only for policies.
///
/// # Errors
/// The error of `plan`, or the catalog refuses the command, is unavailable, or stays contended.
pub async fn update<E: From<ProposalError>>(
    cluster: &dyn CatalogAccess,
    by: &str,
    subject: Subject,
    mut plan: impl FnMut(&State) -> Result<Option<Command>, E>,
) -> Result<bool, E> {
    let deadline = Instant::now() + TIMEOUT;
    let is_atomic = cluster.catalog().supports(Capability::AtomicUpdates);
    let _serialized = if is_atomic { None } else { Some(UNCONDITIONAL.lock().await) };
    while Instant::now() < deadline {
        let command = {
            let catalog = cluster.catalog();
            let Some(command) = plan(&catalog)? else { return Ok(false) };
            catalog.if_unchanged(&subject, command)
        };
        warren_tasks::delays::point("catalog-update").await;
        match cluster.propose(by, command).await {
            Ok(_) => return Ok(true),
            // `ApplyPolicies` with the next revision is a compare-and-set in every version.
            Err(ProposalError::Refused(Refusal::Stale(_) | Refusal::Policy(_))) => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(Duration::from_millis(rand::random::<u64>() % MAX_PAUSE)).await;
    }
    Err(ProposalError::Refused(Refusal::Stale("too many concurrent changes: try again".to_owned())).into())
}

/// Changes policies without affecting concurrent changes of other policies.
///
/// # Errors
/// A vhost does not exist, or the catalog is unavailable.
pub async fn change_policies(cluster: &dyn CatalogAccess, by: &str, change: PolicyChange) -> Result<(), ProposalError> {
    let change = change.for_version(cluster.catalog().version());
    if cluster.catalog().supports(Capability::AtomicUpdates) {
        return cluster.propose(by, Command::ChangePolicies(change)).await.map(drop);
    }
    change_policies_if(cluster, by, change, |_| true).await.map(drop)
}

/// Like [`change_policies`], provided that the policies satisfy a condition. Returns whether they did.
///
/// # Errors
/// As [`change_policies`].
pub async fn change_policies_if(
    cluster: &dyn CatalogAccess,
    by: &str,
    change: PolicyChange,
    condition: impl Fn(&State) -> bool,
) -> Result<bool, ProposalError> {
    let change = change.for_version(cluster.catalog().version());
    if cluster.catalog().supports(Capability::AtomicUpdates) {
        let plan = |catalog: &State| Ok(condition(catalog).then(|| Command::ChangePolicies(change.clone())));
        return update(cluster, by, Subject::Policies, plan).await;
    }
    // Earlier versions need separate commands. The parameters come first: without one, a policy would count as a policy
    // file's, and outlive its vhost.
    for (key, written) in change.written() {
        cluster.propose(by, Command::SetParameter { key, value: written.to_owned() }).await?;
    }
    let mut holds = false;
    let mut superseded = Vec::new();
    let plan = |catalog: &State| {
        holds = condition(catalog);
        let with_value = |key| Some((catalog.parameters().get(&key)?.to_owned(), key));
        superseded = change.superseded(catalog).into_iter().filter(|_| holds).filter_map(with_value).collect();
        // If a vhost was deleted after the parameter was set, its policy would be left behind.
        change
            .written()
            .try_for_each(|(key, _)| catalog.vhost(&key.vhost).map(drop))
            .map_err(ProposalError::Refused)?;
        let revision = catalog.policies().revision() + 1;
        Ok(change.result(catalog).filter(|_| holds).map(|policies| Command::ApplyPolicies { revision, policies }))
    };
    update::<ProposalError>(cluster, by, Subject::Policies, plan).await?;
    for (value, key) in superseded {
        // The policy may have been set again since.
        let plan = |catalog: &State| {
            Ok((catalog.parameters().get(&key) == Some(&value)).then(|| Command::ClearParameter { key: key.clone() }))
        };
        match update(cluster, by, Subject::Parameter(key.clone()), plan).await {
            Ok(_) | Err(ProposalError::Refused(Refusal::UnknownParameter(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(holds)
}
