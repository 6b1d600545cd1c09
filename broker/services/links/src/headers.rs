//! How links change messages' properties. They add no header, `x-shovelled` or `x-received-from`,
//! in RabbitMQ's form, so that both brokers understand where a message has been.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use warren_amqp::{FieldArray, FieldTable, Properties, PropertiesBuilder, ShortStr, Value};
use warren_broker::routing::copies;
use warren_broker::sites::identity::is_warren;
pub(super) use warren_catalog::links::RECEIVED_FROM;
use warren_convert::view::{notify, origin};

use super::amqp10::Additions;

/// The field that marks the entries of `x-received-from` that links between sites have written.
pub(super) const BETWEEN_SITES: &str = "multi-active";
const ORIGINAL_EXCHANGE: &str = "x-original-exchange";
const ORIGINAL_ROUTING_KEY: &str = "x-original-routing-key";
const ORIGINAL_CC: &str = "x-original-cc";
/// The field that counts how often a message has come from the same federated queue.
const VISIT_COUNT: &str = "visit-count";
const SHOVELLED: &str = "x-shovelled";
const SHOVELLED_AT: &str = "x-shovelled-timestamp";

/// How a link changes the properties of its messages.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Marks {
    /// An entry to put first into a header's array: the header's name and the entry.
    pub passed: Option<(&'static str, FieldTable)>,
    /// Whether to add a header with the time at which the message passed.
    pub timestamp: bool,
    /// Properties to override.
    pub properties: Overrides,
    /// Replaces `passed` and `properties` if the target speaks AMQP 1.0.
    pub additions: Additions,
    /// Whether to remove the publisher's user id.
    pub drop_user: bool,
    /// Whether to remove `CC` and `BCC`, because the link replaces the routing key. Dead-lettering
    /// has the same rule.
    pub drop_copies: bool,
    /// Whether to remove `x-notify`, because the publisher has no rights at the target.
    pub drop_notify: bool,
    /// Whether to remove the header that states a message's origin, because the source is not
    /// Warren: a client there may have written it.
    pub drop_origin: bool,
    /// Federation: drops messages that have been here before, or have made too many hops.
    pub hops: Option<Hops>,
    /// Federated queues: this cluster and vhost, by which the link recognizes a message that returns.
    pub here: Option<(String, String)>,
}

/// When a federated message is not passed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hops {
    /// How many hops a message may make.
    pub max: usize,
    /// This cluster and vhost: messages that have been here before are dropped.
    pub here: (String, String),
    /// Clusters with a direct link to this one: their messages are dropped when they arrive by
    /// way of another cluster.
    pub direct: Vec<String>,
}

/// `publish-properties`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides(pub PropertiesBuilder);

impl Overrides {
    fn is_empty(&self) -> bool {
        self.0 == PropertiesBuilder::default()
    }

    fn apply(&self, to: &mut PropertiesBuilder) {
        macro_rules! over {
            ($($field:ident),*) => {$(if self.0.$field.is_some() { to.$field.clone_from(&self.0.$field); })*};
        }
        over!(content_type, content_encoding, delivery_mode, priority, correlation_id, reply_to, expiration);
        over!(message_id, timestamp, kind, user_id, app_id, cluster_id);
        if let Some(headers) = &self.0.headers {
            to.headers = Some(headers.clone());
        }
    }
}

impl Marks {
    /// `add-forward-headers` of a shovel.
    #[must_use]
    pub fn shovelled(entry: FieldTable) -> Option<(&'static str, FieldTable)> {
        Some((SHOVELLED, entry))
    }

    /// Adapts these to the source that the link is connected to: its product and its cluster's
    /// name.
    pub(super) fn of_source(&self, server: &FieldTable) -> Self {
        let mut marks = self.clone();
        marks.drop_origin = !is_warren(server);
        if let Some((RECEIVED_FROM, entry)) = &mut marks.passed
            && let Some(cluster) = server.get("cluster_name")
        {
            *entry = with(entry, "cluster-name", cluster);
        }
        marks
    }

