//! Puts the cause of a backlog and its remedies into words. No remedy destroys a message: only the owner of the
//! messages can tell whether they are still needed.

use warren_http_client::model::{Cause, Diagnosis};
use warren_metrics::backlog::LATE;
use warren_mqtt_state::queues::is_for_subscribers;
use warren_types::plural;

use super::cause::Facts;
use super::forecast::duration;

/// The most clients that an explanation names.
const MAX_LISTED: usize = 3;

const SET_TIMEOUT: &str = "Set `consumer-timeout` in a policy, so that the broker takes such messages back sooner.";
const SET_ASIDE: &str = "To set failing messages aside, bind a parking queue, and set `dead-letter-exchange` with `delivery-limit` in a policy.";
const FIX_CONSUMER: &str =
    "Read the consumer's log, and repair it or the service that it needs. The messages are then processed.";

/// An explanation, and the remedies with the best first.
struct Advice {
    explanation: String,
    remedies: Vec<&'static str>,
}

impl Advice {
    fn new(explanation: impl Into<String>, remedies: &[&'static str]) -> Self {
        Self { explanation: explanation.into(), remedies: remedies.to_vec() }
    }

    /// Adds a remedy under a condition.
    fn or_if(mut self, applies: bool, remedy: &'static str) -> Self {
        self.remedies.extend(applies.then_some(remedy));
        self
    }
}

/// Fills in the explanation and the remedies for the diagnosis's cause.
pub(super) fn describe(diagnosis: &mut Diagnosis, facts: &Facts<'_>) {
    let Advice { mut explanation, remedies } = match diagnosis.cause {
        Some(cause) => advise(cause, diagnosis, facts),
        None => Advice::new(without_cause(diagnosis, facts), &[]),
    };
    if facts.row.state == "short" && diagnosis.cause != Some(Cause::Unavailable) {
        explanation += &format!(" Publishers get no confirms: {}.", facts.row.why);
    }
    diagnosis.explanation = explanation;
    diagnosis.remedies = remedies.into_iter().map(str::to_owned).collect();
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

fn without_cause(diagnosis: &Diagnosis, Facts { queue, row, report, .. }: &Facts<'_>) -> String {
    match () {
        () if queue.is_stream() => "A stream keeps its messages until its retention removes them. The lag of its \
                                    consumers is shown on its page and by `warren groups`."
            .to_owned(),
        () if row.ready + row.unacked + report.deferred == 0 => "The queue is empty.".to_owned(),
        () if row.backlog.oldest_message_age.is_some_and(|age| age >= LATE) => format!(
            "No message waits long for a consumer, but {} left some unacknowledged for a while.",
            clients(diagnosis, "its consumers")
        ),
        () => format!("No message has waited for longer than {}.", duration(LATE)),
    }
}

/// Describes the messages that the clients concerned hold.
fn held(diagnosis: &Diagnosis, Facts { row, .. }: &Facts<'_>) -> String {
    let concerned = || diagnosis.consumers.iter().filter(|consumer| consumer.is_concerned);
    let held = Some(concerned().map(|it| it.messages_unacknowledged).sum()).filter(|held| *held > 0);
    let delayed = row.backlog.withheld.retrying + row.backlog.withheld.scheduled;
    let held = plural(held.unwrap_or(row.unacked.saturating_sub(delayed)), "message");
    let since = concerned().filter_map(|it| it.oldest_delivery_age).reduce(f64::max).unwrap_or(row.backlog.stalled_for);
    let unknown = if row.consumers == 0 { "a `basic.get` or a cancelled consumer" } else { "its consumers" };
    format!("{held} delivered to {} went unacknowledged for up to {}", clients(diagnosis, unknown), duration(since))
}

fn advise(cause: Cause, diagnosis: &Diagnosis, facts: &Facts<'_>) -> Advice {
    let Facts { row, report, .. } = *facts;
    let backlog = &row.backlog;
    let ready = plural(row.ready, "ready message");
    let behind_group = plural(backlog.withheld.behind_group, "message");
    let consumers = clients(diagnosis, "its consumers");
    match cause {
        Cause::Unavailable => Advice::new(
            match row.state.as_str() {
                "short" => {
                    format!("The queue has too few replicas in sync, which can also stop its deliveries: {}.", row.why)
                }
                "unknown" => format!("It is unknown whether the queue delivers: {}.", row.why),
                _ => format!("The queue does not deliver: {}.", row.why),
            },
            &["Run `warren status`, and start the nodes that are down."],
        ),
        Cause::Paused => {
            let by = row.paused.as_ref().map_or("an operator", |pause| &pause.by);
            Advice::new(
                format!("Deliveries are paused: {by} has paused the queue. It has {ready}."),
                &["Resume the queue, on its page or with `warren queues resume`."],
            )
        }
        Cause::Standby => Advice::new(
            format!("This cluster is a standby site, which keeps copies and delivers nothing. The queue has {ready}."),
            &["Explain the queue at the active site, which `warren standby status` names."],
        ),
        Cause::RequeueLoop | Cause::PoisonMessage => requeues(cause, diagnosis),
        Cause::RetryDelay => Advice::new(
            format!(
                "Messages fail in a retry loop: the queue delays {} that {consumers} returned. {:.1} messages arrive per \
                 second, and {:.1} are acknowledged.",
                plural(backlog.withheld.retrying, "message"),
                diagnosis.publish_rate,
                facts.ack_rate,
            ),
            &[FIX_CONSUMER],
        )
        .or_if(facts.limits.delivery_limit.is_none(), SET_ASIDE)
        .or_if(
            facts.limits.delivery_limit.is_some() && facts.limits.dead_letter_exchange.is_none(),
            "Set `dead-letter-exchange` in a policy. Without one, the queue discards messages at its delivery limit.",
        ),
        Cause::NoConsumer => no_consumer(facts),
        Cause::UnreachableConsumer => Advice::new(
            "The clients of an unreachable node hold messages. The queue takes them back when the node restarts, or \
             after `consumer-disconnected-timeout`.",
            &["Run `warren status`, and start the node or repair its network."],
        ),
        Cause::BlockedConnection => Advice::new(
            format!(
                "The broker does not read from a connection that also publishes, because of an alarm or a quota: {}.",
                held(diagnosis, facts)
            ),
            &[
                "Clear the alarm that `warren status` shows, or raise the quota. The acknowledgements then arrive.",
                "Publish and consume on separate connections, so that consumers continue while publishers are blocked.",
            ],
        ),
        Cause::ForcedPrefetch => Advice::new(
            format!(
                "Unacknowledged messages fill the node's memory, so it limits each prefetch to {}: {}.",
                backlog.forced_prefetch.unwrap_or_default(),
                held(diagnosis, facts)
            ),
            &["Let consumers acknowledge smaller batches, and set a prefetch limit for those that hold the most."],
        ),
        Cause::StuckConsumer => Advice::new(
            format!("A consumer is stuck: {}.", held(diagnosis, facts)),
            &["Restart the client or close its connection. Its messages then return to the queue.", SET_TIMEOUT],
        )
        .or_if(
            backlog.withheld.behind_group > 0,
            "If it acknowledges in batches, add a timeout: it gets only one message of each group at a time.",
        ),
        Cause::StuckActiveConsumer => Advice::new(
            format!(
                "The single active consumer is stuck: {}. It keeps {} waiting.",
                held(diagnosis, facts),
                plural(row.consumers.saturating_sub(1), "other consumer")
            ),
            &["Restart the client or close its connection. The next consumer then becomes active.", SET_TIMEOUT],
        ),
        Cause::NoMatchingConsumer => Advice::new(
            format!(
                "No selector matches the waiting messages, or they were declined: the queue has {ready}, and none is for \
                 {consumers}."
            ),
            &["Browse the messages. Add a consumer whose selector matches them, or move them to another queue."],
        )
        .or_if(
            report.sole_consumer.is_some(),
            "Only one consumer is served, so its selector must match all messages.",
        ),
        Cause::BlockedDeadLetters if row.state == "short" => Advice::new(
            format!("{} cannot be transferred while the queue is below min-in-sync.", plural(report.deferred, "message")),
            &["Start or replace the nodes with the missing replicas. Deleting the queue would discard these messages."],
        ),
        Cause::BlockedDeadLetters => Advice::new(
            format!(
                "Dead letters cannot reach their target: {} cannot be transferred.",
                plural(report.deferred, "message")
            ),
            &["Check that the dead-letter exchange exists, and is bound to a queue that is available and not full."],
        ),
        Cause::BlockedGroup => blocked_group(diagnosis),
        Cause::BusyGroup => Advice::new(
            format!(
                "A message group is the bottleneck, because it is served one message at a time. The consumers have room, \
                 but the order of groups holds back {behind_group}."
            ),
            &[
                "Spread the messages over more groups, or make each cheaper to process. More consumers do not help.",
                "The queue's page lists the deepest groups.",
            ],
        ),
        Cause::NewPartition => Advice::new(
            format!(
                "The queue has new partitions, which deliver groups only after the lower partitions have delivered their \
                 earlier messages. The order of groups holds back {behind_group}."
            ),
            &["Let the consumers finish the messages of the lower partitions, which `warren queues` lists."],
        ),
        Cause::ReservedForSite => {
            let unlinked = row.sites.iter().filter(|site| site.consigned > 0 && !site.linked);
            let shares: Vec<String> =
                unlinked.map(|site| format!("{} for '{}'", plural(site.consigned, "message"), site.site)).collect();
            Advice::new(
                format!("Messages are reserved for a site whose link is down: {}.", shares.join(", ")),
                &[
                    "Run `warren site status`, and bring back the site or its link.",
                    "Only if the site is lost permanently, run `warren site reclaim`. That can cause duplicates.",
                ],
            )
        }
        Cause::SlowLeader if row.archive.as_ref().is_some_and(|archive| archive.offloaded_bytes > 0) => Advice::new(
            format!("The consumers have room, and wait for messages from the bucket. The queue has {ready}."),
            &["Run `warren status`, which shows errors of the bucket. Deliveries resume when it responds."],
        ),
        Cause::SlowLeader => Advice::new(
            format!("The consumers have room, and wait for the leader to read or select messages. The queue has {ready}."),
            &["Check the disk and the CPU of the leader's node with `warren status` and `warren doctor`."],
        ),
        Cause::UnevenPrefetch => Advice::new(
            format!("Messages wait in a prefetch buffer while other consumers are idle: {}.", held(diagnosis, facts)),
            &["Lower that consumer's prefetch, so that the others get a share."],
        )
        .or_if(
            facts.has_priorities,
            "Consumers with a lower `x-priority` get messages only while those with a higher one have no room.",
        ),
        Cause::SlowConsumers => slow_consumers(diagnosis, facts),
        Cause::NoCredit => Advice::new(
            format!("The queue has {ready}, but there is no room at {consumers}, although no message is being processed."),
            &[
                "Check that the client grants credit, and has not paused its channel or stopped reading its socket.",
                "If its channel has a channel-wide prefetch, check whether the messages of other queues fill that.",
            ],
        ),
        Cause::LinkBuffer => Advice::new(
            format!("The queue buffers messages for another cluster, whose link is down or behind. It has {ready}."),
            &["Run `warren site status` or `warren federation status` at that cluster, and repair the link."],
        ),
        Cause::Prepared => Advice::new(
            format!(
                "This is a staging queue with {}. Each stays until it is rolled back, or committed and routed.",
                plural(row.ready + row.unacked, "prepared message")
            ),
            &[
                "Check that the application sends its decisions, and that it answers the check-backs in `check-queue`.",
                "Check that the policy's exchange routes committed messages to a queue that is not full.",
            ],
        ),
        Cause::Scheduled => {
            let count = if facts.queue.is_delay_queue() { row.ready } else { backlog.withheld.scheduled };
            Advice::new(format!("The queue withholds {} until the delivery time.", plural(count, "message")), &[])
        }
        Cause::Other => Advice::new(
            "The queue's leader runs a later release, and reports a cause that this node does not know.",
            &["Repeat the request at the leader's node."],
        ),
    }
}

fn requeues(cause: Cause, diagnosis: &Diagnosis) -> Advice {
    let poison = diagnosis.backlog.poison_message.as_ref();
    let evidence = format!(
        "message {} was returned {} by {}. The queue redelivers {:.1} messages per second, and only {:.1} leave it.",
        poison.map_or("?", |it| &it.id),
        plural(poison.map_or(0, |it| it.returns), "time"),
        clients(diagnosis, "its consumers"),
        diagnosis.redelivery_rate,
        diagnosis.removal_rate,
    );
    if cause == Cause::RequeueLoop {
        return Advice::new(
            format!("Several messages are requeued again and again. For example, {evidence}"),
            &[FIX_CONSUMER, "Set `delayed-retry-min` in a policy, so that other messages can pass the failing ones."],
        );
    }
    Advice::new(
        format!("A poison message is requeued again and again: {evidence}"),
        &[
            "Move the message to another queue with `warren queues move`, and examine it there.",
            "If other messages fail too, the fault is in the consumer or in a service that it needs. Keep them.",
            SET_ASIDE,
        ],
    )
}

fn no_consumer(Facts { queue, row, limits, .. }: &Facts<'_>) -> Advice {
    let ready = plural(row.ready, "ready message");
    if is_for_subscribers(&queue.name) {
        return Advice::new(
            format!("The queue keeps messages for MQTT subscribers that are offline. It has {ready}."),
            &["Reconnect the MQTT client with its session. `warren mqtt sessions` lists the sessions."],
        );
    }
    let start = "Start the application that consumes from this queue, and check the queue name that it uses.";
    match limits.message_ttl.filter(|_| limits.dead_letter_exchange.is_some()) {
        Some(millis) => Advice::new(
            format!(
                "No consumer is attached. The queue has {ready}, and dead-letters each after its TTL of {}.",
                duration(millis as f64 / 1e3)
            ),
            &["If the queue only delays messages for a retry, it needs no consumer.", start],
        ),
        None => Advice::new(
            format!("No consumer is attached. The queue has {ready}."),
            &[
                start,
                "If it is a parking queue for dead letters, fix their cause and run `warren queues redrive`.",
                "If no application needs further messages, stop its publishers or remove its bindings.",
            ],
        ),
    }
}

fn blocked_group(diagnosis: &Diagnosis) -> Advice {
    let blocker = diagnosis.backlog.blocking_message.as_ref();
    let id = blocker.map_or("?", |message| &message.id);
    let effect = format!(
        "The order of groups holds back {}, so more consumers do not help.",
        plural(diagnosis.backlog.withheld.behind_group, "message")
    );
    let skip = "To let the group continue without that message, move it to another queue with `warren queues move`.";
    if blocker.is_some_and(|message| message.is_delayed) {
        return Advice::new(
            format!("Message {id} blocks its group until its retry delay ends or its delivery time comes. {effect}"),
            &[
                "If the message has failed, read the consumer's log, and repair the cause before the next attempt.",
                skip,
            ],
        );
    }
    let holder = clients(diagnosis, "a consumer");
    Advice::new(
        format!("Message {id} blocks its group, because {holder} left it unacknowledged. {effect}"),
        &[
            "Let the client settle the message, or close its connection so that the message is redelivered.",
            SET_TIMEOUT,
        ],
    )
}

fn slow_consumers(diagnosis: &Diagnosis, facts: &Facts<'_>) -> Advice {
    let has_prefetch = |count| diagnosis.consumers.iter().any(|it| it.is_concerned && it.prefetch_count == count);
    let verdict = match facts.ack_rate > diagnosis.publish_rate {
        true => "The consumers are catching up",
        false => "The consumers are too slow",
    };
    let explanation = format!(
        "{verdict}: {:.1} messages arrive per second, and {:.1} are acknowledged by {}. They had room {:.0} % of the time.",
        diagnosis.publish_rate,
        facts.ack_rate,
        clients(diagnosis, "its consumers"),
        diagnosis.backlog.consumer_capacity * 100.0,
    );
    let remedy = match facts.report.sole_consumer {
        Some(_) => "Only one consumer is served: make it faster, or use message groups to keep order with several.",
        None => "Add consumers, or make each message cheaper to process.",
    };
    Advice::new(explanation, &[remedy])
        .or_if(facts.report.groups > 0, "Each message group is served one message at a time: look for a deep group.")
        .or_if(has_prefetch(1), "If the consumers are not busy, raise their prefetch.")
        .or_if(has_prefetch(0), "Set a prefetch limit, so that new consumers get a share.")
}
