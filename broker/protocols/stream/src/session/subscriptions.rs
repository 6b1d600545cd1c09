//! Subscriptions: their credit, their reads, and the activation of single active consumers.

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tracing::debug;
use warren_catalog::Verb;
use warren_client_layer::driver::StateMachine;
use warren_client_layer::report::SubscriptionReport;
use warren_client_layer::streams::{Fetch, Fetched, Reader, Start, Stream, StreamError, StreamFilter, Subscriber};
use warren_stream::{Code, OffsetSpec, Properties, Subscribe};
use warren_types::Offset;

use super::{BoxFuture, MAX_REFERENCE, Reply, Session};
use crate::chunks::Chunks;
use crate::fault::{self, End};

/// The bytes that one subscription fetches at a time. They shrink as a connection adds subscriptions.
const MAX_FETCH: usize = 1 << 20;
const CONNECTION_FETCH: usize = 16 << 20;
/// The size from which a chunk takes no further messages.
const MAX_CHUNK: usize = 512 << 10;
/// An upper bound of the bytes of a `Deliver` frame besides its entries.
const DELIVER_OVERHEAD: usize = 128;
/// How long a client may take to answer a `ConsumerUpdate`. Its whole group waits meanwhile.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Subscription {
    stream: Stream,
    /// The subscription's entry at the stream's leader.
    subscriber: Subscriber,
    fetch: Fetch,
    source: Source,
    chunks: Chunks,
    /// The last committed offset at the last fetch.
    committed: u64,
    /// The activations and deactivations since the last turn.
    changes: Vec<bool>,
    /// Set when the stream is deleted or may no longer be read.
    is_lost: bool,
    /// The `ConsumerUpdate` that the client has not answered: its correlation ID, and when it was sent.
    update: Option<(u32, Instant)>,
    report: SubscriptionReport,
}

enum Source {
    /// A single active consumer that is not active, or has not said where to start.
    None,
    Idle(Box<Reader>),
    Fetching(BoxFuture<(Box<Reader>, Result<Fetched, StreamError>)>),
}

impl Subscription {
    pub(super) fn stream_name(&self) -> &str {
        self.stream.name()
    }

    pub(super) fn stream(&self) -> &Stream {
        &self.stream
    }

    pub(super) fn report(&self) -> SubscriptionReport {
        self.report.clone()
    }

    /// Collects fetched messages and changes of the activity, and returns whether there are any.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        let mut is_ready = false;
        if let Source::Fetching(fetch) = &mut self.source
            && let Poll::Ready((reader, result)) = fetch.as_mut().poll(cx)
        {
            self.source = Source::Idle(reader);
            is_ready = true;
            match result {
                Ok(Fetched { messages, bounds, next, .. }) => {
                    // Clients wait for this offset, so it must not be that of a final transaction marker.
                    let last = messages.last().filter(|_| next >= bounds.stable && self.fetch.filter.is_none());
                    self.committed = last.map_or(bounds.stable, |stored| stored.end()).0.saturating_sub(1);
                    self.chunks.fill(messages);
                }
                Err(error) => {
                    debug!(stream = self.stream.name(), %error, "a subscription ends");
                    self.is_lost = true;
                }
            }
        }
        // Polled second, so that a deactivation that the leader sent before the messages is always seen.
        while !self.is_lost
            && let Poll::Ready(change) = self.subscriber.poll_activity(cx)
        {
            is_ready = true;
            self.is_lost = change.is_none();
            self.changes.extend(change);
        }
        is_ready
    }

    fn start_fetch(&mut self) {
        self.source = match std::mem::replace(&mut self.source, Source::None) {
            Source::Idle(mut reader) => Source::Fetching(Box::pin(async move {
                let result = reader.next().await;
                (reader, result)
            })),
            other => other,
        };
    }
}

/// The first message that an offset specification selects.
pub(super) fn start(offset: OffsetSpec) -> Start {
    match offset {
        OffsetSpec::First => Start::First,
        OffsetSpec::Last => Start::Last,
        OffsetSpec::Next => Start::Next,
        OffsetSpec::Offset(offset) => Start::Offset(Offset(offset)),
        OffsetSpec::Timestamp(time) => Start::Appended(time.try_into().unwrap_or(0)),
    }
}

