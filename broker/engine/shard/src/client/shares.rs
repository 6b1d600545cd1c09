//! Passes shares of a channel-wide prefetch to the leader, and its reports back. If the leader is unreachable or too
//! old to support shares, the queue is reported to have no backlog, so that the channel's other consumers can use the
//! share.

use warren_queue_messages::{ConsumerKey, Share, ToLeader};
use warren_types::Moment;

use super::{QueueClient, Replies};
use crate::step::ToChannel;

/// How long a channel waits for the leader's report, in microseconds.
const REPORT_TIMEOUT: u64 = 1_000_000;

impl QueueClient {
    pub(super) fn set_share(&mut self, now: Moment, key: ConsumerKey, share: Option<Share>) {
        let Some(consumer) = self.consumers.get_mut(&key.number).filter(|c| !c.cancelled) else { return };
        consumer.spec.share = share;
        self.expect_report(now, key.number, share);
        self.send(ToLeader::Share { consumer: key, share });
    }

    pub(super) fn expect_report(&mut self, now: Moment, consumer: u64, share: Option<Share>) {
        if share.is_some_and(|share| share.is_contended) {
            self.report_deadlines.entry(consumer).or_insert(now.plus_micros(REPORT_TIMEOUT));
        }
    }

    /// The leader is gone, and its reports are void.
    pub(super) fn void_reports(&mut self) {
        let contended = self.consumers.iter().filter(|(_, c)| c.spec.share.is_some_and(|share| share.is_contended));
        self.report_deadlines.extend(contended.map(|(number, _)| (*number, Moment(0))));
    }

    /// The claim gives a new leader the shares, which it may use immediately. They stay assigned until it reports.
    pub(super) fn await_reports(&mut self, now: Moment) {
        self.report_deadlines.values_mut().for_each(|deadline| *deadline = now.plus_micros(REPORT_TIMEOUT));
    }

    pub(super) fn demand(&mut self, key: ConsumerKey, limit: u32, has_backlog: bool, replies: &mut Replies) {
        let Some(consumer) = self.consumers.get(&key.number) else { return };
        // The report for the latest share is still to come otherwise.
        if consumer.spec.share.is_some_and(|share| share.limit == limit) {
            self.report_deadlines.remove(&key.number);
        }
        replies.push((key.connection, key.channel, ToChannel::Demand { consumer: key.number, limit, has_backlog }));
    }

    /// Reports in place of a leader that has not done so in time.
    pub(crate) fn time_out_reports(&mut self, now: Moment, replies: &mut Replies) {
        for (consumer, _) in self.report_deadlines.extract_if(.., |_, deadline| *deadline <= now) {
            let Some(spec) = self.consumers.get(&consumer).map(|consumer| &consumer.spec) else { continue };
            if let Some(Share { limit, .. }) = spec.share {
                let report = ToChannel::Demand { consumer, limit, has_backlog: false };
                replies.push((spec.key.connection, spec.key.channel, report));
            }
        }
    }
}
