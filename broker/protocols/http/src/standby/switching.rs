//! Changes of roles. In a planned takeover the active site steps down, the standby fetches the rest and
//! becomes active, and then it has the other site follow. A forced one begins with the third step.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State as Shared;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_catalog::Addresses;
use warren_http_client::model::{Follow, Role, SiteAccess, StandbyLag, StandbyView};

use super::progress::{Overall, overall};
use super::remote::Remote;
use super::site::{Other, Pair, Site, may_copy};
use super::{SOON, STANDBY, STEP_DOWN, TAKE_OVER, conflict, definitions};
use crate::access::User;
use crate::fields::{Field, Kind, may, must};
use crate::{Api, ApiError, body, in_time};

pub(super) const FOLLOW: &[Field] = &[
    must("nodes", Kind::Texts, "the HTTP addresses of the active site's nodes"),
    must("username", Kind::Text, "an administrator of the active site"),
    must("password", Kind::Text, "that user's password"),
    may("authorities", Kind::Text, "a file on every node with the CA certificates of both sites"),
    may("discard", Kind::Flag, "whether this site's existing queues may be deleted"),
    may("own_policies", Kind::Flag, "whether each site keeps its own policies"),
];
pub(super) const FORCE: &[Field] =
    &[may("force", Kind::Flag, "take over without the other site; messages that only it has are lost")];

/// The active site is asked to step down only if the standby lacks fewer messages.
const NEAR: u64 = 100_000;
/// How long the standby may take to come near, and then to fetch the rest.
const CATCH_UP: Duration = Duration::from_secs(30);

#[derive(Debug, Default, Serialize, Deserialize)]
struct TakeOver {
    #[serde(default)]
    force: bool,
}

/// Asks the cluster with this number to step down for a site that is, or will be, active in this epoch.
#[derive(Debug, Serialize, Deserialize)]
struct StepDown {
    cluster: u64,
    epoch: u64,
}

/// Whether the other site follows this one, or has taken over from it.
fn names_us(api: &Api, view: &StandbyView) -> bool {
    view.other.as_ref().is_some_and(|other| other.number == api.cluster.cluster_number())
}

pub(super) async fn follow(user: User, Shared(api): Shared<Api>, bytes: Bytes) -> Result<Json<()>, ApiError> {
    let Follow { access, discard, own_policies } = body(&bytes)?;
    if access.nodes.iter().any(|node| node.contains('@')) {
        return Err(ApiError::bad_request("pass the user name and password separately, not in the addresses"));
    }
    let there = Remote::new(&access).view().await?;
    let (site, queues, first_copy, version) = {
        let catalog = api.cluster.catalog();
        (Site::of(&catalog), catalog.queues().len(), catalog.next_queue().0, catalog.version())
    };
    if there.site.number == api.cluster.cluster_number() {
        return Err(conflict("the address belongs to this site: specify nodes of the active site"));
    }
    if there.role != Role::Active {
        return Err(conflict(format!("site '{}' is not active", there.site.name)));
    }
    if there.version > version {
        return Err(conflict("the other site runs a later version of Warren: upgrade all nodes of this one"));
    }
    let follows =
        site.role == Role::Standby && site.other.as_ref().is_some_and(|other| other.site.number == there.site.number);
    let is_successor = names_us(&api, &there) && there.epoch > site.epoch;
    if queues > 0 && !(follows || is_successor || discard) {
        return Err(conflict(format!(
            "this site's existing queues ({queues}) would be deleted: pass --discard to allow that"
        )));
    }
    let (first_copy, has_more) = match follows {
        true => (site.first_copy, site.forced),
        false => (first_copy, is_successor && (there.forced || site.role != Role::SteppedDown)),
    };
    let other = Some(Other { site: there.site, access });
    let standby =
        Site { role: Role::Standby, epoch: there.epoch, other, forced: has_more && !discard, first_copy, own_policies };
    site.change(&api, &user.name, standby).await.map(Json)
}

pub(super) async fn detach(user: User, Shared(api): Shared<Api>) -> Result<Json<()>, ApiError> {
    let site = Site::of(&api.cluster.catalog());
    site.change(&api, &user.name, Site { epoch: site.epoch, ..Site::default() }).await.map(Json)
}

pub(super) async fn step_down(user: User, Shared(api): Shared<Api>, bytes: Bytes) -> Result<Json<()>, ApiError> {
    let StepDown { cluster, epoch } = body(&bytes)?;
    may_copy(&api, cluster)?;
    let site = Site::of(&api.cluster.catalog());
    if epoch <= site.epoch {
        return Err(conflict("it has taken over since: follow it again first"));
    }
    site.change(&api, &user.name, Site { role: Role::SteppedDown, ..site.clone() }).await?;
    // Meanwhile acknowledgements that are on their way between nodes arrive.
    in_time(api.cluster.catch_up()).await.map(Json)
}

pub(super) async fn resume(user: User, Shared(api): Shared<Api>) -> Result<Json<()>, ApiError> {
    let site = Site::of(&api.cluster.catalog());
    if site.role == Role::SteppedDown {
        site.change(&api, &user.name, Site { role: Role::Active, ..site.clone() }).await?;
    }
    Ok(Json(()))
}

