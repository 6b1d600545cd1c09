//! Publishers. The entries that a publisher sends in one turn become one append, and one frame confirms them.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use tracing::{debug, warn};
use warren_broker::process::heavy;
use warren_catalog::{Capability, Verb};
use warren_client_layer::intake::InputPools;
use warren_client_layer::report::PublisherReport;
use warren_client_layer::streams::{Stream, StreamError};
use warren_convert::stream::{check, check_if_small};
use warren_message::Malformed;
use warren_stream::entry::Entry;
use warren_stream::{Code, Output, Publish, Published};
use warren_types::Offset;

use super::{BoxFuture, MAX_REFERENCE, Reply, Session};
use crate::fault;
use crate::staging::Staging;

/// The compressed bytes that one turn checks without yielding. They expand to at most 2 MiB.
pub(super) const CHECK_BUDGET: usize = 32 << 10;
/// The bytes that an entry counts for at least, because a decoder takes time to set up.
const MIN_CHECK_COST: usize = 1 << 10;

type Appended = Result<Option<Offset>, StreamError>;

/// A publisher ID that the client has declared for a stream.
pub(super) struct DeclaredPublisher {
    stream: Stream,
    staging: Staging,
    /// The unanswered appends with their publishing IDs, oldest first. The publish budget bounds them.
    appends: VecDeque<(BoxFuture<Appended>, Vec<u64>)>,
    answered: Vec<(Appended, Vec<u64>)>,
    /// The number of publishing IDs that fit into a frame of confirms or errors.
    ids_per_frame: usize,
    report: PublisherReport,
}

impl DeclaredPublisher {
    pub(super) fn stream_name(&self) -> &str {
        self.stream.name()
    }

    pub(super) fn report(&self) -> PublisherReport {
        self.report.clone()
    }

    /// Collects the answers to appends, and returns whether there are any.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        while let Some(Poll::Ready(result)) = self.appends.front_mut().map(|(append, _)| append.as_mut().poll(cx)) {
            self.answered.extend(self.appends.pop_front().map(|(_, publishing_ids)| (result, publishing_ids)));
        }
        !self.answered.is_empty()
    }

    fn append(&mut self) {
        if !self.staging.is_empty() {
            let (messages, publishing_ids) = self.staging.take();
            self.appends.push_back((Box::pin(self.stream.append(messages)), publishing_ids));
        }
    }

    /// Confirms or rejects the answered appends. Returns false if the stream can no longer be used.
    fn answer(&mut self, out: &mut Output) -> bool {
        let mut is_usable = true;
        for (result, publishing_ids) in self.answered.drain(..) {
            let id = self.report.id;
            let frames = publishing_ids.chunks(self.ids_per_frame);
            match result {
                Ok(_) => {
                    self.report.confirmed += publishing_ids.len() as u64;
                    frames.for_each(|ids| out.confirm(id, ids.iter().copied()));
                }
                Err(error) => {
                    debug!(stream = self.stream.name(), %error, "a publish failed");
                    is_usable &= !matches!(error, StreamError::NotFound(_) | StreamError::AccessRefused(_));
                    self.report.errored += publishing_ids.len() as u64;
                    frames.for_each(|ids| out.publish_error(id, ids.iter().copied(), fault::of_stream(&error)));
                }
            }
        }
        is_usable
    }
}

/// The errors of the entries that other protocols could not read, by their positions in the frame.
async fn find_unreadable(publish: &Publish, pools: &InputPools) -> BTreeMap<usize, Malformed> {
    let mut unreadable = BTreeMap::new();
    for (position, Published { entry, .. }) in publish.entries().enumerate() {
        if entry.is_compressed() {
            // A frame can hold many sub-batches that are slow to decompress, and shards share this thread.
            tokio::task::yield_now().await;
        }
        let checked = match check_if_small(&entry) {
            Some(checked) => checked,
            None => {
                let size = entry.sub_batch.map_or(0, |header| header.uncompressed_size as usize);
                let _memory = pools.unpacked.reserve(size).await;
                heavy::run(|| check(&entry)).await
            }
        };
        unreadable.extend(checked.err().map(|error| (position, error)));
    }
    unreadable
}

impl Session {
    pub(super) fn declare_publisher(&mut self, reply: Reply, id: u8, reference: String, name: String) {
        let streams = self.streams.clone();
        self.wait(async move { streams.open(&name, Verb::Write).await }, move |session, opened| {
            let code = match opened {
                Ok(stream) => session.add_publisher(id, reference, stream),
                Err(error) => fault::of_stream(&error),
            };
            session.respond(reply, code);
        });
    }

    fn add_publisher(&mut self, id: u8, reference: String, stream: Stream) -> Code {
        let publishers = &mut self.work.publishers;
        let has_name =
            |other: &DeclaredPublisher| other.report.reference == reference && other.stream.id() == stream.id();
        let is_taken = publishers.contains_key(&id) || (!reference.is_empty() && publishers.values().any(has_name));
        if is_taken || reference.len() > MAX_REFERENCE {
            return Code::PreconditionFailed;
        }
        let max_size = self.connection.context.settings().max_message_size.try_into().unwrap_or(usize::MAX);
        let staging = Staging::new(stream.name(), &reference, max_size, stream.supports(Capability::NamedBatches));
        let report = PublisherReport { id, reference, stream: stream.name().to_owned(), ..PublisherReport::default() };
        let ids_per_frame = (self.connection.context.info().tuning.frame_max as usize / 16).max(1);
        let (appends, answered) = Default::default();
        publishers.insert(id, DeclaredPublisher { stream, staging, appends, answered, ids_per_frame, report });
        Code::Ok
    }

