//! The steps that combine a fault of the bucket with an operator's action. No queue may lose or gain a message.

use tempfile::TempDir;

use super::Disasters;
use super::history::Change;
use super::queues::Queue;
use super::restores::difference;
use super::steps::REACTION_TIME;
use crate::chaos::ledger::now;
use crate::chaos::schedule::{Action, Step};
use crate::{DrillError, Evidence, FaultError};

/// The number of messages that exceeds a queue's local bytes by several objects.
const BACKLOG: u64 = 40;

impl Disasters<'_, '_> {
    /// Restores a backup into its own cluster, which cannot read its offloaded messages.
    pub(super) fn restore_during_outage(&mut self, step: &Step) -> Result<(), DrillError> {
        let queue = Queue::Mirrored;
        self.publish_backlog(queue);
        let observed =
            self.chaos.await_value("a backlog to be offloaded", || self.run.sites[0].offloaded(queue.name()))?;
        self.site().record(Evidence { fault: "offload".to_owned(), observed });
        for queue in Queue::ALL {
            self.learn(queue)?;
        }
        let length = self.learn(queue)?;
        let parent = self.site().directory().to_owned();
        let directory = TempDir::with_prefix_in("backup-", &parent).map_err(FaultError::file(&parent))?;
        let backup = directory.path().to_string_lossy();
        self.chaos.await_value("a backup", || self.run.sites[0].run(&["backup", &backup]))?;

        self.run.fault_bucket(&Step { action: Action::BucketOutage, ..*step })?;
        // A restart empties the read caches.
        let all = self.site().names();
        self.site().kill(&all)?;
        self.site().heal()?;
        self.chaos.await_value("a count without the bucket", || {
            let count = self.chaos.perform(queue.count(&self.run.sites[0].uri(0)))?;
            if count == length { Ok(()) } else { Err(format!("it is {count} instead of {length}")) }
        })?;
        self.await_leaders(&Queue::ALL)?;
        let result = self.site().run(&["restore", &backup]);
        let observed = if result.is_ok() { "it succeeds" } else { "it fails" }.to_owned();
        self.site().record(Evidence { fault: "restore a backup without the bucket".to_owned(), observed });
        self.repair()?;
        self.check_contents()
    }

    /// Runs the last node with a copy of the bucket, which then disappears with all that the node has written there.
    pub(super) fn use_other_bucket(&mut self) -> Result<(), DrillError> {
        let all = self.site().names();
        let last = Queue::Solo.replicas(&all);
        let index = all.len() - 1;
        let path = self.site().node(index).config_file();
        let original = std::fs::read_to_string(&path).map_err(FaultError::file(&path))?;
        let shared = self.chaos.await_value("the bucket's URL", || self.bucket_of(index))?;
        self.site().kill(last)?;
        let Some(archive) = &self.run.archive else { return Ok(()) };
        let copy = archive.copy()?;
        std::fs::write(&path, original.replace(&shared, &copy)).map_err(FaultError::file(&path))?;
        self.repair()?;
        let observed = self.chaos.await_value("the other bucket", || {
            let url = self.bucket_of(index)?;
            if url == copy { Ok(format!("it uses {url}")) } else { Err(format!("the node uses {url}")) }
        })?;
        self.site().record(Evidence { fault: format!("change the bucket of {}", all[index]), observed });
        self.publish_backlog(Queue::Solo);
        // A correct node uploads nothing, so there is no event to wait for.
        self.chaos.pause(2 * REACTION_TIME)?;

        self.site().kill(last)?;
        std::fs::write(&path, original).map_err(FaultError::file(&path))?;
        if let Some(archive) = &self.run.archive {
            archive.remove_copy()?;
        }
        self.repair()?;
        self.check_contents()
    }

    fn bucket_of(&self, node: usize) -> Result<String, String> {
        self.run.sites[0].archive_view(node)?.url.ok_or_else(|| "the node has no bucket".to_owned())
    }

    fn publish_backlog(&mut self, queue: Queue) {
        let end = self.next_message + BACKLOG;
        while self.next_message < end {
            self.apply(queue, None);
        }
    }

    /// Checks that each queue whose contents are known has exactly those.
    fn check_contents(&mut self) -> Result<(), DrillError> {
        for queue in Queue::ALL {
            let Some(expected) = self.histories[queue as usize].messages() else { continue };
            let end = self.next_message;
            self.next_message += 1;
            let violation = |problem| DrillError::Violation(format!("{} is not intact: {problem}", queue.name()));
            let start = now();
            let found = self.chaos.read(queue, &self.run.sites[0].uri(0), end).map_err(violation)?;
            if found != expected {
                return Err(violation(difference(&expected, &found)));
            }
            self.histories[queue as usize].record(Change { during: start..now(), removed: 0, published: end..end + 1 });
            let observed = format!("all {} messages after {} ms", found.len(), now().since(start).as_millis());
            self.site().record(Evidence { fault: format!("read {}", queue.name()), observed });
        }
        Ok(())
    }
}
