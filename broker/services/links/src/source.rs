//! The consuming end of a link in AMQP 0-9-1.

use warren_amqp::{FieldTable, Method, Properties, PropertiesBuilder, ShortStr, Value, basic, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError, Connection, Content, Event, Uri};
use warren_broker::sites::supports_links;
use warren_convert::stored;

use super::connector::Connector;
use super::endpoints;
use super::ends::{Closing, Delivery, Source};
use super::error::LinkError;
use super::headers::with;
use super::plan::{AckMode, Extent, Kind, LinkPlan, STREAM_OFFSET};

/// The largest message body that a link accepts, in bytes.
const MAX_BODY: u64 = 512 << 20;
/// Replaces an unlimited prefetch, which streams refuse.
const STREAM_PREFETCH: u16 = 1000;

/// The consuming end, connected.
#[derive(Debug)]
pub(super) struct Consumer {
    client: Client,
    /// The queue that is consumed.
    queue: ShortStr,
    tag: ShortStr,
    arguments: FieldTable,
    no_ack: bool,
    exclusive: bool,
    /// Whether the source is a stream that is read from an offset.
    is_stream: bool,
    /// Whether the broker delivers messages in their stored form.
    is_stored: bool,
    ready: u64,
    /// Whether a request for the queue's length is unanswered.
    is_length_requested: bool,
    consuming: bool,
}

impl Consumer {
    /// Connects, and declares what is missing.
    pub(super) async fn open(
        plan: &LinkPlan,
        connector: &Connector,
        uri: &Uri,
        begin: Option<Value>,
    ) -> Result<Self, LinkError> {
        let name = plan.key.to_string();
        if let Some(site) = &plan.source.site {
            site.check(connector, uri, plan).await?;
        }
        let (mut client, declared) =
            endpoints::open_source(connector, uri, &name, &plan.source.from).await.map_err(LinkError::source)?;
        client.accept_frames_up_to(MAX_BODY as u32);
        client.set_max_body_size(MAX_BODY);
        let is_stored = plan.source.site.is_some() && supports_links(client.server_properties());
        let is_stream = begin.is_some() || plan.source.consumer.get(STREAM_OFFSET).is_some();
        let mut source = Self {
            client,
            queue: declared.queue,
            tag: match &plan.source.tag {
                Some(tag) => ShortStr::truncated(tag),
                None => ShortStr::truncated(&format!("link-{}", plan.key.name)),
            },
            arguments: match begin {
                Some(begin) => with(&plan.source.consumer, STREAM_OFFSET, begin),
                None if is_stored => with(&plan.source.consumer, stored::HEADER, true.into()),
                None => plan.source.consumer.clone(),
            },
            is_stored,
            is_stream,
            // Without acknowledgements there is no prefetch limit, and a link that stops after a
            // number of messages would get more than that. Streams require acknowledgements.
            no_ack: plan.ack == AckMode::NoAck && plan.extent == Extent::Forever && !is_stream,
            exclusive: plan.key.kind == Kind::Site,
            ready: declared.message_count.into(),
            is_length_requested: false,
            consuming: false,
        };
        if !source.no_ack {
            let prefetch_count =
                if is_stream && plan.source.prefetch == 0 { STREAM_PREFETCH } else { plan.source.prefetch };
            let qos = basic::Qos { prefetch_count, ..Default::default() };
            let Method::BasicQosOk(_) = source.client.call(CHANNEL, &qos).await.map_err(LinkError::source)? else {
                return Err(LinkError::source(source.client.unexpected("reply to basic.qos")));
            };
        }
        Ok(source)
    }

    /// Starts consuming, and waits until the broker has accepted the consumer.
    pub(super) async fn consume_now(&mut self) -> Result<(), ClientError> {
        let consume = basic::Consume { nowait: false, ..self.request() };
        let Method::BasicConsumeOk(_) = self.client.call(CHANNEL, &consume).await? else {
            return Err(self.client.unexpected("reply to basic.consume"));
        };
        self.consuming = true;
        Ok(())
    }

    fn request(&self) -> basic::Consume {
        basic::Consume {
            queue: self.queue.clone(),
            consumer_tag: self.tag.clone(),
            no_ack: self.no_ack,
            exclusive: self.exclusive,
            nowait: true,
            arguments: self.arguments.clone(),
            ..Default::default()
        }
    }

