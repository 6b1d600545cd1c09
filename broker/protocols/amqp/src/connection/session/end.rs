//! Ends a connection. Its messages are requeued and its exclusive queues deleted before the client is notified.

use tracing::{info, warn};
use warren_amqp::connection;
use warren_client_layer::driver::{Driver, Lost};

use super::{Session, Slot};
use crate::fault::Fault;

/// Why a connection ends.
pub(in crate::connection) enum End {
    Lost(Lost),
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
    pub(super) async fn close(self, driver: Driver, end: End) {
        let Self { mut wire, connection, channels, .. } = self;
        let timeout = connection.context.settings().close_timeout;
        let mut open = Vec::new();
        let mut closing = Vec::new();
        for slot in channels.into_values() {
            match slot {
                Slot::Open(channel) => open.push(channel.inner),
                Slot::Closing(slot) => closing.push(slot.channel),
                Slot::AwaitingCloseOk => {}
            }
        }
        let mut connection = connection.close(open, closing);
        let fault = match end {
            End::Lost(why) => {
                connection.wait_for_queues().await;
                return warn!(why = why.to_string(), "connection lost");
            }
            End::Redirected(fault) => {
                info!(text = fault.text, "redirected a link to another node");
                wire.close_with(driver, &fault, timeout).await;
                return connection.wait_for_queues().await;
            }
            End::ByClient => None,
            End::Fault(fault) => Some(fault),
        };
        connection.wait_for_queues().await;
        connection.wait_for_cleanup().await;
        if let Some(fault) = fault {
            warn!(text = fault.text, "connection error");
            wire.close_with(driver, &fault, timeout).await;
        } else {
            info!("closed");
            wire.out.send(0, &connection::CloseOk);
            driver.close(&mut wire, timeout).await;
        }
    }
}
