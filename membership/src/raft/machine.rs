//! The catalog as applied on this node: Raft's state machine around [`State`]. The state lives in
//! memory. Snapshots on disk allow the log to be purged, and a restart to begin near its end.

use std::io::Cursor;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, RaftTypeConfig, Snapshot};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;
use warren_catalog::startup::{Registration, Update};
use warren_catalog::{Change, State};
use warren_types::Process;
use warren_types::lease::LeaseExtension;

use super::history::History;
use super::snapshots::{Snapshots, pack, unpack};
use super::watched::Watched;
use super::{Entry, LogId, Outcomes, SnapshotMeta, StorageError, StoredMembership, TypeConfig};
use crate::Observer;
use crate::core::Core;
use crate::invariant_checks::InvariantChecks;
use crate::runtime::unblocked;

/// How long a reader yields to a writer that is waiting for earlier readers.
const WRITER_PRIORITY: Duration = Duration::from_millis(50);

/// The catalog's state and applied index, shared by the whole node.
pub(crate) struct Catalog {
    state: RwLock<State>,
    pub(crate) history: Mutex<History>,
    registration: Registration,
    observer: OnceLock<Arc<dyn Observer>>,
    /// Whether the observer has seen a state with this process's registration.
    is_current: watch::Sender<bool>,
    applied: watch::Sender<u64>,
    nodes: watch::Sender<()>,
    lease_extension: watch::Sender<LeaseExtension>,
    pub(super) watched: Watched,
    checks: InvariantChecks,
}

impl Catalog {
    pub(crate) fn new(process: Process, nonce: u64) -> Self {
        Self {
            state: RwLock::new(State::default()),
            history: Mutex::default(),
            registration: Registration { process, nonce },
            observer: OnceLock::new(),
            is_current: watch::channel(false).0,
            applied: watch::channel(0).0,
            nodes: watch::channel(()).0,
            lease_extension: watch::Sender::default(),
            watched: Watched::default(),
            checks: InvariantChecks::from_environment(),
        }
    }

    /// The state, applied at least up to [`Self::applied`].
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        // An earlier reader may be waiting for this one: for another lock that it holds, or because it is the same
        // thread. Yielding to the writer indefinitely would then deadlock the node.
        self.state.try_read_for(WRITER_PRIORITY).unwrap_or_else(|| self.state.read_recursive())
    }

    /// The log index up to which the state is applied and the observer has seen it.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Waits until this node has applied the catalog up to an index.
    pub(crate) async fn await_applied(&self, index: u64) {
        // This fails only when the node stops.
        let _ = self.applied().wait_for(|applied| *applied >= index).await;
    }

    /// Subscribes to the registration, impairment and removal of nodes.
    pub(crate) fn nodes(&self) -> watch::Receiver<()> {
        self.nodes.subscribe()
    }

    /// The extension of the leases, in a state that the observer has seen and that is not older than [`Self::applied`].
    pub(crate) fn lease_extension(&self) -> watch::Receiver<LeaseExtension> {
        self.lease_extension.subscribe()
    }

    /// Sets the observer. To be called once, before Raft starts.
    pub(crate) fn observe(&self, observer: Arc<dyn Observer>) -> Result<(), Arc<dyn Observer>> {
        self.observer.set(observer)
    }

    /// Whether this process's registration is applied.
    pub(crate) fn is_current(&self) -> bool {
        *self.is_current.borrow()
    }

    /// Waits until this process's registration is applied and the observer has seen it.
    pub(crate) async fn until_current(&self) {
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = self.is_current.subscribe().wait_for(|is_current| *is_current).await;
    }

    /// Passes a state to the observer, with the changes that led to it, or with `None` if it was replaced.
    /// The observer sees no state before this process's registration (§5.6).
    fn notify(&self, state: &State, changes: Option<&[Change]>) {
        let was_current = *self.is_current.borrow();
        let Some(update) = self.registration.update(was_current, state, changes) else { return };
        match (self.observer.get(), update) {
            (Some(observer), Update::Reset) => observer.reset(state),
            (Some(observer), Update::Changes(changes)) if !changes.is_empty() => observer.applied(state, changes),
            _ => {}
        }
        let extension = state.lease_extension();
        self.lease_extension.send_if_modified(|current| std::mem::replace(current, extension) != extension);
        if !was_current {
            self.is_current.send_replace(true);
        }
    }

    /// Replaces the whole state.
    fn reset(&self, state: State, index: u64) {
        let mut guard = self.state.write();
        *guard = state;
        let guard = RwLockWriteGuard::downgrade(guard);
        self.notify(&guard, None);
        drop(guard);
        self.nodes.send_replace(());
        self.applied.send_replace(index);
    }

    /// Applies one entry. The observer runs under a read lock, so that it sees exactly the state that the changes
    /// produced. It runs before `applied` advances, so that its work is visible to any task that waits for the index
    /// (§6.7: a change is acknowledged when every lease holder has applied it).
    fn apply(&self, entry: Entry) -> Outcomes {
        let index = entry.log_id.index;
        self.history.lock().apply(&entry);
        let mut outcomes = Vec::new();
        if let EntryPayload::Normal(batch) = entry.payload {
            let mut changes = Vec::new();
            let mut state = self.state.write();
            outcomes.reserve(batch.0.len());
            for command in &batch.0 {
                let (outcome, changed) = state.apply(command);
                self.watched.note(command.without_id(), &changed);
                outcomes.push(outcome);
                changes.extend(changed);
            }
            let state = RwLockWriteGuard::downgrade(state);
            self.checks.run(|| state.check_invariants());
            self.notify(&state, Some(&changes));
            drop(state);
            if changes
                .iter()
                .any(|change| matches!(change, Change::Node(..) | Change::NodeForgotten(_) | Change::Impairments))
            {
                self.nodes.send_replace(());
            }
        }
        self.applied.send_replace(index);
        outcomes
    }
}