    /// Answers after the publisher's last confirm, because the client may then give its ID to another publisher.
    pub(super) fn delete_publisher(&mut self, reply: Reply, id: u8) {
        let Some(mut publisher) = self.work.publishers.remove(&id) else {
            return self.respond(reply, Code::PublisherDoesNotExist);
        };
        let drained = async move {
            while let Some((append, publishing_ids)) = publisher.appends.pop_front() {
                publisher.answered.push((append.await, publishing_ids));
            }
            publisher
        };
        self.wait(drained, move |session, mut publisher| {
            publisher.answer(&mut session.wire.out);
            session.respond(reply, Code::Ok);
        });
    }

    /// Handles a frame. The input pauses if an authorization backend has to be asked first.
    pub(super) fn publish(&mut self, publish: Publish, budget: &mut usize) {
        let stream = self.work.publishers.get(&publish.publisher).map(|publisher| &publisher.stream);
        let Some(stream) = stream.filter(|stream| stream.needs_authorization()).cloned() else {
            return self.check_and_stage(publish, budget);
        };
        // After a refusal, the append fails, which answers each entry and ends the publisher.
        self.wait(async move { drop(stream.authorize().await) }, |session, ()| {
            let mut budget = CHECK_BUDGET;
            session.check_and_stage(publish, &mut budget);
        });
    }

    /// Stages the valid entries of a frame, and refuses the others. Compressed sub-batches are checked in this turn while
    /// `budget` lasts, so that small frames share an append. The input pauses for the others.
    fn check_and_stage(&mut self, publish: Publish, budget: &mut usize) {
        if !publish.has_compressed() || !self.work.publishers.contains_key(&publish.publisher) {
            return self.stage(&publish, |_, entry| check(entry));
        }
        if let Some(left) = budget.checked_sub(publish.size().max(publish.count() * MIN_CHECK_COST))
            && publish.entries().all(|it| check_if_small(&it.entry) == Some(Ok(())))
        {
            *budget = left;
            return self.stage(&publish, |_, _| Ok(()));
        }
        let handshake = Arc::clone(&self.handshake);
        let checked = async move { (find_unreadable(&publish, handshake.clients().input()).await, publish) };
        self.wait(checked, |session, (mut unreadable, publish)| {
            session.stage(&publish, |position, _| unreadable.remove(&position).map_or(Ok(()), Err));
        });
    }

    /// `check` gets each entry with its position in the frame.
    fn stage(&mut self, publish: &Publish, mut check: impl FnMut(usize, &Entry<'_>) -> Result<(), Malformed>) {
        let id = publish.publisher;
        let out = &mut self.wire.out;
        let Some(publisher) = self.work.publishers.get_mut(&id) else {
            return out.publish_error(id, publish.entries().map(|it| it.publishing_id), Code::PublisherDoesNotExist);
        };
        let max_size = self.connection.context.settings().max_message_size;
        publisher.report.published += publish.count() as u64;
        publisher.staging.reserve(publish.count(), publish.size());
        for (position, published) in publish.entries().enumerate() {
            let entry = published.entry;
            let stored = if entry.sub_batch.is_some() { entry.encoded } else { entry.data };
            let checked = match stored.len() as u64 > max_size {
                true => Err(Malformed("the message exceeds amqp.max-message-size")),
                false => check(position, &entry),
            };
            if let Err(error) = checked {
                if publisher.report.errored == 0 && self.connection.context.may_log() {
                    warn!(stream = publisher.stream.name(), %error, "refusing a publish; further errors of this publisher are only counted");
                }
                publisher.report.errored += 1;
                out.publish_error(id, [published.publishing_id], Code::PreconditionFailed);
                continue;
            }
            publisher.staging.add(published);
            if publisher.staging.is_full() {
                publisher.append();
            }
        }
    }

    pub(super) fn append_staged(&mut self) {
        self.work.publishers.values_mut().for_each(DeclaredPublisher::append);
    }

    /// Waits until all appends are answered, and writes their confirms. Cancel safe.
    pub(super) async fn drain_publishers(&mut self) {
        poll_fn(|cx| {
            for publisher in self.work.publishers.values_mut() {
                publisher.poll(cx);
                publisher.answer(&mut self.wire.out);
            }
            if self.work.publishers.values().all(|it| it.appends.is_empty()) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    pub(super) fn send_confirms(&mut self) {
        let out = &mut self.wire.out;
        let lost =
            |publisher: &mut DeclaredPublisher| (!publisher.answer(out)).then(|| publisher.stream_name().to_owned());
        let lost: Vec<_> = self.work.publishers.values_mut().filter_map(lost).collect();
        self.drop_streams(lost);
    }

    /// Notifies the client of deleted streams, even if it is not publishing to them at the moment.
    pub(super) fn drop_deleted_publishers(&mut self) {
        let deleted = {
            let catalog = self.connection.context.broker().catalog();
            let deleted = self.work.publishers.values().filter(|it| catalog.queue(it.stream.id()).is_none());
            deleted.map(|publisher| publisher.stream_name().to_owned()).collect()
        };
        self.drop_streams(deleted);
    }
}
