//! Recovers the catalog of a cluster that has permanently lost its majority, from the disk of one node. It changes the
//! state of a stopped node directly, because no majority is left to commit a command.

use std::collections::BTreeSet;

use warren_types::{Epoch, Incarnation, Member, QueueId};

use super::State;
use super::version::VERSION;

/// The state of a queue's copy on the disk, according to the disk's own catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Copy {
    /// The copy was in sync at the node's last contact with the others. Nothing is missing, unless they continued
    /// without it.
    InSync,
    /// The copy was behind.
    Behind,
    /// There is no copy: the queue will be empty.
    Nothing,
}

/// A queue that the recovered cluster keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The vhost.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// The state of its copy.
    pub copy: Copy,
}

impl State {
    /// Makes this disk the only member of a new cluster with the given ID. Every queue gets its leader by an unclean
    /// election (§6.3), which reports the possible loss to operators. `stored` returns the last epoch of the disk's
    /// copy of a queue, if there is a copy.
    pub fn recover_from_disk(
        &mut self,
        disk: Member,
        cluster: String,
        stored: impl Fn(QueueId) -> Option<Epoch>,
    ) -> Vec<Kept> {
        let mut changes = Vec::new();
        self.cluster = Some(cluster);
        self.version = VERSION;
        self.balancing = super::balance::Balancing::default();
        self.homes.clear();
        self.impairments = super::impairments::Impairments::default();
        let others: Vec<_> = self.nodes.values().map(|node| node.process).collect();
        for process in others {
            // Exclusive queues, and queues that existed only in one process, are lost with the
            // process.
            self.drop_process(&process, &mut changes);
            if process.member() != disk {
                self.retired.insert(process.member());
                self.nodes.remove(&process.node);
            }
        }
        let ids: Vec<QueueId> = self.queues.keys().copied().collect();
        let mut kept = Vec::with_capacity(ids.len());
        for id in ids {
            let known = stored(id);
            self.amend(id, &mut changes, |queue, assignment| {
                let copy = match known {
                    Some(_) if assignment.isr.contains(&disk) => Copy::InSync,
                    Some(_) => Copy::Behind,
                    None => Copy::Nothing,
                };
                kept.push(Kept { vhost: queue.vhost.clone(), name: queue.name.clone(), copy });
                assignment.epoch = assignment.epoch.max(known.unwrap_or_default()).next();
                assignment.leader = None;
                assignment.predecessor = None;
                assignment.predecessor_released = true;
                assignment.replicas = vec![disk.node];
                queue.target = vec![disk.node];
                // No remaining copy is known to be complete, so the only in-sync member is a disk that does not exist.
                assignment.isr = BTreeSet::from([Member { node: disk.node, incarnation: Incarnation(0) }]);
                assignment.eligible.clear();
                assignment.trailing.clear();
                assignment.offers.clear();
                assignment.min_in_sync = 1;
                queue.forced = true;
            });
        }
        self.regroup(&mut changes);
        // A partitioned queue is reported once, with its worst copy.
        kept.sort_by(|a, b| (&a.vhost, &a.name, b.copy).cmp(&(&b.vhost, &b.name, a.copy)));
        kept.dedup_by(|a, b| (&a.vhost, &a.name) == (&b.vhost, &b.name));
        kept.retain(|kept| self.queue_named(&kept.vhost, &kept.name).is_ok());
        kept
    }
}
