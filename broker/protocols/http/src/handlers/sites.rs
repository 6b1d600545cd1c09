//! The sites of multi-active policies: the links with each, the messages that wait for it, draining
//! this site, and giving up another one for lost.

use axum::Json;
use axum::extract::Path;
use warren_amqp::uri::Uri;
use warren_broker::sites;
use warren_catalog::Command;
use warren_http_client::model::{Outbound, QueueRow, SiteRow, SitesView};
use warren_links::Kind;
use warren_policy::{Link, Scope};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::{links, queues};
use crate::state::Api;

/// All other sites, with links and waiting messages in both directions.
pub(crate) async fn list(user: User, api: Api) -> Json<SitesView> {
    let links = links::everywhere(&api, &user.authorization, is_of_site).await;
    let responses = queues::reports::ask_led(&api, &user.authorization, None).await;
    let here = api.cluster.configured_name().to_owned();
    let catalog = api.cluster.catalog();
    let mut sites: Vec<SiteRow> = Vec::new();
    for (vhost, policy) in sites::policies(&catalog, None).filter(|(vhost, _)| user.sees(&catalog, vhost)) {
        for site in policy.sites.iter().filter(|site| site.name != here) {
            if sites.iter().any(|row| row.site == site.name && row.vhost == vhost) {
                continue;
            }
            let uris = site.uris.iter().filter_map(|uri| uri.parse().ok()).map(|uri: Uri| uri.authority);
            sites.push(SiteRow {
                site: site.name.clone(),
                vhost: vhost.to_owned(),
                hosts: uris.collect(),
                inbound: Vec::new(),
                outbound: Vec::new(),
            });
        }
    }
    let seen = catalog.whole_queues().filter(|(_, queue)| user.sees(&catalog, &queue.vhost));
    let queues: Vec<QueueRow> = seen.map(|(id, queue)| queues::row(&catalog, id, queue, &responses)).collect();
    // A site that no policy names any more may still have messages reserved for it.
    for (queue, share) in queues.iter().flat_map(|queue| queue.sites.iter().map(move |share| (queue, share))) {
        let is_pending = share.linked || share.consigned > 0;
        if is_pending && !sites.iter().any(|row| row.site == share.site && row.vhost == queue.vhost) {
            sites.push(SiteRow {
                site: share.site.clone(),
                vhost: queue.vhost.clone(),
                hosts: Vec::new(),
                inbound: Vec::new(),
                outbound: Vec::new(),
            });
        }
    }
    for row in &mut sites {
        let from_there = |link: &&warren_http_client::model::LinkRow| {
            link.vhost == row.vhost && link.upstream.as_deref() == Some(row.site.as_str())
        };
        row.inbound = links.iter().filter(from_there).cloned().collect();
        let for_them = catalog
            .whole_queues()
            .filter(|(_, queue)| queue.vhost == row.vhost && sites::site_of(queue) == Some(row.site.as_str()));
        row.outbound = for_them
            .map(|(id, queue)| {
                let reports = responses.values().filter_map(|queues| queues.as_ref().ok()?.get(&id.0));
                let dropped = reports.clone().flat_map(|report| report.discarded.values()).sum();
                let moved = reports.map(|report| report.stats.acked.count).sum();
                let queue = queues::row(&catalog, id, queue, &responses);
                Outbound {
                    scope: "exchange".to_owned(),
                    lag: queue.ready + queue.unacked,
                    connected: queue.consumers > 0,
                    dropped,
                    moved,
                    queue: queue.name,
                    state: queue.state,
                    rate: queue.rates.deliver,
                }
            })
            .collect();
        for queue in queues.iter().filter(|queue| queue.vhost == row.vhost) {
            let shares = queue.sites.iter().filter(|share| share.site == row.site);
            row.outbound.extend(shares.map(|share| Outbound {
                scope: "queue".to_owned(),
                lag: share.consigned,
                connected: share.linked,
                dropped: 0,
                moved: share.moved,
                queue: queue.name.clone(),
                state: queue.state.clone(),
                rate: share.rate,
            }));
        }
    }
    let is_shared = |queue: &&QueueRow| {
        let found = catalog.queue_named(&queue.vhost, &queue.name).ok();
        let link = found.and_then(|(_, queue)| catalog.policies().queue_link(queue));
        matches!(link, Some(Link::Sites(sites)) if sites.scope == Scope::Queue)
    };
    let held_by = |queue: &QueueRow| {
        let reports = responses.values().filter_map(|queues| queues.as_ref().ok()?.get(&queue.id));
        let deferred: u64 = reports.clone().map(|report| report.deferred).sum();
        let live: u64 = reports.map(|report| report.live).sum();
        // Only `live` includes dead letters in transit, but nodes of earlier releases do not report it.
        live.max(queue.ready + queue.unacked + deferred)
    };
    let shared = queues.iter().filter(is_shared).map(held_by).sum();
    let drains = !sites::drained(&catalog).is_empty();
    let waiting = sites.iter().flat_map(|row| &row.outbound).map(|out| out.lag).sum::<u64>() + shared;
    // A queue without a running leader reports no messages, whatever it holds.
    let buffers = sites.iter().flat_map(|row| &row.outbound).map(|out| &out.state);
    let mut states = buffers.chain(queues.iter().filter(is_shared).map(|queue| &queue.state));
    let state = match (drains, waiting == 0 && states.all(|state| state == "running")) {
        (false, _) => "active",
        (true, true) => "drained",
        (true, false) => "draining",
    };
    let lost = sites::lost(&catalog).into_iter();
    let lost = lost.filter(|lost| user.is_monitor() || sites.iter().any(|row| row.site == *lost)).collect();
    Json(SitesView { site: here, state: state.to_owned(), shared, lost, sites })
}

fn is_of_site(kind: &str) -> bool {
    kind == Kind::Site.name() || kind == Kind::SiteQueue.name()
}

/// Gives up a site for lost: messages reserved for it are available to all consumers again, and its
/// links are refused.
pub(crate) async fn give_up(user: User, api: Api, Path(site): Path<String>) -> ApiResult<Json<()>> {
    let given = sites::lost_marker(&api.cluster.catalog(), &site);
    if let Some((key, value)) = given {
        api.cluster.propose(&user.name, Command::SetParameter { key, value }).await?;
    }
    Ok(Json(()))
}

/// Accepts a site's links again.
pub(crate) async fn admit(user: User, api: Api, Path(site): Path<String>) -> ApiResult<Json<()>> {
    let given = sites::lost_marker_keys(&api.cluster.catalog(), &site);
    if given.is_empty() {
        return Err(ApiError::not_found(format!("site '{site}' is not marked as lost")));
    }
    for key in given {
        api.cluster.propose(&user.name, Command::ClearParameter { key }).await?;
    }
    Ok(Json(()))
}

/// Turns away this site's clients until [`undrain`], while messages that wait for the other sites
/// are still transferred.
pub(crate) async fn drain(user: User, api: Api) -> ApiResult<Json<()>> {
    let wanted = sites::drains(&api.cluster.catalog());
    if wanted.is_empty() {
        return Err(ApiError::bad_request("no policy of mode \"multi-active\" is in force".to_owned()));
    }
    for (key, value) in wanted {
        api.cluster.propose(&user.name, Command::SetParameter { key, value }).await?;
    }
    Ok(Json(()))
}

/// Accepts clients again.
pub(crate) async fn undrain(user: User, api: Api) -> ApiResult<Json<()>> {
    let drained = sites::drained(&api.cluster.catalog());
    for key in drained {
        api.cluster.propose(&user.name, Command::ClearParameter { key }).await?;
    }
    Ok(Json(()))
}