    fn delivery(&self, method: basic::Deliver, Content { properties, body }: Content) -> Delivery {
        let mut delivery = Delivery {
            tag: method.delivery_tag,
            redelivered: method.redelivered,
            exchange: method.exchange,
            routing_key: method.routing_key,
            is_amqp10: false,
            is_stored: self.is_stored,
            properties,
            body,
            spooled: None,
            offset: None,
            checksum: 0,
        };
        if self.is_stream {
            let headers = Properties::parse(&delivery.properties).ok().and_then(|properties| properties.headers());
            let offset = headers.and_then(|headers| headers.get(STREAM_OFFSET)?.as_i64());
            delivery.offset = offset.and_then(|offset| u64::try_from(offset).ok());
            delivery.checksum = checksum(&delivery);
        }
        delivery
    }
}

impl Source for Consumer {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn server_properties(&self) -> FieldTable {
        self.client.server_properties().clone()
    }

    fn ready(&self) -> Option<u64> {
        Some(self.ready)
    }

    fn begin(&self) -> Option<u64> {
        self.arguments.get(STREAM_OFFSET)?.as_i64().and_then(|offset| u64::try_from(offset).ok())
    }

    fn consume(&mut self, _limit: Option<u64>) {
        if std::mem::replace(&mut self.consuming, true) {
            return;
        }
        let consume = self.request();
        self.client.out.arguments(CHANNEL, &consume);
    }

    fn pause(&mut self) {
        if std::mem::replace(&mut self.consuming, false) {
            let cancel = basic::Cancel { consumer_tag: self.tag.clone(), nowait: true };
            self.client.out.arguments(CHANNEL, &cancel);
        }
    }

    fn is_consuming(&self) -> bool {
        self.consuming
    }

    fn renew(&mut self) {
        // A stream's new consumer would restart at its first offset.
        if !self.consuming || self.is_stream {
            return;
        }
        // An auto-delete queue must keep a consumer, whereas an exclusive consumer excludes its successor.
        if self.exclusive {
            self.pause();
            return self.consume(None);
        }
        let tag = self.tag.as_str().strip_prefix('+').map_or_else(|| format!("+{}", self.tag), str::to_owned);
        let consumer_tag = std::mem::replace(&mut self.tag, ShortStr::truncated(&tag));
        self.consuming = false;
        self.consume(None);
        self.client.out.arguments(CHANNEL, &basic::Cancel { consumer_tag, nowait: true });
    }

    fn request_length(&mut self) {
        if std::mem::replace(&mut self.is_length_requested, true) {
            return;
        }
        let declare = queue::Declare { queue: self.queue.clone(), passive: true, ..Default::default() };
        self.client.out.arguments(CHANNEL, &declare);
    }

    fn next(&mut self) -> Result<Option<Delivery>, LinkError> {
        while let Some(event) = self.client.next_event().map_err(LinkError::source)? {
            match event {
                Event::Delivery(method, content) => return Ok(Some(self.delivery(method, content))),
                Event::Method(Method::BasicCancel(_)) => return Err(LinkError::Cancelled),
                Event::Method(Method::QueueDeclareOk(ok)) => {
                    self.is_length_requested = false;
                    self.ready = ok.message_count.into();
                }
                Event::Method(Method::ConnectionBlocked(_) | Method::ConnectionUnblocked(_)) | Event::Return(..) => {}
                Event::Method(other) => tracing::debug!(?other, "ignoring an unexpected method from the link's source"),
            }
        }
        Ok(None)
    }

    fn incoming(&self) -> usize {
        self.client.incoming() as usize
    }

    fn acknowledge(&mut self, tag: u64, multiple: bool) {
        if !self.no_ack {
            self.client.out.ack(CHANNEL, tag, multiple);
        }
    }

    fn requeue(&mut self, tag: u64) {
        if !self.no_ack {
            self.client.out.nack(CHANNEL, tag, false, true);
        }
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.client.close())
    }
}

/// Identifies a message of a stream. Headers that begin with `x-` are left out, because brokers add some per delivery.
fn checksum(delivery: &Delivery) -> u32 {
    let builder = Properties::parse(&delivery.properties).map(|parsed| parsed.to_builder()).unwrap_or_default();
    let own = builder.headers.iter().flat_map(|all| all.iter().filter(|(name, _)| !name.starts_with(b"x-")));
    let headers = Some(own.collect());
    let properties = PropertiesBuilder { headers, ..builder }.encode();
    warren_buffer::crc32c(&delivery.body) ^ warren_buffer::crc32c(&properties).rotate_left(1)
}
