//! Role changes. In a planned takeover the active site steps down, the standby fetches the rest and
//! becomes active, and then it has the other site follow. A forced one begins with the third step.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use warren_http_client::model::{Follow, Role, SiteAccess, StandbyLag, StandbyView};

use crate::error::StandbyError;
use crate::ports::Peers;
use crate::progress::{Overall, overall};
use crate::remote::Remote;
use crate::remote::paths::{STANDBY, STEP_DOWN, TAKE_OVER};
use crate::site::{Other, Pair, Site, may_copy};
use crate::{POLL_INTERVAL, Standby, definitions};

/// The active site is asked to step down only if the standby lacks fewer messages.
const MAX_LAG_FOR_STEP_DOWN: u64 = 100_000;
/// How long the standby may take to get below that lag, and then to fetch the rest.
const CATCH_UP: Duration = Duration::from_secs(30);

/// How long the catalog may take to catch up after a step-down.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The request to take over.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TakeOver {
    #[serde(default)]
    force: bool,
}

/// Asks the cluster with this number to step down for a site that is, or will be, active in this epoch.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepDown {
    cluster: u64,
    epoch: u64,
}

/// Whether the other site follows this one, or has taken over from it.
fn names_us(service: &Standby, view: &StandbyView) -> bool {
    view.other.as_ref().is_some_and(|other| other.number == service.cluster.cluster_number())
}

impl Standby {
    /// Makes this site the standby of another one.
    ///
    /// # Errors
    /// The other site is unreachable or unsuitable, or local queues would be lost.
    pub async fn follow(&self, request: Follow, by: &str) -> Result<(), StandbyError> {
        let Follow { access, discard, own_policies } = request;
        if access.nodes.iter().any(|node| node.contains('@')) {
            return Err(StandbyError::CredentialsInAddress);
        }
        let there = Remote::new(&access).view().await?;
        let (site, queues, first_copy, version) = {
            let catalog = self.cluster.catalog();
            (Site::of(&catalog), catalog.queues().len(), catalog.next_queue().0, catalog.version())
        };
        if there.site.number == self.cluster.cluster_number() {
            return Err(StandbyError::SameSite);
        }
        if there.role != Role::Active {
            return Err(StandbyError::NotActive(there.site.name));
        }
        if there.version > version {
            return Err(StandbyError::Outdated);
        }
        let follows = site.role == Role::Standby
            && site.other.as_ref().is_some_and(|other| other.site.number == there.site.number);
        let is_successor = names_us(self, &there) && there.epoch > site.epoch;
        if queues > 0 && !(follows || is_successor || discard) {
            return Err(StandbyError::HasQueues(queues));
        }
        let (first_copy, has_more) = match follows {
            true => (site.first_copy, site.forced),
            false => (first_copy, is_successor && (there.forced || site.role != Role::SteppedDown)),
        };
        let other = Some(Other { site: there.site, access });
        let standby = Site {
            role: Role::Standby,
            epoch: there.epoch,
            other,
            forced: has_more && !discard,
            first_copy,
            own_policies,
        };
        site.change(self, by, standby).await
    }

    /// Makes this site active without changing the other one.
    ///
    /// # Errors
    /// The new role cannot be committed.
    pub async fn detach(&self, by: &str) -> Result<(), StandbyError> {
        let site = Site::of(&self.cluster.catalog());
        site.change(self, by, Site { epoch: site.epoch, ..Site::default() }).await
    }

    /// Stops serving clients, for a standby that takes over.
    ///
    /// # Errors
    /// The request is stale or for another cluster, or the new role cannot be committed.
    pub async fn step_down(&self, request: StepDown, by: &str) -> Result<(), StandbyError> {
        let StepDown { cluster, epoch } = request;
        may_copy(self, cluster)?;
        let site = Site::of(&self.cluster.catalog());
        if epoch <= site.epoch {
            return Err(StandbyError::StaleEpoch);
        }
        site.change(self, by, Site { role: Role::SteppedDown, ..site.clone() }).await?;
        // The wait lets acknowledgements in flight between nodes arrive.
        tokio::time::timeout(STEP_DOWN_TIMEOUT, self.cluster.catch_up()).await.map_err(|_| StandbyError::Timeout)
    }

    /// Serves clients again after a step-down.
    ///
    /// # Errors
    /// The new role cannot be committed.
    pub async fn resume(&self, by: &str) -> Result<(), StandbyError> {
        let site = Site::of(&self.cluster.catalog());
        if site.role == Role::SteppedDown {
            site.change(self, by, Site { role: Role::Active, ..site.clone() }).await?;
        }
        Ok(())
    }

