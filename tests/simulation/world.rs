//! A cluster in one thread: the real shards, catalog and controller, with a model of network,
//! disks, clocks and Raft around them. Everything that happens is an event in one queue, ordered
//! by time. The history determines everything.

mod archive;
mod boot;
mod damage;
mod drain;
mod faults;
mod health;
mod links;
mod membership;
mod operator;
mod setup;
mod sites;
mod turns;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use bytes::Bytes;
use warren_catalog::health::{Assessment, Monitor};
use warren_catalog::lease_extension::Regulator;
use warren_history::Rng;
use warren_policy::Policy;
use warren_queue_messages::QueueMessage;
use warren_shard::step::{ArchiveProgress, CatalogRequest, Effects, Input, Local, Obstacle};
use warren_shard::{Settings, Shard};
use warren_types::{Epoch, NodeId, Offset, Process, QueueId};

use self::archive::{ArchiveCounts, Bucket, Request};
use self::boot::Starting;
use self::damage::Shortened;
use self::sites::Lost;
use crate::catalog::Catalog;
use crate::clients::{Client, Kind};
use crate::disk::Disk;
use crate::history::{Fault, History, Limp};
use crate::net::Net;
use crate::oracle::Oracle;
use crate::sites::Reach;

const MS: u64 = 1_000;

fn index(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// Counts what happened in a run, to check that the histories reach it.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) turns: u64,
    /// Starts of nodes that had a catalog on their disk.
    pub(crate) restarts: u64,
    /// Replicas that a move has retired.
    pub(crate) retired: u64,
    /// Moves away from nodes that stayed down.
    pub(crate) evacuations: u64,
    /// Changes of the catalog that name a slow or cut-off node.
    pub(crate) impairments: u64,
    pub(crate) corruptions: u64,
    pub(crate) lost_tails: u64,
    pub(crate) archive: ArchiveCounts,
    /// Whether the run ended early, because its faults exceeded the guarantees.
    pub(crate) is_cut_short: bool,
}

#[derive(Debug)]
enum Event {
    Turn,
    Leave,
    Sync,
    Arrive {
        from: Process,
        from_node: usize,
        session: u64,
        messages: Vec<(QueueId, QueueMessage)>,
    },
    LinkUp {
        peer: usize,
        session: u64,
    },
    LinkDown {
        peer: usize,
        session: u64,
    },
    Connect {
        peer: usize,
    },
    Apply,
    Tick,
    /// An entry has waited long enough for more records.
    Due,
    LeaseAsk,
    LeaseGrant {
        start: u64,
        applied: usize,
    },
    CatalogRequest {
        queue: QueueId,
        request: CatalogRequest,
    },
    Read {
        request: u64,
        queue: QueueId,
        first: warren_types::Index,
        max_bytes: usize,
    },
    Archiver,
    Bucket(Box<Request>),
    BucketRead {
        request: u64,
        entries: Vec<Bytes>,
    },
    Client(usize),
    /// Messages that were moved on have arrived.
    Moved {
        queue: QueueId,
        epoch: Epoch,
        offsets: Vec<Offset>,
    },
    /// Messages that were moved on have met an obstacle.
    Deferred {
        queue: QueueId,
        epoch: Epoch,
        offsets: Vec<Offset>,
    },
    Boot,
    /// A starting node applies the catalog up to its registration and beyond.
    CatchUp,
    Scrub,
    Controller,
    Health,
    Fault(Fault),
    /// Puts back policies that were in force before.
    PutBack(Vec<Policy>),
}

/// The duration of a lease without an extension.
const LEASE: u64 = 600 * MS;

/// The time, the order within it, the node, the node's life, and the event's place.
type Scheduled = Reverse<(u64, u64, usize, u64, usize)>;