    /// Whether a message has been at [`Self::here`] before.
    pub(super) fn has_been_here(&self, properties: &Bytes) -> bool {
        let hops = self.here.clone().map(|here| Hops { max: usize::MAX, here, direct: Vec::new() });
        hops.zip(Properties::parse(properties).ok())
            .is_some_and(|(hops, parsed)| hops.is_over(parsed.headers().as_ref()))
    }

    /// Whether a header is removed.
    pub(super) fn drops(&self, header: &[u8]) -> bool {
        self.drop_origin && header == origin::HEADER.as_bytes()
            || self.drop_copies && copies::is_header(header)
            || self.drop_notify && notify::is_header(header)
    }

    /// Whether the encoded properties may have a header to drop. Searching the bytes is much cheaper than
    /// decoding them, and nearly all messages have none.
    fn may_drop_headers(&self, properties: &[u8]) -> bool {
        let has = |name: &str| properties.windows(name.len()).any(|window| window == name.as_bytes());
        self.drop_copies && has("CC")
            || self.drop_notify && has(notify::HEADER)
            || self.drop_origin && has(origin::HEADER)
    }

    /// The properties to publish the message with; `None` if it is to be dropped.
    pub(super) fn apply(&self, properties: &Bytes, redelivered: bool) -> Option<Bytes> {
        self.apply_with_route(properties, redelivered, None)
    }

    /// Like [`Self::apply`]. A federated queue passes the exchange and routing key that it replaces, to keep them in
    /// headers.
    pub(super) fn apply_with_route(
        &self,
        properties: &Bytes,
        redelivered: bool,
        route: Option<(&ShortStr, &ShortStr)>,
    ) -> Option<Bytes> {
        let changes_all = self.passed.is_some() || self.timestamp || self.drop_user || !self.properties.is_empty();
        if !changes_all && !self.may_drop_headers(properties) {
            return Some(properties.clone());
        }
        // Properties that do not parse are passed on unchanged, for the target to judge.
        let Ok(parsed) = Properties::parse(properties) else { return Some(properties.clone()) };
        let mut builder = parsed.to_builder();
        if let Some(headers) = &mut builder.headers {
            self.forget_earlier_publishes(headers);
        }
        if self.hops.as_ref().is_some_and(|hops| hops.is_over(builder.headers.as_ref())) {
            return None;
        }
        let mut visits = None;
        if let Some((route, (_, entry))) = route.zip(self.passed.as_ref()) {
            let headers = builder.headers.get_or_insert_default();
            keep_route(headers, route);
            visits = Some(take_visits(headers, entry).saturating_add(1));
        }
        if let Some(headers) =
            builder.headers.as_ref().filter(|headers| headers.iter().any(|(name, _)| self.drops(&name)))
        {
            builder.headers = Some(headers.iter().filter(|(name, _)| !self.drops(name)).collect());
        }
        if self.drop_user {
            builder.user_id = None;
        }
        self.properties.apply(&mut builder);
        if let Some((header, entry)) = &self.passed {
            let mut entry = match *header {
                RECEIVED_FROM => with(entry, "redelivered", redelivered.into()),
                _ => entry.clone(),
            };
            if let Some(visits) = visits {
                entry = with(&entry, VISIT_COUNT, Value::I64(visits));
            }
            builder.headers = Some(prepend(builder.headers.as_ref(), header, entry));
        }
        if self.timestamp {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
            let now = Value::I64(i64::try_from(now).unwrap_or(i64::MAX));
            builder.headers = Some(with(&builder.headers.unwrap_or_default(), SHOVELLED_AT, now));
        }
        Some(builder.encode())
    }

    /// A Warren site never buffers a message from one site for another. A buffered message that has the entry of such a link
    /// was therefore published again with its old headers, and is new to all sites. The exceptions are a delayed message,
    /// which is routed a second time when it is due, and a dead letter, which keeps its entries only if it is in a cycle.
    fn forget_earlier_publishes(&self, headers: &mut FieldTable) {
        let is_of_site = |entry: &FieldTable| entry.get(BETWEEN_SITES).is_some();
        let is_site = self.passed.as_ref().is_some_and(|(_, entry)| is_of_site(entry));
        if is_site && !self.drop_origin && ["x-delay", "x-death"].iter().all(|name| headers.get(name).is_none()) {
            take_entries(headers, is_of_site);
        }
    }
}

