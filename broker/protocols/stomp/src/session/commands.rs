//! Translates frames into steps. A frame is checked completely before its first step is added.

use warren_broker::catalog::arguments::from_wire;
use warren_catalog::Bind;
use warren_client_layer::channel::{Consume, Disposition};
use warren_client_layer::{ChannelError, MAX_SUBSCRIPTION_RESTARTS};
use warren_convert::stomp::number;
use warren_stomp::{Command, Destination, Frame};

use super::steps::Step;
use super::transactions::Action;
use super::{Session, destinations};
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
        if matches!(frame.command, Command::Subscribe | Command::Unsubscribe | Command::Nack) {
            headers::log_ignored(&mut self.connection.context, frame);
        }
        match frame.command {
            Command::Send => return self.on_send(frame),
            Command::Ack | Command::Nack => return self.on_acknowledgement(frame),
            Command::Subscribe => return self.subscribe(frame),
            Command::Unsubscribe => return self.unsubscribe(frame),
            Command::Commit => return self.commit(frame),
            Command::Begin => self.transactions.begin(frame)?,
            Command::Abort => drop(self.transactions.end(frame)?),
            Command::Disconnect => {
                self.disconnect = Some(frame.header("receipt").map(<[u8]>::to_vec));
                return Ok(());
            }
            Command::Connect | Command::Stomp => return Err(Fault::new("Illegal command", "already connected")),
            Command::Connected | Command::Message | Command::Receipt | Command::Error | Command::Unknown => {
                let command = String::from_utf8_lossy(frame.command_line());
                return Err(Fault::new("Bad command", format_args!("Could not interpret command \"{command}\"\n")));
            }
        }
        if let Some(id) = frame.header("receipt") {
            self.state.receipts.push(id, false);
        }
        Ok(())
    }

    fn on_acknowledgement(&mut self, frame: &Frame) -> Result<(), Fault> {
        let id = self.state.subscriptions.identify(frame)?;
        let disposition = match frame.command {
            Command::Ack => Disposition::Ack,
            _ if headers::flag(frame, "requeue").unwrap_or(self.state.server.config.nack_requeue) => {
                Disposition::Return
            }
            _ => Disposition::Reject,
        };
        if frame.header("transaction").is_some() {
            return self.add_to_transaction(frame, Action::Settle(id, disposition));
        }
        self.state.steps.extend(Step::receipt(frame));
        self.state.steps.push_back(Step::Settle(id, disposition));
        Ok(())
    }

    fn subscribe(&mut self, frame: &Frame) -> Result<(), Fault> {
        let ctx = &self.connection.context;
        let id = frame.header("id");
        let destination = destinations::parse(ctx, &headers::destination(frame)?)?;
        let tag = consumer_tag(id, frame.header("destination"))?;
        let mode = AckMode::of(frame)?;
        let arguments = headers::consumer_arguments(frame, &destination)?;
        let default = ctx.settings().default_prefetch;
        let prefetch = frame.header("prefetch-count").map_or(Ok(default), |count| number(b"prefetch-count", count))?;
        let bound = |exchange: &str, key: &str| {
            let declare = headers::subscription_queue(frame, &destination, key)?;
            let bind = Bind::queue(&ctx.info().vhost, exchange, &declare.name, key, ctx.owner());
            Ok::<_, Fault>((declare.name.clone(), Some(declare), Some(bind)))
        };
        let (queue, declare, bind) = match &destination {
            Destination::Queue(name) => (name.clone(), self.declarations.required(ctx, frame, name)?, None),
            Destination::ExistingQueue(name) => (name.clone(), None, None),
            Destination::Topic(key) => bound(&self.state.server.config.topic_exchange, key)?,
            Destination::Exchange(exchange, key) => bound(exchange, key)?,
        };
        self.state.subscriptions.add(&tag, id, mode)?.owns_queue = bind.is_some();
        self.state.steps.push_back(Step::AwaitConfirms);
        let no_ack = mode == AckMode::Auto;
        let declare = declare.map(Box::new);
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

    /// Starts the current `SUBSCRIBE` again if its queue has disappeared between two of its steps, as an auto-delete queue
    /// does when its last subscriber leaves. Returns whether it did.
    pub(super) fn restart_subscribe(&mut self, error: &ChannelError) -> bool {
        let frame = self.current.as_ref().filter(|frame| frame.command == Command::Subscribe);
        let tag = frame.and_then(|frame| consumer_tag(frame.header("id"), frame.header("destination")).ok());
        let Some(tag) = tag.filter(|_| error.is_missing_queue() && self.restarts < MAX_SUBSCRIPTION_RESTARTS) else {
            return false;
        };
        self.restarts += 1;
        self.state.subscriptions.remove(&tag);
        self.state.steps.retain(|step| matches!(step, Step::Forget(_)));
        self.state.steps.push_back(Step::Translate);
        true
    }

    fn unsubscribe(&mut self, frame: &Frame) -> Result<(), Fault> {
        let tag = consumer_tag(frame.header("id"), frame.header("destination"))?;
        let subscription = self.state.subscriptions.get(&tag);
        let subscription = subscription.ok_or_else(|| Fault::new("No subscription found", "the ID is not in use"))?;
        let is_deleted = subscription.owns_queue && headers::is_durable(frame) == Some(true);
        let delete = is_deleted.then(|| Step::Delete(subscription.queue.clone()));
        self.state.steps.extend([Step::AwaitConfirms, Step::Cancel(tag.clone()), Step::Forget(tag)]);
        self.state.steps.extend(delete.into_iter().chain(Step::receipt(frame)));
        Ok(())
    }
}