#[derive(Debug)]
struct Up {
    process: Process,
    shard: Shard,
    mailbox: Vec<Input>,
    turning: bool,
    syncing: bool,
    applied: usize,
    /// When the lease ends, on the node's own clock.
    lease: u64,
    /// When its latest valid lease was requested.
    lease_start: Option<u64>,
    /// The extension of leases in its applied catalog.
    lease_extension: u64,
    grants: Vec<(usize, u64)>,
    /// The effects of a turn, if the node fell asleep right after the turn.
    leaving: Option<Effects>,
    /// The queues that it led when the turn began.
    leading: BTreeMap<QueueId, Epoch>,
    /// The sessions that the shard has been told of. Its messages travel in these sessions, never
    /// in later ones.
    links: BTreeMap<usize, u64>,
    live: BTreeSet<Process>,
    seen: BTreeMap<Process, u64>,
    /// The shard's latest reports to the archiver.
    archives: BTreeMap<QueueId, Option<ArchiveProgress>>,
}

#[derive(Debug)]
struct Node {
    incarnation: u64,
    boot: u64,
    /// Counts crashes, so that events of an earlier life are void.
    life: u64,
    alive: bool,
    /// Whether the node belongs to the cluster, up or not.
    joined: bool,
    starting: Option<Starting>,
    up: Option<Up>,
    disk: Disk,
    /// How much of the catalog its last process had applied, and so has on disk.
    stored: usize,
    clock: (u64, u64),
    /// How far its wall clock is ahead, in milliseconds.
    skew: u64,
    frozen_until: u64,
    /// For how long it freezes after its next turn that serves a client.
    freezes_after_turn: Option<u64>,
    slow_disk_until: u64,
    slow_catalog_until: u64,
    /// Its partial failure, and the end of that.
    limp: Option<(Limp, u64)>,
    /// Nodes that it wrongly takes for dead.
    suspects: BTreeMap<usize, u64>,
}

impl Node {
    fn moment(&self, now: u64) -> u64 {
        self.clock.0 + now / 1_000 * self.clock.1 + now % 1_000 * self.clock.1 / 1_000
    }

    /// The wall clock, which is roughly kept right.
    fn wall(&self, now: u64) -> u64 {
        1_700_000_000_000 + now / MS + self.skew
    }
}

/// The simulated world of one history.
pub(crate) struct World {
    pub(crate) rng: Rng,
    pub(crate) now: u64,
    next: u64,
    agenda: BinaryHeap<Scheduled>,
    /// The order numbers of events in the agenda that wait for sleeping nodes.
    postponed: BTreeSet<u64>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
    nodes: Vec<Node>,
    net: Net,
    regulator: Regulator,
    /// The extension of leases that the controller wants, and until when.
    delays: (u64, u64),
    bucket: Bucket,
    catalog: Catalog,
    monitor: Monitor,
    assessment: Assessment,
    clients: Vec<Option<Client>>,
    pub(crate) oracle: Oracle,
    settings: Settings,
    calm: bool,
    /// See [`History::is_lossy`] and [`History::is_memory`].
    is_lossy: bool,
    is_memory: bool,
    shortened: Option<Shortened>,
    /// The queues that have received their final consumers. A queue may be declared after the last fault.
    has_drainers: BTreeSet<QueueId>,
    /// The messages that a mover has ever deferred for lack of a route.
    unroutable: BTreeSet<(QueueId, Offset)>,
    /// Sites that are lost, or that some nodes still take for lost.
    lost: BTreeMap<&'static str, Lost>,
    /// The policies that were in force before the last change.
    before: Option<Vec<Policy>>,
    history: History,
    pub(crate) counts: Counts,
    trace: VecDeque<String>,
    /// Whether every message is noted.
    tracing: bool,
    /// Whether events are noted.
    telling: bool,
}

impl World {
    fn note(&mut self, what: impl FnOnce() -> String) {
        if self.tracing || self.telling {
            let line = format!("{:>9} {}", self.now, what());
            self.trace.push_back(line);
            if self.trace.len() > 20_000 {
                self.trace.pop_front();
            }
        }
    }

    /// Notes the state of every shard.
    pub(crate) fn note_shards(&mut self) {
        for node in 0..self.nodes.len() {
            let text = format!("{:?}", self.nodes[node].up.as_ref().map(|up| &up.shard));
            self.note(|| text);
        }
    }

