//! A single-threaded simulation of a cluster with the replicas of one queue. The network loses, duplicates, delays and
//! reorders messages. Nodes may crash before any action, and disks lose unsynced writes or are replaced. The catalog
//! replies late or never, and live leaders are falsely suspected. A run is determined entirely by its history.

mod archiver;
mod clients;
mod driver;
mod faults;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use warren_history::{Rng, violation};
use warren_types::{Assignment, Damage, Epoch, Index, LogEnd, Member, Moment, NodeId, Offset, Process, Session};

use super::QUEUE;
use super::bucket::Bucket;
use super::catalog::Catalog;
use super::disk::Disk;
use super::history::{Fault, History, Plan};
use super::oracle::{Allowed, Oracle};
use super::publisher::SimulatedPublisher;
use super::violation::{Kind, Violation};
use crate::archive::Change;
use crate::exit::Exit;
use crate::message::MirrorMessage;
use crate::recovery::Recovery;
use crate::replica::Replica;
use crate::settings::{Settings, TableLimits};
use crate::step::{Event, Proposal};

const MILLI: u64 = 1_000;
/// The number of reports to each node that are kept for redelivery.
const REPORTS: usize = 20;

/// Limits that are small enough for a run of a few seconds to reach them all.
fn settings(history: &History) -> Settings {
    Settings {
        window_bytes: 600,
        catch_up_bytes: 300,
        catch_up_percent: 200,
        tail_bytes: 300,
        batch_bytes: 200,
        read_bytes: 200,
        entry_bytes: 400,
        gather_delay: 5_000,
        gather_bytes: if history.gathers { 200 } else { 0 },
        mirror_timeout: 300 * MILLI,
        link_timeout: 100 * MILLI,
        disk_stall_timeout: 400 * MILLI,
        proposal_retry: 40 * MILLI,
        resend: 60 * MILLI,
        catch_up_timeout: 500 * MILLI,
        checkpoint_bytes: 1500,
        checkpoint_entries: 10,
        compaction_bytes: 500,
        merge_entries: 2,
        tables: TableLimits::default(),
    }
}

fn start_replica(process: Process, recovery: Recovery, history: &History) -> Replica {
    let mut replica = Replica::new(process, recovery, settings(history));
    replica.allow_merging(history.merging.is_some());
    replica.state.merges_regardless_of_replicas = history.merging.is_some_and(|merging| merging.is_eager);
    replica
}

struct Node {
    process: Process,
    /// `None` while it is down.
    replica: Option<Replica>,
    disk: Disk,
    /// How many states of the catalog it has applied.
    applied: usize,
    syncing: bool,
    stalled: bool,
    cut_from_catalog: bool,
}

impl Node {
    /// Whether its state includes entries that it has not applied yet (§7.3).
    fn is_ahead(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.state.log.is_included(replica.commit().next()))
    }
}

enum Scheduled {
    Tick(usize),
    /// Names the process, because a crash cancels the syncs in progress.
    Sync(Process),
    Deliver {
        to: usize,
        from: Process,
        message: MirrorMessage,
    },
    Link {
        at: usize,
        event: Event,
    },
    Read {
        at: Process,
        event: Event,
        first: Index,
        limit: u64,
    },
    Catalog(usize),
    ProposeIsr {
        by: Process,
        from: Arc<Assignment>,
        isr: BTreeSet<Member>,
        trailing: BTreeSet<Member>,
    },
    Offer {
        by: Process,
        to: Arc<Assignment>,
        end: LogEnd,
    },
    Damaged {
        by: Process,
        damage: Option<Damage>,
    },
    Elect {
        unwilling: Option<NodeId>,
    },
    Contest {
        by: Process,
        from: Arc<Assignment>,
    },
    /// An operator allows all rebuilds.
    Synchronize,
    Publish(usize),
    Send {
        to: Process,
        epoch: Epoch,
        proposal: Proposal,
    },
    Answer {
        epoch: Epoch,
        session: Session,
        confirmed: Vec<u64>,
        again: Option<u64>,
    },
    Consume,
    Archive(usize),
    FailOverTo(usize),
    /// A request reaches the bucket, with the entries or the checkpoint that it stores.
    Bucket {
        by: Process,
        change: Change,
        data: Vec<Bytes>,
    },
    Fault(Fault),
}

