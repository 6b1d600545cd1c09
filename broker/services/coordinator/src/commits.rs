//! Commits with a deadline. The caller gets a retriable error at the deadline, and the write continues in a task, because
//! it must not stop between the index and the stream.
//!
//! The caller may commit again while that write is *overdue*, so any later write of the same offsets supersedes it. A write
//! checks for that between its read and its compare-and-set, and therefore never replaces a newer offset.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use warren_kafka::ErrorCode;
use warren_types::QueueId;

use crate::group::Caller;
use crate::limits::MAX_RUNNING_COMMITS;
use crate::offsets::Results;
use crate::{Committed, GroupHandle};

/// The shortest wait for a write that has started, so that a backlog of fast commits does not fail.
const MIN_WRITE_TIME: Duration = Duration::from_secs(2);
/// The Java client closes its connection to the coordinator after the other retriable codes.
const TIMED_OUT: ErrorCode = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;

/// Runs the commits of one connection one at a time.
#[derive(Default)]
pub struct CommitQueue(Arc<tokio::sync::Mutex<()>>);

/// The running commits of a node.
pub(crate) struct Commits {
    permits: Arc<Semaphore>,
    overdue: Mutex<Vec<Weak<Commit>>>,
}

struct Commit {
    group: String,
    streams: BTreeSet<QueueId>,
    is_superseded: AtomicBool,
}

impl Default for Commits {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_RUNNING_COMMITS)), overdue: Mutex::default() }
    }
}

impl Commits {
    /// Supersedes the group's overdue commits that include an affected stream.
    pub(crate) fn supersede(&self, group: &str, is_affected: impl Fn(&QueueId) -> bool) {
        self.overdue.lock().retain(|commit| {
            let Some(commit) = commit.upgrade() else { return false };
            if commit.group == group && commit.streams.iter().any(&is_affected) {
                commit.is_superseded.store(true, Ordering::SeqCst);
            }
            true
        });
    }
}

/// Marks a running commit as overdue when its caller stops waiting, at the deadline or because its connection has closed.
struct Waiting<'a> {
    commits: &'a Commits,
    commit: Weak<Commit>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.commit.strong_count() > 0 {
            let mut overdue = self.commits.overdue.lock();
            overdue.retain(|commit| commit.strong_count() > 0);
            overdue.push(self.commit.clone());
        }
    }
}

impl CommitQueue {
    /// Commits offsets, and extends the caller's session. A commit that is behind an overdue one at its deadline is dropped.
    ///
    /// # Errors
    /// The caller is fenced, or this node is not the coordinator.
    /// `COORDINATOR_LOAD_IN_PROGRESS` at the deadline, or if the node has too many running commits.
    pub async fn commit(
        &self,
        group: GroupHandle<'_>,
        caller: Caller,
        offsets: Vec<(QueueId, Committed)>,
        deadline: Instant,
    ) -> Result<Results, ErrorCode> {
        let turn = match Arc::clone(&self.0).try_lock_owned() {
            Ok(turn) => turn,
            Err(_) => timeout_at(deadline, Arc::clone(&self.0).lock_owned()).await.map_err(|_| TIMED_OUT)?,
        };
        let commits = &*group.coordinator.commits;
        let permit = Arc::clone(&commits.permits).try_acquire_owned().map_err(|_| TIMED_OUT)?;
        let coordinator = group.coordinator.clone();
        let vhost = group.vhost.to_owned();
        let term = coordinator.cluster.term(&vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        let streams = offsets.iter().map(|(stream, _)| *stream).collect();
        let commit = Arc::new(Commit { group: group.id.to_owned(), streams, is_superseded: AtomicBool::new(false) });
        let _waiting = Waiting { commits, commit: Arc::downgrade(&commit) };
        let write = tokio::spawn(warren_tasks::inherited(async move {
            let _turn = turn;
            let _permit = permit;
            let is_current = || {
                // The coordinator of another term may have accepted a newer commit.
                !commit.is_superseded.load(Ordering::SeqCst) && coordinator.cluster.term(&vhost) == Some(term)
            };
            coordinator.group(&vhost, &commit.group).commit_while(caller, offsets, is_current).await
        }));
        match timeout_at(deadline.max(Instant::now() + MIN_WRITE_TIME), write).await {
            Ok(result) => result.unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)),
            Err(_) => Err(TIMED_OUT),
        }
    }
}
