//! The watermark of each disk in a cluster (§5.5): its last process, and the sequence number that it has reported as
//! durable. Every node stores the others' watermarks, and gossips those of nodes that are down. A disk that was
//! restored from a copy is thus detected even after all nodes were down.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use warren_types::{Boot, Member, NodeId, Process};

/// One entry per node, for its current disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watermarks(Vec<Watermark>);

/// The newest state that a disk is known to have had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watermark {
    /// The last process that ran with the disk.
    pub(crate) process: Process,
    /// When that process started, by its own clock; 0 if it never appeared in gossip. The boot number alone is not
    /// enough, because a restored disk reuses boot numbers.
    pub(crate) started: u64,
    /// The sequence number up to which the store was durable.
    pub(crate) sequence: u64,
}

/// One start of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) boot: Boot,
    /// As in [`Watermark::started`].
    pub(crate) started: u64,
    /// The last sequence number that it found in its store.
    pub(crate) found: u64,
}

impl Watermarks {
    /// Records a watermark. It replaces that of another disk of the same node.
    pub(crate) fn note(&mut self, watermark: Watermark) {
        match self.0.iter_mut().find(|known| known.process.node == watermark.process.node) {
            Some(known) if known.process.member() == watermark.process.member() => {
                let sequence = watermark.sequence.max(known.sequence);
                if (watermark.process.boot, watermark.started) > (known.process.boot, known.started) {
                    *known = watermark;
                }
                known.sequence = sequence;
            }
            Some(known) => *known = watermark,
            None => self.0.push(watermark),
        }
    }

    /// Records a process that the catalog has registered. Its boot number must not be reused, even if the process never
    /// appeared in gossip.
    pub(crate) fn registered(&mut self, process: Process) {
        let registered = Watermark { process, started: 0, sequence: 0 };
        match self.0.iter().find(|known| known.process.node == process.node) {
            // This is a newer disk, which the catalog does not know yet.
            Some(known) if known.process.member() != process.member() => {}
            _ => self.note(registered),
        }
    }

    /// The last known boot of a disk, and its durable sequence number.
    pub(crate) fn of(&self, disk: Member) -> Option<(Boot, u64)> {
        let known = self.0.iter().find(|known| known.process.member() == disk);
        known.map(|known| (known.process.boot, known.sequence))
    }

    /// Whether a disk had an older state than is known here at any of these starts, of which the last is the current
    /// one. The earlier ones matter because each start raises the boot and the sequence number.
    pub(crate) fn is_rollback(&self, disk: Member, starts: &[Start]) -> bool {
        let Some(known) = self.0.iter().find(|known| known.process.member() == disk) else { return false };
        let contradicts = |start: &Start| match start.boot.cmp(&known.process.boot) {
            Ordering::Less => Some(start) == starts.last(),
            Ordering::Equal => ![0, start.started].contains(&known.started),
            Ordering::Greater => start.found < known.sequence,
        };
        starts.iter().any(contradicts)
    }

    /// Keeps only the entries of these nodes.
    pub(crate) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.0.retain(|known| keep(known.process.node));
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = Watermark> {
        self.0.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use warren_types::Incarnation;

    use super::*;

    #[test]
    fn the_highest_watermark_of_a_disk_is_kept() {
        let process = |disk, boot| Process { node: NodeId(1), incarnation: Incarnation(disk), boot: Boot(boot) };
        let watermark = |process, sequence| Watermark { process, started: 1, sequence };
        let mut watermarks = Watermarks::default();
        watermarks.note(watermark(process(1, 2), 50));
        watermarks.note(watermark(process(1, 1), 70));
        watermarks.note(watermark(process(1, 2), 60));
        assert_eq!(watermarks.of(process(1, 9).member()), Some((Boot(2), 70)));
        watermarks.note(watermark(process(2, 1), 5));
        assert_eq!(watermarks.of(process(1, 9).member()), None, "the node has another disk");
        assert_eq!(watermarks.iter().len(), 1);
        watermarks.registered(process(1, 3));
        watermarks.registered(process(2, 4));
        let last = Watermark { process: process(2, 4), started: 0, sequence: 5 };
        assert_eq!(watermarks.iter().collect::<Vec<_>>(), [last]);
    }

    #[test]
    fn a_restored_disk_is_detected_by_its_state_at_startup() {
        let process = |boot| Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(boot) };
        let disk = process(1).member();
        let start = |boot, started, found| Start { boot: Boot(boot), started, found };
        let mut watermarks = Watermarks::default();
        assert!(!watermarks.is_rollback(disk, &[start(1, 10, 0)]), "no watermark");
        watermarks.note(Watermark { process: process(3), started: 30, sequence: 500 });
        assert!(!watermarks.is_rollback(disk, &[start(3, 30, 100)]), "this process reported the watermark");
        assert!(!watermarks.is_rollback(disk, &[start(4, 40, 500)]), "the store is complete");
        assert!(watermarks.is_rollback(disk, &[start(4, 40, 499)]));
        assert!(watermarks.is_rollback(disk, &[start(3, 40, 100)]), "another process reuses the boot number");
        assert!(watermarks.is_rollback(disk, &[start(2, 40, 900)]), "an earlier boot number is reused");
        assert!(watermarks.is_rollback(disk, &[start(3, 40, 490), start(4, 50, 500)]), "a restart hides nothing");
        assert!(!watermarks.is_rollback(disk, &[start(2, 20, 90), start(3, 30, 100), start(4, 40, 500)]));
        watermarks.registered(process(4));
        assert!(!watermarks.is_rollback(disk, &[start(4, 40, 100)]), "only the registration is known");
    }
}
