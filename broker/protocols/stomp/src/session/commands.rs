//! Translates frames into steps. A frame is checked completely before its first step is added.

use warren_broker::arguments::from_wire;
use warren_catalog::Bind;
use warren_client_layer::channel::{Consume, Disposition};
use warren_convert::stomp::number;
use warren_stomp::{Command, Destination, Frame};

use super::Session;
use super::steps::Step;
use super::transactions::Action;
use crate::fault::Fault;
use crate::headers;
use crate::subscriptions::{AckMode, consumer_tag};

impl Session {
    /// Adds the steps of the current frame.
    #[inline]
    pub(super) fn translate(&mut self) -> Result<(), Fault> {
        let Some(frame) = self.current.take() else { return Ok(()) };
        let result = self.on_frame(&frame);
        self.current = Some(frame);
        result
    }

    fn on_frame(&mut self, frame: &Frame) -> Result<(), Fault> {
        match frame.command {
            Command::Send => return self.on_send(frame),
            Command::Ack | Command::Nack => return self.on_acknowledgement(frame),
            Command::Subscribe => self.subscribe(frame)?,
            Command::Unsubscribe => self.unsubscribe(frame)?,
            Command::Begin => self.transactions.begin(frame)?,
            Command::Commit => self.commit(frame)?,
            Command::Abort => drop(self.transactions.end(frame)?),
            Command::Disconnect => {
                self.disconnect = Some(frame.header("receipt").map(<[u8]>::to_vec));
                return Ok(());
            }
            Command::Connect | Command::Stomp => return Err(Fault::new("Illegal command", "already connected")),
            Command::Connected | Command::Message | Command::Receipt | Command::Error | Command::Unknown => {
                return Err(Fault::new("Bad command", "the frame does not begin with a client's command"));
            }
        }
        self.state.steps.push_back(Step::Receipt);
        Ok(())
    }

    fn on_acknowledgement(&mut self, frame: &Frame) -> Result<(), Fault> {
        let id = self.state.subscriptions.identify(frame)?;
        let disposition = match frame.command {
            Command::Ack => Disposition::Ack,
            _ if headers::flag(frame, "requeue")?.unwrap_or(self.state.server.config.nack_requeue) => {
                Disposition::Requeue
            }
            _ => Disposition::Reject,
        };
        if frame.header("transaction").is_some() {
            return self.add_to_transaction(frame, Action::Settle(id, disposition));
        }
        self.state.steps.push_back(Step::Settle(id, disposition));
        self.state.steps.extend(frame.header("receipt").map(|_| Step::Receipt));
        Ok(())
    }

    fn subscribe(&mut self, frame: &Frame) -> Result<(), Fault> {
        let (id, address) = (frame.header("id"), headers::destination(frame)?);
        let (destination, tag) = (Destination::parse(address)?, consumer_tag(id, Some(address))?);
        let (mode, arguments) = (AckMode::of(frame)?, headers::consumer_arguments(frame, &destination)?);
        let prefetch = frame.header("prefetch-count").map_or(Ok(0), |count| number(b"prefetch-count", count))?;
        let bound = |exchange: &str, key: &str| {
            let declare = headers::subscription_queue(frame, &destination, key)?;
            let ctx = &self.connection.context;
            let bind = Bind::queue(&ctx.info().vhost, exchange, &declare.name, key, ctx.owner());
            Ok::<_, Fault>((declare.name.clone(), Some(declare), Some(bind)))
        };
        let (queue, declare, bind) = match &destination {
            Destination::Queue(name) => (name.clone(), Some(headers::shared_queue(frame, name)?), None),
            Destination::ExistingQueue(name) => (name.clone(), None, None),
            Destination::Topic(key) => bound(&self.state.server.config.topic_exchange, key)?,
            Destination::Exchange(exchange, key) => bound(exchange, key)?,
        };
        self.state.subscriptions.add(&tag, id, mode)?.owns_queue = bind.is_some();
        let (no_ack, declare) = (mode == AckMode::Auto, declare.map(Box::new));
        if let Some(declare) = declare.clone() {
            self.state.steps.push_back(Step::CheckNewConsumer(queue.clone(), bind.clone().map(Box::new)));
            self.state.steps.push_back(Step::CheckArguments {
                declare,
                arguments: from_wire(&arguments),
                no_ack,
                prefetch,
            });
        }
        let consume = Consume { queue, tag, no_ack, arguments, ..Consume::default() };
        self.state.steps.extend(declare.map(Step::Declare));
        self.state.steps.extend(bind.map(Box::new).map(Step::Bind));
        self.state.steps.push_back(Step::Consume(Box::new(consume), prefetch));
        Ok(())
    }

    fn unsubscribe(&mut self, frame: &Frame) -> Result<(), Fault> {
        let tag = consumer_tag(frame.header("id"), frame.header("destination"))?;
        let subscription = self.state.subscriptions.get(&tag);
        let subscription = subscription.ok_or_else(|| Fault::new("No subscription found", "the ID is not in use"))?;
        let is_deleted = subscription.owns_queue && headers::is_durable(frame)? == Some(true);
        let delete = is_deleted.then(|| Step::Delete(subscription.queue.clone()));
        self.state.steps.extend([Step::Cancel(tag.clone()), Step::Forget(tag)].into_iter().chain(delete));
        Ok(())
    }
}