/// Raft's handle on the catalog.
pub(crate) struct Machine {
    core: Arc<Core>,
    snapshots: Arc<Snapshots>,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    /// The catalog version that the data directory is marked with.
    marked_version: u32,
}

impl Machine {
    /// Loads the last snapshot on disk, or starts with an empty state.
    ///
    /// # Errors
    /// If the snapshot cannot be read.
    pub(crate) fn load(core: Arc<Core>) -> Result<Self, StorageError> {
        let snapshots = Arc::new(Snapshots::open(core.database.clone())?);
        let (state, meta) = match snapshots.last()? {
            Some((meta, data)) => (unpack(&meta, &data)?, meta),
            None => Default::default(),
        };
        let mut machine =
            Self { core, snapshots, last_applied: None, membership: StoredMembership::default(), marked_version: 0 };
        machine.adopt(meta, state);
        Ok(machine)
    }

    /// The last entry that the snapshot on disk covers.
    pub(crate) fn covered(&self) -> watch::Receiver<Option<LogId>> {
        self.snapshots.covered()
    }

    /// Makes earlier releases refuse the data directory, once they could not read its catalog.
    fn mark_format(&mut self) -> Result<(), StorageError> {
        let version = self.core.catalog.state().version();
        if version > self.marked_version {
            unblocked(|| self.core.database.mark_catalog_version(version))
                .map_err(|error| openraft::StorageIOError::write_state_machine(openraft::AnyError::new(&error)))?;
            self.marked_version = version;
        }
        Ok(())
    }

    fn adopt(&mut self, meta: SnapshotMeta, (state, history): (State, History)) {
        *self.core.catalog.history.lock() = history;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership;
        self.core.catalog.reset(state, meta.last_log_id.map_or(0, |id| id.index));
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcomes>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        warren_tasks::injection::point("raft-state-machine");
        warren_tasks::delays::point("catalog-apply").await;
        let applied = entries.into_iter().map(|entry| {
            self.last_applied = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            self.core.catalog.apply(entry)
        });
        let outcomes = unblocked(|| applied.collect());
        self.mark_format()?;
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let last_log_id = self.last_applied;
        Builder {
            state: unblocked(|| self.core.catalog.state().clone()),
            history: self.core.catalog.history.lock().clone(),
            meta: SnapshotMeta {
                last_log_id,
                last_membership: self.membership.clone(),
                snapshot_id: last_log_id.map_or_else(|| "empty".to_owned(), |id| id.to_string()),
            },
            snapshots: self.snapshots.clone(),
        }
    }

    async fn begin_receiving_snapshot(
        &mut self,
    ) -> Result<Box<<TypeConfig as RaftTypeConfig>::SnapshotData>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        warren_types::rare::reached("catalog-installs-snapshot");
        let data = snapshot.into_inner();
        let state = unblocked(|| unpack(meta, &data))?;
        self.snapshots.save(meta.clone(), data).await?;
        unblocked(|| self.adopt(meta.clone(), state));
        self.mark_format()
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        Ok(unblocked(|| self.snapshots.last())?
            .map(|(meta, data)| Snapshot { meta, snapshot: Box::new(Cursor::new(data)) }))
    }
}

/// The state at one index, to be written to a snapshot while the state machine continues.
pub(crate) struct Builder {
    state: State,
    history: History,
    meta: SnapshotMeta,
    snapshots: Arc<Snapshots>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError> {
        // Dropping a large state takes long too.
        let state = std::mem::take(&mut self.state);
        let history = &self.history;
        let data = unblocked(move || pack(&state, history))?;
        self.snapshots.save(self.meta.clone(), data.clone()).await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(Cursor::new(data)) })
    }
}

#[cfg(test)]
mod tests {
    use warren_types::{Boot, Incarnation, NodeId};

    use super::*;

    #[test]
    fn nested_readers_do_not_deadlock_with_a_waiting_writer() {
        let catalog = Catalog::new(Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) }, 0);
        let (read, has_read) = std::sync::mpsc::channel();
        std::thread::scope(|threads| {
            let first = catalog.state();
            threads.spawn(|| catalog.reset(State::default(), 7));
            // Wait until the writer is blocked by the first reader.
            while catalog.state.try_read().is_some() {
                std::thread::yield_now();
            }
            threads.spawn(|| read.send(catalog.state().version()));
            let second = has_read.recv_timeout(Duration::from_secs(30));
            drop(first);
            assert_eq!(second, Ok(0));
        });
        assert_eq!(*catalog.applied().borrow(), 7);
    }
}