/// Removes the entries of `x-received-from` that match, and returns the latest of them.
fn take_entries(headers: &mut FieldTable, matches: impl Fn(&FieldTable) -> bool) -> Option<FieldTable> {
    let Some(Value::Array(entries)) = headers.get(RECEIVED_FROM) else { return None };
    let (taken, kept): (Vec<Value>, Vec<Value>) =
        entries.iter().partition(|entry| matches!(entry, Value::Table(entry) if matches(entry)));
    let Some(Value::Table(latest)) = taken.into_iter().next() else { return None };
    *headers = with(headers, RECEIVED_FROM, Value::Array(kept.into_iter().collect()));
    Some(latest)
}

/// Removes the earlier entry for the same upstream queue, so that the header of a message that moves back and forth does
/// not grow. Returns its count.
fn take_visits(headers: &mut FieldTable, entry: &FieldTable) -> i64 {
    let is_same = |other: &FieldTable| ["uri", "queue"].into_iter().all(|key| other.get(key) == entry.get(key));
    take_entries(headers, is_same).and_then(|earlier| earlier.get(VISIT_COUNT)?.as_i64()).unwrap_or(0)
}

/// Copies a message's route into RabbitMQ's headers. After its first move, the route is only the name of the queue.
fn keep_route(headers: &mut FieldTable, (exchange, routing_key): (&ShortStr, &ShortStr)) {
    let has_moved = matches!(headers.get(RECEIVED_FROM), Some(Value::Array(_)));
    if !has_moved || headers.get(ORIGINAL_EXCHANGE).is_none() {
        for (name, value) in [(ORIGINAL_EXCHANGE, exchange), (ORIGINAL_ROUTING_KEY, routing_key)] {
            *headers = with(headers, name, Value::LongStr(value.clone().into_bytes()));
        }
    }
    if let Some(keys) = headers.get("CC") {
        *headers = with(headers, ORIGINAL_CC, keys);
    }
}

impl Hops {
    fn is_over(&self, headers: Option<&FieldTable>) -> bool {
        let Some(Value::Array(passed)) = headers.and_then(|headers| headers.get(RECEIVED_FROM)) else {
            return false;
        };
        let been_here = |entry: &FieldTable| {
            let is = |name, wanted: &str| entry.get(name).is_some_and(|value| value.as_str() == Some(wanted));
            is("cluster-name", &self.here.0) && is("vhost", &self.here.1)
                || self.direct.iter().any(|direct| is("cluster-name", direct))
        };
        passed.iter().count() >= self.max
            || passed.iter().any(|entry| matches!(&entry, Value::Table(entry) if been_here(entry)))
    }
}

/// The table with this field set.
pub(super) fn with(table: &FieldTable, name: &str, value: Value) -> FieldTable {
    let others = table.iter().filter(|(key, _)| key != name.as_bytes());
    others.chain([(Bytes::copy_from_slice(name.as_bytes()), value)]).collect()
}

