//! Applies the policies of a file to the cluster.

use std::sync::{Mutex, PoisonError};

use warren_broker::catalog::update::change_policies_if;
use warren_broker::ports::{CatalogAccess, ProposalError};
use warren_catalog::{PolicyChange, Refusal, Removal, State};
use warren_http_client::model::PoliciesApplied;
use warren_policy::Policy;

use crate::{advice, describe};

/// The treatment of the cluster's policies that a file does not contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// They are removed.
    Remove,
    /// They stay unchanged.
    Keep,
}

fn change(policies: &[Policy], others: Others) -> PolicyChange {
    let remove = if others == Others::Remove { Removal::Others } else { Removal::None };
    PolicyChange { set: policies.iter().map(|policy| (policy.clone(), None)).collect(), remove }
}

/// All policies that are in effect once those of a file are applied.
#[must_use]
pub fn result(catalog: &State, mut policies: Vec<Policy>, others: Others) -> Vec<Policy> {
    if others == Others::Keep {
        let is_kept = |known: &&Policy| !policies.iter().any(|policy| describe::is_same(known, policy));
        let kept: Vec<Policy> = catalog.policies().iter().filter(is_kept).cloned().collect();
        policies.extend(kept);
    }
    policies
}

/// Applies the policies of a file atomically. With `revision`, it does so only while that revision is in effect.
///
/// # Errors
/// The catalog refuses them, has another revision, or is unavailable.
pub async fn apply(
    cluster: &dyn CatalogAccess,
    by: &str,
    policies: &[Policy],
    others: Others,
    revision: Option<u64>,
) -> Result<PoliciesApplied, ProposalError> {
    let is_current = |catalog: &State| revision.is_none_or(|revision| revision == catalog.policies().revision());
    let applied = apply_if(cluster, by, policies, others, is_current).await?;
    applied
        .ok_or_else(|| ProposalError::Refused(Refusal::Stale("the policies have changed in the meantime".to_owned())))
}

/// Like [`apply`], provided that the catalog satisfies a condition. Returns `None` if it does not.
pub(crate) async fn apply_if(
    cluster: &dyn CatalogAccess,
    by: &str,
    policies: &[Policy],
    others: Others,
    condition: impl Fn(&State) -> bool,
) -> Result<Option<PoliciesApplied>, ProposalError> {
    let change = change(policies, others);
    let before = cluster.catalog().policies().revision();
    // The last evaluation sees the policies that the change replaces.
    let removed = Mutex::new(None);
    let is_due = |catalog: &State| {
        let holds = condition(catalog);
        let lost = || if others == Others::Remove { describe::removed(catalog, policies) } else { Vec::new() };
        *removed.lock().unwrap_or_else(PoisonError::into_inner) = holds.then(lost);
        holds && (change.result(catalog).is_some() || !change.superseded(catalog).is_empty())
    };
    let is_applied = change_policies_if(cluster, by, change.clone(), is_due).await?;
    let Some(removed) = removed.into_inner().unwrap_or_else(PoisonError::into_inner) else { return Ok(None) };
    let catalog = cluster.catalog();
    let revision = catalog.policies().revision();
    let warnings = advice::Nodes::of(&catalog).warnings(policies);
    let changed = is_applied && revision > before;
    Ok(Some(PoliciesApplied { revision, policies: policies.len(), changed, removed: Some(removed), warnings }))
}

/// Whether the catalog has these policies, in the form in which that version stores them.
pub(crate) fn same_policies(catalog: &State, wanted: &[Policy], version: u32) -> bool {
    let sorted = |mut policies: Vec<Policy>| {
        policies.sort_by_key(|policy| (policy.vhost.clone(), policy.name.clone()));
        policies
    };
    sorted(catalog.policies().iter().cloned().collect())
        == sorted(wanted.iter().map(|policy| policy.clone().for_version(version)).collect())
}
