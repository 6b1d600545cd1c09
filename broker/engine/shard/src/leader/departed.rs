//! Entry nodes' processes that have gone, and the consumers, deliveries and sessions that they
//! leave behind (§4.8, §6.8).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_queue::{Queue, Rules};
use warren_queue_messages::ConsumerKey;
use warren_replication::mutation::{self, Mutation};
use warren_replication::step::Proposal;
use warren_replication::types::{Moment, Offset, Process, Session};

use super::Log;
use super::notes::propose_return;
use crate::cluster_view::ClusterView;

#[derive(Debug, Serialize, Deserialize)]
struct Absence {
    since: Moment,
    /// Whether it had consumers of this queue.
    consumed: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Departed {
    /// Missing processes, until they claim again or have been away for long enough.
    absent: BTreeMap<Process, Absence>,
    sessions_looked_at: Option<Moment>,
}

impl Departed {
    /// Whether no process is missing.
    pub(super) fn is_empty(&self) -> bool {
        self.absent.is_empty()
    }

    /// Whether the messages of a missing process are about to be returned.
    pub(super) fn is_returning(&self, cluster: &ClusterView<'_>) -> bool {
        self.absent.keys().any(|process| cluster.is_gone(*process))
    }

    /// Detaches the consumers of missing processes. The messages that they hold stay held.
    pub(super) fn look(&mut self, queue: &mut Queue<ConsumerKey>, cluster: &ClusterView<'_>) {
        let absent = &mut self.absent;
        let mut miss = |process, consumed| {
            let absence = absent.entry(process).or_insert(Absence { since: cluster.now, consumed });
            absence.consumed |= consumed;
        };
        for key in queue.consumers() {
            if cluster.is_gone(key.process) {
                // `detach` is false for links of other sites, which do not count as consumers.
                let consumed = queue.detach(&key);
                miss(key.process, consumed);
            }
        }
        for (offset, _) in queue.held_by(|key| cluster.is_gone(key.process)) {
            if let Some(holder) = queue.holder(offset) {
                miss(holder.key.process, false);
            }
        }
    }

    /// The process is back and has sent its claim.
    pub(super) fn claimed(&mut self, process: Process) {
        self.absent.remove(&process);
    }

    /// Returns the messages of missing processes to the queue. A process may still pass deliveries
    /// on to its clients while its lease runs, so this waits until the lease is over or the process
    /// has certainly ended.
    ///
    /// Returns whether any of these processes had consumers, and the messages that were delivered
    /// more often than the rules allow, which have left the queue.
    pub(super) fn give_back(
        &mut self,
        queue: &mut Queue<ConsumerKey>,
        rules: &Rules,
        log: &mut Log<'_>,
        cluster: &ClusterView<'_>,
    ) -> (bool, Vec<u64>) {
        if self.absent.is_empty() {
            return (false, Vec::new());
        }
        let wait = cluster.settings.lease_wait();
        let mut left = BTreeSet::new();
        let mut consumed = false;
        self.absent.retain(|process, absence| {
            if !cluster.is_gone(*process) {
                // The process has come back, and its claim will say what it holds.
                absence.since = cluster.now;
                return true;
            }
            let waits = !cluster.is_over(*process)
                && cluster.now.micros_since(absence.since) < wait
                && !mutation::on(Mutation::GiveBackAtOnce);
            if !waits {
                consumed |= absence.consumed;
                left.insert(*process);
            }
            waits
        });
        let (mut offsets, mut dead) = (Vec::new(), Vec::new());
        for (offset, count) in queue.held_by(|key| left.contains(&key.process)) {
            if rules.delivery_limit.is_some_and(|limit| count >= limit) && !queue.is_reserved(offset) {
                if queue.retire(offset) {
                    dead.push(offset);
                }
            } else if queue.start_return(offset) {
                offsets.push((Offset(offset), count + 1));
            }
        }
        if !offsets.is_empty() {
            propose_return(offsets, false, queue, rules, log);
        }
        (consumed, dead)
    }

    /// A later boot of a node is registered, so old sessions of that node may end immediately.
    pub(crate) fn registered(&mut self) {
        self.sessions_looked_at = None;
    }

    /// Ends the sessions of processes that have ended, by a record in the log (§4.8).
    pub(crate) fn end_sessions(&mut self, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        let linger = cluster.settings.session_linger;
        if self.sessions_looked_at.is_some_and(|at| cluster.now.micros_since(at) < linger / 16) {
            return;
        }
        self.sessions_looked_at = Some(cluster.now);
        let long_gone = |process: Process| {
            cluster.is_gone(process)
                && cluster.left.get(&process).is_some_and(|since| cluster.now.micros_since(*since) >= linger)
        };
        let dead: Vec<Session> = log
            .queue_state()
            .sessions()
            .iter()
            .map(|(session, _)| *session)
            .filter(|session| cluster.is_over(session.process) || long_gone(session.process))
            .collect();
        for session in dead {
            log.propose(Proposal::EndSession(session));
        }
    }
}
