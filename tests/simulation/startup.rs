//! The catalog of a starting node. The node decodes its own last snapshot, replays its own log, and then catches up
//! with the cluster. Production code decides which of these states reach its shard, and which stored queues are deleted.

use std::collections::BTreeSet;

use warren_catalog::startup::{Registration, Update};
use warren_catalog::{Change, State, snapshot};
use warren_history::violation;
use warren_shard::step::Input;
use warren_types::QueueId;

use crate::catalog::{Catalog, apply_checked};
use crate::violation::{Kind, Violation, malformed};

struct Replay<'a> {
    cluster: &'a Catalog,
    registration: Registration,
    /// The queues that the shard knows; at first, those on its disk.
    known: BTreeSet<QueueId>,
    state: State,
    /// The number of commands that `state` contains.
    position: usize,
    is_current: bool,
    inputs: Vec<Input>,
}

/// The inputs that bring a new shard up to date. The node's earlier processes had applied `applied` of the catalog's inputs.
pub(crate) fn replay(
    cluster: &Catalog,
    registration: Registration,
    stored: Vec<QueueId>,
    applied: usize,
) -> Result<Vec<Input>, Violation> {
    let known = stored.into_iter().collect();
    let state = State::default();
    let mut replay = Replay { cluster, registration, known, state, position: 0, is_current: false, inputs: Vec::new() };
    let own = cluster.commands.partition_point(|(_, inputs)| *inputs <= applied);
    replay.restore(own)?;
    replay.apply(own);
    // The other nodes keep their log for one interval before their last snapshot.
    if cluster.snapshot(cluster.commands.len()).0 > own + cluster.snapshot_interval {
        replay.restore(cluster.commands.len())?;
    }
    replay.apply(cluster.commands.len());
    if replay.state != cluster.state {
        return Err(violation!(CatalogDiverged, "{:?} instead of {:?}", replay.state, cluster.state));
    }
    Ok(replay.inputs)
}

impl Replay<'_> {
    /// Adopts the last snapshot of a node that has applied this many commands.
    fn restore(&mut self, commands: usize) -> Result<(), Violation> {
        let (position, bytes) = self.cluster.snapshot(commands);
        self.state = snapshot::decode(bytes).map_err(malformed)?;
        self.position = position;
        self.notify(None);
        Ok(())
    }

    fn apply(&mut self, until: usize) {
        for (command, _) in &self.cluster.commands[self.position..until] {
            let (_, changes) = apply_checked(&mut self.state, command);
            self.notify(Some(&changes));
        }
        self.position = until;
    }

    fn notify(&mut self, changes: Option<&[Change]>) {
        let Some(update) = self.registration.update(self.is_current, &self.state, changes) else { return };
        self.is_current = true;
        let inputs = match update {
            Update::Changes(changes) => self.cluster.inputs(&self.state, changes),
            Update::Reset => {
                let deleted = self.known.iter().copied().filter(|queue| self.state.was_deleted(*queue));
                let end = Input::SnapshotApplied { next_queue: self.state.next_queue() };
                deleted.map(Input::Deleted).chain(self.cluster.all_inputs(&self.state)).chain([end]).collect()
            }
        };
        for input in &inputs {
            match input {
                Input::Queue(info) => self.known.insert(info.queue),
                Input::Deleted(queue) => self.known.remove(queue),
                _ => continue,
            };
        }
        self.inputs.extend(inputs);
    }
}
