//! Channels that have ended, while their queues process that. The client is told afterwards, by
//! `channel.close-ok` or by the broker's own `channel.close`.

use rustc_hash::FxHashMap;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use warren_shard::step::ToChannel;

use super::context::{Agreed, Context};
use super::fault::Fault;
use crate::channel::Channel;
use crate::channel::barrier::Barrier;

/// A channel that has ended.
pub(super) struct Leaving {
    number: u16,
    barrier: Barrier,
    /// The error, if the broker closes the channel.
    pub(super) fault: Option<Fault>,
    /// Whether the client has asked to close it (too).
    pub(super) is_asked: bool,
}

impl Leaving {
    /// Ends a channel. `fault` is set if the broker closes it.
    pub(super) fn new(ctx: &mut Context, number: u16, channel: Channel, fault: Option<Fault>) -> Self {
        let mut barrier = Barrier::default();
        for left in channel.close(ctx) {
            barrier.wait_for(ctx, number, left);
        }
        Self { number, barrier, is_asked: fault.is_none(), fault }
    }

    /// Whether the client may be told.
    pub(super) fn is_over(&self) -> bool {
        self.barrier.is_over()
    }

    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &ToChannel) {
        self.barrier.on_event(ctx, self.number, event);
    }

    pub(super) fn on_agreed(&mut self, ctx: &mut Context, agreed: &Agreed) {
        self.barrier.on_agreed(ctx, self.number, agreed);
    }
}

/// Waits until all of these channels are over, because their connection ends.
pub(super) async fn all_over(
    ctx: &mut Context,
    events: &mut mpsc::UnboundedReceiver<Vec<(u16, ToChannel)>>,
    leaving: Vec<Leaving>,
) {
    let mut leaving: FxHashMap<u16, Leaving> = leaving.into_iter().map(|channel| (channel.number, channel)).collect();
    loop {
        leaving.retain(|_, channel| !channel.is_over());
        if !ctx.batch.is_empty() {
            let batch = ctx.batch.take();
            ctx.server.broker.submit(batch);
        }
        if leaving.is_empty() {
            return;
        }
        let until = ctx.barriers_until.unwrap_or_else(Instant::now);
        let next = async {
            tokio::select! {
                Some(told) = events.recv() => {
                    for (number, event) in told {
                        if let Some(channel) = leaving.get_mut(&number) {
                            channel.on_event(ctx, &event);
                        }
                    }
                }
                Some(Ok(agreed)) = ctx.proposals.join_next(), if !ctx.proposals.is_empty() => {
                    if let Some(channel) = leaving.get_mut(&agreed.channel) {
                        channel.on_agreed(ctx, &agreed);
                    }
                }
                // The node is stopping, so no more answers will come.
                else => leaving.clear(),
            }
        };
        // After the timeout, the remaining channels count as over in the next round.
        let _ = timeout_at(until, next).await;
    }
}
