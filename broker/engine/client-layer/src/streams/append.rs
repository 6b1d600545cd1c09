//! Appends messages and transaction markers to a stream.

use tokio::sync::oneshot;
use warren_broker::monitoring::counters::Counters;
use warren_broker::operations::OperationError;
use warren_catalog::Capability;
use warren_message::{Envelope, Message, Part, Producer, Transactional};
use warren_queue_messages::{NamedAnswer, NamedRequest};
use warren_replication::producers::Verdict;

use super::port::Appended;
use super::{Bounds, Import, Offset, Stream, StreamError, TransactionId, Verb};

/// The longest name of a producer, in bytes.
const MAX_NAME: usize = 512;

/// An append that is under way.
struct Appending {
    appended: oneshot::Receiver<Appended>,
    messages: u64,
    /// The question that explains the result, if a single message has a named producer.
    judge: Option<NamedRequest>,
}

impl Stream {
    /// Appends messages in order. The result is the offset of the first message, which for a repeated message of a named
    /// producer is the original one. It is `None` if that offset is no longer known, or if a message without a producer
    /// was resent after a failover. Dropping the future does not cancel the append.
    ///
    /// # Errors
    /// A message was refused; others may have been appended. Only an append of one message or batch gets the precise
    /// reason for its producer's refusal.
    pub fn append(&self, messages: Vec<Message>) -> impl Future<Output = Result<Option<Offset>, StreamError>> + use<> {
        let stream = self.clone();
        let started = self.start_append(messages);
        async move {
            let Some(appending) = started? else { return Ok(None) };
            let messages = appending.messages;
            let result = stream.finish_append(appending).await;
            let confirmed = if result.is_ok() { messages } else { 0 };
            stream.0.streams.count(Counters { confirmed, nacked: messages - confirmed, ..Counters::default() });
            result
        }
    }

    /// Begins a transaction, so that the stream accepts its messages. Repeating the call has no effect.
    ///
    /// # Errors
    /// The epoch is outdated or the transaction has ended (`Fenced`), or an earlier one is still open (`Conflict`).
    pub fn begin_transaction(&self, which: TransactionId) -> impl Future<Output = Result<(), StreamError>> + use<> {
        self.ask(Verb::Write, NamedRequest::Begin(which), |answer| match answer {
            NamedAnswer::Verdict(Verdict::New | Verdict::Repeated(_)) => Ok(()),
            NamedAnswer::Verdict(Verdict::Fenced) => Err(StreamError::Fenced),
            _ => Err(StreamError::Conflict),
        })
    }

    /// Commits or aborts the producer's open transaction by appending `marker`, and raises the producer's epoch.
    /// Nothing happens if a transaction with this or a higher number has ended.
    ///
    /// # Errors
    /// The producer has a higher epoch (`Fenced`).
    pub fn end_transaction(
        &self,
        which: TransactionId,
        commit: bool,
        marker: Message,
    ) -> impl Future<Output = Result<(), StreamError>> + use<> {
        let TransactionId { producer, epoch, number } = which;
        let mut envelope = marker.envelope.decode().unwrap_or_default();
        envelope.transaction =
            Some(Transactional { producer, epoch, part: if commit { Part::Commit } else { Part::Abort } });
        envelope.annotations.sender.producer = Some(Producer::numbered(producer, epoch, number));
        let appended = self.append(vec![Message { envelope: envelope.encode(), ..marker }]);
        async move { appended.await.map(drop) }
    }