    /// Makes this standby the active site. A forced takeover returns the last known lag.
    ///
    /// # Errors
    /// This site is not a standby, or a planned takeover cannot fetch everything.
    pub async fn take_over(
        &self,
        TakeOver { force }: TakeOver,
        by: &str,
        peers: Arc<dyn Peers>,
    ) -> Result<Option<StandbyLag>, StandbyError> {
        let site = Site::of(&self.cluster.catalog());
        let other = match (site.role, site.other.clone()) {
            (Role::Standby, Some(other)) => other,
            (Role::SteppedDown, _) if force => return self.resume(by).await.map(|()| None),
            (Role::SteppedDown, _) => {
                return Err(StandbyError::SteppedDown);
            }
            _ => return Err(StandbyError::AlreadyActive),
        };
        // The takeover runs in its own task: a client that disconnects must not leave both sites passive.
        let service = self.clone();
        let by = by.to_owned();
        let switched = warren_tasks::spawn("standby", async move {
            let lag = if force {
                Some(overall(&service, &*peers).await.lag)
            } else {
                drain(
                    Pair { service: &service, site: &site, other: &other, remote: &Remote::new(&other.access) },
                    &*peers,
                )
                .await?;
                None
            };
            let active =
                Site { role: Role::Active, epoch: site.epoch.saturating_add(1), forced: force, ..site.clone() };
            site.change(&service, &by, active).await.map(|()| lag)
        });
        switched.await?
    }

    /// Makes the previously active site take over again.
    ///
    /// # Errors
    /// That site is not the standby of this one, or its takeover fails.
    pub async fn give_back(&self) -> Result<(), StandbyError> {
        let site = Site::of(&self.cluster.catalog());
        let other = site.other.filter(|_| site.role != Role::Standby);
        let other = other.ok_or(StandbyError::NoPredecessor)?;
        let remote = Remote::with_timeout(&other.access, 3 * CATCH_UP);
        let there = remote.view().await?;
        if there.role != Role::Standby || !names_us(self, &there) {
            return Err(StandbyError::NotFollowing(there.site.name));
        }
        remote.call(|node| node.post(TAKE_OVER, &TakeOver::default())).await
    }
}

/// Makes the active site step down, and fetches its remaining changes. On failure the active site resumes.
async fn drain(pair: Pair<'_>, peers: &dyn Peers) -> Result<(), StandbyError> {
    let Pair { site, other, remote, .. } = pair;
    let near =
        catch_up(pair, peers, |_, Overall { lag, .. }| lag.unknown == 0 && lag.messages < MAX_LAG_FOR_STEP_DOWN).await;
    near.map_err(|error| StandbyError::TakeOverNotStarted(Box::new(error)))?;
    let request = StepDown { cluster: other.site.number, epoch: site.epoch.saturating_add(1) };
    let drained = async {
        remote.call(move |node| node.put::<()>(STEP_DOWN, &request)).await?;
        catch_up(pair, peers, |same_definitions, overall| same_definitions && overall.is_level).await
    };
    let Err(error) = drained.await else { return Ok(()) };
    // Another request may have taken over meanwhile.
    site.still_holds(pair.service)?;
    Err(match remote.call(|node| node.delete::<()>(STEP_DOWN, &[])).await {
        Ok(()) => StandbyError::TakeOverRolledBack(Box::new(error)),
        Err(_) => StandbyError::TakeOverInDoubt(Box::new(error)),
    })
}

/// Waits until a comparison that has begun after this call is good enough.
async fn catch_up(
    pair: Pair<'_>,
    peers: &dyn Peers,
    is_enough: fn(bool, &Overall) -> bool,
) -> Result<(), StandbyError> {
    let begun = Instant::now();
    loop {
        let same_definitions = match definitions::copy(pair).await {
            Ok(same) => same,
            // The node that leads the catalog may have made the same change first.
            Err(_) => definitions::copy(pair).await?,
        };
        let waited = begun.elapsed();
        let overall = overall(pair.service, peers).await;
        if u128::from(overall.lag.age) < waited.as_millis() && is_enough(same_definitions, &overall) {
            return Ok(());
        }
        if waited > CATCH_UP {
            let StandbyLag { messages, unknown, .. } = overall.lag;
            return Err(StandbyError::Behind { messages, unknown });
        }
        tokio::time::sleep(POLL_INTERVAL / 2).await;
    }
}

/// Makes the former active site a standby of this one, as soon as it is reachable.
pub(crate) async fn demote(Pair { service, site, other, remote }: Pair<'_>) -> Result<(), StandbyError> {
    let there = remote.view().await?;
    if there.epoch >= site.epoch || there.role == Role::Standby {
        return Ok(());
    }
    if there.site.number != other.site.number {
        return Err(StandbyError::Replaced);
    }
    if site.forced && there.role == Role::Active {
        // This disconnects its clients even if it cannot reach this site.
        let request = StepDown { cluster: other.site.number, epoch: site.epoch };
        remote.call(move |node| node.put::<()>(STEP_DOWN, &request)).await?;
    }
    let encrypts = service.cluster.listeners().iter().any(|(protocol, _)| *protocol == "https");
    let scheme = if encrypts { "https" } else { "http" };
    let nodes = service
        .cluster
        .catalog()
        .nodes()
        .map(|node| format!("{scheme}://{}", node.addresses.reachable(&node.addresses.http)))
        .collect();
    // This site has copied the users, so the same login is good in both directions.
    let access = SiteAccess { nodes, ..other.access.clone() };
    let request = Follow { access, discard: false, own_policies: site.own_policies };
    remote.call(move |node| node.put(STANDBY, &request)).await
}
