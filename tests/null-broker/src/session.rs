//! One connection with one channel, which either publishes or consumes.

use std::error::Error;
use std::rc::Rc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use warren_amqp::{
    ContentHeader, Delivery, Frame, FrameReader, Method, OutBuffer, Payload, ShortStr, basic, channel, confirm,
    connection, queue,
};

use crate::queues::{Message, Queue, Queues};

const CHANNEL: u16 = 1;
const FRAME_MAX: u32 = 128 * 1024;

/// Serves a client until it disconnects, with at most one write for each read or wake-up.
pub(crate) async fn serve(mut socket: TcpStream, queues: Rc<Queues>) -> Result<(), Box<dyn Error>> {
    socket.set_nodelay(true)?;
    let mut reader = FrameReader::new(FRAME_MAX);
    while reader.protocol_header()?.is_none() {
        if socket.read_buf(reader.buffer()).await? == 0 {
            return Ok(());
        }
    }
    let mut session = Session { queues, ..Session::default() };
    session.out.arguments(0, &connection::Start::default());
    loop {
        let confirmed = session.published;
        while let Some(frame) = reader.next_frame()? {
            session.on_frame(frame)?;
        }
        if session.published > confirmed {
            session.out.ack(CHANNEL, session.published, true);
        }
        session.deliver();
        socket.write_all_buf(&mut session.out).await?;
        session.target.wait_for_space().await;
        tokio::select! {
            biased;
            read = socket.read_buf(reader.buffer()) => if read? == 0 { return Ok(()) },
            () = session.source.wait_for_message(), if session.credit > 0 => {}
        }
    }
}

#[derive(Default)]
struct Session {
    queues: Rc<Queues>,
    out: OutBuffer,
    /// The queue of the last publish.
    target: Rc<Queue>,
    header: Option<ContentHeader>,
    published: u64,
    /// The consumer's queue. Until `basic.consume`, it is an empty one.
    source: Rc<Queue>,
    /// The number of further deliveries that the prefetch allows.
    credit: usize,
    delivered: u64,
    /// The last acknowledged tag. Acknowledgements must be in order.
    acknowledged: u64,
}

impl Session {
    fn on_frame(&mut self, frame: Frame) -> Result<(), Box<dyn Error>> {
        match frame.payload {
            Payload::Method(method) => self.on_method(method)?,
            Payload::Header(header) => self.header = Some(header),
            Payload::Body(body) => {
                let header = self.header.take().filter(|header| header.body_size == body.len() as u64);
                let properties = header.ok_or("a body must follow its header in one frame")?.properties;
                self.target.push(Message { properties, body });
                self.published += 1;
            }
            Payload::Heartbeat => self.out.heartbeat(),
        }
        Ok(())
    }

    fn on_method(&mut self, method: Method) -> Result<(), Box<dyn Error>> {
        let out = &mut self.out;
        match method {
            Method::BasicPublish(publish) if publish.exchange.is_empty() => {
                if publish.routing_key != self.target.name {
                    self.target = self.queues.get(&publish.routing_key);
                }
            }
            Method::BasicAck(ack) if (self.acknowledged..=self.delivered).contains(&ack.delivery_tag) => {
                self.credit += usize::try_from(ack.delivery_tag - self.acknowledged)?;
                self.acknowledged = ack.delivery_tag;
            }
            Method::BasicQos(qos) if qos.prefetch_count > 0 => {
                self.credit = qos.prefetch_count.into();
                out.arguments(CHANNEL, &basic::QosOk);
            }
            Method::BasicConsume(consume) if self.credit > 0 && !consume.no_ack => {
                self.source = self.queues.get(&consume.queue);
                out.arguments(CHANNEL, &basic::ConsumeOk::default());
            }
            Method::QueueDeclare(declare) => {
                out.arguments(CHANNEL, &queue::DeclareOk { queue: declare.queue, ..Default::default() });
            }
            Method::QueuePurge(purge) => {
                self.queues.get(&purge.queue).take(usize::MAX, drop);
                out.arguments(CHANNEL, &queue::PurgeOk::default());
            }
            Method::QueueDelete(delete) => {
                self.queues.delete(&delete.queue);
                out.arguments(CHANNEL, &queue::DeleteOk::default());
            }
            Method::ConnectionStartOk(_) => {
                out.arguments(0, &connection::Tune { channel_max: CHANNEL, frame_max: FRAME_MAX, heartbeat: 0 });
            }
            Method::ConnectionTuneOk(_) => {}
            Method::ConnectionOpen(_) => out.arguments(0, &connection::OpenOk::default()),
            Method::ChannelOpen(_) => out.arguments(CHANNEL, &channel::OpenOk::default()),
            Method::ConfirmSelect(_) => out.arguments(CHANNEL, &confirm::SelectOk),
            Method::ConnectionClose(_) => {
                self.credit = 0;
                out.arguments(0, &connection::CloseOk);
            }
            other => return Err(format!("not supported: {other:?}").into()),
        }
        Ok(())
    }

    fn deliver(&mut self) {
        let empty = ShortStr::default();
        self.source.take(self.credit, |message| {
            self.credit -= 1;
            self.delivered += 1;
            let delivery = Delivery {
                consumer_tag: &empty,
                delivery_tag: self.delivered,
                redelivered: false,
                exchange: &empty,
                routing_key: &self.source.name,
            };
            self.out.deliver(CHANNEL, &delivery, &message.properties, &message.body, FRAME_MAX);
        });
    }
}
