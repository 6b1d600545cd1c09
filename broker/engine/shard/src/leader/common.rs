//! The state and duties that the leaders of queues and streams have in common.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use warren_queue::Rules;
use warren_queue_messages::{NamedRequest, ToEntry, ToLeader};
use warren_replication::queue_state::QueueState;
use warren_replication::step::{Committed, Proposal};
use warren_types::{Epoch, Moment, NodeId, Process, Session};

use super::drains::Drains;
use super::exemption::Limits;
use super::named::NamedRequests;
use super::{Log, Outboxes, Senders};
use crate::cluster::Cluster;
use crate::step::Totals;
use crate::wakeup::Wakeup;

/// A loss of contact with entry nodes.
#[derive(Clone, Copy)]
pub(crate) enum Disconnect<'a> {
    /// The link to this node broke. Over the next link, the node claims again and repeats its open requests (§6.8).
    Link(NodeId),
    /// Some processes may be [gone](Cluster::is_gone), together with their clients.
    Gone(&'a Cluster),
}

impl Disconnect<'_> {
    pub(crate) fn affects(self, process: Process) -> bool {
        match self {
            Self::Link(node) => process.node == node,
            Self::Gone(cluster) => cluster.is_gone(process),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Common {
    pub(crate) epoch: Epoch,
    pub(crate) outboxes: Outboxes,
    /// Messages that were withdrawn because the lease had expired. They are sent when the node has a lease again.
    pub(crate) held_back: Vec<(NodeId, ToEntry)>,
    /// Requests that cannot be handled yet (§6.4). Entry nodes send each request once per link, which bounds them.
    pub(crate) waiting: VecDeque<(Process, ToLeader)>,
    pub(crate) senders: Senders,
    named: NamedRequests,
    pub(crate) drains: Drains,
    pub(crate) limits: Limits,
    /// When [`Self::expire_sessions`] last scanned the sessions; `None` forces a scan.
    pub(super) sessions_checked_at: Option<Moment>,
    /// The counters that the replication core does not keep itself, and their values at the start of the epoch.
    pub(crate) totals: Totals,
    pub(crate) inherited_totals: Totals,
}

impl Common {
    pub(crate) fn new(epoch: Epoch, totals: Totals) -> Self {
        Self { epoch, totals, inherited_totals: totals, ..Self::default() }
    }

    pub(crate) fn wakeup(&self) -> Wakeup {
        Wakeup::ticks_if(!self.waiting.is_empty() || !self.held_back.is_empty())
    }

    /// Drops the open requests of the disconnected processes. An answer would be taken for that of the repeated
    /// request.
    pub(super) fn disconnected(&mut self, disconnect: Disconnect<'_>) {
        match disconnect {
            Disconnect::Link(node) => {
                // A claim stays valid, because it lists the messages that the node's clients hold.
                self.waiting.retain(|(from, message)| from.node != node || matches!(message, ToLeader::Claim { .. }));
                self.named.forget(node);
                self.held_back.retain(|(to, _)| *to != node);
            }
            Disconnect::Gone(cluster) => self.waiting.retain(|(from, _)| !cluster.is_gone(*from)),
        }
    }

    /// Takes the confirms and refusals out of a committed entry, and answers the named requests that waited for it.
    pub(super) fn committed(&mut self, committed: &mut Committed, state: &QueueState) {
        for (session, confirms) in committed.confirmed.drain(..) {
            self.outboxes.to(session.process).confirm(session, confirms);
        }
        for (session, ranges) in committed.refused.drain(..) {
            self.outboxes.to(session.process).refuse(session, ranges);
        }
        self.named.committed(state, &mut self.outboxes);
    }

    /// Handles a request about named producers or positions, given with its sender and number.
    pub(crate) fn named_request(&mut self, request: (Process, u64, NamedRequest), rules: &Rules, log: &mut Log<'_>) {
        let import_from = matches!(request.2, NamedRequest::Import(_)).then(|| log.replica.next_offset());
        self.named.request(request, rules, log, &mut self.outboxes);
        if import_from.is_some_and(|from| from < log.replica.next_offset()) {
            // The original log may exceed its size limit, and its readers may still need the oldest messages.
            self.limits.exempt(log.replica.next_offset(), rules, log);
        }
    }

    /// Ends the sessions of processes that have exited or are long gone, and those of silent publishers (§4.8).
    pub(crate) fn expire_sessions(&mut self, log: &mut Log<'_>, cluster: &Cluster) {
        let now = cluster.now;
        let linger = cluster.settings.session_linger;
        if self.sessions_checked_at.is_none_or(|at| now.micros_since(at) >= linger / 16) {
            self.sessions_checked_at = Some(now);
            let has_ended = |&Session { process, .. }: &Session| {
                let is_long_ago = |since: &Moment| now.micros_since(*since) >= linger;
                cluster.is_over(process)
                    || cluster.is_gone(process) && cluster.left.get(&process).is_some_and(is_long_ago)
            };
            let sessions = log.queue_state().sessions().iter().map(|(session, _)| *session);
            for session in sessions.filter(has_ended).collect::<Vec<_>>() {
                log.propose(Proposal::EndSession(session));
            }
        }
        self.senders.end_silent(log, &cluster.settings);
    }
}
