//! A stream's positions, producers and bounds. Each operation reflects all earlier ones, and costs a commit. Lookups
//! reflect only confirmed appends, start when they are polled, and normally leave nothing in the log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use warren_catalog::{Capability, Resource};
use warren_queue_messages::{NamedAnswer, NamedRequest};
use warren_shard::step::{Local, ToChannel};

use super::{Author, Bounds, Expected, Offset, ProducerInfo, Role, StoredPosition, Stream, StreamError, Streams, Verb};

fn positions(answer: NamedAnswer) -> Result<Vec<(Bytes, StoredPosition)>, StreamError> {
    if let NamedAnswer::Positions(positions) = answer { Ok(positions) } else { Err(StreamError::Unsupported) }
}

fn producers(answer: NamedAnswer) -> Result<Vec<ProducerInfo>, StreamError> {
    if let NamedAnswer::Producers(producers) = answer { Ok(producers) } else { Err(StreamError::Unsupported) }
}

fn bounds(answer: NamedAnswer) -> Result<Bounds, StreamError> {
    if let NamedAnswer::Bounds(bounds) = answer { Ok(bounds) } else { Err(StreamError::Unsupported) }
}

impl Streams {
    /// The user as the author of the position with this name. As for the ID of a Kafka group, the user's permissions
    /// match the name like that of a queue. Returns `None` if an LDAP or HTTP backend has to be asked first.
    #[must_use]
    pub fn known_author(&self, verb: Verb, position: &str) -> Option<Author> {
        match self.check(verb, &Resource::queue(&self.0.vhost, position)) {
            Err((_, true)) => None,
            checked => Some(self.author_if(checked.is_ok())),
        }
    }

    /// Like [`Self::known_author`], but waits for a backend.
    pub async fn author(&self, verb: Verb, position: &str) -> Author {
        self.author_if(self.authorize(verb, &Resource::queue(&self.0.vhost, position)).await.is_ok())
    }

    fn author_if(&self, is_permitted: bool) -> Author {
        let role = if is_permitted { Role::Permitted } else { Role::Reader };
        self.0.access.as_ref().map(|access| Author::named(&access.read().user, role)).unwrap_or_default()
    }
}

#[allow(clippy::missing_errors_doc, reason = "the variants of StreamError describe them")]
impl Stream {
    /// Sends a request for which the user needs this permission, and converts its answer.
    pub(super) fn ask<T, F: FnOnce(NamedAnswer) -> Result<T, StreamError>>(
        &self,
        verb: Verb,
        named: NamedRequest,
        convert: F,
    ) -> impl Future<Output = Result<T, StreamError>> + use<T, F> {
        let make = |connection, channel, request| Local::Named { connection, channel, request, named: Box::new(named) };
        let stream = self.clone();
        let request = self.check(verb).map(|()| self.port().ask(self.0.id, Duration::ZERO, make));
        async move {
            match request?.answer().await {
                Some(ToChannel::Named { answer: NamedAnswer::Unsupported, .. }) => Err(StreamError::Unsupported),
                Some(ToChannel::Named { answer: NamedAnswer::LimitReached, .. }) => Err(StreamError::LimitReached),
                Some(ToChannel::Named { answer: NamedAnswer::Protected, .. }) => {
                    Err(StreamError::AccessRefused(format!(
                        "the offset in {} belongs to a Kafka group, and the user lacks the permission for its ID",
                        stream.0.resource
                    )))
                }
                Some(ToChannel::Named { answer, .. }) => convert(answer),
                Some(_) => Err(stream.not_found()),
                None => Err(StreamError::Unavailable),
            }
        }
    }

    /// Looks up state, if possible without a commit. Once this node's catalog is up to date, the request reaches a
    /// leader that had no successor when the call began, and that therefore knows every write that was confirmed by then.
    fn look_up<T, F: FnOnce(NamedAnswer) -> Result<T, StreamError>>(
        &self,
        verb: Verb,
        query: NamedRequest,
        convert: F,
    ) -> impl Future<Output = Result<T, StreamError>> + use<T, F> {
        let stream = self.clone();
        async move {
            let is_current =
                stream.supports(Capability::GroupPositions) && stream.0.streams.0.clients.broker.try_catch_up().await;
            let query = if is_current { NamedRequest::Unlogged(Box::new(query)) } else { query };
            stream.ask(verb, query, convert).await
        }
    }

    /// The stream's first, stable and next offsets.
    pub fn bounds(&self) -> impl Future<Output = Result<Bounds, StreamError>> + use<> {
        self.ask(self.0.verb, NamedRequest::Bounds, bounds)
    }

    /// Like [`Self::bounds`], as a lookup. Use it for requests that clients repeat while the stream is idle.
    pub fn look_up_bounds(&self) -> impl Future<Output = Result<Bounds, StreamError>> + use<> {
        self.look_up(self.0.verb, NamedRequest::Bounds, bounds)
    }

    /// Removes the messages before an offset, which must not be beyond the end. Returns the new bounds.
    pub fn truncate(&self, before: Offset) -> impl Future<Output = Result<Bounds, StreamError>> + use<> {
        self.ask(Verb::Configure, NamedRequest::Truncate(before), move |answer| {
            bounds(answer).and_then(|it| if it.first >= before { Ok(it) } else { Err(StreamError::OutOfRange(it)) })
        })
    }

