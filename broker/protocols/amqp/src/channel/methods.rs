//! Maps the methods of a channel to operations of the client layer.

use warren_amqp::{Method, access, basic, channel, confirm, tx};
use warren_catalog::DeprecatedFeature;
use warren_client_layer::channel::{Consume, Disposition};

use super::Call;
use crate::fault::Fault;

impl Call<'_> {
    pub(super) fn method(&mut self, method: Method) -> Result<(), Fault> {
        let nacked = |requeue| if requeue { Disposition::Return } else { Disposition::Reject };
        let rejected = |requeue| if requeue { Disposition::Requeue } else { Disposition::Reject };
        match method {
            Method::BasicAck(ack) => self.settle(ack.delivery_tag, ack.multiple, Disposition::Ack)?,
            Method::BasicNack(nack) => self.settle(nack.delivery_tag, nack.multiple, nacked(nack.requeue))?,
            Method::BasicReject(reject) => self.settle(reject.delivery_tag, false, rejected(reject.requeue))?,
            Method::BasicRecover(recover) => self.recover(recover.requeue, false)?,
            Method::BasicRecoverAsync(recover) => self.recover(recover.requeue, true)?,
            Method::BasicQos(qos) => self.qos(&qos)?,
            Method::BasicConsume(consume) => self.consume(consume)?,
            Method::BasicCancel(basic::Cancel { consumer_tag, nowait }) => {
                let sink = self.sink.when_done(nowait, basic::CancelOk { consumer_tag: consumer_tag.clone() });
                self.inner.cancel(self.ctx, sink, &consumer_tag);
            }
            Method::BasicGet(get) => self.inner.get(self.ctx, self.sink.replies.queue_name(&get.queue)?, get.no_ack)?,
            Method::ExchangeDeclare(declare) => self.declare_exchange(&declare)?,
            Method::ExchangeDelete(delete) => self.delete_exchange(&delete)?,
            Method::ExchangeBind(bind) => self.bind_exchange(&bind)?,
            Method::ExchangeUnbind(unbind) => self.unbind_exchange(&unbind)?,
            Method::QueueDeclare(declare) => self.declare_queue(&declare)?,
            Method::QueueDelete(delete) => self.delete_queue(&delete)?,
            Method::QueueBind(bind) => self.bind_queue(&bind)?,
            Method::QueueUnbind(unbind) => self.unbind_queue(&unbind)?,
            Method::QueuePurge(purge) => {
                self.sink.replies.nowait = purge.nowait;
                self.inner.purge_queue(self.ctx, self.sink.replies.queue_name(&purge.queue)?)?;
            }
            Method::ConfirmSelect(select) => {
                self.inner.enable_confirms()?;
                if !select.nowait {
                    self.sink.send(&confirm::SelectOk);
                }
            }
            Method::TxSelect(_) => {
                self.inner.enable_transactions()?;
                self.sink.send(&tx::SelectOk);
            }
            Method::TxCommit(_) => self.inner.commit(self.ctx, self.sink.when_done(false, tx::CommitOk))?,
            Method::TxRollback(_) => {
                self.inner.roll_back()?;
                self.sink.send(&tx::RollbackOk);
            }
            Method::ChannelFlow(channel::Flow { active: true }) => self.sink.send(&channel::FlowOk { active: true }),
            Method::ChannelFlow(channel::Flow { active: false }) => return Err(Fault::not_implemented("active=false")),
            Method::AccessRequest(_) => self.sink.send(&access::RequestOk { ticket: 1 }),
            Method::ChannelOpen(_) => return Err(Fault::channel_error("second 'channel.open' seen")),
            _ => return Err(Fault::command_invalid("unimplemented method")),
        }
        Ok(())
    }

    fn settle(&mut self, tag: u64, multiple: bool, disposition: Disposition) -> Result<(), Fault> {
        Ok(self.inner.settle(self.ctx, &mut self.sink, tag, multiple, disposition)?)
    }

    fn recover(&mut self, requeue: bool, nowait: bool) -> Result<(), Fault> {
        if !requeue {
            return Err(Fault::not_implemented("requeue=false"));
        }
        Ok(self.inner.recover(self.ctx, self.sink.when_done(nowait, basic::RecoverOk))?)
    }

    fn qos(&mut self, qos: &basic::Qos) -> Result<(), Fault> {
        if qos.prefetch_size != 0 {
            return Err(Fault::not_implemented(format_args!("prefetch_size!=0 ({})", qos.prefetch_size)));
        }
        self.sink.send(&basic::QosOk);
        let limit = u32::from(qos.prefetch_count);
        // As in RabbitMQ, a denied limit for the channel applies to each consumer instead.
        let is_global = qos.global && !self.ctx.broker().catalog().denies(DeprecatedFeature::GlobalQos);
        if !is_global {
            self.inner.set_consumer_prefetch(limit);
        }
        // As in RabbitMQ, setting the limit for consumers removes the channel's limit.
        self.inner.set_channel_prefetch(self.ctx, &mut self.sink, if is_global { limit } else { 0 });
        Ok(())
    }

    fn consume(&mut self, consume: basic::Consume) -> Result<(), Fault> {
        let basic::Consume { queue, consumer_tag: tag, no_ack, exclusive, nowait, arguments, .. } = consume;
        let limit = self.ctx.settings().max_consumers_per_channel;
        if let Some(limit) = limit.filter(|limit| self.inner.consumer_count() >= *limit) {
            return Err(Fault::not_allowed(format_args!("reached maximum ({limit}) of consumers per channel")));
        }
        let queue = self.sink.replies.queue_name(&queue)?.to_owned();
        self.sink.replies.nowait = nowait;
        Ok(self.inner.consume(self.ctx, &mut self.sink, Consume { queue, tag, no_ack, exclusive, arguments })?)
    }
}
