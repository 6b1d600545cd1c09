//! The queues of sessions and of shared subscriptions.
//!
//! A session's subscriptions are the bindings of its queue. A binding whose filter begins with `$share/` routes nothing,
//! and makes the session a member of that group, so deleting the queue removes all of a session.

use std::collections::HashMap;
use std::fmt::Write;

use ring::digest::{SHA256, digest};
use warren_broker::delivery::mqtt::Subscription;
use warren_catalog::mqtt::GROUP_PREFIX;
use warren_catalog::{Arguments, Binding, Destination, State, Value};
use warren_types::QueueId;

/// The argument of a group's queue that holds the whole `$share/GROUP/FILTER`. Such a queue is deleted when its group has
/// no members.
pub const SHARE: &str = "x-mqtt-share";

const SESSION_PREFIX: &str = "mqtt-subscription-";
const SESSION_SUFFIX: &str = "qos1";
/// The longest name of a queue, in bytes.
const MAX_NAME: usize = 255;

/// The name of a session's queue, which is RabbitMQ's unless that is too long.
#[must_use]
pub fn session_queue(client_id: &str) -> String {
    plain_or_hashed(format!("{SESSION_PREFIX}{client_id}{SESSION_SUFFIX}"), SESSION_PREFIX)
}

/// Whether [`session_queue`] may have returned this name.
#[must_use]
pub fn is_session_queue(name: &str) -> bool {
    name.starts_with(SESSION_PREFIX)
}

/// Whether a queue with this name belongs to a session or to a shared subscription.
#[must_use]
pub fn is_for_subscribers(queue: &str) -> bool {
    queue.starts_with(SESSION_PREFIX) || queue.starts_with(GROUP_PREFIX)
}

/// The name of the queue of a shared subscription, from the whole `$share/GROUP/FILTER`.
#[must_use]
pub fn group_queue(shared_filter: &str) -> String {
    let name = shared_filter.strip_prefix("$share/").unwrap_or(shared_filter);
    plain_or_hashed(format!("{GROUP_PREFIX}{name}"), GROUP_PREFIX)
}

/// No client can choose a plain name that equals a hashed one, which has neither the suffix nor a slash. AMQP removes line
/// breaks from names, so names with control characters are hashed too.
fn plain_or_hashed(name: String, prefix: &str) -> String {
    if name.len() <= MAX_NAME && !name.contains(char::is_control) {
        return name;
    }
    digest(&SHA256, name.as_bytes()).as_ref().iter().fold(prefix.to_owned(), |mut hashed, byte| {
        // Writing to a string cannot fail.
        let _ = write!(hashed, "{byte:02x}");
        hashed
    })
}

/// Whether any session is a member of the group. It reads all bindings of the exchange.
#[must_use]
pub fn has_members(catalog: &State, vhost: &str, exchange: &str, shared_filter: &str) -> bool {
    filters(catalog, vhost, exchange).any(|filter| filter == shared_filter)
}

fn filters(catalog: &State, vhost: &str, exchange: &str) -> impl Iterator<Item = String> {
    let bindings = catalog.exchange(vhost, exchange).into_iter().flat_map(|exchange| &exchange.bindings);
    bindings.filter_map(|binding| Some(Subscription::from_arguments(&binding.arguments)?.filter))
}

pub(crate) fn find_session_queue(catalog: &State, vhost: &str, client_id: &str) -> Option<QueueId> {
    catalog.vhost(vhost).ok()?.queues.get(&session_queue(client_id)).copied()
}

/// The bindings of a session's queue that are subscriptions.
pub(crate) fn subscriptions<'a>(
    catalog: &'a State,
    (vhost, exchange): (&str, &str),
    queue: QueueId,
) -> impl Iterator<Item = (&'a Binding, Subscription)> + use<'a> {
    let first =
        Binding { destination: Destination::Queue(queue), routing_key: String::new(), arguments: Arguments::new() };
    let bindings = catalog.exchange(vhost, exchange).ok().map(|exchange| exchange.bindings.range(first..));
    let own =
        bindings.into_iter().flatten().take_while(move |binding| binding.destination == Destination::Queue(queue));
    own.filter_map(|binding| Some((binding, Subscription::from_arguments(&binding.arguments)?)))
}

/// The queues of the groups that have no members.
pub(crate) fn abandoned_groups(catalog: &State, vhost: &str, exchange: &str) -> Vec<QueueId> {
    let queues = catalog.vhost(vhost).into_iter().flat_map(|vhost| vhost.queues.range(GROUP_PREFIX.to_owned()..));
    let filter_of = |id: QueueId| catalog.queue(id)?.arguments.get(SHARE).and_then(Value::as_str);
    let mut groups: HashMap<&str, QueueId> = queues
        .take_while(|(name, _)| name.starts_with(GROUP_PREFIX))
        .filter_map(|(name, id)| Some((filter_of(*id).filter(|filter| group_queue(filter) == *name)?, *id)))
        .collect();
    let mut filters = filters(catalog, vhost, exchange);
    while !groups.is_empty()
        && let Some(filter) = filters.next()
    {
        groups.remove(filter.as_str());
    }
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_id_yields_the_queue_of_another() {
        assert_eq!(session_queue("meter-1"), "mqtt-subscription-meter-1qos1");
        assert_eq!(group_queue("$share/g/a/+"), "mqtt-shared-g/a/+");
        assert_eq!(session_queue(&"x".repeat(233)).len(), MAX_NAME);
        let hashed = session_queue(&"x".repeat(234));
        assert_eq!(hashed.len(), SESSION_PREFIX.len() + 64);
        assert_ne!(session_queue(&hashed[SESSION_PREFIX.len()..]), hashed);
        assert_ne!(session_queue(&"x".repeat(235)), hashed);
        assert!(!session_queue("a\nb").contains('\n'));
    }
}
