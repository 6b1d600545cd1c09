//! Maps protocol limits, timeouts, the defaults of queues and consumers, the product's name and resource alarms.

use super::erlang::Term;
use super::translation::{Entry, Translation};
use crate::validate::is_version;
use crate::{Period, Share, Size, read_text};

/// The highest value of `disk_free_limit.relative`.
pub(super) const MAX_DISK_FACTOR: f64 = 1000.0;

pub(super) fn translate(t: &mut Translation<'_>) {
    connections(t);
    t.tolerate(consumers);
    product(t);
    if let Some(entry) = t.take("default_queue_type") {
        let kind = entry.value.trim_start_matches("rabbit_").trim_end_matches("_queue");
        t.set("amqp.default-queue-type", kind, &entry);
    }
    memory(t);
    disk(t);
}

fn connections(t: &mut Translation<'_>) {
    t.map("heartbeat", "amqp.heartbeat", Translation::seconds);
    // For the next two keys, 0 means no limit.
    if let Some(entry) = renamed(t, "channel_max", "max_channels_per_connection")
        && let Some(channels) = t.number::<u16>(&entry)
    {
        t.set("amqp.channel-max", if channels == 0 { u16::MAX } else { channels }, &entry);
    }
    if let Some(entry) = t.take("frame_max")
        && let Some(bytes) = t.expect(&entry, byte_size(&entry.value), "a size such as 131072 or 128KB")
    {
        t.set("amqp.frame-max", if bytes == 0 { Size::mib(128) } else { Size::bytes(bytes) }, &entry);
    }
    t.map("max_message_size", "amqp.max-message-size", Translation::bytes);
    if let Some(entry) = renamed(t, "connection_max", "max_connections").or_else(|| t.take("ranch_connection_max"))
        && let Some(connections) = limit(t, &entry, u32::MAX.into())
    {
        t.set("amqp.max-connections", connections, &entry);
    }
    const DAY: u64 = 86_400_000;
    for (key, option, unlimited) in
        [("handshake_timeout", "amqp.handshake-timeout", DAY), ("consumer_timeout", "amqp.consumer-timeout", 0)]
    {
        if let Some(entry) = t.take(key)
            && let Some(millis) = limit(t, &entry, unlimited)
        {
            // Some files use a huge number for "never". A century is as good, and is safe to add to a clock.
            t.set(option, Period::millis(millis.min(36_500 * DAY)), &entry);
        }
    }
}

/// Takes a key under both of its names. The new name wins in rabbitmq.conf, but an Erlang term has the old name and
/// overrides that file.
fn renamed(t: &mut Translation<'_>, old: &str, new: &str) -> Option<Entry> {
    match (t.take(old), t.take(new)) {
        (Some(old), _) if old.term.is_some() => Some(old),
        (Some(old), Some(new)) => {
            if old.value != new.value {
                t.warn(&old, format!("no effect: {} takes precedence", new.key));
            }
            Some(new)
        }
        (old, new) => old.or(new),
    }
}

fn consumers(t: &mut Translation<'_>) {
    t.map("channel_max_per_node", "amqp.max-channels", Translation::limit);
    t.map("consumer_max_per_channel", "amqp.max-consumers-per-channel", Translation::limit);
    let Some(entry) = t.take("default_consumer_prefetch") else { return };
    let parts = if let Some(Term::Tuple(parts)) = &entry.term { &parts[..] } else { &[] };
    let parsed = match parts {
        [Term::Atom(is_global), Term::Integer(count)] => is_global.parse::<bool>().ok().zip(u64::try_from(*count).ok()),
        _ => None,
    };
    let expected = "a term such as {false, 10} in advanced.config";
    if let Some((is_global, count)) = t.expect(&entry, parsed, expected) {
        let count = u16::try_from(count).unwrap_or_else(|_| {
            t.warn(&entry, "using the highest prefetch count, 65535");
            u16::MAX
        });
        t.set("amqp.default-prefetch", count, &entry);
        t.set("amqp.default-channel-prefetch", if is_global { count } else { 0 }, &entry);
    }
}