    /// Appends a part of another system's log at its original offsets, and returns the new bounds. Nothing changes unless
    /// the import is valid and the stream ends at the expected offset. It needs the permissions `Write` and `Configure`,
    /// because it also removes messages.
    ///
    /// # Errors
    /// The stream has messages that were not imported from this source (`Conflict`), or a size limit is exceeded.
    pub async fn import(&self, import: Import) -> Result<Bounds, StreamError> {
        self.check(Verb::Configure)?;
        let clients = &self.0.streams.0.clients;
        if !clients.broker.catalog().supports(Capability::StreamImports) {
            return Err(StreamError::Unsupported);
        }
        let too_large = |error: OperationError| StreamError::TooLarge(error.to_string());
        OperationError::check_size("source name", import.source.len() as u64, MAX_NAME as u64).map_err(too_large)?;
        let mut span = 0;
        let mut bytes = 0;
        for (_, message) in &import.messages {
            let max_size = clients.settings.max_message_size;
            OperationError::check_size("message", message.body.len() as u64, max_size).map_err(too_large)?;
            span += message.span();
            bytes += message.weight();
        }
        self.0.streams.account().charge(span, bytes);
        let bounds = self.ask(Verb::Write, NamedRequest::Import(Box::new(import)), |answer| match answer {
            NamedAnswer::Bounds(bounds) => Ok(bounds),
            _ => Err(StreamError::Conflict),
        });
        let bounds = bounds.await?;
        let counters = Counters { published: span, to_confirm: span, routed: span, ..Counters::default() };
        self.0.streams.count(Counters { confirmed: span, ..counters });
        Ok(bounds)
    }

    fn start_append(&self, messages: Vec<Message>) -> Result<Option<Appending>, StreamError> {
        self.check(Verb::Write)?;
        let Some(first) = messages.first() else { return Ok(None) };
        let max_size = self.0.streams.0.clients.settings.max_message_size;
        let too_large = |error: OperationError| StreamError::TooLarge(error.to_string());
        let mut span = 0;
        for message in &messages {
            OperationError::check_size("message", message.body.len() as u64, max_size).map_err(too_large)?;
            span += message.span();
        }
        OperationError::check_size("batch", span, Envelope::MAX_BATCH.into()).map_err(too_large)?;
        let producer = first.envelope.clone().take_sender().and_then(|sender| sender.producer);
        let name = producer.as_ref().map_or(0, |producer| producer.name.len());
        OperationError::check_size("producer name", name as u64, MAX_NAME as u64).map_err(too_large)?;
        let part = first.envelope.transaction().map(|transaction| transaction.part);
        // The verdict on the last of several sequence numbers does not cover the others.
        let producer = producer.filter(|_| messages.len() == 1 && !first.has_sequences());
        let judge = producer.map(|producer| NamedRequest::Judge { producer, span: span as u32, part });
        self.0.streams.count(Counters { published: span, to_confirm: span, routed: span, ..Counters::default() });
        self.0.streams.account().charge(span, messages.iter().map(Message::weight).sum());
        Ok(Some(Appending { appended: self.port().append(self.0.id, messages), messages: span, judge }))
    }

    async fn finish_append(&self, appending: Appending) -> Result<Option<Offset>, StreamError> {
        let Appended { offset, is_refused } = appending.appended.await.map_err(|_| StreamError::Unavailable)?;
        if !is_refused {
            return Ok(offset);
        }
        // A refusal has no reason, and may be a timeout. The producer's committed state tells the cases apart.
        let Some(judge) = appending.judge else {
            let exists = self.0.streams.0.clients.broker.catalog().queue(self.0.id).is_some();
            return Err(if exists { StreamError::Unavailable } else { self.not_found() });
        };
        let explain = |answer| match answer {
            NamedAnswer::Verdict(Verdict::Repeated(offset)) => Ok(offset),
            NamedAnswer::Verdict(Verdict::Fenced) => Err(StreamError::Fenced),
            NamedAnswer::Verdict(Verdict::OutOfOrder) => Err(StreamError::OutOfOrder),
            NamedAnswer::Verdict(Verdict::NoTransaction) => Err(StreamError::NoTransaction),
            _ => Err(StreamError::Unavailable),
        };
        self.ask(Verb::Write, judge, explain).await
    }
}
