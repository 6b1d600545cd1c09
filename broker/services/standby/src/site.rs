//! A site's role, as stored in its catalog.

use serde::{Deserialize, Serialize};
use warren_broker::catalog::update::update;
use warren_catalog::standby::key;
use warren_catalog::{Capability, Command, State, Subject};
use warren_http_client::model::{Role, SiteAccess, SiteName};

use crate::Standby;
use crate::error::StandbyError;
use crate::remote::Remote;

/// This site. The default is one that has never had another role than the active one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Site {
    pub(crate) role: Role,
    /// Grows with each takeover. A standby has that of the site that it follows.
    pub(crate) epoch: u64,
    /// The site that it follows, or has taken over from.
    pub(crate) other: Option<Other>,
    /// Whether the last takeover was forced, so that the former active site may have messages that the
    /// present one lacks.
    pub(crate) forced: bool,
    /// Of a standby: queues with lower ids are not copies, but left over from before.
    pub(crate) first_copy: u64,
    pub(crate) own_policies: bool,
}

/// The other site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Other {
    pub(crate) site: SiteName,
    pub(crate) access: SiteAccess,
}

/// Both sites, as a node of this one works with them.
#[derive(Clone, Copy)]
pub(crate) struct Pair<'a> {
    pub(crate) service: &'a Standby,
    pub(crate) site: &'a Site,
    pub(crate) other: &'a Other,
    pub(crate) remote: &'a Remote,
}

impl Site {
    pub(crate) fn of(catalog: &State) -> Self {
        catalog.parameters().get(&key()).and_then(|value| serde_json::from_str(value).ok()).unwrap_or_default()
    }

    /// Fails if the role has changed since it was read. Decisions based on it are then stale.
    pub(crate) fn still_holds(&self, service: &Standby) -> Result<(), StandbyError> {
        let holds = Self::of(&service.cluster.catalog()) == *self;
        holds.then_some(()).ok_or(StandbyError::RoleChanged)
    }

    /// Wraps a command so that the catalog refuses it once the role has changed.
    pub(crate) fn guard(&self, service: &Standby, command: Command) -> Result<Command, StandbyError> {
        let catalog = service.cluster.catalog();
        let holds = Self::of(&catalog) == *self;
        holds.then(|| catalog.if_unchanged(&Subject::Parameter(key()), command)).ok_or(StandbyError::RoleChanged)
    }

    /// Commits a new role.
    pub(crate) async fn change(&self, service: &Standby, by: &str, to: Self) -> Result<(), StandbyError> {
        if !service.cluster.catalog().supports(Capability::StandbySites) {
            return Err(StandbyError::Unsupported);
        }
        let set = Command::SetParameter { key: key(), value: serde_json::to_string(&to)? };
        let mut is_retry = false;
        let plan = |catalog: &State| match (Self::of(catalog), std::mem::replace(&mut is_retry, true)) {
            (current, _) if current == *self => Ok(Some(set.clone())),
            // An attempt whose answer was lost has succeeded.
            (current, true) if current == to => Ok(None),
            _ => Err(StandbyError::RoleChanged),
        };
        update(&*service.cluster, by, Subject::Parameter(key()), plan).await?;
        tracing::info!(role = ?to.role, epoch = to.epoch, user = by, "this site's role is set");
        Ok(())
    }
}

/// Checks that a standby of the cluster with this number may copy from this node. A new, empty cluster
/// at the old address must never make a standby delete its data.
pub(crate) fn may_copy(service: &Standby, number: u64) -> Result<(), StandbyError> {
    service.cluster.health()?;
    if service.cluster.stats().lease_left == 0 {
        return Err(StandbyError::NoLease);
    }
    if number != service.cluster.cluster_number() {
        return Err(StandbyError::WrongCluster);
    }
    match Site::of(&service.cluster.catalog()).role {
        Role::Standby => Err(StandbyError::IsStandby),
        Role::Active | Role::SteppedDown => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use warren_broker::ports::CatalogAccess;
    use warren_catalog::standby::is_passive;
    use warren_service::testing::FakeCluster;

    use super::*;

    /// The engine parses the stored role with a type of its own.
    #[test]
    fn the_engine_reads_the_stored_role() -> Result<(), serde_json::Error> {
        let cluster = FakeCluster::new();
        cluster.agree(&Command::RaiseVersion { to: Capability::StandbySites.since() });
        for (role, expected) in [(Role::Standby, true), (Role::Active, false), (Role::SteppedDown, true)] {
            let value = serde_json::to_string(&Site { role, ..Site::default() })?;
            cluster.agree(&Command::SetParameter { key: key(), value });
            assert_eq!(is_passive(&cluster.catalog()), expected, "{role:?}");
        }
        Ok(())
    }
}
