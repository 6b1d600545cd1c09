//! Replaces the cluster's policies as a whole.

use warren_broker::ports::{CatalogAccess, ProposalError};
use warren_broker::update::change_policies_if;
use warren_catalog::{PolicyChange, Removal, State};
use warren_http_client::model::PoliciesApplied;
use warren_policy::Policy;

use crate::advice;

/// Replaces the cluster's policies with those of a policy file.
///
/// # Errors
/// If the catalog refuses them or is unavailable.
pub async fn apply(
    cluster: &dyn CatalogAccess,
    by: &str,
    policies: &[Policy],
) -> Result<PoliciesApplied, ProposalError> {
    apply_if(cluster, by, policies, |_| true).await
}

/// Like [`apply`], provided that the policies that it replaces satisfy a condition.
pub(crate) async fn apply_if(
    cluster: &dyn CatalogAccess,
    by: &str,
    policies: &[Policy],
    condition: impl Fn(&State) -> bool,
) -> Result<PoliciesApplied, ProposalError> {
    let set = policies.iter().map(|policy| (policy.clone(), None)).collect();
    let change = PolicyChange { set, remove: Removal::Others };
    let before = cluster.catalog().policies().revision();
    let has_effect = |catalog: &State| change.result(catalog).is_some() || !change.superseded(catalog).is_empty();
    let is_applied = change_policies_if(cluster, by, change.clone(), |it| condition(it) && has_effect(it)).await?;
    let catalog = cluster.catalog();
    let (revision, nodes) = (catalog.policies().revision(), catalog.nodes().map(|node| node.name.as_str()));
    let warnings = advice::strangers(policies, &nodes.collect::<Vec<_>>());
    Ok(PoliciesApplied { revision, policies: policies.len(), changed: is_applied && revision > before, warnings })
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