/// Maps the name and version that clients see, and logs the message of the day.
fn product(t: &mut Translation<'_>) {
    let environment = t.environment;
    let [name, version, motd] =
        [("product.name", "PRODUCT_NAME"), ("product.version", "PRODUCT_VERSION"), ("motd_file", "MOTD_FILE")]
            .map(|(key, variable)| environment.entry(variable).or(t.take(key)));
    match name {
        Some(entry) if entry.value.is_empty() => t.warn(&entry, "no effect: expected a name"),
        Some(entry) => t.set("amqp.product", &entry.value, &entry),
        None => {}
    }
    match version {
        Some(entry) if is_version(&entry.value) => t.set("amqp.version", &entry.value, &entry),
        Some(entry) => t.warn(&entry, "not reported to clients, which expect three numbers such as 3.13.7"),
        None => {}
    }
    if let Some(entry) = motd {
        match read_text(&entry.path()) {
            Ok(text) => t.inform(&entry, text.trim()),
            Err(error) => t.warn(&entry, error.to_string()),
        }
    }
}

/// A number, or `unlimited` for the atoms that turn a limit off.
fn limit(t: &mut Translation<'_>, entry: &Entry, unlimited: u64) -> Option<u64> {
    if ["infinity", "undefined", "false"].contains(&entry.value.as_str()) { Some(unlimited) } else { t.number(entry) }
}

fn memory(t: &mut Translation<'_>) {
    const OPTION: &str = "alarms.memory-high-watermark";
    let total = t.take("total_memory_available_override_value");
    let total = total.and_then(|entry| information(t, &entry).map(|bytes| (bytes, entry)));
    let relative = t.take("vm_memory_high_watermark.relative");
    let relative = relative.and_then(|entry| fraction(t, &entry, 1.0).map(|part| (part, entry)));
    if let Some(entry) = t.take("vm_memory_high_watermark.absolute") {
        if let Some(bytes) = information(t, &entry) {
            t.set(OPTION, Size::bytes(bytes), &entry);
        }
    } else if let Some((total, entry)) = total {
        let bytes = relative.map_or_else(
            || crate::AlarmConfig::default().memory_high_watermark.of(total),
            |(part, _)| (total as f64 * part) as u64,
        );
        t.set(OPTION, Size::bytes(bytes), &entry);
    } else if let Some((part, entry)) = relative {
        // 0 blocks all publishers.
        let percent = Share::Percent(((part * 100.0).round() as u8).max(1));
        t.set(OPTION, if part == 0.0 { Share::Size(Size::bytes(0)) } else { percent }, &entry);
    }
}

fn disk(t: &mut Translation<'_>) {
    let relative = t.take("disk_free_limit.relative");
    if let Some(entry) = t.take("disk_free_limit.absolute") {
        if let Some(bytes) = information(t, &entry) {
            t.set("alarms.disk-free-limit", Size::bytes(bytes), &entry);
        }
    } else if let Some(entry) = relative
        && let Some(factor) = fraction(t, &entry, MAX_DISK_FACTOR)
    {
        t.set("alarms.disk-free-limit-relative", factor, &entry);
    }
}

pub(super) fn fraction(t: &mut Translation<'_>, entry: &Entry, max: f64) -> Option<f64> {
    let parsed = entry.value.parse().ok().filter(|number| (0.0..=max).contains(number));
    t.expect(entry, parsed, &format!("a number from 0.0 to {max:.1}"))
}

fn split_unit(text: &str) -> Option<(u64, String)> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    Some((digits.parse().ok()?, unit.to_ascii_lowercase()))
}

/// The sizes of `frame_max`, where KB, MB and GB are powers of 1024.
fn byte_size(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text)?;
    number.checked_mul(1 << (10 * ["", "kb", "mb", "gb"].iter().position(|known| *known == unit)?))
}

/// The sizes of memory and disk limits, where GB and G are powers of 1000, and GiB and Gi powers of 1024.
pub(super) fn information(t: &mut Translation<'_>, entry: &Entry) -> Option<u64> {
    let bytes = split_unit(&entry.value).and_then(|(number, unit)| {
        if unit.is_empty() {
            return Some(number);
        }
        let (prefix, rest) = unit.split_at_checked(1)?;
        let base: u64 = match rest {
            "" | "b" => 1000,
            "i" | "ib" => 1024,
            _ => return None,
        };
        number.checked_mul(base.pow(1 + "kmgtp".find(prefix)? as u32))
    });
    t.expect(entry, bytes, "a whole number of bytes with an optional unit, such as 500MB or 2GiB")
}
