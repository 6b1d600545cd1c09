//! Ends a connection. It first takes no more packets and completes those that it has taken, so that a client may publish
//! and disconnect without waiting.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use warren_client_layer::driver::{Driver, Lost, StateMachine};
use warren_mqtt::{Packet, Reason, Status};
use warren_mqtt_state::{Ending, Eviction};

use super::Session;
use crate::fault::Fault;

/// How long the packets that were taken may delay the end. This covers a failover.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a connection ends.
pub(super) enum End {
    Lost(Lost),
    /// The client sent `DISCONNECT`.
    ByClient(Ending),
    Fault(Fault),
}

pub(super) struct Closing {
    end: End,
    pub(super) deadline: Instant,
    /// Whether the remaining work is abandoned.
    is_aborted: bool,
    /// Whether the last write of the session's progress was requested.
    is_saving: bool,
}

impl Session {
    pub(super) fn on_disconnect(&mut self, status: &Status) -> Result<(), Fault> {
        let session_expiry = status.properties.session_expiry();
        if !self.may_change_expiry && session_expiry.is_some_and(|seconds| seconds > 0) {
            return Err(Fault::protocol("DISCONNECT cannot set a session expiry after CONNECT had none"));
        }
        let session_expiry = session_expiry.map(|seconds| seconds.min(self.server.config.session_expiry_limit()));
        self.close(End::ByClient(Ending { publishes_will: status.reason != Reason::SUCCESS, session_expiry }));
        Ok(())
    }

    /// A client that disconnects and immediately reconnects must not have its will published.
    pub(super) fn reads_before_eviction(&self, eviction: &Eviction) -> bool {
        matches!(eviction, Eviction::TakenOver) && self.may_read()
    }

    pub(super) fn on_evicted(&mut self, eviction: Eviction) -> Result<(), Fault> {
        if self.reads_before_eviction(&eviction) {
            self.take_packets()?;
        }
        self.close(End::Fault(eviction.into()));
        if !matches!(eviction, Eviction::TakenOver) {
            self.abort();
        }
        Ok(())
    }

    /// Begins to close the connection, unless that has begun.
    pub(super) fn close(&mut self, end: End) {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        self.closing.get_or_insert_with(|| Box::new(Closing { end, deadline, is_aborted: false, is_saving: false }));
        self.state.is_closing = true;
        self.subscriber = None;
    }

    /// Closes the connection because of a fault. Returns whether the packets that were taken are still completed.
    pub(super) fn fail(&mut self, fault: Fault) -> bool {
        let drains = self.closing.is_none() && !fault.is_unavailable();
        self.close(End::Fault(fault));
        self.state.steps.clear();
        if !drains {
            self.abort();
        }
        drains
    }

    pub(super) fn abort(&mut self) {
        self.closing.iter_mut().for_each(|closing| closing.is_aborted = true);
    }

    #[inline]
    pub(super) fn is_aborted(&self) -> bool {
        self.closing.as_ref().is_some_and(|closing| closing.is_aborted)
    }

    /// Requests the last write of the session's progress when nothing else can change it.
    pub(super) fn save_when_drained(&mut self) {
        if self.has_queue && self.is_drained() {
            let is_saving =
                self.closing.as_mut().is_some_and(|closing| std::mem::replace(&mut closing.is_saving, true));
            if !is_saving {
                self.state.progress.require();
            }
        }
    }

    #[inline]
    fn is_drained(&self) -> bool {
        self.closing.is_some() && !self.is_waiting() && self.inbound.held_bytes() == 0 && self.state.acks.len() == 0
    }

    #[inline]
    pub(super) fn may_finish(&self) -> bool {
        self.is_aborted() || self.is_drained() && self.state.progress.is_idle()
    }

    /// Returns the unacknowledged messages to their queues, and then gives up the client ID.
    pub(super) async fn release(self: Box<Self>, driver: Driver) {
        let Self { mut wire, connection, mut claim, client_id, is_persistent, channel, task, closing, state, .. } =
            *self;
        claim.set_first_unsent(state.outbound.first_unsent());
        let timeout = connection.context.settings().close_timeout;
        let release = |ending| async move {
            // The task may still create the exclusive queue that closing has to delete.
            if let Some(task) = task.filter(|_| !is_persistent) {
                drop(task.await);
            }
            let mut connection = connection.close(channel.into_iter().map(|channel| *channel).collect(), Vec::new());
            connection.wait_for_queues().await;
            connection.wait_for_cleanup().await;
            claim.end(ending).await;
        };
        let abnormal = Ending { publishes_will: true, session_expiry: None };
        match closing.map_or(End::Lost(Lost::Closed), |closing| closing.end) {
            End::Lost(why) => {
                warn!(client_id, why = why.to_string(), "connection lost");
                tokio::join!(driver.close(&mut wire, timeout), release(abnormal));
            }
            End::ByClient(ending) => {
                info!(client_id, "closed");
                release(ending).await;
                driver.close(&mut wire, timeout).await;
            }
            End::Fault(fault) => {
                warn!(client_id, text = fault.to_string(), "connection error");
                if wire.out.is_v5() {
                    wire.out.send(&Packet::Disconnect(Status { reason: fault.reason, properties: fault.properties() }));
                }
                // The client need not wait for queues that this node may be unable to reach.
                tokio::join!(driver.close(&mut wire, timeout), release(abnormal));
            }
        }
    }
}
