//! Writes the headers of a dead letter as RabbitMQ does (`rabbit_dead_letter`). `x-death` has one table for each
//! combination of queue and reason, the latest first. The headers `x-first-death-…` never change, and `x-last-death-…`
//! are replaced at each death.

use bytes::Bytes;
use warren_catalog::links::RECEIVED_FROM;
use warren_convert::Metadata;
use warren_convert::view::counts::{self, Counts};
use warren_convert::view::{self, Editor, notify};
use warren_fields::{FieldArray, FieldTable, Value};
use warren_message::Message;
use warren_queue::{DeadLetter, Reason};

use crate::routing::copies;
use crate::transfer::first_death;

const X_DEATH: &str = "x-death";
const FIRST: [&str; 3] = ["x-first-death-reason", "x-first-death-queue", "x-first-death-exchange"];
const LAST: [&str; 3] = ["x-last-death-reason", "x-last-death-queue", "x-last-death-exchange"];
const COUNT: &str = "count";
const QUEUE: &str = "queue";
const REASON: &str = "reason";

type Fields = Vec<(Bytes, Value)>;

fn name(name: &'static str) -> Bytes {
    Bytes::from_static(name.as_bytes())
}

/// Builds the message for the dead-letter exchange. `time` is in seconds since 1970. The oldest deaths are removed
/// until the properties have at most `max_size` bytes, because they must fit into one frame to a client. `failures`
/// is the number of failed deliveries from this queue that the dead letter keeps.
pub(super) fn of(
    message: &Message,
    queue: &str,
    reason: Reason,
    failures: u32,
    to: &DeadLetter,
    time: u64,
    max_size: usize,
) -> Message {
    let mut editor = Editor::parse(&message.properties).unwrap_or_default();
    let headers = editor.take_headers().unwrap_or_default();

    // `BCC` keys are left out, although the message may be routed by them again.
    let keys = std::iter::once(message.routing_key.clone()).chain(copies::visible_keys(&headers).unwrap_or_default());
    let mut death: Fields = vec![
        (name(REASON), Value::from(reason.as_str())),
        (name(QUEUE), Value::text(queue)),
        (name("time"), Value::Timestamp(time)),
        (name("exchange"), Value::LongStr(message.exchange.clone())),
        (name("routing-keys"), Value::Array(keys.map(Value::LongStr).collect())),
    ];
    // The expiration must not apply again in the next queue.
    death.extend(editor.take_expiration().map(|ttl| (name("original-expiration"), Value::LongStr(ttl))));

    let mut fields: Fields = headers.iter().collect();
    add_death(&mut fields, death);
    first_death::record(&mut fields, queue, message);
    // The publisher is notified of this death, so the dead letter must not request further notifications.
    fields.retain(|(name, _)| !notify::is_header(name) && name != counts::HEADER);
    let counts = Counts::of(&message.properties);
    let failures = counts.failures.saturating_add(counts.failed_of(failures));
    if failures > 0 {
        set(&mut fields, counts::HEADER, Counts { failures, ..Counts::default() }.to_field());
        editor.mark();
    }
    if to.routing_key.is_some() {
        fields.retain(|(name, _)| !copies::is_header(name));
    }
    let properties = loop {
        let written = editor.encode(Some(fields.iter().cloned().collect()));
        if written.len() <= max_size || !remove_oldest(&mut fields) {
            break written;
        }
    };
    Message::bare(
        to.exchange.clone(),
        to.routing_key.clone().unwrap_or_else(|| message.routing_key.clone()),
        properties,
        message.body.clone(),
    )
}

/// Removes the clusters that a dead letter had passed through before it died. Links would not take it to them.
pub(super) fn forget_hops(message: &mut Message) {
    if view::has_header(&message.properties, RECEIVED_FROM)
        && let Some(mut editor) = Editor::parse(&message.properties)
    {
        let headers = editor.take_headers().unwrap_or_default();
        message.properties = editor.encode(Some(headers.iter().filter(|(name, _)| name != RECEIVED_FROM).collect()));
    }
}