/// The answer is the last known lag if the takeover was forced.
pub(super) async fn take_over(
    user: User,
    Shared(api): Shared<Api>,
    bytes: Bytes,
) -> Result<Json<Option<StandbyLag>>, ApiError> {
    let TakeOver { force } = if bytes.is_empty() { TakeOver::default() } else { body(&bytes)? };
    let site = Site::of(&api.cluster.catalog());
    let other = match (site.role, site.other.clone()) {
        (Role::Standby, Some(other)) => other,
        (Role::SteppedDown, _) if force => return resume(user, Shared(api)).await.map(|_| Json(None)),
        (Role::SteppedDown, _) => {
            return Err(conflict("this site has stepped down: take over at its standby, or here with --force"));
        }
        _ => return Err(conflict("this site is already active")),
    };
    // A client that goes away must not leave both sites without clients.
    let switched = tokio::spawn(async move {
        let lag = match force {
            true => Some(overall(&api, &user.authorization).await.lag),
            false => {
                drain(Pair { api: &api, site: &site, other: &other, remote: &Remote::new(&other.access) }, &user)
                    .await?;
                None
            }
        };
        let active = Site { role: Role::Active, epoch: site.epoch.saturating_add(1), forced: force, ..site.clone() };
        site.change(&api, &user.name, active).await.map(|()| Json(lag))
    });
    switched.await.map_err(|error| ApiError::unavailable(error.to_string()))?
}

/// Has the active site step down, and fetches all that it has. If that fails, it serves again.
async fn drain(pair: Pair<'_>, user: &User) -> Result<(), ApiError> {
    let Pair { site, other, remote, .. } = pair;
    let near = catch_up(pair, user, |_, Overall { lag, .. }| lag.unknown == 0 && lag.messages < NEAR).await;
    near.map_err(|error| conflict(format!("{} Nothing has changed; --force takes over without it", sentence(&error))))?;
    let request = StepDown { cluster: other.site.number, epoch: site.epoch.saturating_add(1) };
    let drained = async {
        remote.call(move |node| node.put::<()>(STEP_DOWN, &request)).await?;
        catch_up(pair, user, |same_definitions, overall| same_definitions && overall.is_level).await
    };
    let Err(error) = drained.await else { return Ok(()) };
    // Another request may have taken over meanwhile.
    site.still_holds(pair.api)?;
    let there = match remote.call(|node| node.delete::<()>(STEP_DOWN, &[])).await {
        Ok(()) => "The other site is active as before",
        Err(_) => "The other site may have stepped down: try again, or take over with --force",
    };
    Err(conflict(format!("{} {there}", sentence(&error))))
}

fn sentence(error: &ApiError) -> String {
    let reason = error.reason();
    if reason.ends_with(['.', '?']) { reason.to_owned() } else { format!("{reason}.") }
}

/// Waits until a comparison that has begun after this call is good enough.
async fn catch_up(pair: Pair<'_>, user: &User, is_enough: fn(bool, &Overall) -> bool) -> Result<(), ApiError> {
    let begun = Instant::now();
    loop {
        let same_definitions = match definitions::copy(pair).await {
            Ok(same) => same,
            // The node that leads the catalog may have made the same change first.
            Err(_) => definitions::copy(pair).await?,
        };
        let waited = begun.elapsed();
        let overall = overall(pair.api, &user.authorization).await;
        if u128::from(overall.lag.age) < waited.as_millis() && is_enough(same_definitions, &overall) {
            return Ok(());
        }
        if waited > CATCH_UP {
            let StandbyLag { messages, unknown, .. } = overall.lag;
            return Err(conflict(format!(
                "this site has not caught up (missing messages: {messages}; queues that cannot be compared: {unknown})"
            )));
        }
        tokio::time::sleep(SOON / 2).await;
    }
}

pub(super) async fn give_back(Shared(api): Shared<Api>) -> Result<Json<()>, ApiError> {
    let site = Site::of(&api.cluster.catalog());
    let other = site.other.filter(|_| site.role != Role::Standby);
    let other = other.ok_or_else(|| conflict("this site has not taken over from another one"))?;
    let remote = Remote::waiting(&other.access, 3 * CATCH_UP);
    let there = remote.view().await?;
    if there.role != Role::Standby || !names_us(&api, &there) {
        return Err(conflict(format!(
            "site '{}' does not follow this one yet: see `warren standby status`",
            there.site.name
        )));
    }
    remote.call(|node| node.post(TAKE_OVER, &TakeOver::default())).await.map(Json)
}

/// Has the site from which this one has taken over follow it, as soon as that can be reached.
pub(super) async fn demote(Pair { api, site, other, remote }: Pair<'_>) -> Result<(), ApiError> {
    let there = remote.view().await?;
    if there.epoch >= site.epoch || there.role == Role::Standby {
        return Ok(());
    }
    if there.site.number != other.site.number {
        return Err(conflict(
            "a new cluster is at the other site's address: `warren standby follow` makes it a standby",
        ));
    }
    if site.forced && there.role == Role::Active {
        // This sends its clients away even if it cannot reach this site.
        let request = StepDown { cluster: other.site.number, epoch: site.epoch };
        remote.call(move |node| node.put::<()>(STEP_DOWN, &request)).await?;
    }
    let encrypts = api.cluster.listeners().iter().any(|(protocol, _)| *protocol == "https");
    let scheme = if encrypts { "https" } else { "http" };
    let nodes =
        api.cluster.catalog().nodes().map(|node| format!("{scheme}://{}", reachable(&node.addresses))).collect();
    // This site has copied the users, so the same login is good in both directions.
    let access = SiteAccess { nodes, ..other.access.clone() };
    let request = Follow { access, discard: false, own_policies: site.own_policies };
    remote.call(move |node| node.put(STANDBY, &request)).await
}

/// A node's HTTP address. One that listens everywhere is reached where the other nodes reach it.
fn reachable(addresses: &Addresses) -> String {
    match (addresses.http.parse::<SocketAddr>(), addresses.peer.parse::<SocketAddr>()) {
        (Ok(http), Ok(peer)) if http.ip().is_unspecified() => SocketAddr::new(peer.ip(), http.port()).to_string(),
        _ => addresses.http.clone(),
    }
}
