//! Ends the consumers whose user has lost the permission to read their queue.

use tracing::info;
use warren_broker::operations::Operations;
use warren_catalog::Verb;
use warren_shard::step::Local;

use super::Channel;
use crate::context::Context;
use crate::error::ChannelError;

impl Channel {
    /// Removes the consumer if permissions have changed since its last check, and it may no longer read its queue.
    #[inline]
    pub(super) fn check_permission(&mut self, ctx: &mut Context, number: u64) -> Result<(), ChannelError> {
        let is_outdated = self.consumers.get(&number).is_some_and(|it| it.authorized_at != ctx.routes.renewals());
        if is_outdated { self.authorize_again(ctx, number) } else { Ok(()) }
    }

    /// [`Self::check_permission`] for all consumers, including those without deliveries.
    pub(super) fn check_permissions(&mut self, ctx: &mut Context) -> Result<(), ChannelError> {
        let numbers: Vec<u64> = self.consumers.keys().copied().collect();
        if !numbers.is_empty() {
            ctx.refresh();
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
