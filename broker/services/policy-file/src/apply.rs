//! Replaces the cluster's policies as a whole.

use warren_broker::ports::{CatalogAccess, ProposalError};
use warren_catalog::{Command, Refusal, State};
use warren_http_client::model::PoliciesApplied;
use warren_policy::Policy;

use crate::advice;

/// The maximum number of proposals when concurrent changes win.
const ATTEMPTS: usize = 5;

/// Replaces the cluster's policies with those of a policy file.
///
/// # Errors
/// If the catalog refuses them or is unavailable.
pub async fn apply(
    cluster: &dyn CatalogAccess,
    by: &str,
    policies: &[Policy],
) -> Result<PoliciesApplied, ProposalError> {
    let superseded: Vec<_> = cluster.catalog().written_policies().cloned().collect();
    let applied = replace(cluster, by, policies).await?;
    // These parameters would mark the file's policies as set in their vhost, to be deleted with it.
    for key in superseded {
        match cluster.propose(by, Command::ClearParameter { key }).await {
            Ok(_) | Err(ProposalError::Refused(Refusal::UnknownParameter(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(applied)
}

async fn replace(cluster: &dyn CatalogAccess, by: &str, policies: &[Policy]) -> Result<PoliciesApplied, ProposalError> {
    let mut attempt = 1;
    let applied = |revision, changed| PoliciesApplied {
        revision,
        policies: policies.len(),
        changed,
        warnings: {
            let catalog = cluster.catalog();
            advice::strangers(policies, &catalog.nodes().map(|node| node.name.as_str()).collect::<Vec<_>>())
        },
    };
    loop {
        let (revision, same) = {
            let catalog = cluster.catalog();
            let now = catalog.policies();
            (now.revision(), now.revision() > 0 && same_policies(&catalog, policies, catalog.version()))
        };
        if same {
            return Ok(applied(revision, false));
        }
        let command = Command::ApplyPolicies { revision: revision + 1, policies: policies.to_vec() };
        match cluster.propose(by, command).await {
            Ok(_) => {
                return Ok(applied(revision + 1, true));
            }
            // Another change came first. Compare again, because it may have been the same.
            Err(ProposalError::Refused(Refusal::Policy(_)))
                if attempt < ATTEMPTS && cluster.catalog().policies().revision() > revision =>
            {
                attempt += 1;
            }
            Err(error) => return Err(error),
        }
    }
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
