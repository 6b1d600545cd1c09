//! The consuming and the publishing end.

use bytes::BytesMut;
use warren_amqp::Value;
use warren_amqp_client::{Connection, Uri};
use warren_amqp10::messaging::DeliveryState;
use warren_amqp10_client::{Outcome, Receiver, Sender};

use super::{message, stream};
use crate::connector::Connector;
use crate::ends::{Answer, Closing, Delivery, MAX_UNSENT, Source, Target};
use crate::error::LinkError;
use crate::headers::Marks;
use crate::plan::{AckMode, LinkPlan};
use crate::run::WINDOW;

/// The size that is assumed for a message of several frames, in bytes.
const ASSUMED_SIZE: usize = 4 << 20;

/// Receives unsettled messages in every mode, so that those which a run does not take stay at the source.
pub(crate) struct Consumer {
    receiver: Receiver,
    prefetch: u32,
    is_consuming: bool,
    /// Where a stream is read from.
    begin: Option<Value>,
    /// Whether a stream that is read from its last chunk had no message.
    was_empty: bool,
}

impl Consumer {
    pub(crate) async fn open(
        plan: &LinkPlan,
        connector: &Connector,
        uri: &Uri,
        address: &str,
        begin: Option<Value>,
    ) -> Result<Self, LinkError> {
        let attach = async || {
            let session = connector.connect_amqp10(uri, &plan.key.to_string()).await?;
            Receiver::attach_filtered(session, address, false, begin.as_ref().map(stream::filter).unwrap_or_default())
                .await
        };
        // Brokers need not report a length in AMQP 1.0.
        let was_empty = begin.as_ref().and_then(Value::as_str) == Some("last")
            && !attach().await.map_err(LinkError::source)?.has_message().await.map_err(LinkError::source)?;
        let receiver = attach().await.map_err(LinkError::source)?;
        let prefetch = if plan.source.prefetch == 0 { WINDOW as u32 } else { plan.source.prefetch.into() };
        Ok(Self { receiver, prefetch, is_consuming: false, begin, was_empty })
    }
}

impl Source for Consumer {
    fn connection(&mut self) -> &mut dyn Connection {
        self.receiver.connection()
    }

    fn ready(&self) -> Option<u64> {
        if self.was_empty { Some(0) } else { self.receiver.available().map(u64::from) }
    }

    fn begin(&self) -> Option<u64> {
        self.begin.as_ref()?.as_i64().and_then(|offset| u64::try_from(offset).ok())
    }

    fn request_length(&mut self) {
        self.receiver.request_available();
    }

    fn consume(&mut self, limit: Option<u64>) {
        if !std::mem::replace(&mut self.is_consuming, true) {
            self.receiver.set_prefetch(self.prefetch, limit.unwrap_or(u64::MAX));
        }
    }

    fn pause(&mut self) {
        self.is_consuming = false;
        self.receiver.set_prefetch(0, 0);
    }

    fn is_consuming(&self) -> bool {
        self.is_consuming
    }

    fn renew(&mut self) {
        self.receiver.renew_window();
    }

    fn next(&mut self) -> Result<Option<Delivery>, LinkError> {
        let received = self.receiver.next_delivery().map_err(LinkError::source)?;
        Ok(received.map(|it| {
            let (offset, checksum) = self.begin.as_ref().and_then(|_| stream::identify(&it.message)).unzip();
            let checksum = checksum.unwrap_or(0);
            Delivery { tag: it.number, is_amqp10: true, body: it.message, offset, checksum, ..Delivery::default() }
        }))
    }

    fn incoming(&self) -> usize {
        self.receiver.incoming().map_or(0, |received| received.max(ASSUMED_SIZE))
    }

    fn acknowledge(&mut self, tag: u64, multiple: bool) {
        self.receiver.settle((if multiple { 0 } else { tag })..=tag, &DeliveryState::Accepted);
    }

    fn requeue(&mut self, tag: u64) {
        self.receiver.settle(tag..=tag, &DeliveryState::Released);
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.receiver.close())
    }
}

/// Treats every outcome other than `accepted` as a refusal, so that the run keeps the message and retries it.
pub(crate) struct Amqp10Target {
    sender: Sender,
    scratch: BytesMut,
    /// The last outcome, if it was a refusal.
    refusal: Option<DeliveryState>,
}

impl Amqp10Target {
    pub(crate) async fn open(
        plan: &LinkPlan,
        connector: &Connector,
        uri: &Uri,
        address: &str,
    ) -> Result<Self, LinkError> {
        let session = connector.connect_amqp10(uri, &plan.key.to_string()).await.map_err(LinkError::target)?;
        let sender =
            Sender::attach(session, address, plan.ack != AckMode::OnConfirm).await.map_err(LinkError::target)?;
        Ok(Self { sender, scratch: BytesMut::new(), refusal: None })
    }
}

/// The error conditions with which a broker rejects the message itself, as opposed to any message for now.
const PERMANENT: [&str; 6] = [
    "amqp:decode-error",
    "amqp:invalid-field",
    "amqp:not-allowed",
    "amqp:not-implemented",
    "amqp:precondition-failed",
    "amqp:link:message-size-exceeded",
];

impl Target for Amqp10Target {
    fn connection(&mut self) -> &mut dyn Connection {
        self.sender.connection()
    }

    fn prepare(&mut self, delivery: Delivery, marks: &Marks) -> Option<Delivery> {
        let Delivery { tag, offset, checksum, .. } = delivery;
        let sections = if delivery.is_amqp10 { delivery.body } else { message::from_091(delivery, &mut self.scratch) };
        let (properties, body) = message::marked(&sections, marks, &mut self.scratch);
        Some(Delivery { tag, offset, checksum, is_amqp10: true, properties, body, ..Delivery::default() })
    }

    fn has_room(&self) -> bool {
        self.sender.has_credit() && self.sender.unsent() < MAX_UNSENT
    }

    fn is_flushed(&self) -> bool {
        self.sender.unsent() == 0
    }

    fn blocked(&self, is_stalled: bool) -> Option<String> {
        Some(match &self.refusal {
            _ if !is_stalled => return None,
            _ if !self.sender.has_credit() => "the destination grants no credit".to_owned(),
            Some(DeliveryState::Rejected(it)) => format!("the destination rejects messages: {}", it.error.as_ref()?),
            Some(DeliveryState::Released) => "the destination releases messages; they may be unroutable".to_owned(),
            _ => return None,
        })
    }

    fn publish(&mut self, delivery: &Delivery) -> Result<(), LinkError> {
        // Sending only encodes, so it fails only for a message that is too large.
        self.sender
            .send(&delivery.properties, delivery.body.clone())
            .map_err(|error| LinkError::Rejected(error.to_string()))
    }

    fn next(&mut self) -> Result<Option<Answer>, LinkError> {
        let Some(Outcome { numbers, state }) = self.sender.next_outcome().map_err(LinkError::target)? else {
            return Ok(None);
        };
        if let DeliveryState::Rejected(rejected) = &state
            && let Some(error) = rejected.error.as_ref().map(ToString::to_string)
            && PERMANENT.iter().any(|condition| error.contains(condition))
        {
            return Err(LinkError::Rejected(error));
        }
        self.refusal = Some(state).filter(|state| *state != DeliveryState::Accepted);
        Ok(Some(Answer { sequences: numbers, taken: self.refusal.is_none() }))
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.sender.close())
    }
}
