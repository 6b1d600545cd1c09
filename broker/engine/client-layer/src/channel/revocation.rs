//! Ends the consumers whose user has lost the permission to read their queue, and the publishers that have lost the
//! permission for their target.

use tracing::info;
use warren_broker::operations::Operations;
use warren_catalog::Verb;
use warren_fields::ShortStr;
use warren_shard::step::Local;

use super::Channel;
use crate::context::Context;
use crate::error::ChannelError;

/// The only exchange that a channel publishes to.
#[derive(Debug)]
pub(super) struct Target {
    exchange: ShortStr,
    /// The renewal of the connection's routes at which the permission was last checked.
    authorized_at: u64,
}

impl Channel {
    /// For a channel with a fixed target: checks that the user may publish to this exchange. From then on,
    /// [`Channel::check_timeouts`] fails if the permission is revoked.
    ///
    /// # Errors
    /// The exchange does not exist or is internal, or the user may not publish to it.
    pub fn authorize_target(&mut self, ctx: &Context, exchange: &ShortStr) -> Result<(), ChannelError> {
        ctx.operate(|it| it.access.check_publish(it.catalog, exchange.as_str()).map(drop))?;
        self.target = Some(Box::new(Target { exchange: exchange.detached(), authorized_at: ctx.routes.renewals() }));
        Ok(())
    }

    /// Removes the consumer if permissions have changed since its last check, and it may no longer read its queue.
    #[inline]
    pub(super) fn check_permission(&mut self, ctx: &mut Context, number: u64) -> Result<(), ChannelError> {
        let is_outdated = self.consumers.get(&number).is_some_and(|it| it.authorized_at != ctx.routes.renewals());
        if is_outdated { self.authorize_again(ctx, number) } else { Ok(()) }
    }

    /// [`Self::check_permission`] for all consumers, including those without deliveries, and the same for the target.
    pub(super) fn check_permissions(&mut self, ctx: &mut Context) -> Result<(), ChannelError> {
        let numbers: Vec<u64> = self.consumers.keys().copied().collect();
        if !numbers.is_empty() || self.target.is_some() {
            ctx.refresh();
        }
        if let Some(Target { exchange, authorized_at }) = self.target.as_deref_mut() {
            let check =
                |it: Operations<'_>| it.access.check(it.catalog, Verb::Write, &it.access.exchange(exchange.as_str()));
            ctx.revocation(authorized_at, check).map_or(Ok(()), Err)?;
        }
        numbers.into_iter().try_for_each(|number| self.check_permission(ctx, number))
    }

    #[cold]
    fn authorize_again(&mut self, ctx: &mut Context, number: u64) -> Result<(), ChannelError> {
        let Some(consumer) = self.consumers.get_mut(&number) else { return Ok(()) };
        let check =
            |it: Operations<'_>| it.access.check(it.catalog, Verb::Read, &it.access.queue(&consumer.queue_name));
        let Some(refusal) = ctx.revocation(&mut consumer.authorized_at, check) else { return Ok(()) };
        info!(%refusal, "ending a consumer whose permission was revoked");
        ctx.batch.push(consumer.queue, Local::Cancel(ctx.consumer_key(self.number, number)));
        self.requeue_parked(ctx, number);
        self.remove_consumer(ctx, number);
        Err(refusal.into())
    }
}