/// Event counts of a run, to check that the simulation exercises the protocol.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunStats {
    pub(super) epochs: u64,
    pub(super) crashes: u64,
    pub(super) installs: u64,
    pub(super) truncations: u64,
    pub(super) committed: u64,
    pub(super) confirmed: u64,
    pub(super) repeated: u64,
    pub(super) isr_changes: u64,
    pub(super) unclean: u64,
    pub(super) lost: u64,
    pub(super) aside: u64,
    /// The entries that were compacted, and the compacted entries that were sent.
    pub(super) compacted: u64,
    pub(super) fed_compacted: u64,
    /// The merged entries that were written and sent, and the logs that were discarded for a rebuild.
    pub(super) merged: u64,
    pub(super) fed_merged: u64,
    pub(super) outdated: u64,
    /// The bits that flipped on disks, and the entries that were sent for repairs.
    pub(super) flipped: u64,
    pub(super) repaired: u64,
    /// The contests that were won, and the conflicts by their outcome (§5.2).
    pub(super) contests: u64,
    pub(super) kept: u64,
    pub(super) overruled: u64,
    pub(super) checkpoints: u64,
    /// The archivers' requests, and those that outlived their leader.
    pub(super) requests: u64,
    pub(super) deposed_requests: u64,
    /// The objects that were deleted, and the offloaded entries that were read.
    pub(super) deleted: u64,
    pub(super) bucket_reads: u64,
    /// The checkpoints that were replayed, and the archives with a gap.
    pub(super) replays: u64,
    pub(super) gaps: u64,
    /// The installs, restarts and takeovers with a state that is ahead of the applied index (§7.3).
    pub(super) installs_ahead: u64,
    pub(super) restarts_ahead: u64,
    pub(super) leaders_ahead: u64,
}

pub(super) struct World {
    history: History,
    rng: Rng,
    now: u64,
    ordinal: u64,
    schedule: BTreeMap<(u64, u64), Scheduled>,
    nodes: Vec<Node>,
    blocked: BTreeSet<(usize, usize)>,
    catalog: Catalog,
    publishers: Vec<SimulatedPublisher>,
    /// When each publisher's last message arrives. Its messages to a leader stay in order.
    sent_until: Vec<u64>,
    oracle: Oracle,
    bucket: Bucket,
    /// Whether the policy archives the queue.
    is_archiving: bool,
    faults: bool,
    /// By epoch: the loss that an unclean election allows.
    unclean: BTreeMap<Epoch, Allowed>,
    /// The node whose disk has lost synced entries and not received them again.
    shortened: Option<usize>,
    /// The end of its log before the loss.
    shortened_from: Index,
    /// The latest reports to each node, if the history repeats them.
    reports: Vec<VecDeque<(Process, MirrorMessage)>>,
    /// A violation that is reported only if the run has no other. Many broken rules cause it first, which would hide their
    /// own effects.
    deferred: Option<Violation>,
    pub(super) stats: RunStats,
    trace: bool,
}

type Verdict = Result<(), Violation>;

impl World {
    pub(super) fn new(history: &History, trace: bool) -> Self {
        let catalog = Catalog::new(history.nodes, history.min_in_sync);
        let catalog = match history.plan {
            Plan::Sync | Plan::LostTail => catalog,
            Plan::Manual => catalog.manual(),
            Plan::Async(max_lag) => catalog.losing(Some(max_lag), false),
            Plan::LastResort => catalog.losing(None, true),
            Plan::Memory => catalog.received(),
        };
        let nodes = catalog.registered.iter().map(|process| Node {
            process: *process,
            replica: Some(start_replica(*process, Recovery::empty(QUEUE), history)),
            disk: Disk::default(),
            applied: 0,
            syncing: false,
            stalled: false,
            cut_from_catalog: false,
        });
        let publishers: Vec<_> = (0..history.publishers).map(SimulatedPublisher::new).collect();
        let mut world = Self {
            now: 1_000 * MILLI,
            ordinal: 0,
            schedule: BTreeMap::new(),
            nodes: nodes.collect(),
            blocked: BTreeSet::new(),
            catalog,
            sent_until: vec![0; publishers.len()],
            publishers,
            oracle: Oracle::default(),
            bucket: Bucket::default(),
            is_archiving: history.archiving.is_some(),
            unclean: BTreeMap::new(),
            faults: true,
            reports: vec![VecDeque::new(); if history.repeats_reports { history.nodes as usize } else { 0 }],
            shortened: None,
            shortened_from: Index(0),
            deferred: None,
            stats: RunStats::default(),
            trace,
            rng: Rng::new(history.jitter),
            history: history.clone(),
        };
        for node in 0..world.nodes.len() {
            world.later(0, 20, Scheduled::Tick(node));
            world.later(0, 20, Scheduled::Catalog(node));
        }
        for publisher in 0..world.publishers.len() {
            world.later(0, 50, Scheduled::Publish(publisher));
        }
        world.later(50, 100, Scheduled::Elect { unwilling: None });
        world.later(5, 50, Scheduled::Consume);
        if world.is_archiving {
            world.start_archivers();
        }
        for &(time, fault) in &history.faults {
            // Without randomness, so that removing a fault does not change the run before it.
            world.ordinal += 1;
            world.schedule.insert((world.now + time * MILLI, world.ordinal), Scheduled::Fault(fault));
        }
        world
    }

