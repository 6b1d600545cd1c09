//! The consumers of entry nodes' processes that are gone, and the deliveries that no client will answer (§6.8).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_queue::{Cause, Reason};
use warren_queue_messages::ConsumerKey;
use warren_types::{Moment, Offset, Process, mutate};

use super::Retirement;
use super::returns::exceeds_delivery_limit;
use crate::cluster::Cluster;
use crate::leader::Log;
use crate::leader::queue::Shared;

#[derive(Debug, Serialize, Deserialize)]
struct Absence {
    since: Moment,
    /// Whether it had consumers of this queue.
    consumed: bool,
    /// Whether its clients hold messages.
    holds: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Departed {
    /// Missing processes, until they claim again or time out.
    absent: BTreeMap<Process, Absence>,
}

impl Departed {
    /// Whether no process is missing.
    pub(super) fn is_empty(&self) -> bool {
        self.absent.is_empty()
    }

    /// Whether the clients of a missing process hold messages.
    pub(crate) fn holds_messages(&self) -> bool {
        self.absent.values().any(|absence| absence.holds)
    }

    /// Whether the messages of a missing process are about to be returned.
    pub(crate) fn is_returning(&self, cluster: &Cluster) -> bool {
        self.absent.keys().any(|process| cluster.is_gone(*process))
    }

    /// Detaches the consumers of missing processes. Their messages stay held.
    ///
    /// A single active consumer is only suspended until its messages return. If its process came back before that, its
    /// successor would overtake them.
    pub(super) fn detach(&mut self, Shared { queue, rules, .. }: &mut Shared, cluster: &Cluster) {
        let absent = &mut self.absent;
        let mut miss = |process, consumed, holds| {
            let absence = absent.entry(process).or_insert(Absence { since: cluster.now, consumed, holds });
            absence.consumed |= consumed;
            absence.holds |= holds;
        };
        for key in queue.consumers() {
            if !cluster.is_gone(key.process) {
                continue;
            }
            if rules.single_active && queue.sole_consumer() == Some(key) {
                queue.suspend(&key);
                miss(key.process, true, false);
            } else {
                // `detach` is false for links of other sites, which do not count as consumers.
                let consumed = queue.detach(&key);
                miss(key.process, consumed, false);
            }
        }
        for (offset, _) in queue.held_by(|key| cluster.is_gone(key.process)) {
            if let Some(holder) = queue.holder(offset) {
                miss(holder.key.process, false, true);
            }
        }
    }

    /// The process is back and has sent its claim.
    pub(crate) fn claimed(&mut self, process: Process) {
        self.absent.remove(&process);
    }
}

impl Retirement {
    /// Returns the messages of missing processes to the queue. A process may still forward deliveries to its clients
    /// while its lease is valid, so this waits until the lease has expired or the process has certainly exited. The queue's
    /// rules may prolong the wait for the lease.
    ///
    /// Returns those of these processes that had consumers.
    pub(crate) fn return_orphans(&mut self, shared: &mut Shared, log: &mut Log<'_>, cluster: &Cluster) -> Vec<Process> {
        if self.departed.is_empty() {
            return Vec::new();
        }
        let timeout = shared.rules.disconnected_timeout.saturating_mul(1_000);
        let mut left = BTreeSet::new();
        let mut consumed = Vec::new();
        self.departed.absent.retain(|process, absence| {
            if !cluster.is_gone(*process) {
                // The process is back, and its claim will list its messages.
                absence.since = cluster.now;
                return true;
            }
            // A node that was removed from the cluster cannot come back for its messages.
            let may_return = absence.holds && cluster.boots.contains_key(&process.node);
            let wait = cluster.lease_wait().max(if may_return { timeout } else { 0 });
            let waits = !cluster.is_over(*process) && cluster.now.micros_since(absence.since) < wait;
            mutate!(GiveBackAtOnce: let waits = false);
            if !waits {
                consumed.extend(absence.consumed.then_some(*process));
                left.insert(*process);
            }
            waits
        });
        if !left.is_empty() {
            warren_types::rare::reached("leader-gives-up-entry-node");
            for key in shared.queue.consumers().iter().filter(|key| left.contains(&key.process)) {
                shared.queue.detach(key);
            }
            let mut held = shared.queue.held_by(|key| left.contains(&key.process));
            let is_dead = |(offset, count): &mut (u64, u32)| {
                exceeds_delivery_limit(Offset(*offset), *count + 1, Cause::Revoked, shared, log)
                    && shared.queue.retire(*offset)
            };
            let dead = held.extract_if(.., is_dead).map(|(offset, _)| offset).collect();
            self.revoke(held, shared, log);
            self.discard(dead, Reason::DeliveryLimit, shared, log);
        }
        consumed
    }

    /// Returns the deliveries to a cancelled consumer that had not `arrived` at its entry node. That node returns them too,
    /// but only after the next consumer could have received later messages.
    pub(crate) fn return_in_flight(
        &mut self,
        consumer: ConsumerKey,
        arrived: &[Offset],
        shared: &mut Shared,
        log: &mut Log<'_>,
    ) {
        let mut held = shared.queue.held_by(|key| *key == consumer);
        held.retain(|(offset, _)| arrived.binary_search(&Offset(*offset)).is_err());
        self.revoke(held, shared, log);
    }

    /// Returns held messages on the broker's behalf. Each has its offset and delivery count.
    fn revoke(&mut self, held: Vec<(u64, u32)>, shared: &mut Shared, log: &mut Log<'_>) {
        let returning = held.into_iter().filter(|(offset, _)| shared.queue.start_return(*offset));
        let offsets: Vec<_> = returning.map(|(offset, count)| (Offset(offset), count + 1)).collect();
        if !offsets.is_empty() {
            self.propose_return(offsets, Cause::Revoked, shared, log);
        }
    }
}