fn property<'a>(properties: &'a Properties, name: &str) -> Option<&'a str> {
    properties.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
}

fn filter(properties: &Properties) -> Option<Box<StreamFilter>> {
    let values = properties.iter().filter(|(key, _)| key.starts_with("filter."));
    let values = values.map(|(_, value)| Bytes::copy_from_slice(value.as_bytes())).collect();
    let filter = StreamFilter { values, match_unfiltered: property(properties, "match-unfiltered") == Some("true") };
    (!filter.values.is_empty()).then(|| Box::new(filter))
}

impl Session {
    pub(super) fn subscribe(&mut self, reply: Reply, request: Subscribe) {
        let Subscribe { subscription: id, stream: name, offset, credit, properties } = request;
        let is_single = property(&properties, "single-active-consumer") == Some("true");
        let group = property(&properties, "name").filter(|_| is_single).unwrap_or_default().to_owned();
        let refusal = if self.work.subscriptions.contains_key(&id) {
            Some(Code::SubscriptionIdAlreadyExists)
        } else {
            (is_single && !(1..=MAX_REFERENCE).contains(&group.len())).then_some(Code::PreconditionFailed)
        };
        let partition = property(&properties, "super-stream").and_then(|super_stream| {
            let topic = self.look_up(|operations| operations.super_stream(super_stream))?;
            topic.partitions.iter().position(|partition| partition.stream == name)
        });
        let max_bytes = MAX_FETCH.min(CONNECTION_FETCH / (self.work.subscriptions.len() + 1)) as u32;
        let fetch = Fetch { max_bytes, filter: filter(&properties), ..Fetch::new(start(offset)) };
        let streams = self.streams.clone();
        let subscribed = async move {
            let stream = streams.open(&name, Verb::Read).await.map_err(|error| fault::of_stream(&error))?;
            refusal.map_or(Ok(()), Err)?;
            // The leader fixes the reader's start before it accepts the subscriber. A message that is published after the
            // response is therefore never missed.
            let source = if is_single { Source::None } else { Source::Idle(Box::new(stream.reader(fetch.clone()))) };
            let subscriber = stream.subscribe(group.into(), partition.unwrap_or(0) as u32).await;
            let subscriber = subscriber.map_err(|error| fault::of_stream(&error))?;
            let report = SubscriptionReport {
                id,
                stream: name,
                properties,
                is_single,
                is_active: !is_single,
                credit: credit.into(),
                ..SubscriptionReport::default()
            };
            let mut chunks = Chunks::new(fetch.filter.clone());
            chunks.start_at(fetch.from);
            Ok(Subscription {
                stream,
                subscriber,
                fetch,
                source,
                chunks,
                committed: 0,
                changes: Vec::new(),
                is_lost: false,
                update: None,
                report,
            })
        };
        self.wait(subscribed, move |session, subscribed| match subscribed {
            Ok(subscription) => {
                session.connection.context.on_subscribed(&subscription.report);
                session.work.subscriptions.insert(id, subscription);
                session.respond(reply, Code::Ok);
            }
            Err(code) => session.respond(reply, code),
        });
    }

    pub(super) fn unsubscribe(&mut self, reply: Reply, id: u8) {
        let exists = self.work.subscriptions.contains_key(&id);
        self.drop_subscriptions(|subscription| subscription.report.id == id);
        self.respond(reply, if exists { Code::Ok } else { Code::SubscriptionIdDoesNotExist });
    }

    pub(super) fn drop_subscriptions(&mut self, is_dropped: impl Fn(&Subscription) -> bool) {
        for (_, subscription) in self.work.subscriptions.extract_if(.., |_, subscription| is_dropped(subscription)) {
            self.connection.context.on_unsubscribed(&subscription.report);
        }
    }

    pub(super) fn credit(&mut self, id: u8, credit: u16) {
        match self.work.subscriptions.get_mut(&id) {
            Some(Subscription { report, .. }) => report.credit = report.credit.saturating_add(credit.into()),
            None => self.wire.out.credit_error(id, Code::SubscriptionIdDoesNotExist),
        }
    }