    /// Runs with faults for the history's duration, and then without faults until the cluster has converged.
    pub(super) fn run(&mut self) -> Verdict {
        let calm = self.now + self.history.duration * MILLI;
        self.run_until(calm, |_| false)?;
        self.heal()?;
        let end = self.now + 15_000 * MILLI;
        if !self.run_until(end, Self::has_converged)? {
            return Err(violation!(NoRecovery, "{}", self.why_not_converged()));
        }
        if self.history.archiving.is_some() {
            self.finish_archive()?;
        }
        self.deferred.take().map_or(Ok(()), Err)
    }

    fn run_until(&mut self, end: u64, done: impl Fn(&Self) -> bool) -> Result<bool, Violation> {
        while let Some(next) = self.schedule.first_entry() {
            if next.key().0 > end {
                return Ok(false);
            }
            let ((at, _), what) = next.remove_entry();
            self.now = at;
            self.dispatch(what)?;
            if done(self) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn later(&mut self, low: u64, high: u64, what: Scheduled) {
        let at = self.now + self.rng.between(low * MILLI, high * MILLI);
        self.ordinal += 1;
        self.schedule.insert((at, self.ordinal), what);
    }

    fn log(&self, text: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{:>9} {}", self.now, text());
        }
    }

    fn dispatch(&mut self, what: Scheduled) -> Verdict {
        match what {
            Scheduled::Tick(node) => {
                self.later(15, 25, Scheduled::Tick(node));
                self.step(node, Event::Tick)?;
                self.step(node, Event::Idle)?;
                self.seal(node)
            }
            Scheduled::Sync(process) => self.sync(process),
            Scheduled::Synchronize => {
                self.catalog.synchronize(true);
                Ok(())
            }
            Scheduled::Deliver { to, from, message } => {
                self.log(|| format!("{} <- {} {}", to, from.node, brief(&message)));
                self.step(to, Event::Mirror { from, message })
            }
            Scheduled::Link { at, event } => {
                // A driver reports the events of a link in order, so an outdated one is dropped.
                let stale = match &event {
                    Event::LinkDown(node) => self.nodes[node.0 as usize].replica.is_some(),
                    Event::LinkUp(process) => self.nodes[process.node.0 as usize].process.member() != process.member(),
                    _ => false,
                };
                if stale { Ok(()) } else { self.step(at, event) }
            }
            Scheduled::Read { at, event, first, limit } => {
                let node = at.node.0 as usize;
                if self.nodes[node].process != at {
                    return Ok(());
                }
                let found = self.nodes[node].disk.read(first, limit);
                let event = match event {
                    Event::LogRead { reader, first, .. } => Event::LogRead { reader, first, entries: found },
                    other => other,
                };
                self.step(node, event)
            }
            Scheduled::Catalog(node) => {
                self.later(2, 30, Scheduled::Catalog(node));
                if !self.nodes[node].cut_from_catalog && self.nodes[node].replica.is_some() {
                    let news = self.catalog.history.len() - self.nodes[node].applied;
                    for _ in 0..self.rng.below(news as u64 + 1) {
                        self.apply_catalog(node)?;
                    }
                }
                Ok(())
            }
            Scheduled::ProposeIsr { by, from, isr, trailing } => {
                let before = Arc::clone(self.catalog.now());
                self.catalog.propose(by, &from, isr, trailing);
                let now = self.catalog.now();
                if before.isr != now.isr || before.trailing != now.trailing {
                    self.stats.isr_changes += 1;
                }
                self.log(|| format!("catalog {:?}", self.catalog.now()));
                Ok(())
            }
            Scheduled::Offer { by, to, end } => {
                self.catalog.offer(by, &to, end);
                self.log(|| format!("catalog {:?}", self.catalog.now()));
                Ok(())
            }
            Scheduled::Damaged { by, damage } => {
                self.catalog.damaged(by, damage);
                self.log(|| format!("catalog {:?}", self.catalog.now()));
                Ok(())
            }
            Scheduled::Elect { unwilling } => self.elect(unwilling),
            Scheduled::Contest { by, from } => {
                let now = self.catalog.now();
                if (now.epoch, now.version) == (from.epoch, from.version) {
                    self.catalog.elect(&[by].into(), &BTreeSet::new(), None);
                    self.stats.contests += 1;
                    self.log(|| format!("contested {:?}", self.catalog.now()));
                }
                Ok(())
            }
            Scheduled::Publish(publisher) => self.publish(publisher),
            Scheduled::Send { to, epoch, proposal } => self.receive(to, epoch, proposal),
            Scheduled::Answer { epoch, session, confirmed, again } => self.answer(epoch, session, &confirmed, again),
            Scheduled::Consume => self.consume(),
            Scheduled::FailOverTo(node) => self.fail_over_to(node),
            Scheduled::Archive(node) => self.archive(node),
            Scheduled::Bucket { by, change, data } => self.complete_request(by, &change, data),
            Scheduled::Fault(fault) => self.fault(fault),
        }
    }

    fn live(&self) -> BTreeSet<Process> {
        self.nodes.iter().filter(|node| node.replica.is_some()).map(|node| node.process).collect()
    }

    /// The controller holds an election if the leader is gone or seems to be.
    fn elect(&mut self, unwilling: Option<NodeId>) -> Verdict {
        let live = self.live();
        let now = self.catalog.now().clone();
        let gone = now.leader.is_none_or(|leader| !live.contains(&leader));
        let is_falsely_suspected = self.faults && self.rng.permille(self.history.false_elections);
        if unwilling.is_none() {
            self.later(50, 150, Scheduled::Elect { unwilling: None });
        }
        // A resignation counts only while the same node leads.
        if gone || is_falsely_suspected || (unwilling.is_some() && now.leader.map(|leader| leader.node) == unwilling) {
            let mut seen = live.clone();
            if self.faults {
                // Some live nodes are falsely suspected.
                let rng = &mut self.rng;
                seen.retain(|_| !rng.permille(150));
            }
            let nodes = self.catalog.registered.iter().filter(|process| !seen.contains(process));
            let dead = nodes.map(|process| process.node).collect();
            self.catalog.elect(&seen, &dead, unwilling);
            // Elects immediately if all candidates have made an offer, and otherwise only sometimes.
            let now = self.catalog.now();
            let asked = seen.iter().filter(|process| now.last_resort || now.trailing.contains(&process.member()));
            let answered = asked.clone().filter(|process| now.offers.contains_key(process)).count();
            let all = answered == asked.count();
            let max_lag = now.max_lag;
            if answered > 0
                && (all || self.rng.permille(200))
                && let Some(end) = self.catalog.elect_unclean(&seen)
            {
                let allowed = Allowed { max_lag, kept: end.kept };
                self.unclean.insert(self.catalog.now().epoch, allowed);
            }
            self.log(|| format!("elected {:?}", self.catalog.now()));
        }
        Ok(())
    }

    pub(super) fn stats(&self) -> RunStats {
        RunStats { committed: self.oracle.head().0, ..self.stats }
    }
}

fn brief(message: &MirrorMessage) -> String {
    match message {
        MirrorMessage::Append { epoch, prev, commit, entries, .. } => {
            format!("append epoch {epoch} prev {}/{} commit {commit} entries {}", prev.epoch, prev.index, entries.len())
        }
        MirrorMessage::Install { epoch, checkpoint, reset, .. } => {
            format!("install epoch {epoch}, {} bytes, {reset:?}", checkpoint.len())
        }
        other => format!("{other:?}"),
    }
}
