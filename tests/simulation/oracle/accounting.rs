//! Accounts for every confirmed message at the end of a run (promises 1 and 5).

use std::collections::{BTreeSet, HashMap, HashSet};

use warren_history::violation;
use warren_queue::Kind as QueueKind;
use warren_replication::message::SettleReason;
use warren_types::{QueueId, Session};

use super::history::History;
use super::{Oracle, QueueFacts};
use crate::violation::{Kind, Violation};

impl QueueFacts {
    /// Whether a message may have left the queue without a delivery. `missing` are those that takeovers were allowed to lose.
    fn may_have_left(&self, id: u64, missing: &HashSet<u64>) -> bool {
        let is_stream = matches!(self.rules.kind, QueueKind::Stream(_));
        let Some(offset) = self.now().offsets.get(&id) else { return missing.contains(&id) };
        // It was dropped or moved on by a rule. Where the record of that is missing (§6.3), a
        // leader that finds the message compacted settles it as if it had been acknowledged.
        let by_rule = |history: &History| {
            let settled = history.offsets.get(&id).and_then(|offset| history.settled.get(offset));
            settled.is_some_and(|settled| {
                is_stream || !matches!(settled.reason, SettleReason::Acked | SettleReason::Rejected)
            })
        };
        let epoch = self.now().messages.get(offset).map(|known| known.epoch).unwrap_or_default();
        let was_passed = is_stream && self.partings.iter().any(|parting| parting.brought_back(*offset, epoch));
        self.ambiguous.contains(offset) || was_passed || self.histories.iter().any(by_rule)
    }
}

impl Oracle {
    /// Checks the end result after everything was drained.
    pub(crate) fn finish(&mut self, deleted: &BTreeSet<QueueId>) {
        self.taken_back = self.queues.values().map(|facts| facts.sites.taken_back).sum();
        let result = self.missing_after_takeovers().and_then(|missing| {
            self.missing = missing.len() as u64;
            self.check_losses(&missing, deleted)?;
            self.check_order()
        });
        if let Err(what) = result {
            self.fail(|| what);
        }
    }

    /// The messages that takeovers were allowed to lose (§6.3).
    fn missing_after_takeovers(&self) -> Result<HashSet<u64>, Violation> {
        let mut missing = HashSet::new();
        for (queue, facts) in &self.queues {
            for (parting, before) in facts.partings.iter().zip(&facts.histories) {
                let lost = parting.lost(before).map_err(|what| what.at(format!("{queue:?}")))?;
                missing.extend(lost.iter().filter_map(|offset| Some(before.messages.get(offset)?.id)));
            }
        }
        Ok(missing)
    }

    fn check_losses(&self, missing: &HashSet<u64>, deleted: &BTreeSet<QueueId>) -> Result<(), Violation> {
        let published = (0..).zip(&self.published).filter_map(|(id, published)| Some((id, published.as_ref()?)));
        for (id, published) in published.filter(|(_, published)| published.confirmed && !published.delivered) {
            let queue = published.queue;
            let Some(facts) = self.queues.get(&queue) else { continue };
            if facts.purged || deleted.contains(&queue) || facts.may_have_left(id, missing) {
                continue;
            }
            let offset = facts.histories.iter().rev().find_map(|history| history.offsets.get(&id));
            let settled = offset.and_then(|offset| facts.now().settled.get(offset));
            return Err(violation!(
                MessageLost,
                "{queue:?}: message {id} was confirmed and is lost, which was at {offset:?}, now {settled:?}"
            ));
        }
        Ok(())
    }

    fn check_order(&self) -> Result<(), Violation> {
        for (queue, facts) in &self.queues {
            let mut last: HashMap<Session, u64> = HashMap::new();
            for (offset, known) in &facts.now().messages {
                let Some(Some(published)) = self.published.get(known.id as usize) else { continue };
                let sequence = published.sequence;
                let before = last.insert(published.session, sequence).unwrap_or(0);
                if sequence <= before {
                    return Err(violation!(
                        OutOfOrder,
                        "{queue:?}: {offset} is out of order: {sequence} after {before}"
                    ));
                }
            }
        }
        Ok(())
    }
}
