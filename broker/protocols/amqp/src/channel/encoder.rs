//! Encodes the output of a channel as frames.

use bytes::Bytes;
use warren_amqp::{Arguments, Method, ReplyCode, ShortStr, basic, queue};
use warren_client_layer::channel::{Confirm, Delivery, Fetched, Reply, Sink};
use warren_message::Message;

use crate::fault::Fault;
use crate::output::Output;

const NO_ROUTE: ShortStr = ShortStr::from_static("NO_ROUTE");

/// The state of a channel that determines or records its replies.
#[derive(Debug)]
pub(super) struct Replies {
    channel: u16,
    /// The client wants no reply to the current method.
    pub(super) nowait: bool,
    /// The method that answers the current one if its operation has no result.
    done: Option<Box<Method>>,
    /// The last declared queue, which an empty queue name refers to.
    last_queue: String,
}

impl Replies {
    pub(super) fn new(channel: u16) -> Self {
        Self { channel, nowait: false, done: None, last_queue: String::new() }
    }

    /// Resolves a queue name from the client.
    pub(super) fn queue_name<'a>(&'a self, name: &'a ShortStr) -> Result<&'a str, Fault> {
        match (name.as_str(), self.last_queue.as_str()) {
            ("", "") => Err(Fault::not_found("no previously declared queue")),
            ("", last) => Ok(last),
            (name, _) => Ok(name),
        }
    }
}

/// The [`Sink`] of one channel.
pub(super) struct Encoder<'a> {
    pub(super) out: &'a mut Output,
    pub(super) replies: &'a mut Replies,
}

impl Encoder<'_> {
    /// Prepares for the reply to an operation that has no result.
    pub(super) fn when_done(&mut self, nowait: bool, ok: impl Into<Method>) -> &mut Self {
        self.replies.done = (!nowait).then(|| Box::new(ok.into()));
        self
    }

    pub(super) fn send(&mut self, method: &impl Arguments) {
        self.out.send(self.replies.channel, method);
    }

    fn send_unless_nowait(&mut self, method: &impl Arguments) {
        if !self.replies.nowait {
            self.send(method);
        }
    }

    fn send_content(&mut self, method: &impl Arguments, properties: &Bytes, body: &Bytes) {
        self.out.frames.content(self.replies.channel, method, properties, body, self.out.frame_max);
    }
}

impl Sink for Encoder<'_> {
    fn reply(&mut self, reply: Reply<'_>) {
        match reply {
            Reply::Done => {
                if let Some(ok) = self.replies.done.take() {
                    self.out.frames.method(self.replies.channel, &ok);
                }
            }
            Reply::Consuming(tag) => self.send_unless_nowait(&basic::ConsumeOk { consumer_tag: tag.clone() }),
            Reply::Fetched(None) => self.send(&basic::GetEmpty::default()),
            Reply::Fetched(Some(Fetched { tag, redelivered, message, remaining })) => {
                let (exchange, routing_key, properties, body) = parts(message);
                let message_count = saturated(remaining);
                let ok = basic::GetOk { delivery_tag: tag, redelivered, exchange, routing_key, message_count };
                self.send_content(&ok, &properties, &body);
            }
            Reply::QueueDeclared { name, messages, consumers } => {
                name.clone_into(&mut self.replies.last_queue);
                let queue = ShortStr::truncated(name);
                let message_count = saturated(messages);
                self.send_unless_nowait(&queue::DeclareOk { queue, message_count, consumer_count: consumers });
            }
            Reply::Purged(messages) => self.send_unless_nowait(&queue::PurgeOk { message_count: saturated(messages) }),
            Reply::QueueDeleted(messages) => {
                self.send_unless_nowait(&queue::DeleteOk { message_count: saturated(messages) });
            }
        }
    }

    #[inline]
    fn buffered_bytes(&self) -> Option<usize> {
        Some(self.out.frames.len())
    }

    #[inline]
    fn deliver(&mut self, delivery: Delivery<'_>) {
        let Delivery { consumer_tag, tag: delivery_tag, redelivered, message, .. } = delivery;
        let (exchange, routing_key, properties, body) = &parts(message);
        let method = warren_amqp::Delivery { consumer_tag, delivery_tag, redelivered, exchange, routing_key };
        self.out.frames.deliver(self.replies.channel, &method, properties, body, self.out.frame_max);
    }

    fn confirm(&mut self, confirm: Confirm) {
        match confirm {
            Confirm::Ack { tag, multiple } => self.out.frames.ack(self.replies.channel, tag, multiple),
            Confirm::Nack { tag } => self.out.frames.nack(self.replies.channel, tag, false, false),
        }
    }

    fn return_unroutable(&mut self, message: Message) {
        let (exchange, routing_key, properties, body) = parts(message);
        let method =
            basic::Return { reply_code: ReplyCode::NoRoute.code(), reply_text: NO_ROUTE, exchange, routing_key };
        self.send_content(&method, &properties, &body);
    }

    fn consumer_cancelled(&mut self, consumer_tag: ShortStr) {
        if self.out.notifies_cancel {
            self.send(&basic::Cancel { consumer_tag, nowait: true });
        }
    }
}

/// The exchange, routing key, properties and body of a message. Both names were short strings when it was published.
#[inline]
fn parts(message: Message) -> (ShortStr, ShortStr, Bytes, Bytes) {
    let short = |name: Bytes| ShortStr::try_from(name).unwrap_or_default();
    (short(message.exchange), short(message.routing_key), message.properties, message.body)
}

fn saturated(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
