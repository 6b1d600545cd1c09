//! Messages that may come again over another connection say where they come from: a queue of another
//! site, or their publisher's session. The queue takes each once (§4.8). This reads the origins, and
//! ends those from which nothing can come any more.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_replication::message::Message;
use warren_replication::step::{Origin, Proposal, Terms};
use warren_replication::types::{Moment, RemoteQueue, Session};

use super::Log;
use crate::origin;
use crate::settings::Settings;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origins {
    /// When each publisher's session was last heard of. A new leader counts from its own beginning.
    heard: BTreeMap<RemoteQueue, Moment>,
    looked: Option<Moment>,
}

impl Origins {
    /// Takes the origins out of the messages; nothing if none has one.
    pub(crate) fn take(
        &mut self,
        session: Session,
        messages: &mut [(u64, Message)],
        log: &mut Log<'_>,
    ) -> Vec<Option<Origin>> {
        let origins = if session.brings_origins() { origin::take(messages) } else { origin::take_sequences(messages) };
        let mut last = None;
        for Origin { queue, .. } in origins.iter().flatten() {
            if last.replace(queue) == Some(queue) {
                continue;
            }
            if origin::is_publisher(queue) {
                self.heard.insert(*queue, log.clock.now);
            } else if log.queue_state().sessions().origin(queue).is_none() {
                // The queue there may have been deleted and made again under the same name.
                let outdated: Vec<RemoteQueue> = log.queue_state().sessions().outdated(queue).copied().collect();
                for queue in outdated {
                    log.propose(Proposal::EndOrigin(queue));
                }
            }
        }
        origins
    }

    /// Ends publishers' sessions that have been silent for long, and the oldest if there are too many.
    pub(crate) fn end_silent(&mut self, log: &mut Log<'_>, settings: &Settings) {
        let (now, linger, most) = (log.clock.now, settings.session_linger, settings.publisher_sessions);
        if self.looked.is_none_or(|at| now.micros_since(at) >= linger / 16) {
            self.looked = Some(now);
            for inherited in log.queue_state().sessions().origins().filter(|queue| origin::is_publisher(queue)) {
                self.heard.entry(*inherited).or_insert(now);
            }
        } else if self.heard.len() <= most + most / 4 {
            return;
        }
        let mut by_age: Vec<(Moment, RemoteQueue)> = self.heard.iter().map(|(queue, at)| (*at, *queue)).collect();
        by_age.sort_unstable();
        for (at, queue) in by_age {
            if self.heard.len() <= most && now.micros_since(at) < linger {
                break;
            }
            self.heard.remove(&queue);
            log.propose(Proposal::EndOrigin(queue));
        }
    }
}

/// Adds the origins to the terms.
pub(crate) fn with_origins(terms: Option<Box<Terms>>, origins: Vec<Option<Origin>>) -> Option<Box<Terms>> {
    if origins.is_empty() {
        return terms;
    }
    let mut terms = terms.unwrap_or_default();
    terms.origins = origins;
    Some(terms)
}