/// The headers, with `entry` put first in the array of this header.
fn prepend(headers: Option<&FieldTable>, header: &str, entry: FieldTable) -> FieldTable {
    let nothing = FieldTable::default();
    let headers = headers.unwrap_or(&nothing);
    let before = match headers.get(header) {
        Some(Value::Array(before)) => before,
        _ => FieldArray::default(),
    };
    let array: FieldArray = [Value::Table(entry)].into_iter().chain(before.iter()).collect();
    with(headers, header, Value::Array(array))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;

    fn headers(properties: &Bytes) -> FieldTable {
        Properties::parse(properties).unwrap().headers().unwrap()
    }

    #[test]
    fn a_plain_shovel_leaves_properties_unchanged() {
        let properties = PropertiesBuilder { user_id: Some("me".into()), ..Default::default() }.encode();
        assert_eq!(Marks::default().apply(&properties, false), Some(properties));
    }

    #[test]
    fn forward_headers_are_put_before_those_of_earlier_shovels() {
        let entry = |by| FieldTable::from([("shovelled-by", Value::from(by))]);
        let first = Marks { passed: Marks::shovelled(entry("a")), timestamp: true, ..Marks::default() };
        let second = Marks { passed: Marks::shovelled(entry("b")), ..Marks::default() };
        let bare = PropertiesBuilder { priority: Some(3), ..Default::default() }.encode();
        let passed = second.apply(&first.apply(&bare, false).unwrap(), false).unwrap();
        assert_eq!(Properties::parse(&passed).unwrap().priority(), Some(3));
        let Some(Value::Array(array)) = headers(&passed).get("x-shovelled") else { panic!("no array") };
        assert_eq!(array.iter().collect::<Vec<_>>(), [Value::Table(entry("b")), Value::Table(entry("a"))]);
        assert!(headers(&passed).get("x-shovelled-timestamp").unwrap().as_i64().unwrap() > 1_600_000_000);
    }

    #[test]
    fn properties_are_overridden_and_the_others_kept() {
        let wanted = Overrides(PropertiesBuilder { delivery_mode: Some(2), ..Default::default() });
        let marks = Marks { properties: wanted, drop_user: true, ..Marks::default() };
        let bare = PropertiesBuilder {
            delivery_mode: Some(1),
            app_id: Some("app".into()),
            user_id: Some("me".into()),
            ..Default::default()
        };
        let passed = marks.apply(&bare.encode(), false).unwrap();
        let passed = Properties::parse(&passed).unwrap();
        assert_eq!((passed.delivery_mode(), passed.app_id(), passed.user_id()), (Some(2), Some("app".into()), None));
    }

    #[test]
    fn the_origin_header_is_trusted_only_from_warren() {
        let given = FieldTable::from([(origin::HEADER, Value::from("1-2-3-4-4")), ("k", Value::from("v"))]);
        let bare = PropertiesBuilder { headers: Some(given), ..Default::default() }.encode();
        let marks = Marks { passed: Some((RECEIVED_FROM, FieldTable::default())), ..Marks::default() };
        for (product, stays) in [("Warren", true), ("RabbitMQ", false)] {
            let server = FieldTable::from([("product", Value::from(product))]);
            let passed = headers(&marks.of_source(&server).apply(&bare, false).unwrap());
            assert_eq!((passed.get(origin::HEADER).is_some(), passed.get("k").is_some()), (stays, true), "{product}");
        }
    }

    #[test]
    fn a_federated_message_is_dropped_in_a_cycle_or_at_max_hops() {
        let from = |cluster: &'static str| FieldTable::from([("cluster-name", cluster.into()), ("vhost", "/".into())]);
        let marks = |cluster, here: &str, max| Marks {
            passed: Some((RECEIVED_FROM, from(cluster))),
            hops: Some(Hops { max, here: (here.to_owned(), "/".to_owned()), direct: vec!["d".to_owned()] }),
            ..Marks::default()
        };
        let bare = PropertiesBuilder::default().encode();
        let at_b = marks("a", "b", 1).apply(&bare, true).unwrap();
        let Some(Value::Array(array)) = headers(&at_b).get(RECEIVED_FROM) else { panic!("no array") };
        assert_eq!(array.iter().count(), 1);
        // After one hop, the default, it goes no further; and never back to where it was.
        assert_eq!(marks("b", "c", 1).apply(&at_b, false), None);
        assert_eq!(marks("b", "a", 9).apply(&at_b, false), None);
        assert!(marks("b", "c", 2).apply(&at_b, false).is_some());
        // Nor to a cluster that has a direct link from the first one.
        let from_d = marks("d", "b", 9).apply(&bare, false).unwrap();
        assert_eq!(marks("b", "c", 9).apply(&from_d, false), None);
    }
}