/// Adds a death to a message's headers.
fn add_death(headers: &mut Fields, mut death: Fields) {
    let new = |mut death: Fields| {
        death.insert(0, (name(COUNT), Value::I64(1)));
        death
    };
    let copy = |headers: &mut Fields, names: [&'static str; 3], death: &Fields| {
        for (header, of) in names.into_iter().zip([REASON, QUEUE, "exchange"]) {
            if let Some(value) = field(death, of) {
                set(headers, header, value.clone());
            }
        }
    };
    copy(headers, LAST, &death);
    let deaths = match field(headers, X_DEATH) {
        None => {
            copy(headers, FIRST, &death);
            vec![new(death)]
        }
        Some(Value::Array(before)) => {
            let mut deaths = grouped(before);
            let same = deaths.iter().position(|before| is_same(before, &death));
            match same.map(|index| deaths.remove(index)) {
                Some(mut before) => {
                    increment_count(&mut before);
                    death = before;
                }
                None => death = new(death),
            }
            sort(&mut death);
            deaths.insert(0, death);
            deaths
        }
        // Some clients turn headers into text before they publish a message again.
        Some(_) => vec![new(death)],
    };
    let tables = deaths.into_iter().map(|death| Value::Table(death.into_iter().collect::<FieldTable>()));
    set(headers, X_DEATH, Value::Array(tables.collect::<FieldArray>()));
}

/// Removes the oldest death from the headers. Returns false if there is none.
fn remove_oldest(headers: &mut Fields) -> bool {
    let Some(index) = headers.iter().position(|(name, _)| name == X_DEATH) else { return false };
    let mut deaths: Vec<Value> = match &headers[index].1 {
        Value::Array(deaths) => deaths.iter().collect(),
        _ => Vec::new(),
    };
    deaths.pop();
    if deaths.is_empty() {
        headers.remove(index);
    } else {
        headers[index].1 = Value::Array(deaths.into_iter().collect());
    }
    true
}

/// Merges tables of the same queue and reason, as RabbitMQ does for messages from older releases.
/// The order is kept because [`is_cycle`] depends on it. RabbitMQ 3.10 reverses it, and so drops
/// messages from retry loops of three or more queues.
fn grouped(before: &FieldArray) -> Vec<Fields> {
    let tables = before.iter().filter_map(|value| match value {
        Value::Table(table) => Some(table.iter().collect::<Fields>()),
        _ => None,
    });
    let tables: Vec<Fields> = tables.collect();
    if tables.len() < 2 {
        return tables;
    }
    let mut grouped: Vec<Fields> = Vec::with_capacity(tables.len());
    for table in &tables {
        if !grouped.iter().any(|known| is_same(known, table)) {
            let mut table = table.clone();
            if field(&table, COUNT).is_none() {
                let times = tables.iter().filter(|other| is_same(other, &table)).count();
                set(&mut table, COUNT, Value::I64(times as i64));
            }
            grouped.push(table);
        }
    }
    grouped
}

fn is_same(one: &Fields, other: &Fields) -> bool {
    [QUEUE, REASON].iter().all(|key| field(one, key) == field(other, key))
}

fn increment_count(death: &mut Fields) {
    match death.iter_mut().find(|(name, _)| name == COUNT) {
        Some((_, count)) => *count = Value::I64(count.as_i64().unwrap_or(0).saturating_add(1)),
        None => death.insert(0, (name(COUNT), Value::I64(1))),
    }
}

fn field<'a>(fields: &'a Fields, key: &str) -> Option<&'a Value> {
    fields.iter().find(|(name, _)| name == key).map(|(_, value)| value)
}

/// Sets a field. As in RabbitMQ, all fields are sorted by name afterwards.
fn set(fields: &mut Fields, key: &'static str, value: Value) {
    match fields.iter_mut().find(|(name, _)| name == key) {
        Some((_, old)) => *old = value,
        None => fields.push((name(key), value)),
    }
    sort(fields);
}

fn sort(fields: &mut Fields) {
    fields.sort_by(|(one, _), (other, _)| one.cmp(other));
}

/// The tables of a message's `x-death`, for [`is_cycle`].
pub(super) fn deaths(metadata: &Metadata) -> Vec<FieldTable> {
    let headers = metadata.headers.as_ref();
    let Some(Value::Array(deaths)) = headers.and_then(|headers| headers.get(X_DEATH)) else { return Vec::new() };
    // Only clients write entries that are not tables. An empty table signals to `is_cycle` that a client was involved.
    deaths.iter().map(|death| if let Value::Table(table) = death { table } else { FieldTable::default() }).collect()
}

