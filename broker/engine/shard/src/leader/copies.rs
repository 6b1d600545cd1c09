//! Messages that a restore or a standby site copies from another queue. They were in a queue before, so no rule refuses
//! or drops them on arrival.

use warren_message::Sender;
use warren_queue::Reason;
use warren_replication::step::Proposal;
use warren_replication::types::Offset;

use super::notes::leaving_reason;
use super::{Leader, Log};

impl Leader {
    /// A restore is about to propose this many messages.
    pub(super) fn before_restore(&mut self, messages: usize, senders: &mut [Sender], log: &mut Log<'_>) {
        // A long restore must not let the queue expire.
        self.usage.touch(log.clock.now);
        let start = log.replica.next_offset().0;
        let end = start + messages as u64;
        // The note precedes the messages, so no successor has them without it.
        self.limits.exempt(Offset(end), &self.rules, log);
        let mut has_states = false;
        for history in senders.iter_mut().filter_map(|sender| sender.history.as_mut()) {
            if self.rules.dead_letter.is_none() {
                // A pending dead letter would be dropped here, so consumers get it instead.
                history.state.leaving.take_if(|code| leaving_reason(*code).is_some_and(Reason::is_death));
            }
            has_states |= !history.state.is_new();
        }
        if has_states {
            self.unapplied.offsets.insert(start..end);
        }
    }

    /// A restore has proposed its messages.
    pub(super) fn after_restore(&mut self, log: &mut Log<'_>) {
        let end = log.replica.next_offset();
        self.limits.exempt(end, &self.rules, log);
        // Consumers may have had them after the backup was made. The watermark records that for later leaders.
        self.may_have_delivered(end);
        log.propose(Proposal::Watermark(end));
    }

    /// A standby site has proposed an update of this queue.
    pub(crate) fn followed(&mut self, log: &mut Log<'_>) {
        let end = log.replica.next_offset();
        self.limits.exempt_all(&self.rules, log);
        self.may_have_delivered(end);
        self.unapplied.offsets.insert(0..end.0);
        self.unapplied.entry = log.replica.last_awaited();
    }

    /// Consumers elsewhere may have had any message below this offset.
    fn may_have_delivered(&mut self, below: Offset) {
        self.restored = below.0;
        if let Some(queue) = &mut self.queue {
            queue.may_have_delivered(below.0);
        }
    }
}