    /// The position with this name. Kafka's groups see the same one, unless their coordinator is unavailable.
    pub fn position(&self, name: Bytes) -> impl Future<Output = Result<Option<StoredPosition>, StreamError>> + use<> {
        let stream = self.clone();
        let read = |stream: &Self, name| {
            stream.look_up(Verb::Read, NamedRequest::Position(name), |answer| {
                Ok(positions(answer)?.pop().map(|(_, it)| it))
            })
        };
        let first = read(self, name.clone());
        async move {
            let found = first.await?;
            let clients = &stream.0.streams.0.clients;
            if clients.indexed_vhost(stream.0.id).is_none() {
                return Ok(found);
            }
            // The index may have a commit that the stream missed while it had no leader.
            clients.index_positions(stream.0.id, Some(&name)).await;
            read(&stream, name).await
        }
    }

    /// The positions whose names begin with `prefix`, by ascending name.
    pub fn positions(
        &self,
        prefix: Bytes,
    ) -> impl Future<Output = Result<Vec<(Bytes, StoredPosition)>, StreamError>> + use<> {
        self.look_up(Verb::Read, NamedRequest::Positions(prefix), positions)
    }

    /// Like [`Self::position`], but ignores a position that a mere reader of the stream has stored.
    pub fn group_position(
        &self,
        name: Bytes,
    ) -> impl Future<Output = Result<Option<StoredPosition>, StreamError>> + use<> {
        let request = if self.supports(Capability::GroupPositions) {
            NamedRequest::GroupPosition(name)
        } else {
            NamedRequest::Position(name)
        };
        self.look_up(Verb::Read, request, |answer| Ok(positions(answer)?.pop().map(|(_, it)| it)))
    }

    /// The number of positions, and the bytes of their metadata. Requires storage format 4.
    pub fn position_totals(&self) -> Option<impl Future<Output = Result<(u64, u64), StreamError>> + use<>> {
        let totals = |answer| match answer {
            NamedAnswer::PositionTotals { count, bytes } => Ok((count, bytes)),
            _ => Err(StreamError::Unsupported),
        };
        self.supports(Capability::GroupPositions)
            .then(|| self.look_up(Verb::Read, NamedRequest::PositionTotals, totals))
    }

    /// Whether all nodes have this capability.
    #[must_use]
    pub fn supports(&self, capability: Capability) -> bool {
        self.0.streams.0.clients.broker.catalog().supports(capability)
    }

    /// Stores the next offset to read under a name, also for Kafka's groups. Dropping the future may cancel the request.
    pub fn store_position(
        &self,
        (name, author): (Bytes, Author),
        offset: Offset,
    ) -> impl Future<Output = Result<(), StreamError>> + use<> {
        self.overwrite_position((name, author), Some((offset, Bytes::new())))
    }

    /// Removes a position, if there is one.
    pub fn delete_position(&self, by: (Bytes, Author)) -> impl Future<Output = Result<(), StreamError>> + use<> {
        self.overwrite_position(by, None)
    }

    fn overwrite_position(
        &self,
        (name, author): (Bytes, Author),
        position: Option<(Offset, Bytes)>,
    ) -> impl Future<Output = Result<(), StreamError>> + use<> {
        let clients = Arc::clone(&self.0.streams.0.clients);
        let id = self.0.id;
        let is_indexed = clients.indexed_vhost(id).is_some();
        let written = self.update_position((name.clone(), author), Expected::Any, position);
        let indexed = async move {
            let written = written.await;
            let may_have_changed = matches!(written, Ok(()) | Err(StreamError::Unavailable));
            let is_visible = may_have_changed && clients.index_positions(id, Some(&name)).await;
            written.and(if is_visible { Ok(()) } else { Err(StreamError::Unavailable) })
        };
        // Callers await their writes one by one, or not at all. As tasks, the updates of the index overlap and complete.
        let running = if is_indexed { Ok(tokio::spawn(warren_tasks::inherited(indexed))) } else { Err(indexed) };
        async move {
            match running {
                Ok(task) => task.await.unwrap_or(Err(StreamError::Unavailable)),
                Err(inline) => inline.await,
            }
        }
    }

    /// Checks that the author may change a position, without changing it.
    pub fn check_position(&self, by: (Bytes, Author)) -> impl Future<Output = Result<(), StreamError>> + use<> {
        // The leader checks the author before the condition, and the write is harmless if that holds.
        let checked =
            self.update_position(by, Expected::Offset(Offset(u64::MAX)), Some((Offset(u64::MAX), Bytes::new())));
        async { checked.await.or_else(|error| if error == StreamError::Conflict { Ok(()) } else { Err(error) }) }
    }

    /// Replaces or removes a position if it is as expected. A request that is repeated after a failover may conflict with
    /// its own first attempt. The index of Kafka's groups is not updated.
    pub fn update_position(
        &self,
        (name, author): (Bytes, Author),
        expected: Expected,
        position: Option<(Offset, Bytes)>,
    ) -> impl Future<Output = Result<(), StreamError>> + use<> {
        let request = match self.supports(Capability::GroupPositions) {
            true => NamedRequest::StorePositionAs { name, expected, position, author },
            false => NamedRequest::StorePosition { name, expected, position },
        };
        self.ask(
            Verb::Read,
            request,
            |answer| {
                if answer == NamedAnswer::Stored { Ok(()) } else { Err(StreamError::Conflict) }
            },
        )
    }

    /// The producer with this name, if the stream remembers it.
    pub fn producer(&self, name: Bytes) -> impl Future<Output = Result<Option<ProducerInfo>, StreamError>> + use<> {
        self.ask(self.0.verb, NamedRequest::Producers(Some(name)), |answer| Ok(producers(answer)?.pop()))
    }

    /// All producers that the stream remembers.
    pub fn producers(&self) -> impl Future<Output = Result<Vec<ProducerInfo>, StreamError>> + use<> {
        self.look_up(self.0.verb, NamedRequest::Producers(None), producers)
    }
}
