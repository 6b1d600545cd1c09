//! Estimates when a backlog ends or reaches a limit, if the current rates last.

use warren_http_client::model::{Cause, Diagnosis, Forecast, QueueRow};
use warren_policy::{Limits, Overflow};

/// A smaller change of a backlog counts as none, in messages per second.
const STEADY: f64 = 0.05;
/// A limit that is further away than a year, in seconds, says less than the rate of growth.
const HORIZON: f64 = 31_536_000.0;

/// A duration in seconds, as precise as an estimate can be.
pub(super) fn duration(seconds: f64) -> String {
    match seconds {
        ..120.0 => format!("{seconds:.0} s"),
        ..7_200.0 => format!("{:.0} min", seconds / 60.0),
        ..172_800.0 => format!("{:.0} h", seconds / 3_600.0),
        _ => format!("{:.0} days", seconds / 86_400.0),
    }
}

pub(super) fn of(diagnosis: &Diagnosis, row: &QueueRow, limits: &Limits) -> Option<Forecast> {
    let messages = (row.ready + row.unacked) as f64;
    let growth = diagnosis.publish_rate - diagnosis.removal_rate;
    let has_forecast = |cause: &Cause| !matches!(cause, Cause::Unavailable | Cause::Standby | Cause::Scheduled);
    diagnosis.cause.filter(|cause| has_forecast(cause) && messages > 0.0 && row.kind != "stream")?;
    let size = (row.bytes as f64 / messages).max(1.0);
    let overflow = match limits.overflow {
        None | Some(Overflow::DropHead) => "its oldest messages are dropped or dead-lettered",
        Some(_) => "publishes are rejected",
    };
    // The seconds until the ready messages reach a number.
    let until = |limit: f64| match limit - row.ready as f64 {
        ..1.0 => Some(0.0),
        room => (growth > STEADY).then(|| room / growth),
    };
    // The other messages may leave, but a poison message or those of a stuck consumer do not.
    let is_moving = matches!(
        diagnosis.cause,
        Some(
            Cause::SlowConsumers
                | Cause::SlowLeader
                | Cause::BusyGroup
                | Cause::UnevenPrefetch
                | Cause::LinkBuffer
                | Cause::Prepared
        )
    );
    let empty = (is_moving && growth < -STEADY).then(|| messages / -growth);
    // The oldest message ages in real time only while no other message takes its place.
    let expiry = limits.message_ttl.zip(row.backlog.oldest_message_age).and_then(|(ttl, age)| {
        let aging = 1.0 - diagnosis.removal_rate / diagnosis.publish_rate.max(STEADY);
        let left = ttl as f64 / 1e3 - age;
        (row.ready > 0).then(|| if left < 1.0 { Some(0.0) } else { (aging > 0.0).then(|| left / aging) })?
    });
    let disk = row.backlog.disk_room.filter(|_| growth > STEADY).map(|room| room as f64 / (growth * size));
    let events = [
        ("max-length", limits.max_length.and_then(|limit| until(limit as f64)), overflow),
        ("max-length-bytes", limits.max_length_bytes.and_then(|limit| until(limit as f64 / size)), overflow),
        ("message-ttl", expiry, "its oldest messages expire"),
        ("disk", disk, "the disk alarm blocks all publishers"),
        ("empty", empty, ""),
    ];
    let due = events.into_iter().filter_map(|(event, seconds, effect)| Some((event, seconds?, effect)));
    let due = due.filter(|(_, seconds, _)| *seconds < HORIZON);
    let Some((event, seconds, effect)) = due.min_by(|a, b| a.1.total_cmp(&b.1)) else {
        let says = match growth {
            STEADY.. => format!("The backlog grows by {growth:.1} messages per second. No limit is in sight."),
            _ if growth < -STEADY && !is_moving => {
                "The backlog shrinks, but does not end while its cause lasts.".to_owned()
            }
            _ if growth < -STEADY => format!("The backlog shrinks by {:.1} messages per second.", -growth),
            _ => "The backlog neither grows nor shrinks.".to_owned(),
        };
        return Some(Forecast { event: "never".to_owned(), seconds: None, says });
    };
    let limit = if event == "disk" { "the limit of its leader's disk".to_owned() } else { format!("its {event}") };
    let says = match event {
        "empty" => format!(
            "The backlog shrinks by {:.1} messages per second, and ends in about {}.",
            -growth,
            duration(seconds)
        ),
        _ if seconds < 1.0 => format!("The queue has reached {limit}: {effect}."),
        _ => format!("At these rates, the queue reaches {limit} in about {}. Then {effect}.", duration(seconds)),
    };
    Some(Forecast { event: event.to_owned(), seconds: Some(seconds as u64), says })
}
