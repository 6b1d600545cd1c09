//! Completes the deliveries that have begun as they were begun, although subscriptions and retained messages change.

use std::sync::Arc;

use warren_mqtt_state::Retained;

use super::Session;
use super::deliver::State;
use super::steps::Step;
use crate::fault::Fault;
use crate::outbound::{Awaited, Outgoing, Source};
use crate::replays::{Unacknowledged, Unfinished};
use crate::subscriptions::{Selection, is_shared, qos};

impl State {
    /// Takes over the deliveries that the previous connection has left.
    pub(super) fn resume(&mut self, unfinished: Unfinished) {
        let Unfinished { mut messages, replays } = unfinished;
        if self.has_revoked {
            self.progress.forget_ended(&self.subscriptions);
            messages.retain_mut(|message| {
                if self.subscriptions.matches(&message.topic) {
                    return true;
                }
                // Only PUBREL is sent, which frees the identifier at the client.
                message.is_released = true;
                message.publication = None;
                message.may_await_release()
            });
            // The next connection would not know of the revocation.
            self.progress.require();
        }
        // Released messages move to the front, in their order.
        messages.sort_by_key(|message| !message.is_released);
        self.releases = self.progress.incomplete().collect();
        self.resends = messages.into();
        self.replays.extend(replays);
    }
}

impl Session {
    /// Keeps the options of these filters for the messages that may be resent. The next step waits until they are stored.
    pub(super) fn record_history(&mut self, mut filters: Vec<String>) {
        // A group's unacknowledged messages return to the group, and are new deliveries.
        filters.retain(|filter| !is_shared(filter));
        if filters.is_empty() || !self.may_resend() {
            return;
        }
        let State { progress, subscriptions, outbound, steps, .. } = &mut self.state;
        if let Some(ticket) = progress.record_history(&filters, subscriptions, outbound.first_untaken()) {
            steps.push_front(Step::AwaitStored(ticket));
        }
    }

    /// Whether a message that was taken from the session's queue may be sent again.
    fn may_resend(&self) -> bool {
        let is_resumed = self.claim.session_present();
        if !self.has_queue || !(self.is_persistent || is_resumed) {
            return false;
        }
        // The messages of earlier connections come first, so all have been resent once a new message is sent.
        let inherited = self.claim.first_unsent();
        let has_sent_new = self.state.outbound.first_unsent() != inherited;
        let has_inherited = is_resumed && inherited.is_none_or(|first| first.0 > 0);
        self.state.outbound.has_session_messages() || (has_inherited && !has_sent_new)
    }

    /// Handles `PUBACK`, `PUBCOMP`, or a `PUBREC` that reports an error.
    #[inline]
    pub(super) fn on_completed(&mut self, id: u16, packet: Awaited) -> Result<(), Fault> {
        match self.state.outbound.complete(id, packet)? {
            Some(Source::Session { offset, .. }) if packet == Awaited::Comp => self.state.progress.complete(offset),
            // The position still has this resent value, which must not follow newer ones after a crash.
            Some(Source::Retained(retained)) if retained.id.is_some() => _ = self.state.progress.require(),
            _ => {}
        }
        Ok(())
    }
}

/// The packet that continues the delivery of a retained message, if any. `lookup` finds a topic's current value.
pub(super) fn resend_retained(
    mut message: Unacknowledged,
    lookup: impl FnOnce(&str) -> Option<Arc<Retained>>,
) -> Option<Outgoing> {
    let dup = message.id.is_some();
    if message.is_released {
        message.publication = None;
    } else if message.publication.is_none()
        && let Some(current) = lookup(&message.topic)
    {
        let published_qos = current.publication().qos;
        if !dup {
            message.qos = message.qos.min(published_qos);
        }
        // A resend must keep its QoS, so a value with a lower one cannot stand in for the original.
        if message.qos <= published_qos {
            message.publication = Some(current.encoded.clone());
        }
    }
    // Without a value, PUBREL frees the identifier at the client.
    if message.publication.is_none() && !message.may_await_release() {
        return None;
    }
    let identifiers = message.identifier.into_iter().collect();
    let selection = Selection { qos: qos(message.qos), retain: true, identifiers };
    let publication = message.publication.clone();
    Some(Outgoing { source: Source::Retained(Box::new(message)), publication, selection, dup })
}
