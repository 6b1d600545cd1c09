//! Ends a connection. Its messages are requeued and its exclusive queues deleted before the client is notified.

use tracing::{info, warn};
use warren_amqp10::transport::Close;
use warren_client_layer::driver::{Driver, Lost};

use super::Client;
use crate::fault::Fault;

/// Why a connection ends.
pub(crate) enum End {
    Lost(Lost),
    /// The client sent `close`.
    ByClient,
    /// The broker closes the connection.
    Fault(Fault),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl Client {
    pub(super) async fn close(self: Box<Self>, driver: Driver, end: End) {
        let Self { mut wire, connection, sessions, .. } = *self;
        let timeout = connection.context.settings().close_timeout;
        let mut open = Vec::new();
        let mut closing = Vec::new();
        sessions.into_values().for_each(|session| session.into_channels(&mut open, &mut closing));
        let mut connection = connection.close(open, closing);
        connection.wait_for_queues().await;
        let error = match end {
            End::Lost(why) => return warn!(why = why.to_string(), "connection lost"),
            End::ByClient => None,
            End::Fault(fault) => Some(*fault.error),
        };
        connection.wait_for_cleanup().await;
        match &error {
            Some(error) => warn!(text = error.to_string(), "connection error"),
            None => info!("closed"),
        }
        wire.out.frames.frame(0, &Close { error });
        driver.close(&mut wire, timeout).await;
    }
}
