//! Ends a connection. Its messages are requeued and its exclusive queues deleted before the client is notified.

use tracing::{info, warn};
use warren_amqp::connection;

use super::{Session, Slot};
use crate::fault::Fault;

/// Why a connection ends.
pub(super) enum End {
    /// The socket is closed, or the client has missed its heartbeats.
    Lost(String),
    /// The client sent `connection.close`.
    ByClient,
    /// The broker closes the connection.
    Fault(Fault),
    /// The broker sends another cluster's link to a different node.
    Redirected(Fault),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl Session {
    pub(super) async fn finish(self, end: End) {
        let Self { mut wire, mut out, connection, channels, .. } = self;
        let timeout = connection.context.settings().close_timeout;
        let (mut open, mut closing) = (Vec::new(), Vec::new());
        for slot in channels.into_values() {
            match slot {
                Slot::Open(channel) => open.push(channel.inner),
                Slot::Closing(slot) => closing.push(slot.channel),
                Slot::AwaitingCloseOk => {}
            }
        }
        let mut connection = connection.close(open, closing);
        if let End::Redirected(fault) = &end {
            info!(text = fault.text, "redirected a link to another node");
            wire.shut_down(&mut out.frames, Some(fault), timeout).await;
        }
        connection.wait_for_queues().await;
        let fault = match end {
            End::Lost(why) => return warn!(why, "connection lost"),
            End::Redirected(_) => return,
            End::ByClient => None,
            End::Fault(fault) => Some(fault),
        };
        connection.wait_for_cleanup().await;
        match &fault {
            Some(fault) => warn!(text = fault.text, "connection error"),
            None => {
                info!("closed");
                out.send(0, &connection::CloseOk);
            }
        }
        wire.shut_down(&mut out.frames, fault.as_ref(), timeout).await;
    }
}
