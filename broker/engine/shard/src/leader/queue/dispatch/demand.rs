//! The leader's part of a channel-wide prefetch. The channel divides its limit into shares for its
//! consumers. The leader enforces each share, and reports whether messages are waiting, so that the
//! channel can move unused shares to the queues that need them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_queue::Queue;
use warren_queue_messages::{ConsumerKey, Share, ToEntry};

use crate::leader::queue::Shared;

#[derive(Debug, Serialize, Deserialize)]
struct Subscriber {
    limit: u32,
    /// The last report; `None` if one is owed.
    has_backlog: Option<bool>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Demand {
    /// Consumers with a contended share. Detached ones are removed at the next report.
    subscribers: BTreeMap<ConsumerKey, Subscriber>,
    /// The state at the last report: whether messages were waiting, and the only consumer that could get them.
    reported: (bool, Option<ConsumerKey>),
    is_owed: bool,
}

impl Demand {
    pub(super) fn has_subscribers(&self) -> bool {
        !self.subscribers.is_empty()
    }

    pub(super) fn unsubscribe(&mut self, consumer: &ConsumerKey) {
        self.subscribers.remove(consumer);
    }

    pub(crate) fn set_share(&mut self, consumer: ConsumerKey, share: Option<Share>, queue: &mut Queue<ConsumerKey>) {
        queue.set_share(&consumer, share.map(|share| share.limit));
        match share {
            Some(Share { limit, is_contended: true }) => {
                self.subscribers.insert(consumer, Subscriber { limit, has_backlog: None });
                self.is_owed = true;
            }
            _ => self.unsubscribe(&consumer),
        }
    }

    /// Reports changes to the subscribers. A backlog begins when no consumer has room for a message,
    /// and lasts until no message is left, so a busy queue sends no reports.
    pub(super) fn report(&mut self, Shared { queue, common, .. }: &mut Shared) {
        if !self.has_subscribers() {
            return;
        }
        let has_backlog = queue.deliverable().is_some() && (self.reported.0 || !queue.has_room());
        let sole = queue.sole_consumer();
        let is_owed = std::mem::take(&mut self.is_owed);
        if std::mem::replace(&mut self.reported, (has_backlog, sole)) == (has_backlog, sole)
            && !is_owed
            && !queue.is_selective()
        {
            return;
        }
        self.subscribers.retain(|&consumer, subscriber| {
            let is_attached = queue.is_attached(&consumer);
            let has_backlog =
                queue.has_candidate_for(&consumer).unwrap_or(has_backlog) && sole.is_none_or(|sole| sole == consumer);
            if is_attached && subscriber.has_backlog.replace(has_backlog) != Some(has_backlog) {
                let report = ToEntry::Demand { consumer, limit: subscriber.limit, has_backlog };
                // Answers follow the deliveries of this turn, as the report has to.
                common.outboxes.to(consumer.process).answers.push(report);
            }
            is_attached
        });
    }
}
