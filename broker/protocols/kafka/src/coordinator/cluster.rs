//! The coordinator's access to the catalog and the streams.

use std::sync::Arc;

use bytes::Bytes;
use warren_broker::monitoring::incidents::IncidentKind;
use warren_catalog::Capability;
use warren_client_layer::Clients;
use warren_client_layer::streams::{
    Author, Expected, Offset, ProducerInfo, QueueId, Role, StoredPosition, Stream, StreamError, Streams, TransactionId,
};
use warren_coordinator::ports::{Cluster, Failure, OpenTransaction, Pending, Position, Term};
use warren_coordinator::transaction::Producer;

use crate::PROTOCOL;

pub(crate) struct Node {
    clients: Arc<Clients>,
    streams: Streams,
}

fn failure(error: StreamError) -> Failure {
    match error {
        StreamError::NotFound(_) | StreamError::NotAStream(_) => Failure::Deleted,
        StreamError::Fenced => Failure::Fenced,
        StreamError::LimitReached | StreamError::TooLarge(_) => Failure::Full,
        _ => Failure::Unavailable,
    }
}

fn position(StoredPosition { offset, metadata, time, .. }: StoredPosition) -> Position {
    Position { offset: offset.0, metadata, time, user: 0 }
}

fn transaction(producer: Producer, number: u64) -> TransactionId {
    TransactionId { producer: producer.id.cast_unsigned(), epoch: producer.epoch.cast_unsigned().into(), number }
}

impl Node {
    pub(crate) fn new(clients: Arc<Clients>) -> Self {
        // Streams are opened by ID, so one handle serves all virtual hosts.
        Self { streams: Streams::for_node(Arc::clone(&clients), &PROTOCOL, ""), clients }
    }

    fn request<T: 'static, F>(&self, stream: QueueId, send: impl FnOnce(Stream) -> F + Send + 'static) -> Pending<T>
    where
        F: Future<Output = Result<T, StreamError>> + Send + 'static,
    {
        let stream = self.streams.open_by_id(stream);
        Box::pin(async move { send(stream.map_err(failure)?).await.map_err(failure) })
    }
}

impl Cluster for Node {
    fn report_unreadable(&self, stream: QueueId, text: String) {
        self.clients.broker().incidents().report(IncidentKind::SkippedData, stream, text);
    }

    fn now(&self) -> u64 {
        warren_broker::clock::wall()
    }

    fn coordinator_stream(&self, vhost: &str) -> Option<QueueId> {
        self.clients.broker().catalog().coordinator_stream(vhost)
    }

    fn term(&self, vhost: &str) -> Option<Term> {
        // The lease is read first: it is renewed only after the catalog is up to date.
        let has_lease = self.clients.broker().expired_lease().is_none();
        let process = self.clients.broker().process();
        let catalog = self.clients.broker().catalog();
        let stream = catalog.coordinator_stream(vhost)?;
        let assignment = &catalog.queue(stream)?.assignment;
        (has_lease && assignment.leader == Some(process)).then_some(Term { stream, epoch: assignment.epoch })
    }

    fn vhosts(&self) -> Vec<String> {
        self.clients.broker().catalog().vhosts().map(|(name, _)| name.to_owned()).collect()
    }

    fn supports_index(&self) -> bool {
        self.clients.broker().catalog().supports(Capability::GroupPositions)
    }

    fn streams(&self, vhost: &str) -> Vec<QueueId> {
        let catalog = self.clients.broker().catalog();
        let queues = catalog.vhost(vhost).into_iter().flat_map(|vhost| vhost.queues.values().copied());
        queues.filter(|id| catalog.queue(*id).is_some_and(|queue| queue.is_stream())).collect()
    }

    fn check_leader(&self, stream: QueueId) -> Result<(), Failure> {
        let catalog = self.clients.broker().catalog();
        catalog.queue(stream).ok_or(Failure::Deleted)?.assignment.leader.map(drop).ok_or(Failure::Unavailable)
    }

    fn led_streams(&self, vhost: &str) -> Vec<QueueId> {
        let process = self.clients.broker().process();
        let catalog = self.clients.broker().catalog();
        // The streams of a standby site hold the open transactions of the active site.
        let vhost = catalog.vhost(vhost).ok().filter(|_| !warren_catalog::standby::is_passive(&catalog));
        let is_led = |id: &QueueId| {
            catalog.queue(*id).is_some_and(|queue| queue.is_stream() && queue.assignment.leader == Some(process))
        };
        vhost.into_iter().flat_map(|vhost| vhost.queues.values().copied()).filter(is_led).collect()
    }

    fn position(&self, stream: QueueId, name: Bytes) -> Pending<Option<Position>> {
        self.request(stream, |stream| async move { Ok(stream.group_position(name).await?.map(position)) })
    }

    fn positions(&self, stream: QueueId, prefix: Bytes) -> Pending<Vec<(Bytes, Position)>> {
        self.request(stream, |stream| async move {
            Ok(stream.positions(prefix).await?.into_iter().map(|(name, stored)| (name, position(stored))).collect())
        })
    }

    fn is_foreign(&self, stream: QueueId, name: Bytes) -> Pending<bool> {
        self.request(stream, |stream| async move {
            Ok(stream.group_position(name).await?.is_some_and(|stored| stored.author.role != Role::Group))
        })
    }

    fn totals(&self, stream: QueueId) -> Pending<Option<(u64, u64)>> {
        self.request(stream, |stream| async move {
            match stream.position_totals() {
                Some(totals) => totals.await.map(Some),
                None => Ok(None),
            }
        })
    }

    fn swap(&self, stream: QueueId, name: Bytes, expected: Option<u64>, new: Option<Position>) -> Pending<bool> {
        let expected = expected.map_or(Expected::Absent, |offset| Expected::Offset(Offset(offset)));
        let author = Author { user: new.as_ref().map_or(0, |new| new.user), role: Role::Group };
        self.request(stream, move |stream| async move {
            match stream
                .update_position((name, author), expected, new.map(|new| (Offset(new.offset), new.metadata)))
                .await
            {
                Err(StreamError::Conflict) => Ok(false),
                other => other.map(|()| true),
            }
        })
    }

    fn begin(&self, stream: QueueId, producer: Producer, number: u64) -> Pending<()> {
        self.request(stream, move |stream| stream.begin_transaction(transaction(producer, number)))
    }

    fn end(&self, stream: QueueId, producer: Producer, number: u64, commit: bool) -> Pending<()> {
        let now = self.now().cast_signed();
        self.request(stream, move |stream| {
            let marker = warren_kafka::batch::marker(producer.id, producer.epoch, commit, now);
            let marker = warren_convert::kafka::message(&marker, now, stream.name());
            stream.end_transaction(transaction(producer, number), commit, marker)
        })
    }

    fn open_transactions(&self, stream: QueueId) -> Pending<Vec<OpenTransaction>> {
        let open = |info: ProducerInfo| {
            let first = info.open_since.map(|offset| offset.0);
            info.open_transaction.or(first)?;
            let id = warren_message::Producer::number_of(&info.name)?.cast_signed();
            Some(OpenTransaction { producer: Producer { id, epoch: i16::try_from(info.epoch).ok()? }, first })
        };
        self.request(stream, move |stream| async move {
            Ok(stream.producers().await?.into_iter().filter_map(open).collect())
        })
    }
}
