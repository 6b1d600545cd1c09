//! Multi-active sites, as clients and operators see them: which queues hold messages for another site, whether this
//! site is drained, and which sites are marked as lost.

pub mod identity;

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

pub use warren_catalog::links::FOR_SITE;
use warren_catalog::{ParameterKey, Queue, State};
use warren_convert::amqp091::authority;
use warren_fields::FieldTable;
use warren_policy::{Link, Scope, Sites};
pub use warren_queue::ONLY_RESERVED;
use warren_types::QueueId;

/// The component of the parameter that drains this site. Each vhost has its own.
const DRAIN: &str = "site-drain";
/// The component of the parameters that mark sites as lost. Each parameter is named after its site.
const LOST: &str = "site-lost";
/// The server property that indicates whether this site is drained.
pub const DRAINED: &str = "site_drained";
/// The server property that indicates whether all nodes support taps, stored messages and [`ONLY_RESERVED`].
pub const SERVES_LINKS: &str = "site_links";

/// Whether a broker with these server properties has [`SERVES_LINKS`].
#[must_use]
pub fn supports_links(server: &FieldTable) -> bool {
    server.get(SERVES_LINKS).is_some_and(|value| value.as_bool() == Some(true))
}

/// The site that a queue's messages are for, if it is a link queue.
#[must_use]
pub fn site_of(queue: &Queue) -> Option<&str> {
    queue.arguments.get(FOR_SITE)?.as_str()
}

/// Whether a message that an exchange routes to these queues is meant for other sites, too. The buffer of a RabbitMQ site
/// is not marked, so the exchange's policy counts as well.
#[must_use]
pub fn reaches_other_sites(catalog: &State, vhost: &str, exchange: &str, targets: &[QueueId]) -> bool {
    let policies = catalog.policies();
    targets.iter().any(|id| catalog.queue(*id).and_then(site_of).is_some())
        || policies.has_links() && matches!(policies.exchange_link(vhost, exchange), Some(Link::Sites(_)))
}

/// The multi-active policies of one vhost, or of all, and the sites that they name.
pub fn policies<'a>(catalog: &'a State, vhost: Option<&'a str>) -> impl Iterator<Item = (&'a str, &'a Sites)> {
    let wanted = move |of: &str| vhost.is_none_or(|vhost| vhost == of);
    catalog.policies().iter().filter(move |policy| wanted(&policy.vhost)).filter_map(|policy| match &policy.link {
        Some(Link::Sites(sites)) => Some((policy.vhost.as_str(), sites)),
        _ => None,
    })
}

/// Whether a policy shares this queue with this site, and the site is not marked as lost.
#[must_use]
pub fn shares_queue(catalog: &State, vhost: &str, queue: &str, site: &str) -> bool {
    let found = catalog.queue_named(vhost, queue).ok();
    let link = found.and_then(|(_, queue)| catalog.policies().queue_link(queue));
    let Some(Link::Sites(sites)) = link else { return false };
    sites.scope == Scope::Queue && sites.sites.iter().any(|other| other.name == site) && !lost(catalog).contains(site)
}

/// The sites that are marked as lost.
#[must_use]
pub fn lost(catalog: &State) -> BTreeSet<String> {
    catalog.parameters().of(LOST).map(|(key, _)| key.name.clone()).collect()
}

/// The parameter that marks a site as lost, and its value; `None` if there is no vhost to hold it.
#[must_use]
pub fn lost_marker(catalog: &State, site: &str) -> Option<(ParameterKey, String)> {
    // Queues may still hold messages for a site that no policy names any more.
    let mut named = policies(catalog, None).filter(|(_, sites)| sites.sites.iter().any(|other| other.name == site));
    let vhost = named.next().map(|(vhost, _)| vhost).or_else(|| catalog.vhosts().next().map(|(vhost, _)| vhost))?;
    let key = ParameterKey { component: LOST.to_owned(), vhost: vhost.to_owned(), name: site.to_owned() };
    Some((key, serde_json::json!({ "since": now() }).to_string()))
}

/// The parameters that mark `site` as lost. Removing them readmits it.
#[must_use]
pub fn lost_marker_keys(catalog: &State, site: &str) -> Vec<ParameterKey> {
    catalog.parameters().of(LOST).map(|(key, _)| key.clone()).filter(|key| key.name == site).collect()
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn drain_key(vhost: &str) -> ParameterKey {
    ParameterKey { component: DRAIN.to_owned(), vhost: vhost.to_owned(), name: DRAIN.to_owned() }
}

/// The parameters that drain this site, one in each vhost with a multi-active policy, and their values.
#[must_use]
pub fn drains(catalog: &State) -> Vec<(ParameterKey, String)> {
    let now = now();
    let mut vhosts: Vec<&str> = policies(catalog, None).map(|(vhost, _)| vhost).collect();
    vhosts.sort_unstable();
    vhosts.dedup();
    vhosts.into_iter().map(|vhost| (drain_key(vhost), serde_json::json!({ "since": now }).to_string())).collect()
}

/// The drain parameters that are currently set.
#[must_use]
pub fn drained(catalog: &State) -> Vec<ParameterKey> {
    catalog.parameters().of(DRAIN).map(|(key, _)| key.clone()).collect()
}

/// Whether clients of a vhost are rejected because this site is drained.
#[must_use]
pub fn is_drained(catalog: &State, vhost: &str) -> bool {
    catalog.parameters().get(&drain_key(vhost)).is_some()
}

/// The message that redirects clients of a vhost while this site, `cluster`, is drained.
#[must_use]
pub fn rejection(catalog: &State, cluster: &str, vhost: &str) -> Option<String> {
    if !is_drained(catalog, vhost) {
        return None;
    }
    let mut others = Vec::new();
    let sites = policies(catalog, Some(vhost)).flat_map(|(_, sites)| &sites.sites);
    // All sites can use the same policy file, so it may name this one, too.
    for site in sites.filter(|site| site.name != cluster) {
        let hosts: Vec<String> = site.uris.iter().filter_map(|uri| authority(uri)).collect();
        let other = format!("site '{}' at {}", site.name, hosts.join(", "));
        if !others.contains(&other) {
            others.push(other);
        }
    }
    let others = if others.is_empty() { "another site".to_owned() } else { others.join(" or ") };
    Some(format!("this site is drained; connect to {others}"))
}
