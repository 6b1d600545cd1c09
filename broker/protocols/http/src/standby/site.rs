//! A site's role, as its catalog keeps it.

use serde::{Deserialize, Serialize};
use warren_broker::standby::key;
use warren_catalog::{Command, State};
use warren_http_client::model::{Role, SiteAccess, SiteName};

use super::conflict;
use super::remote::Remote;
use crate::{Api, ApiError};

/// The version of the catalog from which all nodes know standby sites.
const SINCE: u32 = 6;

/// This site. The default is one that has never had another role than the active one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Site {
    pub(super) role: Role,
    /// Grows with each takeover. A standby has that of the site that it follows.
    pub(super) epoch: u64,
    /// The site that it follows, or has taken over from.
    pub(super) other: Option<Other>,
    /// Whether the last takeover was forced, so that the former active site may have messages that the
    /// present one lacks.
    pub(super) forced: bool,
    /// Of a standby: queues with lower ids are not copies, but left over from before.
    pub(super) first_copy: u64,
    pub(super) own_policies: bool,
}

/// The other site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Other {
    pub(super) site: SiteName,
    pub(super) access: SiteAccess,
}

/// Both sites, as a node of this one works with them.
#[derive(Clone, Copy)]
pub(super) struct Pair<'a> {
    pub(super) api: &'a Api,
    pub(super) site: &'a Site,
    pub(super) other: &'a Other,
    pub(super) remote: &'a Remote,
}

impl Site {
    pub(super) fn of(catalog: &State) -> Self {
        catalog.parameters().get(&key()).and_then(|value| serde_json::from_str(value).ok()).unwrap_or_default()
    }

    /// Fails if the role has changed since it was read. What was decided by it is out of date then.
    pub(super) fn still_holds(&self, api: &Api) -> Result<(), ApiError> {
        let holds = Self::of(&api.cluster.catalog()) == *self;
        holds.then_some(()).ok_or_else(|| conflict("this site's role has changed in the meantime"))
    }

    /// Gives the site its next role, at all nodes.
    pub(super) async fn change(&self, api: &Api, by: &str, to: Self) -> Result<(), ApiError> {
        if api.cluster.catalog().version() < SINCE {
            return Err(conflict("some nodes of this site do not support standby sites: upgrade them"));
        }
        self.still_holds(api)?;
        let value = serde_json::to_string(&to).map_err(|error| ApiError::bad_request(error.to_string()))?;
        api.cluster.propose(by, Command::SetParameter { key: key(), value }).await?;
        tracing::info!(role = ?to.role, epoch = to.epoch, user = by, "this site's role is set");
        Ok(())
    }
}

/// Checks that a standby of the cluster with this number may copy from this node. A new, empty cluster
/// at the old address must never make a standby delete what it has.
pub(super) fn may_copy(api: &Api, number: u64) -> Result<(), ApiError> {
    api.cluster.health().map_err(ApiError::unavailable)?;
    if api.cluster.numbers().lease_left == 0 {
        return Err(ApiError::unavailable("the node cannot reach its cluster"));
    }
    if number != api.cluster.cluster_number() {
        return Err(conflict("another cluster answers at its address"));
    }
    match Site::of(&api.cluster.catalog()).role {
        Role::Standby => Err(conflict("it is a standby itself")),
        Role::Active | Role::SteppedDown => Ok(()),
    }
}
