//! A shard's view of its cluster: the time, the lease, and the processes that are live, connected or have exited.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_types::lease;
use warren_types::{Boot, Clock, Moment, NodeId, Process, mutate};

use crate::settings::Settings;
use crate::step::Outlet;

#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) now: Moment,
    /// The wall clock, in milliseconds since 1970.
    pub(crate) wall: u64,
    pub(crate) me: Process,
    pub(crate) lease: Moment,
    /// The microseconds by which the leases of other nodes may be extended.
    pub(crate) lease_extension: u64,
    /// See [`crate::step::Input::Allowance`].
    pub(crate) allowance: u64,
    /// The outlets that have no room.
    pub(crate) congested: Vec<Outlet>,
    pub(crate) live: BTreeSet<Process>,
    /// When processes that are no longer live were last seen live.
    pub(crate) left: BTreeMap<Process, Moment>,
    /// The latest boot of each node that the catalog has registered.
    pub(crate) boots: FxHashMap<NodeId, Boot>,
    /// The connected process of each node.
    pub(crate) links: FxHashMap<NodeId, Process>,
    /// Sites that an operator has declared lost.
    pub(crate) lost: BTreeSet<Bytes>,
    /// See [`crate::step::Input::DiskLow`].
    pub(crate) is_disk_low: bool,
    pub(crate) settings: Settings,
}

impl Cluster {
    pub(crate) fn new(me: Process, settings: Settings) -> Self {
        Self {
            now: Moment(0),
            wall: 0,
            me,
            lease: Moment(0),
            lease_extension: 0,
            allowance: 0,
            congested: Vec::new(),
            live: BTreeSet::new(),
            left: BTreeMap::new(),
            boots: FxHashMap::default(),
            links: FxHashMap::default(),
            lost: BTreeSet::new(),
            is_disk_low: false,
            settings,
        }
    }

    /// The current time.
    pub(crate) fn clock(&self) -> Clock {
        Clock { now: self.now, wall: self.wall }
    }

    /// Whether this node may deliver messages now (§6.7).
    pub(crate) fn leased(&self) -> bool {
        self.now < self.lease
    }

    /// The microseconds after which every lease that was requested until now has ended (§6.7).
    pub(crate) fn lease_wait(&self) -> u64 {
        let extension = self.lease_extension;
        mutate!(IgnoreExtension: let extension = 0);
        self.settings.lease_wait() + lease::wait(extension)
    }

    /// How long a new leader waits for claims, in microseconds. A silent node may deliver until its lease has ended.
    pub(crate) fn reattach_grace(&self) -> u64 {
        mutate!(NoGrace: return 0);
        (self.settings.reattach_grace + self.lease_extension).max(self.lease_wait())
    }

    /// Whether this process is connected.
    pub(crate) fn linked(&self, process: Process) -> bool {
        process == self.me || self.links.get(&process.node) == Some(&process)
    }

    /// Whether a live process of this node is connected.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        self.links.get(&node).is_some_and(|process| self.live.contains(process))
    }

    /// Whether this process has certainly exited, because a later boot of its node is registered.
    pub(crate) fn is_over(&self, process: Process) -> bool {
        self.boots.get(&process.node).is_some_and(|boot| *boot > process.boot)
    }

    /// Whether this process's clients count as gone, because it has exited, or is neither live nor connected. If it is
    /// still running, it claims again (§6.8).
    pub(crate) fn is_gone(&self, process: Process) -> bool {
        self.is_over(process) || (!self.live.contains(&process) && !self.linked(process))
    }
}
