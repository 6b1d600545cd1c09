//! The start of a node: it recovers its replicas, registers, replays its catalog, and then accepts its clients.

use std::collections::{BTreeMap, BTreeSet};

use warren_catalog::startup::Registration;
use warren_history::violation;
use warren_replication::replica::Replica;
use warren_shard::Shard;
use warren_types::{Boot, Damage, Incarnation, NodeId, Process, QueueId};

use super::{Event, MS, Up, World};
use crate::clients::Client;
use crate::startup;
use crate::violation::Kind;

/// A process that has registered, and has not applied its registration yet.
#[derive(Debug)]
pub(super) struct Starting {
    registration: Registration,
    shard: Shard,
}

impl World {
    pub(super) fn boot(&mut self, node: usize) {
        let it = &self.nodes[node];
        if !it.alive || it.up.is_some() || it.starting.is_some() {
            return;
        }
        if !self.has_majority(node) {
            return self.at(50 * MS, node, Event::Boot);
        }
        self.nodes[node].boot += 1;
        let incarnation = Incarnation(self.nodes[node].incarnation);
        let boot = Boot(self.nodes[node].boot);
        let process = Process { node: NodeId(node as u64 + 1), incarnation, boot };
        let mut shard = Shard::new(process, self.settings.clone());
        let mut damaged = Vec::new();
        match self.nodes[node].disk.recover() {
            Ok(found) => {
                for (queue, recovery) in found {
                    let replica = Replica::new(process, recovery, self.settings.replica.clone());
                    damaged.extend(replica.damage().map(|damage| (queue, damage)));
                    shard.recover(queue, replica);
                }
            }
            Err(what) => self.oracle.fail(|| violation!(Unreadable, "{process:?} cannot recover: {what}")),
        }
        let Some(registration) = self.register(process, damaged) else { return };
        self.nodes[node].joined = true;
        self.nodes[node].starting = Some(Starting { registration, shard });
        let delay = self.catalog_delay(node);
        self.at(delay, node, Event::CatchUp);
    }

    pub(super) fn register(&mut self, process: Process, damaged: Vec<(QueueId, Damage)>) -> Option<Registration> {
        let registered = self.catalog.register(process, damaged);
        self.catalog_changed();
        let refused = |why| self.oracle.fail(|| violation!(CatalogFailure, "{process:?} is refused: {why}"));
        registered.map_err(refused).ok()
    }

    pub(super) fn catch_up(&mut self, node: usize) {
        if !self.has_majority(node) {
            return self.at(50 * MS, node, Event::CatchUp);
        }
        let Some(Starting { registration, shard }) = self.nodes[node].starting.take() else { return };
        let process = registration.process;
        let mailbox = match startup::replay(&self.catalog, registration, shard.queues(), self.nodes[node].stored) {
            Ok(inputs) => inputs,
            Err(violation) => return self.oracle.fail(|| violation.at(format!("{process:?}"))),
        };
        self.note(|| format!("{process:?} starts"));
        self.counts.restarts += u64::from(self.nodes[node].stored > 0);
        self.nodes[node].up = Some(Up {
            process,
            shard,
            mailbox,
            turning: true,
            syncing: false,
            applied: self.catalog.log.len(),
            lease: 0,
            lease_start: None,
            lease_extension: self.catalog.state.lease_extension().granted,
            grants: Vec::new(),
            leaving: None,
            leading: BTreeMap::new(),
            links: BTreeMap::new(),
            live: BTreeSet::new(),
            archives: BTreeMap::new(),
            seen: BTreeMap::new(),
        });
        self.at(1, node, Event::Turn);
        self.at(2, node, Event::Tick);
        self.at(3, node, Event::LeaseAsk);
        if self.catalog.queues.is_empty() && self.nodes.iter().all(|node| node.up.is_some() || !node.joined) {
            self.declare();
        }
        if !self.calm {
            self.connect_clients(node, process);
        }
    }

    fn declare(&mut self) {
        let live: Vec<Process> = self.nodes.iter().filter_map(|node| Some(node.up.as_ref()?.process)).collect();
        for (queue, by) in (1..=self.history.queues.len() as u64).zip(live.iter().cycle()) {
            if let Err(why) = self.catalog.declare(QueueId(queue), *by, live.clone()) {
                self.oracle.fail(|| violation!(CatalogFailure, "queue {queue} is not declared: {why}"));
            }
        }
        self.catalog_changed();
    }

    fn connect_clients(&mut self, node: usize, process: Process) {
        for (at, queue, role) in self.history.clients.clone() {
            let exists =
                |queue: QueueId| self.catalog.rules.contains_key(&queue) && !self.catalog.deleted.contains(&queue);
            if at == process.node && exists(queue) {
                let index = self.clients.len();
                self.clients.push(Some(Client::new(index, node, process, queue, role, exists)));
                self.at(100 * MS, node, Event::Client(index));
            }
        }
    }
}
