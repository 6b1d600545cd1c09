//! The end of a connection: what it holds goes back, and then its client is told.

use std::sync::Arc;

use tokio::io::AsyncWrite;
use tokio::task::JoinSet;
use tracing::{info, warn};
use warren_amqp::connection;

use super::{Session, Slot};
use crate::connection::closing;
use crate::connection::fault::Fault;
use crate::connection::leaving::{self, Leaving};
use crate::connection::source::Source;

/// Why a connection ends.
pub(super) enum End {
    /// The socket is closed, or the client is silent.
    Gone(String),
    /// The client asked for it.
    Asked,
    /// The broker closes it.
    Fault(Fault),
    /// The broker sends another cluster's link elsewhere.
    SentOn(Fault),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl<R: Source, W: AsyncWrite + Unpin + Send> Session<R, W> {
    pub(super) async fn finish(self, end: End) {
        let Self { mut wire, mut ctx, mut events, channels, who, .. } = self;
        ctx.is_ending = true;
        ctx.end_tracing();
        let mut left = Vec::new();
        for (number, slot) in channels {
            match slot {
                Slot::Open(channel) => left.push(Leaving::new(&mut ctx, number, *channel, None)),
                Slot::Leaving(channel) => left.push(*channel),
                Slot::Closing => {}
            }
        }
        ctx.tell_closed(&who);
        ctx.tally.connections_closed += 1;
        ctx.server.tallies.take(&mut ctx.tally);
        ctx.routes.tell();
        let (server, patience) = (Arc::clone(&ctx.server), ctx.server.settings.close_timeout);
        server.broker.submit(ctx.batch.take());
        server.broker.direct().send(std::mem::take(&mut ctx.replies));
        let owner = ctx.owner();
        let drop_owned = |proposals| tokio::spawn(closing::drop_owned(Arc::clone(&server.broker), proposals, owner));
        // Delete exclusive queues at once, unless a pending proposal may still create one.
        let mut cleaned = (ctx.owns_queues && ctx.proposals.is_empty()).then(|| drop_owned(JoinSet::new()));
        // A node that is cut off hears nothing from its queues, and the link must not wait for that.
        if let End::SentOn(fault) = &end {
            info!(text = fault.text, "redirected a link to another node");
            ctx.out.frames.arguments(0, &closing::close(fault));
            closing::say_farewell(&mut wire, &mut ctx.out.frames, true, patience).await;
        }
        leaving::all_over(&mut ctx, &mut events, left).await;
        if ctx.owns_queues && cleaned.is_none() {
            cleaned = Some(drop_owned(std::mem::take(&mut ctx.proposals)));
        }
        server.broker.unregister(ctx.connection);
        let fault = match end {
            End::Gone(why) => {
                warn!(why, "connection lost");
                return;
            }
            End::SentOn(_) => return,
            End::Asked => None,
            End::Fault(fault) => Some(fault),
        };
        // When a client gets the answer, its exclusive queues must be gone.
        if let Some(cleaned) = cleaned {
            let _ = tokio::time::timeout(patience, cleaned).await;
        }
        let answers = match fault {
            None => {
                info!("closed");
                ctx.out.frames.arguments(0, &connection::CloseOk);
                false
            }
            Some(fault) => {
                warn!(text = fault.text, "connection error");
                ctx.out.frames.arguments(0, &closing::close(&fault));
                true
            }
        };
        closing::say_farewell(&mut wire, &mut ctx.out.frames, answers, patience).await;
    }
}
