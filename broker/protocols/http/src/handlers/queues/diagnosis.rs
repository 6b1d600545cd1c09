//! Turns the facts about a backlog into a cause, the clients concerned, and remedies.

use warren_http_client::model::{Cause, ConsumerProgress, Diagnosis, LocalQueue, QueueRow};
use warren_metrics::backlog::LATE;
use warren_replication::plural;

use super::forecast::duration;

/// The most clients that an explanation names.
const MAX_LISTED: usize = 3;

/// Fills in the cause, the explanation and the remedies, and marks the consumers concerned.
pub(super) fn complete(diagnosis: &mut Diagnosis, row: &QueueRow, report: &LocalQueue) {
    // A consumer that works would have received another of the waiting messages.
    let is_starved =
        |it: &ConsumerProgress| row.ready > 0 && is_full(it) && it.newest_delivery_age.is_some_and(|age| age >= LATE);
    // Without a prefetch limit, a consumer that hangs still receives messages.
    let is_stuck = |it: &ConsumerProgress| is_starved(it) || it.stalled_for.is_some_and(|seconds| seconds >= LATE);
    let cause = match row.backlog.cause {
        _ if !["running", "short"].contains(&row.state.as_str()) => Some(Cause::Unavailable),
        // Some deliveries need a commit first, such as those of a new leader.
        Some(Cause::SlowConsumers) | None if row.state == "short" && row.ready > 0 && diagnosis.removal_rate == 0.0 => {
            Some(Cause::Unavailable)
        }
        Some(Cause::SlowConsumers) | None if diagnosis.consumers.iter().any(is_stuck) => Some(Cause::StuckConsumer),
        cause => cause,
    };
    let (is_stalled, most) =
        (row.backlog.stalled_for >= LATE, diagnosis.consumers.iter().map(|it| it.redelivered).max());
    for consumer in &mut diagnosis.consumers {
        consumer.is_concerned = match cause {
            Some(Cause::StuckConsumer | Cause::StuckActiveConsumer) => {
                is_stuck(consumer) || is_stalled && consumer.messages_unacknowledged > 0
            }
            Some(Cause::PoisonMessage) => consumer.redelivered * 2 > most.unwrap_or(0),
            Some(Cause::SlowConsumers | Cause::NoMatchingConsumer) => consumer.active,
            _ => false,
        };
    }
    diagnosis.cause = cause;
    diagnosis.explanation = explain(diagnosis, row, report);
    if row.state == "short" && cause != Some(Cause::Unavailable) {
        diagnosis.explanation += &format!(" Publishers get no confirms: {}.", row.why);
    }
    diagnosis.remedies = remedies(diagnosis, report).into_iter().flatten().map(str::to_owned).collect();
}

fn is_full(consumer: &ConsumerProgress) -> bool {
    consumer.prefetch_count > 0 && consumer.messages_unacknowledged >= u64::from(consumer.prefetch_count)
}

