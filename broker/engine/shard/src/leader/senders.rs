//! The identities under which a message may arrive again over another connection: an origin (§4.8) or a named producer
//! (§4.10). This module removes them from the envelopes, and ends the origins that can no longer send.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_message::{Message, Origin, RemoteQueue, Sender};
use warren_replication::step::{Proposal, Terms};
use warren_types::Moment;

use crate::leader::Log;
use crate::settings::Settings;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Senders {
    /// The last activity of each publisher's session. A new leader counts from the start of its epoch.
    last_seen: BTreeMap<RemoteQueue, Moment>,
    last_check: Option<Moment>,
}

impl Senders {
    /// Takes the senders out of the envelopes. The result is empty if no message has one.
    pub(crate) fn take(&mut self, messages: &mut [(u64, Message)], log: &mut Log<'_>) -> Vec<Sender> {
        let mut senders = Vec::new();
        for (nth, (_, message)) in messages.iter_mut().enumerate() {
            if let Some(sender) = message.envelope.take_sender() {
                senders.resize_with(nth, Sender::default);
                senders.push(sender);
            }
        }
        let mut last = None;
        for Origin { queue, .. } in senders.iter().filter_map(|sender| sender.origin.as_ref()) {
            if last.replace(queue) == Some(queue) {
                continue;
            }
            if queue.is_session() {
                self.last_seen.insert(*queue, log.clock.now);
            } else if log.queue_state().sessions().origin(queue).is_none() {
                // The remote queue may have been deleted and declared again under the same name.
                let outdated: Vec<RemoteQueue> = log.queue_state().sessions().outdated(queue).copied().collect();
                for queue in outdated {
                    log.propose(Proposal::EndOrigin(queue));
                }
            }
        }
        senders
    }

    /// Ends the publishers' sessions that have timed out, and the oldest if there are too many.
    pub(crate) fn end_silent(&mut self, log: &mut Log<'_>, settings: &Settings) {
        let now = log.clock.now;
        let linger = settings.session_linger;
        let max = settings.publisher_sessions;
        if self.last_check.is_none_or(|at| now.micros_since(at) >= linger / 16) {
            self.last_check = Some(now);
            for inherited in log.queue_state().sessions().origins().filter(|queue| queue.is_session()) {
                self.last_seen.entry(*inherited).or_insert(now);
            }
        } else if self.last_seen.len() <= max + max / 4 {
            return;
        }
        let mut by_age: Vec<(Moment, RemoteQueue)> = self.last_seen.iter().map(|(queue, at)| (*at, *queue)).collect();
        by_age.sort_unstable();
        for (at, queue) in by_age {
            if self.last_seen.len() <= max && now.micros_since(at) < linger {
                break;
            }
            self.last_seen.remove(&queue);
            log.propose(Proposal::EndOrigin(queue));
        }
    }
}

/// Adds the senders to the terms.
pub(crate) fn with_senders(terms: Option<Box<Terms>>, senders: Vec<Sender>) -> Option<Box<Terms>> {
    if senders.is_empty() {
        return terms;
    }
    let mut terms = terms.unwrap_or_default();
    terms.senders = senders;
    Some(terms)
}