    /// The notes.
    pub(crate) fn trace(&self) -> impl Iterator<Item = &String> {
        self.trace.iter()
    }

    fn at(&mut self, delay: u64, node: usize, event: Event) {
        self.next += 1;
        self.place(self.now + delay, self.next, node, event);
    }

    fn place(&mut self, time: u64, order: u64, node: usize, event: Event) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.events[slot] = Some(event);
                slot
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };
        let life = self.nodes[node].life;
        self.agenda.push(Reverse((time, order, node, life, slot)));
    }

    /// Runs the events before this time, in milliseconds, which must precede the end of the faults.
    pub(crate) fn run_until(&mut self, end: u64) {
        while self.agenda.peek().is_some_and(|Reverse((time, ..))| *time < end * MS) {
            let Some(Reverse((time, order, node, life, slot))) = self.agenda.pop() else { return };
            let Some(event) = self.events[slot].take() else { continue };
            self.now = time;
            self.take(node, life, order, event);
        }
    }

    /// Runs faults, then a calm time until everything is drained, or until something is wrong.
    pub(crate) fn run(&mut self) {
        let faults_until = self.history.duration * MS;
        let mut drain_until = u64::MAX;
        let mut delivered = 0;
        let mut look_at = 0;
        while let Some(Reverse((time, order, node, life, slot))) = self.agenda.pop() {
            let Some(event) = self.events[slot].take() else { continue };
            self.free.push(slot);
            self.now = time;
            if !self.calm && time >= faults_until {
                self.end_of_faults();
                drain_until = time + 30_000 * MS;
            }
            self.take(node, life, order, event);
            if self.oracle.violation.is_some() {
                return;
            }
            if self.is_beyond_guarantees() {
                self.counts.is_cut_short = true;
                return;
            }
            if self.calm && self.now >= look_at {
                look_at = self.now + 100 * MS;
                let Err(why) = self.is_drained() else { break };
                // A long queue with one consumer that takes single messages may need long.
                if self.oracle.deliveries != delivered && self.now < faults_until + 300_000 * MS {
                    delivered = self.oracle.deliveries;
                    drain_until = self.now + 30_000 * MS;
                }
                if self.now < faults_until + drain::MAX_ROUTING_DELAY && self.may_await_slow_retry() {
                    drain_until = self.now + 30_000 * MS;
                }
                if self.now > drain_until {
                    self.oracle.fail(|| why.at("after the last fault"));
                    return;
                }
            }
        }
        let deleted = self.catalog.deleted.clone();
        self.oracle.finish(&deleted);
    }

    fn take(&mut self, node: usize, life: u64, order: u64, event: Event) {
        match event {
            Event::Boot => self.boot(node),
            Event::Controller => self.control(),
            Event::Health => self.observe_health(),
            Event::Fault(fault) => self.fault(fault),
            Event::Archiver => self.run_archiver(node),
            Event::Bucket(request) => self.complete_request(node, *request),
            Event::Scrub => self.scrub(node),
            Event::PutBack(policies) => {
                self.commit(&self.catalog.applying(policies));
            }
            Event::Connect { peer } => self.connect(node, peer),
            Event::LinkUp { peer, session } => self.link_up(node, peer, session),
            Event::LinkDown { peer, session } => self.link_down(node, peer, session),
            event if self.nodes[node].life == life => {
                let frozen = self.nodes[node].frozen_until;
                let waited = self.postponed.remove(&order);
                if frozen > self.now {
                    // The node is asleep. Its events wait in the order in which they came, also
                    // if it falls asleep again.
                    self.next += 1;
                    let order = if waited { order } else { self.next };
                    self.postponed.insert(order);
                    self.place(frozen, order, node, event);
                    return;
                }
                self.take_on(node, event);
            }
            _ => {}
        }
    }

    fn take_on(&mut self, node: usize, event: Event) {
        match event {
            Event::Turn => self.turn(node),
            Event::Leave => self.leave(node),
            Event::Sync => self.sync(node),
            Event::Arrive { from, from_node, session, messages } => {
                self.arrive(node, from, from_node, session, messages)
            }
            Event::CatchUp => self.catch_up(node),
            Event::Apply => self.apply(node),
            Event::Tick => self.tick(node),
            Event::Due => self.wake(node),
            Event::LeaseAsk => self.lease_ask(node),
            Event::LeaseGrant { start, applied } => {
                if let Some(up) = &mut self.nodes[node].up {
                    up.grants.push((applied, start));
                }
                self.grants(node);
            }
            Event::CatalogRequest { queue, request } => self.request(node, queue, request),
            Event::Read { request, queue, first, max_bytes } => {
                let entries = self.nodes[node].disk.read(queue, first, max_bytes);
                self.mail(node, Input::Read { request, entries });
            }
            Event::BucketRead { request, entries } => self.mail(node, Input::Read { request, entries }),
            Event::Client(client) => self.client(client),
            Event::Moved { queue, epoch, offsets } => self.mail(node, Input::Transferred(queue, epoch, offsets, None)),
            Event::Deferred { queue, epoch, offsets } => {
                let deferrals: Vec<_> = offsets.into_iter().map(turns::deferral).collect();
                let unroutable = deferrals.iter().filter(|it| it.obstacles.contains(&Obstacle::NoRoute));
                self.unroutable.extend(unroutable.map(|it| (queue, it.offset)));
                self.mail(node, Input::Deferred(queue, epoch, deferrals));
            }
            _ => {}
        }
    }

    fn mail(&mut self, node: usize, input: Input) {
        if let Some(up) = &mut self.nodes[node].up {
            up.mailbox.push(input);
        }
        self.wake(node);
    }

    fn wake(&mut self, node: usize) {
        let delay = self.rng.between(10, 300);
        let Some(up) = &mut self.nodes[node].up else { return };
        if !std::mem::replace(&mut up.turning, true) {
            self.at(delay, node, Event::Turn);
        }
    }

    fn want(&mut self, node: usize, wants: Vec<(QueueId, Local)>) {
        for (queue, local) in wants {
            self.mail(node, Input::Local(queue, local));
        }
    }

    fn client(&mut self, index: usize) {
        let Some(mut client) = self.clients[index].take() else { return };
        let node = client.node;
        let applied = self.nodes[node].up.as_ref().map_or(0, |up| up.applied);
        let reach = |site: &str| match self.lost.get(site) {
            Some(Lost::Gone) => Reach::Gone,
            _ if self.catalog.refuses(site, applied) => Reach::Refused,
            _ => Reach::Open,
        };
        let wants = client.act(index, self.calm, reach, &mut self.rng, &mut self.oracle);
        let delay = match &client.kind {
            Kind::Publisher { .. } => self.rng.between(2, 60) * MS,
            Kind::Consumer(_) | Kind::Reader(_) | Kind::Link(_) => self.rng.between(1, 50) * MS,
        };
        self.clients[index] = Some(client);
        self.want(node, wants);
        self.at(delay, node, Event::Client(index));
    }

    // The disk.

    fn sync_soon(&mut self, node: usize) {
        let slow = self.sync_delay(node);
        let Some(up) = &mut self.nodes[node].up else { return };
        if !std::mem::replace(&mut up.syncing, true) {
            let delay = slow + self.rng.between(200, 4 * MS);
            self.at(delay, node, Event::Sync);
        }
    }

    fn sync(&mut self, node: usize) {
        let all = self.nodes[node].disk.unsynced();
        let most = if self.rng.percent(70) { all } else { self.rng.below(all as u64) as usize + 1 };
        let ticket = self.nodes[node].disk.sync(most);
        if let Some(up) = &mut self.nodes[node].up {
            up.syncing = false;
        }
        if let Some(ticket) = ticket {
            self.mail(node, Input::Persisted(ticket));
        }
        if self.nodes[node].disk.unsynced() > 0 {
            self.sync_soon(node);
        }
    }
}