    /// Passes activations and deactivations on to the client, and ends the subscriptions of lost streams.
    pub(super) fn update_subscriptions(&mut self) {
        let mut lost = Vec::new();
        for (id, subscription) in &mut self.work.subscriptions {
            for is_active in subscription.changes.drain(..) {
                subscription.source = Source::None;
                subscription.chunks.fill(Vec::new());
                self.last_correlation = self.last_correlation.wrapping_add(1);
                subscription.update = Some((self.last_correlation, Instant::now()));
                subscription.report.is_active = is_active;
                self.wire.out.consumer_update(self.last_correlation, *id, is_active);
            }
            lost.extend(subscription.is_lost.then(|| subscription.stream_name().to_owned()));
        }
        self.drop_streams(lost);
    }

    /// Starts an activated consumer, or releases the group of a deactivated one. A response to an update that was
    /// superseded is ignored.
    pub(super) fn on_update_response(&mut self, correlation: u32, offset: Option<OffsetSpec>) {
        let is_answered = |it: &&mut Subscription| it.update.is_some_and(|(sent, _)| sent == correlation);
        let Some(subscription) = self.work.subscriptions.values_mut().find(is_answered) else { return };
        subscription.update = None;
        if subscription.report.is_active {
            let fetch = Fetch { from: offset.map_or(subscription.fetch.from, start), ..subscription.fetch.clone() };
            subscription.chunks.start_at(fetch.from);
            subscription.source = Source::Idle(Box::new(subscription.stream.reader(fetch)));
        } else {
            subscription.subscriber.step_down();
        }
    }

    /// Closes the connection of a client that leaves a `ConsumerUpdate` unanswered.
    pub(super) fn check_consumer_updates(&self) -> Result<(), End> {
        let is_late = |it: &Subscription| it.update.is_some_and(|(_, sent)| sent.elapsed() >= UPDATE_TIMEOUT);
        if self.may_read() && self.work.subscriptions.values().any(is_late) {
            let reason = format!("no response to a consumer update within {} s", UPDATE_TIMEOUT.as_secs());
            return Err(End::Fault(Code::PreconditionFailed, reason));
        }
        Ok(())
    }

    /// Delivers chunks while there is credit and the output has room, and fetches the next messages. Subscriptions take
    /// turns, so that a busy one cannot starve the others.
    pub(super) fn deliver(&mut self) {
        let context = &self.connection.context;
        let frame_max = context.info().tuning.frame_max as usize;
        let max_chunk = MAX_CHUNK.min(frame_max.saturating_sub(DELIVER_OVERHEAD));
        let out = &mut self.wire.out;
        let mut has_more = true;
        // A full output would pause the input, and with it the client's requests.
        let budget = (context.settings().output_budget / 2).saturating_sub(self.connection.spooled());
        while std::mem::take(&mut has_more) && out.len() < budget {
            let first = std::mem::take(&mut self.work.interrupted_at);
            has_more = first > 0;
            for (id, subscription) in self.work.subscriptions.range_mut(first..).filter(|(_, it)| it.report.credit > 0)
            {
                if out.len() >= budget {
                    self.work.interrupted_at = *id;
                    break;
                }
                let committed = self.wants_committed.then_some(subscription.committed);
                let skipped =
                    |offset, error| subscription.stream.report_skipped(offset, "a stream subscription", error);
                if let Some(chunk) = subscription.chunks.deliver(out, *id, committed, max_chunk, skipped) {
                    let report = &mut subscription.report;
                    report.credit -= 1;
                    report.consumed += u64::from(chunk.messages);
                    report.last_chunk = Some(chunk.first_offset..chunk.first_offset + u64::from(chunk.messages));
                    has_more = true;
                }
                if subscription.chunks.is_empty() {
                    subscription.start_fetch();
                }
            }
        }
        for subscription in self.work.subscriptions.values_mut() {
            subscription.chunks.limit(|| self.connection.context.claim_spool());
        }
    }
}