/// Names the clients concerned. A user who may not see them gets `unknown`.
fn clients(diagnosis: &Diagnosis, unknown: &str) -> String {
    let mut names: Vec<&str> =
        diagnosis.consumers.iter().filter(|it| it.is_concerned).map(|it| it.client_name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let quoted: Vec<String> = names.iter().take(MAX_LISTED).map(|name| format!("'{name}'")).collect();
    match names.len() {
        0 => unknown.to_owned(),
        1 => format!("client {}", quoted[0]),
        2..=MAX_LISTED => format!("clients {}", quoted.join(", ")),
        all => format!("clients {} and {} more", quoted.join(", "), all - MAX_LISTED),
    }
}

fn explain(diagnosis: &Diagnosis, row: &QueueRow, report: &LocalQueue) -> String {
    let (backlog, waiting) = (&row.backlog, plural(row.ready, "ready message"));
    let concerned = || diagnosis.consumers.iter().filter(|consumer| consumer.is_concerned);
    let stuck = || {
        let held = Some(concerned().map(|it| it.messages_unacknowledged).sum()).filter(|held| *held > 0);
        let since = concerned().filter_map(|it| it.oldest_delivery_age).reduce(f64::max).unwrap_or(backlog.stalled_for);
        let (held, since) = (plural(held.unwrap_or(row.unacked), "message"), duration(since));
        format!("{held} delivered to {} went unacknowledged for up to {since}", clients(diagnosis, "its consumers"))
    };
    match diagnosis.cause {
        None if row.kind == "stream" => "A stream keeps its messages until its retention removes them. The lag of its \
                                         consumers is shown on its page and by `warren groups`."
            .to_owned(),
        None if row.ready + row.unacked == 0 => "The queue is empty.".to_owned(),
        None if backlog.oldest_message_age.is_some_and(|age| age >= LATE) => {
            "No message waits for a consumer, but some have been unacknowledged for a while.".to_owned()
        }
        None => format!("No message has waited for longer than {}.", duration(LATE)),
        Some(Cause::Unavailable) if row.state == "short" => {
            format!("The queue has too few replicas in sync, which can also stop its deliveries: {}.", row.why)
        }
        Some(Cause::Unavailable) => format!("The queue does not deliver: {}.", row.why),
        Some(Cause::Paused) => {
            let by = row.paused.as_ref().map_or("an operator", |pause| &pause.by);
            format!("Deliveries are paused: {by} has paused the queue. It has {waiting}.")
        }
        Some(Cause::PoisonMessage) => {
            let (id, returns) = backlog.poison_message.as_ref().map_or(("?", 0), |it| (&it.id, it.returns));
            format!(
                "A poison message is requeued again and again: message {id} was returned {} by {}. The queue redelivers \
                 {:.1} messages per second, and only {:.1} leave it.",
                plural(returns, "time"),
                clients(diagnosis, "its consumers"),
                diagnosis.redelivery_rate,
                diagnosis.removal_rate,
            )
        }
        Some(Cause::NoConsumer) => format!("No consumer is attached. The queue has {waiting}."),
        Some(Cause::StuckConsumer) => format!("A consumer is stuck: {}.", stuck()),
        Some(Cause::StuckActiveConsumer) => format!(
            "The single active consumer is stuck: {}. It keeps {} waiting.",
            stuck(),
            plural(row.consumers.saturating_sub(1), "other consumer")
        ),
        Some(Cause::NoMatchingConsumer) => format!(
            "No selector matches the waiting messages, or they were declined: the queue has {waiting}, although there is \
             room at {}.",
            clients(diagnosis, "its consumers")
        ),
        Some(Cause::BlockedDeadLetters) => {
            format!(
                "Dead letters cannot reach their target: {} cannot be transferred.",
                plural(report.deferred, "message")
            )
        }
        Some(Cause::SlowConsumers | Cause::Other) => format!(
            "{}: {:.1} messages arrive per second, and {:.1} are finished by {}. They had room {:.0} % of the time.",
            if diagnosis.removal_rate > diagnosis.publish_rate {
                "The consumers are catching up"
            } else {
                "The consumers are too slow"
            },
            diagnosis.publish_rate,
            diagnosis.removal_rate,
            clients(diagnosis, "its consumers"),
            backlog.consumer_capacity * 100.0,
        ),
    }
}

fn remedies(diagnosis: &Diagnosis, report: &LocalQueue) -> Vec<Option<&'static str>> {
    let concerned = || diagnosis.consumers.iter().filter(|consumer| consumer.is_concerned);
    let timeout = Some("Set `consumer-timeout` in a policy, so that the broker takes such messages back sooner.");
    match diagnosis.cause {
        None => Vec::new(),
        Some(Cause::Unavailable) => vec![Some("Run `warren status`, and start the nodes that are down.")],
        Some(Cause::Paused) => vec![Some("Resume the queue, on its page or with `warren queues resume`.")],
        Some(Cause::PoisonMessage) => vec![
            Some(
                "Move the message to another queue or delete it: `warren queues move` or `warren queues delete-messages`.",
            ),
            Some("If other messages fail too, the fault is in the consumer or in a service that it needs. Keep them."),
            Some("Set `delivery-limit` and `dead-letter-exchange` in a policy, so that such messages are set aside."),
        ],
        Some(Cause::NoConsumer) => vec![
            Some("Start the application that consumes from this queue, and check the queue name that it uses."),
            Some("If the queue is no longer needed, delete it, or bound it with `max-length` or `message-ttl`."),
        ],
        Some(Cause::StuckConsumer) => {
            vec![Some("Restart the client or close its connection. Its messages then return to the queue."), timeout]
        }
        Some(Cause::StuckActiveConsumer) => {
            vec![Some("Restart the client or close its connection. The next consumer then becomes active."), timeout]
        }
        Some(Cause::NoMatchingConsumer) => {
            vec![Some("Browse the messages. Add a consumer whose selector matches them, or move or delete them.")]
        }
        Some(Cause::BlockedDeadLetters) => {
            vec![Some(
                "Check that the dead-letter exchange exists, and is bound to a queue that is available and not full.",
            )]
        }
        Some(Cause::SlowConsumers | Cause::Other) => vec![
            Some(match report.sole_consumer {
                Some(_) => {
                    "Only one consumer is served: make it faster, or use message groups to keep order with several."
                }
                None => "Add consumers, or make each message cheaper to process.",
            }),
            (report.groups > 0).then_some("Each message group is served one message at a time: look for a deep group."),
            concerned()
                .any(|it| it.prefetch_count == 1)
                .then_some("If the consumers are not busy, raise their prefetch."),
            concerned()
                .any(|it| it.prefetch_count == 0)
                .then_some("Set a prefetch limit, so that new consumers get a share."),
        ],
    }
}