/// Whether routing a message with these deaths to `queue` would complete a cycle without client involvement, in which
/// it would circulate forever. A rejection counts as client involvement.
pub(super) fn is_cycle(queue: &str, deaths: &[FieldTable]) -> bool {
    let text = |death: &FieldTable, key: &str, text: &str| death.get(key).is_some_and(|v| v.as_str() == Some(text));
    let Some(last) = deaths.iter().position(|death| text(death, QUEUE, queue)) else { return false };
    deaths[..=last].iter().all(|death| !death.is_empty() && !text(death, REASON, Reason::Rejected.as_str()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use warren_amqp::{Properties, PropertiesBuilder};
    use warren_convert::view::hidden;

    use super::*;

    const TIME: u64 = 1_795_375_331;

    fn of(message: &Message, queue: &str, reason: Reason, to: &DeadLetter, time: u64) -> Message {
        super::of(message, queue, reason, 0, to, time, usize::MAX)
    }

    fn text(text: &'static str) -> Value {
        Value::from(text)
    }

    fn keys(keys: &[&'static str]) -> Value {
        Value::Array(keys.iter().map(|key| text(key)).collect())
    }

    fn to(exchange: &'static str, key: Option<&'static str>) -> DeadLetter {
        DeadLetter { exchange: exchange.into(), routing_key: key.map(Into::into), at_least_once: false }
    }

    fn headers(message: &Message) -> FieldTable {
        Properties::parse(&message.properties).unwrap().headers().unwrap()
    }

    fn message(routing_key: &'static str, properties: PropertiesBuilder) -> Message {
        let properties = properties.encode();
        Message::bare(Bytes::new(), routing_key.into(), properties, "x".into())
    }

    fn with(fields: FieldTable) -> PropertiesBuilder {
        PropertiesBuilder { headers: Some(fields), ..PropertiesBuilder::default() }
    }

    /// What RabbitMQ 3.10.8 wrote when a message was rejected from `dq1` to
    /// exchange `dlx`, from there to `dq2`, on to `dq3`, to `dq2` again and to
    /// `dq3` again: every field with its type, in its order. The order of the
    /// tables, latest death first, and `x-last-death-…` are those of RabbitMQ 4.
    #[test]
    fn headers_are_those_that_rabbitmq_writes() {
        let published = PropertiesBuilder {
            headers: Some(FieldTable::from([("CC", keys(&["cc2x"])), ("z", Value::from(1))])),
            expiration: Some("60000".into()),
            priority: Some(3),
            content_type: Some("t/x".into()),
            ..PropertiesBuilder::default()
        };
        let first = [
            ("x-first-death-exchange", text("")),
            ("x-first-death-queue", text("dq1")),
            ("x-first-death-reason", text("rejected")),
        ];
        let written = |cc: bool, deaths: &[&FieldTable]| {
            let last = [(LAST[2], "exchange"), (LAST[1], QUEUE), (LAST[0], REASON)]
                .map(|(name, of)| (name, deaths[0].get(of).unwrap()));
            let deaths = Value::Array(deaths.iter().map(|death| Value::Table((*death).clone())).collect());
            let cc = cc.then(|| ("CC", keys(&["cc2x"])));
            let fields = cc
                .into_iter()
                .chain([("x-death", deaths)])
                .chain(first.clone())
                .chain(last)
                .chain([("z", Value::from(1))]);
            fields.map(|(name, value)| (Bytes::from_static(name.as_bytes()), value)).collect::<FieldTable>()
        };
        let in_dq1 = FieldTable::from([
            ("count", Value::I64(1)),
            ("reason", text("rejected")),
            ("queue", text("dq1")),
            ("time", Value::Timestamp(TIME)),
            ("exchange", text("")),
            ("routing-keys", keys(&["dq1", "cc2x"])),
            ("original-expiration", text("60000")),
        ]);
        let later = |count, exchange, queue, routed: &[&'static str]| {
            FieldTable::from([
                ("count", Value::I64(count)),
                ("exchange", text(exchange)),
                ("queue", text(queue)),
                ("reason", text("rejected")),
                ("routing-keys", keys(routed)),
                ("time", Value::Timestamp(TIME)),
            ])
        };
        let in_dq2 = |count| later(count, "dlx", "dq2", &["dq1", "cc2x"]);
        let in_dq3 = later(1, "", "dq3", &["dq3"]);

        let die = |message: &Message, queue: &str, to: DeadLetter| of(message, queue, Reason::Rejected, &to, TIME);
        let one = die(&message("dq1", published), "dq1", to("dlx", None));
        assert_eq!(headers(&one), written(true, &[&in_dq1]));
        assert_eq!((&one.exchange[..], &one.routing_key[..]), (&b"dlx"[..], &b"dq1"[..]));
        let properties = Properties::parse(&one.properties).unwrap();
        assert_eq!((properties.expiration(), properties.priority()), (None, Some(3)));
        assert_eq!(properties.content_type().unwrap(), "t/x");

        let two = die(&one, "dq2", to("", Some("dq3")));
        assert_eq!(headers(&two), written(false, &[&in_dq2(1), &in_dq1]));
        assert_eq!((&two.exchange[..], &two.routing_key[..]), (&b""[..], &b"dq3"[..]));
        let three = die(&two, "dq3", to("", Some("dq2")));
        assert_eq!(headers(&three), written(false, &[&in_dq3, &in_dq2(1), &in_dq1]));
        // A repeated death keeps its fields, and its count grows.
        let four = die(&three, "dq2", to("", Some("dq3")));
        assert_eq!(headers(&four).get(X_DEATH), written(false, &[&in_dq2(2), &in_dq3, &in_dq1]).get(X_DEATH));
        assert_eq!(LAST.map(|name| headers(&four).get(name).unwrap()), ["rejected", "dq2", ""].map(text));
    }

    /// `BCC` stays hidden from clients. The message is routed by it again, unless the queue sets a
    /// dead-letter routing key.
    #[test]
    fn bcc_keys_are_kept_but_hidden() {
        let fields = FieldTable::from([("BCC", keys(&["b"])), ("CC", keys(&["c"]))]);
        let published = hidden::for_storage(with(fields).encode());
        let message = Message::bare(Bytes::new(), "k".into(), published, "x".into());
        let dead = of(&message, "q", Reason::Expired, &to("dlx", None), TIME);
        assert_eq!(copies::keys(&headers(&dead)).unwrap(), ["c", "b"]);
        let shown = hidden::visible(&dead.properties).unwrap();
        let shown = Metadata::parse(&shown).unwrap();
        assert_eq!(shown.headers.as_ref().unwrap().get("BCC"), None);
        assert_eq!(deaths(&shown)[0].get("routing-keys"), Some(keys(&["k", "c"])));
        let again = of(&dead, "q", Reason::Expired, &to("dlx", Some("own")), TIME);
        assert_eq!(copies::keys(&headers(&again)), Ok(vec![]));
        assert_eq!(hidden::visible(&again.properties), None);
    }

    #[test]
    fn client_supplied_headers_are_handled_as_in_rabbitmq() {
        let die = |fields| headers(&of(&message("mq1", with(fields)), "mq1", Reason::MaxLength, &to("", None), TIME));
        let fresh = FieldTable::from([
            ("count", Value::I64(1)),
            ("reason", text("maxlen")),
            ("queue", text("mq1")),
            ("time", Value::Timestamp(TIME)),
            ("exchange", text("")),
            ("routing-keys", keys(&["mq1"])),
        ]);
        let one = |death: FieldTable| Value::Array(FieldArray::from_iter([Value::Table(death)]));
        // An `x-death` that is not an array is replaced, but this does not count as the first death.
        let junk = die(FieldTable::from([("x-death", text("junk"))]));
        assert_eq!((junk.get(X_DEATH), junk.get(FIRST[0])), (Some(one(fresh)), None));

        let foreign =
            FieldTable::from([("queue", text("other")), ("reason", text("rejected")), ("count", Value::I32(7))]);
        let kept = die(FieldTable::from([("x-first-death-queue", text("mine")), ("x-death", one(foreign.clone()))]));
        let Some(Value::Array(deaths)) = kept.get("x-death") else { panic!("{kept:?}") };
        assert_eq!(deaths.iter().count(), 2);
        assert_eq!(deaths.iter().nth(1), Some(Value::Table(foreign)));
        assert_eq!(kept.get("x-first-death-queue"), Some(text("mine")));
        assert_eq!(kept.get("x-first-death-reason"), None);
    }

    #[test]
    fn tables_of_one_queue_and_reason_are_merged() {
        let death = |queue| FieldTable::from([("queue", text(queue)), ("reason", text("expired"))]);
        let tables = ["a", "b", "a", "a"].map(|queue| Value::Table(death(queue)));
        let before = FieldTable::from([("x-death", Value::Array(FieldArray::from_iter(tables)))]);
        let dead = of(&message("k", with(before)), "a", Reason::Expired, &to("", None), TIME);
        let deaths = deaths(&Metadata::parse(&dead.properties).unwrap());
        let counts: Vec<_> =
            deaths.iter().map(|death| (death.get("queue").unwrap(), death.get("count").unwrap())).collect();
        assert_eq!(counts, [(text("a"), Value::I64(4)), (text("b"), Value::I64(1))]);
    }

    /// Clients refuse a content header that is longer than a frame.
    #[test]
    fn the_oldest_deaths_are_removed_to_fit_a_frame() {
        let mut dead = message("k", PropertiesBuilder::default());
        for queue in 0..100 {
            dead = super::of(&dead, &format!("queue-{queue}"), Reason::Expired, 0, &to("", None), TIME, 4_000);
            assert!(dead.properties.len() <= 4_000);
        }
        let deaths = deaths(&Metadata::parse(&dead.properties).unwrap());
        assert!(deaths.len() > 10 && deaths[0].get("queue") == Some(text("queue-99")), "{deaths:?}");
        assert_eq!(headers(&dead).get("x-first-death-queue"), Some(text("queue-0")));
        let none = super::of(&dead, "q", Reason::Expired, 0, &to("", None), TIME, 100);
        assert_eq!(headers(&none).get("x-death"), None);
    }

    #[test]
    fn a_retry_loop_of_any_length_is_a_cycle_only_without_a_rejection() {
        for (length, first) in (2..6).flat_map(|length| [(length, Reason::Rejected), (length, Reason::Expired)]) {
            let queue = |hop: usize| format!("q{}", hop % length);
            let mut dead = message("k", PropertiesBuilder::default());
            for hop in 0..4 * length {
                let reason = if hop % length == 0 { first } else { Reason::Expired };
                dead = of(&dead, &queue(hop), reason, &to("", None), TIME);
                let deaths = deaths(&Metadata::parse(&dead.properties).unwrap());
                let order: Vec<_> = deaths.iter().map(|death| death.get("queue").unwrap()).collect();
                let latest_first: Vec<_> = (0..=hop).rev().take(length).map(|hop| Value::text(queue(hop))).collect();
                assert_eq!(order, latest_first);
                let expected = first == Reason::Expired && hop + 1 >= length;
                assert_eq!(is_cycle(&queue(hop + 1), &deaths), expected, "hop {hop} of {length}, {first:?}");
            }
        }
    }

    #[test]
    fn cycles_without_a_client_are_detected() {
        let deaths = |deaths: &[(&'static str, &'static str)]| -> Vec<FieldTable> {
            let table = |(queue, reason): &(&'static str, &'static str)| {
                FieldTable::from([("queue", text(queue)), ("reason", text(reason))])
            };
            deaths.iter().map(table).collect()
        };
        let cases = [
            ("a", vec![("a", "expired")], true),
            ("a", vec![("b", "expired"), ("a", "maxlen")], true),
            ("a", vec![("b", "rejected"), ("a", "expired")], false),
            ("a", vec![("b", "expired"), ("a", "rejected")], false),
            ("a", vec![("a", "expired"), ("b", "rejected")], true),
            ("c", vec![("b", "expired"), ("a", "expired")], false),
            ("a", vec![], false),
        ];
        for (queue, history, expected) in cases {
            assert_eq!(is_cycle(queue, &deaths(&history)), expected, "{queue} {history:?}");
        }
        // An empty table stands for an entry that a client wrote.
        assert!(!is_cycle("a", &[FieldTable::default(), deaths(&[("a", "expired")]).remove(0)]));
    }
}
